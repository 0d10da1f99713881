//! Evaluates measurements and returns findings. Used by `preflight`, which runs before anything is
//! changed, and by `doctor`, which inspects a running cluster.
//!
//! This module performs no I/O and does not know how the measurements were taken.

pub mod boot;
mod certificates;
mod clock;
mod cluster_facts;
pub mod counters;
mod data;
mod disks;
mod finding;
mod identity;
mod leader;
mod limits;
mod machine;
mod network;
mod nodes;
mod snapshots;
mod store;
mod symptoms;
mod text;
pub mod workloads;

pub use cluster_facts::{
    ClockOffset, ClusterFacts, HostObservation, PortObservation, ProbeObservation, SpaceObservation,
};
pub use finding::{Check, Finding, Severity, exit_code, refusal};
pub use network::{NetworkTopology, RequiredPort};

/// Returns the problems that prevent a cluster from working, now or later.
pub fn preflight(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = common_checks(cluster);
    findings.extend(data::check(cluster));
    sort_findings(cluster, findings)
}

/// Returns the problems of a running cluster, with their likely causes.
pub fn doctor(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = common_checks(cluster);
    findings.extend(data::check(cluster));
    findings.extend(certificates::check(cluster));
    findings.extend(snapshots::check(cluster));
    findings.extend(leader::check_disk_latency(cluster));
    // The findings so far may explain the results of the following checks.
    let symptoms = symptoms::Symptoms(&findings);
    let effects = [
        nodes::check(cluster, &symptoms),
        store::check(cluster, &symptoms),
        leader::check(cluster, &symptoms),
    ];
    findings.extend(effects.into_iter().flatten());
    sort_findings(cluster, findings)
}

/// Runs the checks shared by `preflight` and `doctor`. An unreachable host (`lost` holds the
/// reason) gets one failure instead of the per-host checks.
fn common_checks(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for host in &cluster.hosts {
        if let Some(reason) = &host.lost {
            findings.push(unreachable_finding(cluster, host, reason).for_host(&host.name));
            continue;
        }
        let host_findings =
            [machine::check(cluster, host), disks::check(host), network::check(host)];
        findings.push(Finding::passed(Check::Reach, "yes").for_host(&host.name));
        findings.extend(
            host_findings.into_iter().flatten().map(|finding| finding.for_host(&host.name)),
        );
    }
    findings.extend(clock::check(cluster));
    findings.extend(identity::check(cluster));
    findings
}

fn unreachable_finding(cluster: &ClusterFacts, host: &HostObservation, reason: &str) -> Finding {
    Finding::failure(Check::Reach, "no", format!("it cannot be reached: {reason}"))
        .with_action(unreachable_host_action(cluster, host))
}

/// Returns the recommended action for an unreachable host.
fn unreachable_host_action(cluster: &ClusterFacts, host: &HostObservation) -> String {
    host.lost_hint.clone().unwrap_or_else(|| {
        format!(
            "start the machine, or fix the connection to it; then run {}",
            cluster.command("up")
        )
    })
}

/// Sorts findings by host in inventory order, with cluster-wide findings first, and then by check.
fn sort_findings(cluster: &ClusterFacts, mut findings: Vec<Finding>) -> Vec<Finding> {
    let host_index = |finding: &Finding| {
        let name = finding.host.as_ref()?;
        cluster.hosts.iter().position(|host| host.name == *name)
    };
    findings.sort_by_key(|finding| (host_index(finding), finding.check));
    findings
}
