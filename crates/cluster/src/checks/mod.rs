//! Evaluates measurements and returns findings. Used by `preflight`, which runs before anything is
//! changed, and by `doctor`, which inspects a running cluster.
//!
//! This module performs no I/O and does not know how the measurements were taken.

pub(crate) mod acknowledgement;
mod addresses;
mod advice;
mod balancers;
pub mod boot;
mod certificates;
mod clock;
mod cluster_facts;
pub mod counters;
mod data;
mod diagnosis;
pub(crate) mod disks;
mod finding;
mod firewall;
mod identity;
mod inspection;
pub(crate) mod installation;
mod leader;
mod limits;
pub(crate) mod link;
mod machine;
mod member_data;
mod network;
pub(crate) mod nodes;

pub mod requirements;
mod routes;
pub(crate) mod secrets;
mod snapshots;
mod store;
mod symptoms;
mod text;
pub mod virtual_ip;
pub mod workloads;

pub use acknowledgement::{ACKNOWLEDGED, acknowledge, acknowledgement_problem};
pub use addresses::address_findings;
pub use cluster_facts::{
    ClockOffset, ClusterFacts, HostObservation, PortObservation, ProbeObservation, SpaceObservation,
};
pub use diagnosis::diagnose;
pub use disks::{check_awaited_mounts, explain_hand_mount};
pub use finding::Finding;
pub use inspection::{
    BalancerInspection, FileFault, FileKind, FirewallInspection, HostInspection, Inspections,
};
pub use installation::is_shared_credential;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{Check, Problem, refuse};
use k3sup_rs_protocol::layout::Distribution;
pub use link::{LINK_SCRIPT, LinkInspection};
pub use network::{NetworkTopology, RequiredPort};
pub use nodes::is_bolt_error;
pub use secrets::{check_secrets, plain_secrets};

/// Returns the problems that prevent a cluster from working, now or later.
pub fn preflight(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Problem> {
    let mut findings = common_checks(cluster, inspections);
    findings.extend(data::check(cluster));
    sort_findings(cluster, findings)
}

/// Fails if any of `problems` keeps a node from starting. `force` is whether the user passed `--force`.
pub fn refuse_start(
    problems: impl IntoIterator<Item = Problem>,
    force: bool,
) -> Result<(), Failure> {
    let unchanged = "nothing was changed on any host; fix this and run the same command again";
    let blocking = problems.into_iter().filter(|problem| problem.stops(force));
    refuse(blocking.map(|problem| problem.unchanged(unchanged)))
}

/// Runs the checks shared by `preflight` and `doctor`. An unreachable host (`lost` holds the
/// reason) gets one failure instead of the per-host checks.
fn common_checks(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Problem> {
    let mut findings = Vec::new();
    for host in &cluster.hosts {
        if let Some(reason) = &host.lost {
            findings.push(unreachable_finding(cluster, host, reason).on(&host.name));
            continue;
        }
        let inspection = inspections.get(&host.name);
        let data_mount = inspection.and_then(|it| it.data_mount.as_deref());
        let mut host_findings = vec![
            machine::check(cluster, host),
            disks::check(host, data_mount),
            network::check(host),
        ];
        host_findings.push(Vec::from_iter(inspection.and_then(|it| disks::check_mount(host, it))));
        let unmet = inspection.into_iter().flat_map(|it| &it.unmet_prerequisites);
        host_findings.push(unmet.map(|it| requirements::unmet(cluster, host, *it)).collect());
        if let Some(inspection) = inspection.filter(|it| it.has_kubelet) {
            let kubelet = [
                firewall::check(inspection),
                routes::check_interface(inspection),
                disks::check_eviction(host, data_mount),
                inspection.lacks_bridge_filter.then(requirements::missing_bridge_filter),
            ];
            host_findings.push(kubelet.into_iter().flatten().collect());
            host_findings.extend(
                inspection.kubelet.as_ref().map(|it| requirements::check(cluster, host, it)),
            );
            host_findings.push(routes::check(cluster, inspection));
        }
        findings.push(Problem::passed(Check::Reach, "yes").on(&host.name));
        findings.extend(host_findings.into_iter().flatten().map(|finding| finding.on(&host.name)));
    }
    findings.extend(clock::check(cluster));
    findings.extend(identity::check(cluster));
    findings
}

fn unreachable_finding(cluster: &ClusterFacts, host: &HostObservation, reason: &str) -> Problem {
    let mut remedy = unreachable_host_action(host);
    let left_out = cluster.left_out_servers();
    // A single built-in server learns of the restore when it starts, and stops itself.
    let could_serve = left_out.len() > 1 || cluster.distribution == Distribution::K3s;
    if could_serve && left_out.contains(&host.name.as_str()) {
        remedy = Remedy::manual("keep it switched off")
            .because("it has the data of the old cluster")
            .then(Remedy::manual("put a new machine in its place in the inventory"))
            .then(Remedy::up())
            .when("a restore or recovery has left it out")
            .or(remedy.when("it is a new machine"));
    }
    Problem::failure(Check::Reach, "no", format!("it cannot be reached: {reason}")).advise(remedy)
}

/// Returns the recommended action for an unreachable host.
fn unreachable_host_action(host: &HostObservation) -> Remedy {
    match &host.lost_hint {
        Some(hint) => Remedy::manual(hint),
        None => Remedy::manual(format!("check that `ssh {}` works", host.name)),
    }
}

/// Sorts findings by host in inventory order, with cluster-wide findings first, and then by check.
fn sort_findings(cluster: &ClusterFacts, mut findings: Vec<Problem>) -> Vec<Problem> {
    let host_index = |finding: &Problem| {
        let name = finding.host()?;
        cluster.hosts.iter().position(|host| host.name == name)
    };
    findings.sort_by_key(|finding| (host_index(finding), finding.check));
    findings
}
