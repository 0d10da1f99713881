//! Renders the verdict of a failure drill.

use k3sup_rs_cluster::drill::DrillFailureKind;
use k3sup_rs_ops::verify::Verdict;
use k3sup_rs_terminal::table::{render, table};

/// Returns a table of the failures, followed by a summary. In each row, `led` means that an
/// affected host was the leader, `back_ms` is the recovery time, and `during` counts the writes
/// acknowledged while the failure was in effect.
pub(crate) fn text(verdict: &Verdict) -> String {
    let mut table = table(["FAILURE", "HOST", "LED", "RTO", "BACK", "WRITES", "RETRIED"]);
    let seconds = |ms: Option<u64>| {
        ms.map_or_else(|| "-".to_owned(), |ms| format!("{}.{:03}s", ms / 1000, ms % 1000))
    };
    for row in &verdict.failures {
        let failure = match row.failure {
            DrillFailureKind::Stopped => "server stopped",
            DrillFailureKind::Killed => "server killed",
            DrillFailureKind::LoadBalancer => "load balancer stopped",
            DrillFailureKind::QuorumLost => "quorum lost",
        };
        let was_leader = if row.led { "yes" } else { "-" };
        let (writes, retried) = (row.writes.to_string(), row.retried.to_string());
        let (rto, rejoin_time) = (seconds(row.outage_ms), seconds(row.back_ms));
        table.add_row([
            failure,
            &row.hosts.join(","),
            was_leader,
            &rto,
            &rejoin_time,
            &writes,
            &retried,
        ]);
    }
    let mut lines = vec![String::new(), render(&mut table), String::new()];
    for row in verdict.failures.iter().filter(|row| row.failure == DrillFailureKind::QuorumLost) {
        lines.push(format!("without a quorum: {} writes acknowledged", row.during));
    }
    if let Some(failover) = &verdict.virtual_ip {
        let (address, gap) = (failover.address, seconds(failover.outages_ms.iter().copied().max()));
        lines.push(format!("virtual IP {address}: at most {gap} without a new connection"));
    }
    lines.push(format!(
        "{} writes acknowledged, {} lost",
        verdict.acknowledged,
        verdict.lost.len()
    ));
    if let Some((_, hash)) =
        verdict.members.hashes.first().filter(|_| verdict.violation().is_none())
    {
        let (members, revision) = (verdict.members.hashes.len(), verdict.members.revision);
        lines.push(format!(
            "{members} members hold the same data at revision {revision} (hash {hash:08x})"
        ));
    }
    if let Some(reason) = &verdict.uncompared {
        lines.push(format!("the members' data was not compared: {reason}"));
    }
    lines.push(
        "RTO: the longest time that any client went without an acknowledged write. BACK: \
             the time from the restart until the member is a caught-up voter."
            .to_owned(),
    );
    lines.join("\n")
}
