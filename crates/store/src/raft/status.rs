//! Converts openraft's metrics into [`RaftStatus`], tracks leader liveness and maintains the roster
//! of peers.
//!
//! A leader is reported only while there is recent contact with it or, on the leader itself, with a
//! quorum. This module also disables elections once the member is removed or superseded. A member
//! is superseded when a peer reports that a restore or reset has replaced its cluster with a new
//! one, which makes the member's data stale.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::api::RaftStatus;
use super::contact::LeaderContact;
use super::net::identity::Roster;
use super::shared::RaftShared;
use super::types::{LogId, TypeConfig};
use crate::store::types::MemberId;

/// The minimum interval between reads of the metrics, which change with every batch of entries.
const METRICS_INTERVAL: Duration = Duration::from_millis(5);

/// The maximum interval between checks of the log's free space, which can change independently of
/// the metrics.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Publishes the status whenever openraft's metrics, the leader contact or the member's standing in
/// the cluster changes, until openraft stops.
pub(crate) async fn track_status(shared: Arc<RaftShared>) {
    let mut metrics = shared.raft.metrics();
    let mut removed = shared.links.context.removed.subscribe();
    let mut superseded = shared.links.context.superseded.subscribe();
    loop {
        removed.borrow_and_update();
        superseded.borrow_and_update();
        let current_metrics = metrics.borrow_and_update().clone();
        if let Some(reason) = publish_status(&shared, &current_metrics).failed {
            tracing::error!(reason, "this member has stopped");
            return;
        }
        let next_read = Instant::now() + METRICS_INTERVAL;
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                shared.status.send_modify(|status| {
                    let reason = "the consensus task ended";
                    status.failed.get_or_insert_with(|| reason.to_owned());
                });
                return;
            },
            () = shared.contact.wait_for_change() => {}
            _ = removed.changed() => {}
            _ = superseded.changed() => {}
            () = sleep(SPACE_CHECK_INTERVAL) => {}
        }
        if Instant::now() < next_read {
            sleep_until(next_read).await;
        }
    }
}

/// Updates the status and the roster from `metrics`, and disables elections if this member is
/// removed or superseded.
fn publish_status(shared: &RaftShared, metrics: &Metrics) -> RaftStatus {
    let mut status = status_from_metrics(metrics);
    status.leader = leader(&shared.contact, metrics).filter(|_| status.failed.is_none());
    status.removed = *shared.links.context.removed.borrow();
    status.superseded = *shared.links.context.superseded.borrow();
    status.low_space = shared.log.low_space();
    update_roster(shared, metrics);
    if status.removed || status.superseded.is_some() {
        shared.raft.runtime_config().elect(false);
    }
    shared.status.send_if_modified(|current| {
        let changed = *current != status;
        current.clone_from(&status);
        changed
    });
    status
}

/// Refreshes and returns the status.
pub(crate) fn refresh_status(shared: &RaftShared) -> RaftStatus {
    let metrics = shared.raft.metrics().borrow_watched().clone();
    publish_status(shared, &metrics)
}

/// Waits until the status reflects the membership entry at `log_id`.
pub(crate) async fn wait_for_membership(shared: &RaftShared, log_id: LogId) {
    let mut metrics = shared.raft.metrics();
    while *metrics.borrow_and_update().membership_config.log_id() < Some(log_id) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
    refresh_status(shared);
}

/// Returns the leader if it is still alive; openraft reports the last elected leader regardless. On
/// the leader itself, this also records the latest contact with a quorum.
fn leader(contact: &LeaderContact, metrics: &Metrics) -> Option<MemberId> {
    let (leader, term) = (metrics.current_leader?, metrics.current_term);
    if leader == metrics.id {
        // A restarted member finds its own old vote, but is no longer the leader.
        if !metrics.state.is_leader() {
            return None;
        }
        contact.record_election(term);
        let mut voters = metrics.membership_config.membership().voter_ids();
        if voters.all(|id| id == metrics.id) {
            contact.record(term, Instant::now());
        } else if let Some(acked) = metrics.last_quorum_acked {
            contact.record(term, Instant::now() - acked.elapsed());
        }
    }
    contact.is_fresh(term).then_some(leader)
}

fn status_from_metrics(metrics: &Metrics) -> RaftStatus {
    let membership = metrics.membership_config.membership();
    let index = |log_id: &Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
    // During a voter change, report the old voters: the change takes effect only when it completes.
    let voters = membership.get_joint_config().first();
    let voters: Vec<_> = voters.into_iter().flatten().copied().collect();
    let matched = metrics.replication.iter().flatten();
    let failed = metrics.running_state.as_ref().err().map(ToString::to_string);
    RaftStatus {
        id: metrics.id,
        term: metrics.current_term,
        leader: None,
        last_log_index: metrics.last_log_index.unwrap_or(0),
        committed_index: index(&metrics.cluster_committed).max(index(&metrics.local_committed)),
        applied_index: index(&metrics.last_applied),
        learners: membership.nodes().map(|(id, _)| *id).filter(|id| !voters.contains(id)).collect(),
        voters_to_be: membership
            .nodes()
            .filter(|(_, node)| node.promote)
            .map(|(id, _)| *id)
            .filter(|id| !voters.contains(id))
            .collect(),
        voters,
        matched: matched.map(|(id, log_id)| (*id, index(log_id))).collect(),
        removed: false,
        superseded: None,
        low_space: None,
        failed,
    }
}

/// Updates addresses and names from the newest membership, even if uncommitted, because an address
/// change must reach the peers before it can be committed.
fn update_roster(shared: &RaftShared, metrics: &Metrics) {
    let roster = &shared.links.context.roster;
    let membership = metrics.membership_config.membership();
    let is_unchanged = {
        let current = roster.load();
        current.nodes.len() == membership.nodes().count()
            && membership.nodes().all(|(id, node)| current.nodes.get(id) == Some(node))
    };
    if !is_unchanged {
        roster.rcu(|current| Roster {
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            removed: current.removed.clone(),
        });
    }
}

/// Records removed members. The set only grows.
pub(crate) fn record_removed(roster: &arc_swap::ArcSwap<Roster>, removed: &BTreeSet<MemberId>) {
    if !removed.is_subset(&roster.load().removed) {
        roster.rcu(|current| Roster {
            nodes: current.nodes.clone(),
            removed: current.removed.union(removed).copied().collect(),
        });
    }
}
