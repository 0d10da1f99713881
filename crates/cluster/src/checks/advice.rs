//! Puts causes before their symptoms, and makes the advice of all findings agree.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_protocol::health::Aspect;

use super::cluster_facts::ClusterFacts;

/// The checks that find causes, in the order in which these must be repaired.
const CAUSES: &[Check] = &[
    Check::Reach,
    Check::System,
    Check::Disk,
    Check::Ports,
    Check::Clock,
    Check::Identity,
    Check::Network,
    Check::Route,
    Check::ControlGroups,
    Check::Settings,
    Check::Data,
    Check::Certificates,
    Check::Alarms,
    Check::Node,
];

/// Returns `causes` and then `symptoms`, worst first. A symptom gets the advice of its cause.
/// `instead_of_up` is the advice for a cluster in which `up` would be refused or could not succeed.
pub(super) fn arrange(
    cluster: &ClusterFacts,
    mut causes: Vec<Problem>,
    mut symptoms: Vec<Problem>,
    instead_of_up: Option<&Remedy>,
) -> Vec<Problem> {
    causes.sort_by_key(|cause| {
        let position = CAUSES.iter().position(|check| *check == cause.check);
        let position = position.unwrap_or(CAUSES.len());
        // `up` stops at a server that it cannot repair, and `restart` needs the others to run.
        let stage = match cause.check {
            _ if instead_of_up.is_some() => 0,
            _ if cause.host().is_some_and(|host| cause.remedy == Remedy::restart(host)) => 2,
            Check::Data | Check::Certificates | Check::Node if cause.remedy.is_only_up() => 1,
            _ => u8::from(position == CAUSES.len()),
        };
        (stage, position)
    });
    for cause in causes.iter_mut().filter(|cause| cause.severity == Severity::Bad) {
        // A refused login says nothing about the node, which may be healthy.
        let host = cause.host().and_then(|name| cluster.host_of(name));
        if !host.is_some_and(|host| host.refuses_login) {
            cause.remedy.end_with_up();
        }
    }
    for symptom in &mut symptoms {
        let Some(cause) = cause_of(cluster, symptom, &causes) else { continue };
        symptom.remedy = match (symptom.check, symptom.severity) {
            (Check::Quorum, Severity::Bad) => or_recover(cluster, cause.remedy.clone()),
            _ => cause.remedy.clone(),
        };
    }
    let mut all = [causes, symptoms].concat();
    if let Some(remedy) = instead_of_up {
        for problem in &mut all {
            problem.remedy.replace_up(remedy);
        }
    }
    all.sort_by_key(|it| std::cmp::Reverse(it.severity));
    all
}

/// Adds the alternative of going on without the unreachable servers.
fn or_recover(cluster: &ClusterFacts, remedy: Remedy) -> Remedy {
    let lost = cluster.servers().filter(|host| host.lost.is_some());
    let names = lost.map(|host| host.name.as_str()).collect::<Vec<_>>().join(",");
    if names.is_empty() || cluster.servers().all(|host| host.disk.is_none()) {
        return remedy;
    }
    let recover = Remedy::run(&format!("recover --leave-out {names}"));
    remedy.or(recover.when("the hosts are permanently lost"))
}

/// Returns the first cause on the symptom's own host, or else one that affects the whole cluster.
fn cause_of<'a>(
    cluster: &ClusterFacts,
    symptom: &Problem,
    causes: &'a [Problem],
) -> Option<&'a Problem> {
    let lacks_voters = symptom.check == Check::Quorum && symptom.severity == Severity::Warning;
    if symptom.severity < Severity::Bad && !lacks_voters {
        return None;
    }
    // These do not use the nodes' ports, so opening one does not repair them.
    let needs_ports = !matches!(
        symptom.check,
        Check::PodNetwork | Check::Dns | Check::Workloads | Check::Snapshots
    ) && symptom.value != Aspect::Extensions.name();
    let bad = || {
        let bad = causes.iter().filter(|cause| cause.severity == Severity::Bad);
        bad.filter(move |cause| needs_ports || cause.check != Check::Network)
    };
    let has_ready_server = cluster.has_ready_server();
    let is_shared = |cause: &&Problem| {
        let is_on_server = cluster.servers().any(|host| cause.host() == Some(&host.name));
        let needs_servers = !has_ready_server || symptom.check == Check::Quorum;
        matches!(cause.check, Check::Alarms | Check::Network) || (is_on_server && needs_servers)
    };
    let own = bad().find(|cause| cause.host().is_some() && cause.subject == symptom.subject);
    own.or_else(|| bad().find(is_shared))
}
