//! Checks the files and the service from which a node starts. A running node hides their faults
//! until its next restart.

use super::advice::RUN_UP;
use super::cluster_facts::{ClusterFacts, HostObservation};
use super::finding::{Check, Finding};
use super::inspection::{FileFault, FileKind, HostInspection};
use super::store::best_view;

/// Returns the problems of the node on `host`.
pub(super) fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_name(cluster, host, inspection));
    findings.extend(inspection.file_faults.iter().map(|it| file_finding(host, inspection, it)));
    findings.extend(check_credentials(cluster, host, inspection));
    let is_disabled = host.service.as_ref().is_some_and(|it| it.exists && !it.enabled);
    if is_disabled && inspection.file_faults.is_empty() && inspection.fence.is_none() {
        findings.push(disabled_finding(Check::Node, &host.service_name));
    }
    if inspection.pending_handlers > 0 {
        let message = "a run changed files, and was interrupted before it restarted their service";
        let action = format!("{RUN_UP}. If it was another command, run that again instead");
        findings.push(Finding::warning(Check::Node, "interrupted", message).with_action(action));
    }
    findings
}

pub(super) fn disabled_finding(check: Check, service: &str) -> Finding {
    let message = format!("its service {service} is disabled, so it does not start at boot");
    Finding::warning(check, "disabled", message).with_action(RUN_UP)
}

fn file_finding(host: &HostObservation, inspection: &HostInspection, fault: &FileFault) -> Finding {
    let name = &host.name;
    let (path, kind, state) = match fault {
        FileFault::Missing(path, kind) => (path, *kind, "missing".to_owned()),
        FileFault::Damaged(path, kind, reason) => (path, *kind, format!("damaged: {reason}")),
        FileFault::Masked(path) => (path, FileKind::Unit, "masked".to_owned()),
        FileFault::NewerPasswords(path) => {
            let message = format!(
                "{path} has changed: K3s does not start again if it is newer than the datastore's \
                 copy and differs from it"
            );
            return Finding::warning(Check::Node, "passwd", message).with_action(RUN_UP);
        }
    };
    let noun = match kind {
        FileKind::Binary => "binary",
        FileKind::Unit => "service unit",
        FileKind::Configuration => "configuration",
        FileKind::Token => "token file",
        FileKind::Runtime => "container runtime",
    };
    let action = match kind {
        FileKind::Runtime => format!("reinstall the package that provides {path} on {name}"),
        _ if inspection.foreign_drop_ins.contains(path) => {
            format!("correct or delete {path} on {name}, which is not from the inventory")
        }
        FileKind::Unit | FileKind::Configuration if inspection.is_adopted => {
            format!("repair {path} on {name}, which another tool installed")
        }
        _ => RUN_UP.to_owned(),
    };
    Finding::failure(Check::Node, noun, format!("its {noun} {path} is {state}")).with_action(action)
}

/// Describes the damaged and missing certificates and keys, of either the CAs or the node itself.
pub(super) fn credential_faults(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
    of_cas: bool,
) -> Vec<(String, &'static str)> {
    let Some(files) = &inspection.credentials else { return Vec::new() };
    let profile = cluster.distribution.profile();
    let required = match host.is_server() {
        true if host.disk.as_ref().is_some_and(|disk| !disk.cluster_id.is_empty()) => {
            profile.server_credentials
        }
        false if !files.is_empty() => profile.agent_credentials,
        _ => &[],
    };
    let missing = required
        .iter()
        .flat_map(|stem| [format!("{stem}.crt"), format!("{stem}.key")])
        .filter(|required| files.iter().all(|(file, _)| file != required));
    let damaged = files.iter().filter(|(_, is_intact)| !is_intact);
    damaged
        .map(|(file, _)| (file.clone(), "damaged"))
        .chain(missing.map(|file| (file, "missing")))
        .filter(|(file, _)| (file.starts_with("server/") && file.contains("-ca.")) == of_cas)
        .map(|(file, state)| (format!("{}/{file}", host.data_dir), state))
        .collect()
}

/// Joins the results of [`credential_faults`] into a message.
pub(super) fn describe_credentials(faults: &[(String, &str)]) -> String {
    let faults: Vec<_> = faults.iter().map(|(path, state)| format!("{path} is {state}")).collect();
    format!("a certificate or key cannot be used: {}", faults.join(", "))
}

/// Checks the node's own certificates, which it issues or requests again when it starts.
fn check_credentials(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<Finding> {
    let faults = credential_faults(cluster, host, inspection, false);
    let (_, value) = faults.first()?;
    let damaged = faults.iter().filter(|(_, state)| *state == "damaged");
    let damaged: Vec<&str> = damaged.map(|(path, _)| path.as_str()).collect();
    let mut action = restart_action(host);
    let replaces_them =
        host.is_server() && cluster.distribution.profile().replaces_damaged_credentials;
    if !damaged.is_empty() && !replaces_them {
        action = format!("delete {} on {}; then {action}", damaged.join(" and "), host.name);
    }
    let finding = Finding::failure(Check::Certificates, *value, describe_credentials(&faults));
    Some(finding.with_action(action))
}

/// Returns the advice that restarts a node: `up` leaves a ready one alone.
pub(super) fn restart_action(host: &HostObservation) -> String {
    if host.is_ready() {
        format!("run `k3sup-rs restart --limit {}`", host.name)
    } else {
        RUN_UP.to_owned()
    }
}

/// Detects an adopted node whose host name has changed. Other nodes are named by the inventory.
fn check_name(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<Finding> {
    let (name, address) = (&inspection.node_name, host.node_ip.as_ref()?);
    let is_other_host = |node: &str| cluster.host_of(node).is_some_and(|it| it.name != host.name);
    let mut nodes = best_view(cluster).filter(|_| inspection.is_adopted)?.nodes.iter();
    let old = nodes
        .find(|it| it.internal_ip == *address && it.name != *name && !is_other_host(&it.name))
        .map(|node| &node.name)?;
    let message = format!("its host name is {name}, but the cluster knows {address} as {old}");
    let action = format!(
        "set the host name of {} back to {old}; then {}. If the new name is intended, run \
         `k3sup-rs remove {old}`",
        host.name,
        restart_action(host)
    );
    Some(Finding::failure(Check::Identity, "renamed", message).with_action(action))
}
