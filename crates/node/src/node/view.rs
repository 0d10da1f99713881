//! Builds this server's view of the cluster for `/v1-k3sup/status`.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::view::{ClusterView, MemberView};
use k3sup_rs_store::raft::api::RaftStatus;
use k3sup_rs_store::rpc::disk::Disk;
use k3sup_rs_store::store::types::{AlarmKind, MemberRecord};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::context::ServerContext;
use super::host::version;
use super::records::unix_now;
use super::wire::MemberStatusReport;

/// The time that a member gets to learn of a new leader, or to apply one more entry.
const LEADER_GRACE: Duration = Duration::from_secs(1);

/// The lag, in entries, that the writes in flight explain.
const ORDINARY_LAG: u64 = 16;

/// The response to `/v1-k3sup/self`.
#[derive(Serialize, Deserialize)]
pub(crate) struct MemberReply {
    #[serde(flatten)]
    report: MemberStatusReport,
    /// Absent from older versions.
    #[serde(default)]
    lacks_leader: bool,
    /// The verdict of the server that has asked.
    #[serde(skip)]
    is_stalled: bool,
}

impl MemberReply {
    pub(crate) fn own(context: &ServerContext) -> Self {
        let lacks_leader = context.consensus.status().borrow().leader.is_none();
        Self { report: own_status(context), lacks_leader, is_stalled: false }
    }

    /// Returns whether this is a voter that the leader, which `status` knows, does not reach.
    fn is_cut_off(&self, status: &RaftStatus) -> bool {
        self.lacks_leader
            && status.leader.is_some()
            && status.voters.contains(&self.report.member_id)
    }
}

/// Builds the view, querying the supervisors of all other members concurrently with a short
/// timeout.
pub async fn cluster(context: &ServerContext) -> ClusterView {
    let view = without_nodes(context).await;
    ClusterView { nodes: context.records.views(unix_now()), ..view }
}

/// Like [`cluster`], without the list of nodes. Its cost does not depend on the number of agents.
pub(crate) async fn without_nodes(context: &ServerContext) -> ClusterView {
    let (ready, (members, snapshots)) = futures::join!(context.ready(), collect_statuses(context));
    let status = context.consensus.status().borrow().clone();
    let alarms = context.state.alarms().into_iter().map(|(member, kind)| {
        let name = match kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        format!("{name} on member {member:x}")
    });
    ClusterView {
        cluster_id: format!("{:x}", context.identity.cluster_id),
        member_id: format!("{:x}", context.identity.member_id),
        node_name: context.node_name.clone(),
        // A member that is not ready may still see a leader that is itself partitioned.
        leader_id: status.leader.filter(|_| ready.is_ok()).map(|id| format!("{id:x}")),
        ready: ready.is_ok(),
        not_ready_reason: ready.err(),
        term: status.term,
        ca_hash: ca_hash(context.keys.authorities().server.certificate()),
        members,
        nodes: Vec::new(),
        revision: context.state.revision(),
        certificates: context.keys.tree().views(),
        alarms: alarms.collect(),
        snapshots,
        kubernetes: context.kubernetes.as_ref().map(|kubernetes| kubernetes.view(true)),
    }
}

/// Returns this member's own status.
pub fn own_status(context: &ServerContext) -> MemberStatusReport {
    let status = context.consensus.status().borrow().clone();
    MemberStatusReport {
        member_id: context.identity.member_id,
        applied_index: status.applied_index,
        db_bytes: context.disk.size().unwrap_or(0).max(context.state.size_bytes().total),
        version: version(),
        snapshots: context.snapshots.as_ref().map(|manager| manager.snapshot_status()),
    }
}

/// Returns the members with their status.
pub async fn members(context: &ServerContext) -> Vec<MemberView> {
    collect_statuses(context).await.0
}

/// Returns the members with their status, and the snapshot status of those that responded.
async fn collect_statuses(context: &ServerContext) -> (Vec<MemberView>, Vec<ServerSnapshotStatus>) {
    let current = || context.consensus.status().borrow().clone();
    let (status, records) = (current(), context.state.members());
    let replies =
        records.iter().map(|it| settled_reply(current, || fetch_member_status(context, it)));
    let statuses = join_all(replies).await;
    let max_applied_index = statuses.iter().flatten().map(|it| it.report.applied_index).max();
    let snapshots =
        statuses.iter().flatten().filter_map(|it| it.report.snapshots.clone()).collect();
    let view = |(record, answer): (MemberRecord, Option<MemberReply>)| {
        member(&status, &record, answer, max_applied_index)
    };
    (records.into_iter().zip(statuses).map(view).collect(), snapshots)
}

