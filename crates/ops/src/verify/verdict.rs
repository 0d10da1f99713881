//! Evaluates a failure drill (`verify`): whether writes were lost, and whether the members hold the
//! same data.

use k3sup_rs_cluster::drill;
use k3sup_rs_cluster::drill::{DrillFailureKind, DrillRow};
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::files;
use k3sup_rs_protocol::view::{ClusterView, MemberView};
use serde::Serialize;

use super::clients::WriteLog;
use super::{Drill, VirtualIpFailover};
use crate::distribution::verify::Comparison;
use crate::server::current_view;
use crate::{cluster_state, failures, journal};

/// The file in the cluster's state directory that holds the last verdict.
pub const DRILL_FILE: &str = "drill.json";

/// The hashes of the members' data at one revision.
#[derive(Debug, Default, Serialize)]
pub struct MemberHashes {
    /// The revision at which the members were compared.
    pub revision: i64,
    /// The name of each member and the hash of all its keys.
    pub hashes: Vec<(String, u32)>,
}

impl MemberHashes {
    /// Returns whether all members have the same hash.
    pub(crate) fn is_same(&self) -> bool {
        self.hashes
            .iter()
            .all(|(_, hash)| self.hashes.first().is_none_or(|(_, first_hash)| first_hash == hash))
    }
}

/// The measurements of a drill.
#[derive(Debug, Serialize)]
pub struct Verdict {
    /// Distinguishes the verdict from the playbook's events in JSON output.
    event: &'static str,
    /// The cluster's name.
    pub cluster: String,
    /// The failures, in the order in which they were injected.
    pub failures: Vec<DrillRow>,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The keys of acknowledged writes that a member lacks.
    pub lost: Vec<String>,
    /// The members' hashes.
    #[serde(flatten)]
    pub members: MemberHashes,
    /// The reason why the members could not be compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompared: Option<String>,
    /// The failover of `api_vip`, if it was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<VirtualIpFailover>,
}

/// Looks for every acknowledged write on every replica and compares the members. Deletes the
/// drill's keys if the cluster passed.
pub(super) async fn evaluate_drill(
    drill: &Drill<'_>,
    failures: &[drill::InjectedFailure],
    writes: WriteLog,
) -> Result<Verdict, Failure> {
    let Drill { context, inventory, connector, workload } = *drill;
    let view = &current_view(context, inventory, connector).await?;
    let leaders: Vec<(u64, String)> =
        writes.leaders.iter().map(|(at_ms, id)| (*at_ms, member_node_name(view, id))).collect();
    let failures = failures
        .iter()
        .map(|failure| drill::evaluate_failure(failure, &writes.client_logs, &leaders));
    let mut verdict = Verdict {
        event: "drill",
        cluster: inventory.cluster_name.clone(),
        failures: failures.collect(),
        acknowledged: writes.acknowledged.len(),
        lost: Vec::new(),
        members: MemberHashes::default(),
        uncompared: None,
        virtual_ip: None,
    };
    let read_failure = |failure: Failure| {
        let leftovers = workload.leftovers();
        failures::prefixed("cannot read the drill's keys from a server", failure)
            .hint(format!("{leftovers} are left in the cluster; the next drill removes them"))
    };
    let mut replicas = Vec::new();
    for (name, urls) in workload.replicas(view) {
        replicas.push((name, workload.connect(&urls)?));
    }
    for (name, client) in &replicas {
        let stored = client.all().await.map_err(|error| read_failure(error.on(name)))?;
        let is_lost = |key: &&String| stored.get(*key) != Some(*key);
        verdict.lost.extend(writes.acknowledged.iter().filter(is_lost).cloned());
    }
    verdict.lost.sort();
    verdict.lost.dedup();
    match workload.compare_members(inventory, connector, view).await.map_err(read_failure)? {
        Comparison::Done(hashes) => verdict.members = hashes,
        Comparison::Skipped(reason) => verdict.uncompared = Some(reason),
    }
    if verdict.violation().is_none()
        && let Some((name, client)) = replicas.last()
    {
        client.clear().await.map_err(|error| read_failure(error.on(name)))?;
    }
    Ok(verdict)
}

/// Returns the node name of the member with this ID.
fn member_node_name(view: &ClusterView, id: &str) -> String {
    let has_id = |member: &&MemberView| member.id == id || member.id.trim_start_matches('0') == id;
    let member = view.members.iter().find(has_id);
    node_of(member.map_or(id, |member| &member.name)).to_owned()
}

impl Verdict {
    /// Describes the first guarantee that the cluster broke, if any. A row's `during` counts the
    /// writes that were acknowledged while its failure was fully in effect.
    pub fn violation(&self) -> Option<String> {
        if let Some(first) = self.lost.first() {
            let count = self.lost.len();
            return Some(format!("{count} acknowledged writes are LOST, the first is {first}"));
        }
        if !self.members.is_same() {
            let hashes =
                self.members.hashes.iter().map(|(name, hash)| format!("{name} {hash:08x}"));
            let hashes = hashes.collect::<Vec<_>>().join(", ");
            return Some(format!("the members do NOT hold the same data: {hashes}"));
        }
        let mut rows = self.failures.iter();
        let row = rows.find(|row| row.failure == DrillFailureKind::QuorumLost && row.during > 0)?;
        Some(format!("{} writes were acknowledged WITHOUT a quorum", row.during))
    }

    /// Stores the verdict with the cluster's state, for `report`.
    pub(super) fn store(&self) -> Result<(), Failure> {
        let path = cluster_state::private_directory(&self.cluster)?.join(DRILL_FILE);
        let record = serde_json::json!({
            "at_unix_s": journal::now_unix_s(),
            "failures": self.failures,
            "acknowledged": self.acknowledged,
            "lost": self.lost,
        });
        files::write_private(&path, record.to_string().as_bytes())
            .map_err(|error| cluster_state::io_failure(&path, &error))
    }
}
