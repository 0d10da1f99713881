//! Checks the files and the service from which a node starts. A running node hides their faults
//! until its next restart.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::layout::Distribution;

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::inspection::{FileFault, FileKind, HostInspection};
use super::store::best_view;
use super::text::format_duration;
use crate::profile::Profile;

/// A node may end a few times at a boot, while it waits for the network or for the other servers.
const RESTARTS_TOLERATED: u32 = 2;

/// The time after which a node that has kept running counts as stable again, in seconds.
const RESTART_MEMORY_S: u64 = 3600;

/// Returns the problems of the node on `host`.
pub(super) fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Vec<Problem> {
    let mut findings = Vec::from_iter(check_name(cluster, host, inspection));
    findings.extend(inspection.file_faults.iter().map(|it| file_finding(host, inspection, it)));
    findings.extend(check_credentials(cluster, host, inspection));
    findings.extend(inspection.overrides.iter().map(|message| {
        let remedy =
            Remedy::manual("delete the key from that file").then(Remedy::restart(&host.name));
        Problem::warning(Check::Node, "overridden", message).advise(remedy)
    }));
    let is_disabled = host.service.as_ref().is_some_and(|it| it.exists && !it.enabled);
    if is_disabled && inspection.file_faults.is_empty() && inspection.fence.is_none() {
        findings.push(disabled_finding(Check::Node, &host.service_name));
    }
    if let Some(file) =
        inspection.replaced_files.first().filter(|_| inspection.file_faults.is_empty())
    {
        let message = format!("it still runs files that an update has replaced, such as {file}");
        findings
            .push(Problem::warning(Check::Node, "outdated", message).advise(restart_remedy(host)));
    }
    findings.extend(check_restarts(host, inspection));
    if inspection.pending_handlers > 0 {
        let message = "a run changed files, and was interrupted before it had restarted and checked their service";
        let remedy = Remedy::up().or_if("it was another command, run that again instead");
        findings.push(Problem::warning(Check::Node, "interrupted", message).advise(remedy));
    }
    findings
}

/// Reports a node that is ready now, but keeps ending. One that is not ready has its own finding.
fn check_restarts(host: &HostObservation, inspection: &HostInspection) -> Option<Problem> {
    let (count, age_s) = inspection.restarts.filter(|_| host.is_ready())?;
    (count > RESTARTS_TOLERATED && age_s < RESTART_MEMORY_S).then(|| {
        let (service, age) = (&host.service_name, format_duration(age_s));
        let message =
            format!("its node has ended and been restarted {count} times, last {age} ago");
        let remedy = Remedy::manual(format!(
            "remove the cause, which the log of {service} or, for a lack of memory, `dmesg` shows"
        ));
        let remedy = remedy.then(Remedy::restart(&host.name));
        Problem::warning(Check::Node, "crashing", message).advise(remedy)
    })
}

pub(super) fn disabled_finding(check: Check, service: &str) -> Problem {
    let message = format!("its service {service} is disabled, so it does not start at boot");
    Problem::warning(check, "disabled", message).advise(Remedy::up())
}

fn file_finding(host: &HostObservation, inspection: &HostInspection, fault: &FileFault) -> Problem {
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
            return Problem::warning(Check::Node, "passwd", message).advise(Remedy::up());
        }
    };
    let noun = match kind {
        FileKind::Binary => "binary",
        FileKind::Unit => "service unit",
        FileKind::Configuration => "configuration",
        FileKind::Token => "token file",
        FileKind::NodePassword => "node password",
        FileKind::Runtime => "container runtime",
    };
    let remedy = match kind {
        FileKind::NodePassword => Remedy::replace(name),
        FileKind::Runtime => {
            Remedy::manual(format!("reinstall the package that provides {path} on {name}"))
        }
        _ if inspection.foreign_drop_ins.contains(path) => {
            let step = if matches!(fault, FileFault::Missing(..)) {
                "restore"
            } else {
                "correct or delete"
            };
            Remedy::manual(format!("{step} {path} on {name}, which is not from the inventory"))
        }
        FileKind::Unit | FileKind::Configuration if inspection.is_adopted => {
            Remedy::manual(format!("repair {path} on {name}, which another tool installed"))
        }
        _ => Remedy::up(),
    };
    Problem::failure(Check::Node, noun, format!("its {noun} {path} is {state}")).advise(remedy)
}

/// Describes the damaged and missing certificates and keys: either those of the built-in node's CAs,
/// or those that a node gets again when it starts.
pub(super) fn credential_faults(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
    of_cas: bool,
) -> Vec<(String, &'static str)> {
    let Some(files) = &inspection.credentials else { return Vec::new() };
    let profile = Profile::of(cluster.distribution);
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
    // K3s has its CAs in the datastore too.
    let is_irreplaceable = |file: &str| {
        cluster.distribution != Distribution::K3s
            && file.starts_with("server/")
            && file.contains("-ca.")
    };
    damaged
        .map(|(file, _)| (file.clone(), "damaged"))
        .chain(missing.map(|file| (file, "missing")))
        .filter(|(file, _)| is_irreplaceable(file) == of_cas)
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
) -> Option<Problem> {
    let faults = credential_faults(cluster, host, inspection, false);
    let (_, value) = faults.first()?;
    let damaged = faults.iter().filter(|(_, state)| *state == "damaged");
    let damaged: Vec<&str> = damaged.map(|(path, _)| path.as_str()).collect();
    let mut remedy = restart_remedy(host);
    let replaces_them =
        host.is_server() && Profile::of(cluster.distribution).replaces_damaged_credentials;
    if !damaged.is_empty() && !replaces_them {
        let (files, name) = (damaged.join(" and "), &host.name);
        // The remains of such a file may have a key that the datastore lacks.
        let step = if damaged.iter().any(|path| is_shared_credential(path)) {
            format!(
                "move {files} on {name} to a safe place (K3s 1.22 and later has a copy in its datastore)"
            )
        } else {
            format!("delete {files} on {name}")
        };
        remedy = Remedy::manual(step).then(remedy);
    }
    let finding = Problem::failure(Check::Certificates, *value, describe_credentials(&faults));
    Some(finding.advise(remedy))
}

/// Returns whether a file of K3s is the same on all servers, so that its datastore has a copy.
pub fn is_shared_credential(path: &str) -> bool {
    ["server/cred/", "-ca.", "server/tls/service."].iter().any(|part| path.contains(part))
}

/// Returns the advice that restarts a node: `up` leaves a ready one alone.
pub(super) fn restart_remedy(host: &HostObservation) -> Remedy {
    if host.is_ready() { Remedy::restart(&host.name) } else { Remedy::up() }
}

/// Detects an adopted node whose host name has changed. Other nodes are named by the inventory.
fn check_name(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspection: &HostInspection,
) -> Option<Problem> {
    let (name, address) = (&inspection.node_name, host.node_ip.as_ref()?);
    let is_other_host = |node: &str| cluster.host_of(node).is_some_and(|it| it.name != host.name);
    let mut nodes = best_view(cluster).filter(|_| inspection.is_adopted)?.nodes.iter();
    let old = nodes
        .find(|it| it.internal_ip == *address && it.name != *name && !is_other_host(&it.name))
        .map(|node| &node.name)?;
    let message = format!("its host name is {name}, but the cluster knows {address} as {old}");
    let remedy = Remedy::manual(format!("set the host name of {} back to {old}", host.name))
        .then(restart_remedy(host))
        .or_if(format!("the new name is intended, run `k3sup-rs remove {old}`"));
    Some(Problem::failure(Check::Identity, "renamed", message).advise(remedy))
}
