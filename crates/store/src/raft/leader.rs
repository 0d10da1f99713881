//! The initial election at startup, and the leader's periodic tasks: reconciling member records
//! with the membership, promoting learners that have caught up, removing stalled learners and
//! expiring leases.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::api::{ConsensusError, RaftStatus};
use super::shared::RaftShared;
use super::status::refresh_status;
use crate::store::types::{Command, MemberId, MemberRecord};
use crate::timer::aligned_sleep;

/// The interval between checks of learners and member records.
const TICK: Duration = Duration::from_millis(250);

/// A learner awaiting promotion is removed if it makes no progress for this long (K3s
/// `pkg/etcd/etcd.go`, `learnerMaxStallTime`).
const STALL_MAX: Duration = Duration::from_mins(5);

/// Each learner's matched index and the time at which it last advanced.
type Progress = HashMap<MemberId, (u64, Instant)>;

/// Starts an election soon after startup if there is no leader, so that a restarted cluster need
/// not wait for its previous leader to time out. `elect(true)` runs a pre-vote round first, so if a
/// leader exists, the other members refuse and nothing changes.
pub(crate) async fn campaign_at_startup(shared: Arc<RaftShared>) {
    if refresh_status(&shared).voters != [shared.id] {
        // Add jitter, so that members do not all campaign at the same moment.
        let heartbeat = Duration::from_millis(shared.timing.heartbeat_ms);
        tokio::time::sleep(heartbeat.mul_f64(rand::random_range(0.0..2.0))).await;
    }
    let status = refresh_status(&shared);
    let is_participating = !status.removed && status.superseded.is_none() && !shared.is_closing();
    if is_participating && status.leader.is_none() {
        // This fails only if consensus has stopped, which is reported elsewhere.
        let _ = shared.raft.trigger().elect(true).await;
    }
}

/// Runs for the lifetime of the member and performs housekeeping while it is the leader.
pub(crate) async fn run_leader_tasks(shared: Arc<RaftShared>) {
    let mut progress = Progress::new();
    let mut status_receiver = shared.status.subscribe();
    let has_pending_voter = |status: &RaftStatus| !status.voters_to_be.is_empty();
    let mut had_pending_voter = false;
    loop {
        // A joining server is waiting for its promotion.
        let period = if had_pending_voter { TICK / 10 } else { TICK };
        tokio::select! {
            () = aligned_sleep(period) => {}
            _ = status_receiver.wait_for(has_pending_voter), if !had_pending_voter => {}
        }
        let status = shared.status.borrow().clone();
        had_pending_voter = has_pending_voter(&status);
        if !status.is_leader() || shared.is_closing() {
            progress.clear();
            continue;
        }
        if let Err(error) = housekeep(&shared, &status, &mut progress).await {
            tracing::debug!(%error, "leader housekeeping postponed");
        }
    }
}

async fn housekeep(
    shared: &RaftShared,
    status: &RaftStatus,
    progress: &mut Progress,
) -> Result<(), ConsensusError> {
    // A change in progress updates both the records and the membership, so wait until it ends.
    if let Ok(change_guard) = shared.membership_lock.try_lock() {
        shared.finish_change().await?;
        reconcile(shared, status).await?;
        drop(change_guard);
    }
    let roster = shared.links.context.roster.load_full();
    progress.retain(|id, _| status.learners.contains(id));
    for id in &status.learners {
        if !roster.nodes.get(id).is_some_and(|node| node.promote) {
            continue;
        }
        if shared.is_in_sync(status, *id) {
            shared.member_promote_here(*id).await?;
            continue;
        }
        let matched = status.matched.get(id).copied().unwrap_or(0);
        let (furthest, since) = progress.entry(*id).or_insert((matched, Instant::now()));
        if matched > *furthest {
            (*furthest, *since) = (matched, Instant::now());
        } else if since.elapsed() > STALL_MAX {
            tracing::warn!(id, "removing a learner that made no progress for 5 minutes");
            shared.member_remove_here(*id).await?;
        }
    }
    Ok(())
}

/// Updates the member records to match the Raft membership (the `roster`), which is authoritative.
/// They differ if a leader died between the two steps of a change.
async fn reconcile(shared: &RaftShared, status: &RaftStatus) -> Result<(), ConsensusError> {
    // The comparison is valid only when all committed entries are applied.
    if status.applied_index < status.committed_index {
        return Ok(());
    }
    let roster = shared.links.context.roster.load_full();
    for (id, node) in &roster.nodes {
        // This member publishes its own record, see `publish_member_record`.
        if *id != shared.id && shared.state.member(*id).is_none() {
            let scheme = if shared.links.context.tls.is_some() { "https" } else { "http" };
            let peer_urls =
                node.addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
            let record = MemberRecord {
                id: *id,
                name: node.name.clone(),
                peer_urls,
                client_urls: Vec::new(),
            };
            shared.propose(&Command::MemberPut(record)).await?;
        }
    }
    for record in shared.state.members() {
        if !roster.nodes.contains_key(&record.id) && !roster.nodes.is_empty() {
            shared.propose(&Command::MemberDelete { id: record.id }).await?;
        }
    }
    Ok(())
}

/// Publishes this member's name and URLs whenever the cluster's record differs. This must repeat,
/// because a leader that fills in missing records can overwrite them later.
pub(crate) async fn publish_member_record(shared: Arc<RaftShared>) {
    let mut status = shared.status.subscribe();
    loop {
        let joined = |status: &RaftStatus| {
            status.voters.contains(&shared.id) || status.learners.contains(&shared.id)
        };
        if status.wait_for(|current| joined(current) && current.leader.is_some()).await.is_err() {
            return;
        }
        let record = shared.state.member(shared.id);
        let is_up_to_date = record.is_some_and(|record| {
            (&record.name, &record.client_urls) == (&shared.member.name, &shared.member.client_urls)
        });
        if !is_up_to_date && let Err(error) = publish_once(&shared).await {
            tracing::debug!(%error, "cannot publish this member's URLs yet");
        }
        aligned_sleep(TICK).await;
    }
}

async fn publish_once(shared: &RaftShared) -> Result<(), ConsensusError> {
    shared.read_barrier().await?;
    let current = shared.state.member(shared.id).unwrap_or_default();
    let local = &shared.member;
    // Peer URLs change only through a membership change.
    let desired = MemberRecord {
        id: local.id,
        name: local.name.clone(),
        peer_urls: if current.peer_urls.is_empty() { &local.peer_urls } else { &current.peer_urls }
            .clone(),
        client_urls: local.client_urls.clone(),
    };
    if current != desired {
        shared.propose(&Command::MemberPut(desired)).await?;
    }
    Ok(())
}
