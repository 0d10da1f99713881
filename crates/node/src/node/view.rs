//! Builds this server's view of the cluster for `/v1-k3sup/status`.

use futures::future::join_all;
use k3sup_rs_cluster::snapshots::ServerSnapshotStatus;
use k3sup_rs_cluster::view::{ClusterView, MemberView};
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_store::raft::api::RaftStatus;
use k3sup_rs_store::rpc::disk::Disk;
use k3sup_rs_store::store::types::{AlarmKind, MemberRecord};

use super::context::ServerContext;
use super::host::version;
use super::records::unix_now;
use super::wire::MemberStatusReport;
#[doc(hidden)]
pub use crate::compat::node_view::*;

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
    let status = context.consensus.status().borrow().clone();
    let records = context.state.members();
    let statuses =
        join_all(records.iter().map(|record| fetch_member_status(context, record))).await;
    let max_applied_index = statuses.iter().flatten().map(|member| member.applied_index).max();
    let snapshots =
        statuses.iter().flatten().filter_map(|report| report.snapshots.clone()).collect();
    let view = |(record, answer): (MemberRecord, Option<MemberStatusReport>)| {
        member(&status, &record, answer, max_applied_index)
    };
    (records.into_iter().zip(statuses).map(view).collect(), snapshots)
}

async fn fetch_member_status(
    context: &ServerContext,
    record: &MemberRecord,
) -> Option<MemberStatusReport> {
    if record.id == context.identity.member_id {
        return Some(own_status(context));
    }
    let authority = context.supervisor_of(record)?;
    let report = context.peers.ask(&authority, "GET", "/v1-k3sup/self", None, b"").await.ok()?;
    let report: MemberStatusReport = report.json().ok()?;
    (report.member_id == record.id).then_some(report)
}

fn member(
    status: &RaftStatus,
    record: &MemberRecord,
    answer: Option<MemberStatusReport>,
    max_applied_index: Option<u64>,
) -> MemberView {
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
        healthy: answer.is_some(),
        lag,
        db_bytes: answer.as_ref().map(|report| report.db_bytes),
        version: answer.map(|report| report.version),
        etcd_id: None,
    }
}