/// Asks again while the member seems cut off, as each does for a moment after an election, and while
/// it is a voter that is behind and has not advanced.
async fn settled_reply<Reply: Future<Output = Option<MemberReply>>>(
    status: impl Fn() -> RaftStatus,
    ask: impl Fn() -> Reply,
) -> Option<MemberReply> {
    let (start, mut first) = (status(), None);
    loop {
        let mut reply = ask().await?;
        let index = reply.report.applied_index;
        let (first_index, first_at) = *first.get_or_insert((index, Instant::now()));
        reply.is_stalled = index == first_index
            && start.applied_index.saturating_sub(index) > ORDINARY_LAG
            && start.voters.contains(&reply.report.member_id);
        if !reply.is_stalled && !reply.is_cut_off(&status()) {
            // This server may have lost its leader too in the meantime.
            return Some(MemberReply { lacks_leader: false, ..reply });
        }
        if first_at.elapsed() > LEADER_GRACE {
            return Some(reply);
        }
        sleep(LEADER_GRACE / 10).await;
    }
}

async fn fetch_member_status(
    context: &ServerContext,
    record: &MemberRecord,
) -> Option<MemberReply> {
    if record.id == context.identity.member_id {
        return Some(MemberReply::own(context));
    }
    let authority = context.supervisor_of(record)?;
    let report = context.peers.ask(&authority, "GET", "/v1-k3sup/self", None, b"").await.ok()?;
    let reply: MemberReply = report.json().ok()?;
    (reply.report.member_id == record.id).then_some(reply)
}

fn member(
    status: &RaftStatus,
    record: &MemberRecord,
    answer: Option<MemberReply>,
    max_applied_index: Option<u64>,
) -> MemberView {
    let healthy = answer.as_ref().is_some_and(|it| !it.is_stalled && !it.is_cut_off(status));
    let answer = answer.map(|reply| reply.report);
    // Prefer the leader's match index. Otherwise compare the member's reported index with the most
    // advanced one.
    let lag_by_report = answer
        .as_ref()
        .and_then(|report| Some(max_applied_index?.saturating_sub(report.applied_index)));
    let matched = status.matched.get(&record.id);
    let lag = matched.map(|index| status.last_log_index.saturating_sub(*index)).or(lag_by_report);
    MemberView {
        id: format!("{:x}", record.id),
        name: record.name.clone(),
        peer_urls: record.peer_urls.clone(),
        client_urls: record.client_urls.clone(),
        voter: status.voters.contains(&record.id),
        healthy,
        lag,
        db_bytes: answer.as_ref().map(|report| report.db_bytes),
        version: answer.map(|report| report.version),
        etcd_id: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_voter_that_is_behind_is_stalled_unless_it_advances() {
        let status = || RaftStatus { applied_index: 100, voters: vec![2], ..RaftStatus::default() };
        for (start, step, is_stalled) in [(50, 0, true), (50, 1, false), (95, 0, false)] {
            let index = std::cell::Cell::new(start);
            let ask = || {
                let mut reply: MemberReply = serde_json::from_str(r#"{"member_id": "2"}"#).unwrap();
                reply.report.applied_index = index.replace(index.get() + step);
                std::future::ready(Some(reply))
            };
            assert_eq!(settled_reply(status, ask).await.unwrap().is_stalled, is_stalled);
        }
    }

    #[test]
    fn a_voter_is_unhealthy_if_only_it_lacks_the_leader() {
        let (name, peer_urls, client_urls) = Default::default();
        let record = MemberRecord { id: 2, name, peer_urls, client_urls };
        let is_healthy = |leader, reply| {
            let status = RaftStatus { leader, voters: vec![1, 2, 3], ..RaftStatus::default() };
            member(&status, &record, serde_json::from_str(reply).ok(), None).healthy
        };
        let leaderless = r#"{"member_id": "2", "lacks_leader": true}"#;
        assert!(!is_healthy(Some(1), leaderless) && is_healthy(None, leaderless));
        assert!(is_healthy(Some(1), r#"{"member_id": "2"}"#));
    }
}
