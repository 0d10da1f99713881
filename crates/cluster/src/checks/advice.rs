//! Puts causes before their symptoms, and makes the advice of all findings agree.
//!
//! Advice first says what only a person can do, and then gives complete commands in backticks. An
//! alternative is a later sentence that starts with "If".

use super::cluster_facts::ClusterFacts;
use super::finding::{Check, Finding, Severity};
use crate::health::Aspect;

/// The advice for everything that `up` repairs.
pub(super) const RUN_UP: &str = "run `k3sup-rs up`";

/// The advice for a full store.
pub(super) const RUN_DEFRAG: &str =
    "run `k3sup-rs defrag` to compact the store and clear the alarm";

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
    mut causes: Vec<Finding>,
    symptoms: Vec<Finding>,
    instead_of_up: Option<&str>,
) -> Vec<Finding> {
    causes.sort_by_key(|cause| {
        CAUSES.iter().position(|check| *check == cause.check).unwrap_or(CAUSES.len())
    });
    causes.iter_mut().for_each(end_with_up);
    let inherit = |mut symptom: Finding| {
        if let Some(cause) = cause_of(cluster, &symptom, &causes) {
            symptom.action.clone_from(&cause.action);
            let is_quorum_lost =
                (symptom.check, symptom.severity) == (Check::Quorum, Severity::Bad);
            if let Some(action) = symptom.action.as_mut().filter(|_| is_quorum_lost) {
                action.extend(recovery_without_lost_servers(cluster));
            }
        }
        symptom
    };
    let symptoms: Vec<Finding> = symptoms.into_iter().map(inherit).collect();
    let mut findings = [causes, symptoms].concat();
    if let Some(advice) = instead_of_up {
        let full_up = format!("run `{}`", cluster.command("up"));
        for action in findings.iter_mut().filter_map(|finding| finding.action.as_mut()) {
            // The alternatives to `up` no longer apply either.
            if let Some((manual_steps, _)) =
                action.split_once(RUN_UP).or_else(|| action.split_once(&full_up))
            {
                *action = format!("{manual_steps}{advice}");
            }
        }
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    complete_commands(cluster, findings)
}

fn recovery_without_lost_servers(cluster: &ClusterFacts) -> Option<String> {
    let lost = cluster.servers().filter(|host| host.lost.is_some());
    let names = lost.map(|host| host.name.as_str()).collect::<Vec<_>>().join(",");
    (!names.is_empty() && cluster.servers().any(|host| host.disk.is_some())).then(|| {
        format!(". If the hosts are permanently lost, run `k3sup-rs recover --leave-out {names}`")
    })
}

/// Adds `up` to a manual repair, because the node may have stopped or missed changes meanwhile.
fn end_with_up(cause: &mut Finding) {
    let is_bad = cause.severity == Severity::Bad;
    if let Some(action) = cause.action.as_mut().filter(|it| is_bad && !it.contains("`k3sup-rs ")) {
        let end = action.find(". If ").unwrap_or(action.len());
        action.insert_str(end, &format!("; then {RUN_UP}"));
    }
}

/// Returns the first cause on the symptom's own host, or else one that affects the whole cluster.
fn cause_of<'a>(
    cluster: &ClusterFacts,
    symptom: &Finding,
    causes: &'a [Finding],
) -> Option<&'a Finding> {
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
    let is_shared = |cause: &&Finding| {
        let is_on_server = cluster.servers().any(|host| cause.host.as_ref() == Some(&host.name));
        let needs_servers = !has_ready_server || symptom.check == Check::Quorum;
        matches!(cause.check, Check::Alarms | Check::Network) || (is_on_server && needs_servers)
    };
    let own = bad().find(|cause| cause.host.is_some() && cause.host == symptom.host);
    own.or_else(|| bad().find(is_shared))
}

/// Adds the inventory to each advised command that takes one.
pub(super) fn complete_commands(
    cluster: &ClusterFacts,
    mut findings: Vec<Finding>,
) -> Vec<Finding> {
    let complete = |text: &str| match text.strip_prefix("k3sup-rs ") {
        Some(command) if !command.starts_with("lab ") && !command.contains(" -i ") => {
            cluster.command(command)
        }
        _ => text.to_owned(),
    };
    for action in findings.iter_mut().filter_map(|finding| finding.action.as_mut()) {
        *action = action.split('`').map(complete).collect::<Vec<_>>().join("`");
    }
    findings
}
