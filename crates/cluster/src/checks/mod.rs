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

pub use cluster_facts::{
    ClockOffset, ClusterFacts, HostObservation, PortObservation, ProbeObservation, SpaceObservation,
};
pub use finding::{Check, Finding, Severity, exit_code, refusal};
pub use network::{NetworkTopology, RequiredPort};

/// Returns the problems that prevent a cluster from working, now or later.
pub fn preflight(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = common(cluster);
    findings.extend(data::check(cluster));
    sorted(cluster, findings)
}

/// Returns the problems of a running cluster, with their likely causes.
pub fn doctor(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = common(cluster);
    findings.extend(data::check(cluster));
    findings.extend(certificates::check(cluster));
    findings.extend(snapshots::check(cluster));
    findings.extend(leader::disks(cluster));
    // The findings so far may explain the results of the following checks.
    let symptoms = symptoms::Symptoms(&findings);
    let effects = [
        nodes::check(cluster, &symptoms),
        store::check(cluster, &symptoms),
        leader::check(cluster, &symptoms),
    ];
    findings.extend(effects.into_iter().flatten());
    sorted(cluster, findings)
}

/// Runs the checks shared by `preflight` and `doctor`.
fn common(cluster: &ClusterFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for host in &cluster.hosts {
        if let Some(why) = &host.lost {
            findings.push(unreachable_finding(cluster, host, why).on(&host.name));
            continue;
        }
        let own = [machine::check(cluster, host), disks::check(host), network::check(host)];
        findings.push(Finding::good(Check::Reach, "yes").on(&host.name));
        findings.extend(own.into_iter().flatten().map(|found| found.on(&host.name)));
    }
    findings.extend(clock::check(cluster));
    findings.extend(identity::check(cluster));
    findings
}

fn unreachable_finding(cluster: &ClusterFacts, host: &HostObservation, why: &str) -> Finding {
    Finding::bad(Check::Reach, "no", format!("it cannot be reached: {why}"))
        .action(unreachable_host_action(cluster, host))
}

/// Returns the recommended action for an unreachable host.
fn unreachable_host_action(cluster: &ClusterFacts, host: &HostObservation) -> String {
    host.lost_hint.clone().unwrap_or_else(|| {
        format!("start the machine, or fix the connection to it; then {}", cluster.command("up"))
    })
}

/// Sorts findings by host in inventory order, with cluster-wide findings first, and then by check.
fn sorted(cluster: &ClusterFacts, mut findings: Vec<Finding>) -> Vec<Finding> {
    let host_index = |found: &Finding| {
        let name = found.host.as_ref()?;
        cluster.hosts.iter().position(|host| host.name == *name)
    };
    findings.sort_by_key(|found| (host_index(found), found.check));
    findings
}
