//! Combines all checks of a running cluster into causes and their symptoms.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::inspection::{HostInspection, Inspections};
use super::symptoms::Symptoms;
use super::{
    advice, balancers, certificates, data, disks, installation, leader, link, member_data, network,
    nodes, snapshots, store,
};
use crate::health::ClusterHealth;
use crate::safety::SafetyRule;

/// Returns the findings about a running cluster: the worst first, and causes before their symptoms.
/// The caller adds the `causes` that it has found itself.
pub fn diagnose(
    cluster: &ClusterFacts,
    inspections: &Inspections,
    mut causes: Vec<Problem>,
    health: &ClusterHealth,
) -> Vec<Problem> {
    // Probes of a wrong address say nothing about firewalls.
    let misaddressed = causes.iter().filter(|cause| cause.check == Check::Identity);
    let misaddressed: Vec<_> = misaddressed.map(|cause| cause.subject.clone()).collect();
    causes.extend(find_causes(cluster, inspections));
    causes.retain(|cause| cause.check != Check::Network || !misaddressed.contains(&cause.subject));
    let known = Symptoms(&causes);
    let mut effects = nodes::check(cluster, inspections, &known);
    effects.extend(store::check(cluster, &known));
    effects.extend(leader::check(cluster, &known));
    effects.extend(health.problems());
    effects.extend(snapshots::check(cluster));
    let (mut further_causes, effects): (Vec<_>, Vec<_>) =
        effects.into_iter().partition(|effect| is_cause(cluster, inspections, effect, &causes));
    // A frozen node is certainly at fault, and may have silenced others.
    further_causes.sort_by_key(|cause| {
        cause.host().and_then(|host| inspections.get(host)?.frozen_pid).is_none()
    });
    causes.extend(further_causes);
    let is_full = cluster.servers().any(HostObservation::logs_full_store);
    let repair = member_data::cluster_repair(cluster, inspections);
    advice::arrange(cluster, causes, effects, repair.or(is_full.then(Remedy::defrag)).as_ref())
}

fn find_causes(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Problem> {
    let mut findings = super::common_checks(cluster, inspections);
    findings.retain(|it| it.check != Check::Network || it.severity < Severity::Bad);
    findings.extend(network::blocked_ports(cluster, inspections));

    for host in &cluster.hosts {
        let host_findings = match inspections.get(&host.name) {
            Some(inspection) => check_host(cluster, host, inspection),
            None if host.lost.is_some() => {
                vec![Problem::unknown(Check::System, "its services, disks and ports are not known")]
            }
            None => Vec::new(),
        };
        findings.extend(host_findings.into_iter().map(|finding| finding.on(&host.name)));
    }
    // These refusals of `up` repeat other findings, without naming the host.
    let has_data_fault = findings.iter().any(|finding| finding.check == Check::Data)
        || cluster.servers().any(|host| {
            host.disk.is_none()
                && inspections.get(&host.name).is_some_and(HostInspection::lacks_mount)
        });
    let is_repeated = |finding: &Problem| {
        let rules = [SafetyRule::MayHaveData, SafetyRule::DifferentCa];
        finding.check == Check::Quorum
            || (has_data_fault && rules.iter().any(|rule| finding.value == rule.name()))
    };
    findings.extend(data::check(cluster).into_iter().filter(|finding| !is_repeated(finding)));
    findings.extend(certificates::check(cluster));
    findings.extend(leader::check_disk_latency(cluster));
    findings.extend(balancers::check_virtual_ip(cluster, inspections));
    for finding in &mut findings {
        finding.severity = severity_in_service(cluster, finding);
    }
    findings
}

/// Rates a preflight finding for a host that is already in use.
fn severity_in_service(cluster: &ClusterFacts, finding: &Problem) -> Severity {
    let host = finding.host().and_then(|name| cluster.host_of(name));
    let cgroups = host.and_then(|host| host.facts.as_ref()?.cgroups);
    match finding.check {
        Check::DiskSpeed => finding.severity.min(Severity::Warning),
        Check::Route if host.is_some_and(HostObservation::is_ready) => {
            finding.severity.min(Severity::Warning)
        }
        Check::ControlGroups if cgroups.is_some_and(|cgroups| !cgroups.memory) => Severity::Bad,
        _ => finding.severity,
    }
}

fn check_host(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Vec<Problem> {
    let mut findings: Vec<Problem> =
        inspection.unread.iter().map(|error| Problem::unknown(Check::Node, error)).collect();
    if let Some(balancer) = &inspection.balancer {
        findings.extend(balancers::check(cluster, host, balancer, inspection.frozen_pid.is_some()));
        return findings;
    }
    findings.extend(disks::check_inodes(host, inspection));
    findings.extend(inspection.link.as_ref().and_then(link::check));
    findings.extend(disks::check_snapshot_space(host, inspection));
    findings.extend(disks::check_lost_mounts(host, inspection));
    let data_fault = member_data::check(cluster, host, inspection);
    let mut installed = installation::check(cluster, host, inspection);
    // The repair of the data also replaces the certificates.
    installed.retain(|finding| data_fault.is_none() || finding.check != Check::Certificates);
    findings.extend(data_fault.into_iter().chain(installed));
    findings
}

/// Returns whether `effect` is a cause itself, because nothing that was found before explains it.
fn is_cause(
    cluster: &ClusterFacts,
    inspections: &Inspections,
    effect: &Problem,
    causes: &[Problem],
) -> bool {
    let host = effect.host().and_then(|name| cluster.host_of(name));
    let Some(host) = host.filter(|_| effect.check == Check::Node) else {
        return effect.check == Check::Alarms;
    };
    let mut bad = causes.iter().filter(|cause| cause.severity == Severity::Bad);
    if bad.clone().any(|cause| cause.subject == effect.subject)
        || !nodes::awaited_servers(cluster, inspections, host).is_empty()
    {
        return false;
    }
    // A node that runs may only be waiting for others.
    let may_wait = host.view.is_some() || (host.is_running() && !host.is_server());
    !may_wait || (cluster.has_ready_server() && bad.all(|cause| cause.check != Check::Network))
}

#[cfg(test)]
mod tests;
