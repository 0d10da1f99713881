//! Combines all checks of a running cluster into causes and their symptoms.

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::finding::{Check, Finding, Severity};
use super::inspection::{HostInspection, Inspections};
use super::remedy::{Diagnostic, Remedy};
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
    causes: Vec<Finding>,
    health: &ClusterHealth,
) -> Vec<Finding> {
    let mut causes: Vec<Diagnostic> = causes.into_iter().map(Diagnostic::from).collect();
    // Probes of a wrong address say nothing about firewalls.
    let misaddressed = causes.iter().filter(|cause| cause.check == Check::Identity);
    let misaddressed: Vec<_> = misaddressed.map(|cause| cause.host.clone()).collect();
    causes.extend(find_causes(cluster, inspections));
    causes.retain(|cause| cause.check != Check::Network || !misaddressed.contains(&cause.host));
    let known = Symptoms(&causes);
    let mut effects = nodes::check(cluster, inspections, &known);
    effects.extend(store::check(cluster, &known));
    effects.extend(leader::check(cluster, &known));
    effects.extend(health.diagnostics());
    effects.extend(snapshots::check(cluster).into_iter().map(Diagnostic::from));
    let (mut further_causes, effects): (Vec<_>, Vec<_>) =
        effects.into_iter().partition(|effect| is_cause(cluster, inspections, effect, &causes));
    // A frozen node is certainly at fault, and may have silenced others.
    further_causes.sort_by_key(|cause| {
        cause.host.as_ref().and_then(|host| inspections.get(host)?.frozen_pid).is_none()
    });
    causes.extend(further_causes);
    let is_full = cluster.servers().any(HostObservation::logs_full_store);
    let repair = member_data::cluster_repair(cluster, inspections);
    advice::arrange(cluster, causes, effects, repair.or(is_full.then(Remedy::defrag)).as_ref())
}

fn find_causes(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Diagnostic> {
    let mut findings = super::common_checks(cluster, inspections);
    findings.retain(|it| it.check != Check::Network || it.severity < Severity::Bad);
    findings.extend(network::blocked_ports(cluster, inspections));
    let mut findings: Vec<Diagnostic> = findings.into_iter().map(Diagnostic::from).collect();
    for host in &cluster.hosts {
        let host_findings = match inspections.get(&host.name) {
            Some(inspection) => check_host(cluster, host, inspection),
            None if host.lost.is_some() => {
                vec![
                    Finding::unknown(Check::System, "its services, disks and ports are not known")
                        .into(),
                ]
            }
            None => Vec::new(),
        };
        findings.extend(host_findings.into_iter().map(|finding| finding.for_host(&host.name)));
    }
    // These refusals of `up` repeat other findings, without naming the host.
    let has_data_fault = findings.iter().any(|finding| finding.check == Check::Data)
        || cluster.servers().any(|host| {
            host.disk.is_none()
                && inspections.get(&host.name).is_some_and(HostInspection::lacks_mount)
        });
    let is_repeated = |finding: &Finding| {
        let rules = [SafetyRule::MayHaveData, SafetyRule::DifferentCa];
        finding.check == Check::Quorum
            || (has_data_fault && rules.iter().any(|rule| finding.value == rule.name()))
    };
    findings.extend(
        data::check(cluster)
            .into_iter()
            .filter(|finding| !is_repeated(finding))
            .map(Diagnostic::from),
    );
    findings.extend(certificates::check(cluster));
    findings.extend(leader::check_disk_latency(cluster));
    findings.extend(balancers::check_virtual_ip(cluster, inspections));
    for Diagnostic { finding, .. } in &mut findings {
        finding.severity = severity_in_service(cluster, finding);
    }
    findings
}

/// Rates a preflight finding for a host that is already in use.
fn severity_in_service(cluster: &ClusterFacts, finding: &Finding) -> Severity {
    let host = finding.host.as_deref().and_then(|name| cluster.host_of(name));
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
) -> Vec<Diagnostic> {
    let mut findings: Vec<Diagnostic> =
        inspection.unread.iter().map(|error| Finding::unknown(Check::Node, error).into()).collect();
    if let Some(balancer) = &inspection.balancer {
        findings.extend(balancers::check(cluster, host, balancer, inspection.frozen_pid.is_some()));
        return findings;
    }
    findings.extend(disks::check_inodes(host, inspection).map(Diagnostic::from));
    findings.extend(inspection.link.as_ref().and_then(link::check).map(Diagnostic::from));
    findings.extend(disks::check_snapshot_space(host, inspection).map(Diagnostic::from));
    findings.extend(disks::check_lost_mounts(host, inspection).into_iter().map(Diagnostic::from));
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
    effect: &Finding,
    causes: &[Diagnostic],
) -> bool {
    let host = effect.host.as_deref().and_then(|name| cluster.host_of(name));
    let Some(host) = host.filter(|_| effect.check == Check::Node) else {
        return effect.check == Check::Alarms;
    };
    let mut bad = causes.iter().filter(|cause| cause.severity == Severity::Bad);
    if bad.clone().any(|cause| cause.host == effect.host)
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
