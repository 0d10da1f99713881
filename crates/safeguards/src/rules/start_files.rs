//! Refuses to stop a working node that could not start again from its files, or would take its pods with it.

use std::path::Path;

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::checks::FileFault;
use k3sup_rs_cluster::checks::FileKind;
use k3sup_rs_cluster::checks::HostInspection;
use k3sup_rs_cluster::checks::explain_hand_mount;
use k3sup_rs_cluster::checks::is_shared_credential;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use super::{Intent, Observation, RestartKind, START_FILES, Verdict, all, notice, require};
use crate::NodeLocation;
use crate::observe::ClusterRun as _;
use crate::phases::no_plays;
use crate::policy::new_run;
use crate::survey::{drop_ins, used_mounts};

/// Checks that the working nodes of `job` would start again, without changing anything.
///
/// # Errors
/// Names each host and file, with advice.
pub fn require_files<'a>(
    job: Job<'a>,
    kind: RestartKind,
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let mut run = new_run(job, sink)?;
        run.gather(&no_plays()).await?;
        let intent = Intent::restarting(&run, kind, |_| true);
        require(&mut run, &intent, &[START_FILES]).await
    })
}

/// A node that is about to be stopped.
struct Node<'r> {
    host: &'r HostRun,
    location: &'r NodeLocation,
    found: HostInspection,
    /// Whether the host really boots. A lab host does not.
    reboots: bool,
    /// Whether its service exists, and would not start at that boot.
    is_disabled: bool,
}

pub(super) fn are_intact(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    if intent.restart == RestartKind::Outage {
        return name_hand_mounts(observation);
    }
    let targets = observation.targets().filter(|(host, _)| intent.restarts(host));
    let nodes = all(targets.map(|(host, location)| observe(intent, observation, host, location)))?;
    let nodes: Vec<Node<'_>> = nodes.into_iter().flatten().collect();
    let mut problems = Vec::from_iter(failing_starts(intent, &nodes));
    if problems.is_empty() && !intent.keeps_changes {
        problems.extend(hand_mounts(&nodes).or_else(|| killed_pods(intent, observation, &nodes)));
    }
    for node in nodes.iter().filter(|node| node.reboots) {
        problems.extend(node.found.lost_mounts.iter().map(|point| {
            let message = format!("{point} is no longer mounted, and its node will not start after the reboot until it is");
            notice(message).on(node.host.name())
        }));
    }
    Ok(problems.into_iter().map(|problem| problem.unchanged("no node was stopped")).collect())
}

/// A node that is down anyway is checked only before its files are written, which does not repair its credentials.
fn observe<'r>(
    intent: &Intent,
    observation: &Observation<'r, '_>,
    host: &'r HostRun,
    location: &'r NodeLocation,
) -> Result<Option<Node<'r>>, ReadError> {
    let service = || {
        let name = location.layout.service.clone();
        observation.inspect(host, |reader| reader.service(&name))
    };
    // A missing file may be the very reason why a running node does not respond to the control node.
    let is_checked = intent.restart == RestartKind::NewSettings
        || observation.cluster().view(host).is_some()
        || service()?.is_some_and(|service| service.active);
    if !is_checked {
        return Ok(None);
    }
    let reboots = intent.restart == RestartKind::Reboot && host.lab_root().is_empty();
    let found = observation.inspection(host, location)?;
    let is_disabled =
        reboots && service()?.is_some_and(|service| service.exists && !service.enabled);
    Ok(Some(Node { host, location, found, reboots, is_disabled }))
}

impl RestartKind {
    /// Returns the path and the state of a file with which the node certainly does not start.
    /// No operation writes the `foreign` files.
    fn obstacle<'a>(
        self,
        fault: &'a FileFault,
        foreign: &[String],
    ) -> Option<(&'a String, String)> {
        match fault {
            FileFault::Damaged(path, _, reason) if foreign.contains(path) => {
                Some((path, format!("damaged: {reason}")))
            }
            _ if self == Self::NewSettings && !fault.is_of(FileKind::NodePassword) => None,
            // A node that has joined needs the token file, but may not need its content.
            FileFault::Damaged(_, FileKind::Token | FileKind::Runtime, _)
            | FileFault::NewerPasswords(_) => None,
            FileFault::Damaged(_, FileKind::Binary, _) if self == Self::NewBinary => None,
            FileFault::Missing(_, FileKind::Token) if self == Self::NewToken => None,
            FileFault::Damaged(path, _, reason) => Some((path, format!("damaged: {reason}"))),
            FileFault::Missing(path, _) => Some((path, "missing".to_owned())),
            FileFault::Masked(path) => Some((path, "masked".to_owned())),
        }
    }
}

/// Returns the damaged certificates and keys of a server. K3s replaces only those that are missing
/// or expire (`pkg/daemons/control/deps/deps.go`, `createClientCertKey`), and requests an agent's anew.
fn fatal_k3s_credentials(inspection: &HostInspection, kind: RestartKind) -> Vec<&str> {
    let damaged = inspection.credentials.iter().flatten().filter(|(_, is_intact)| !is_intact);
    damaged
        .map(|(file, _)| file.as_str())
        .filter(|file| file.starts_with("server/"))
        .filter(|file| kind != RestartKind::NewCertificates || is_shared_credential(file))
        .collect()
}

fn failing_starts(intent: &Intent, nodes: &[Node<'_>]) -> Option<Problem> {
    let (mut lines, mut repairs, mut has_damaged_credentials) = (Vec::new(), Vec::new(), false);
    for Node { host, location, found, reboots, is_disabled } in nodes {
        let name = host.name();
        for fault in &found.file_faults {
            let obstacle = intent.restart.obstacle(fault, &found.foreign_drop_ins);
            let Some((path, state)) = obstacle else { continue };
            lines.push(format!("{name}: {path} is {state}"));
            if fault.is_of(FileKind::NodePassword) {
                repairs.push(Remedy::replace(name));
            } else if found.is_adopted || found.foreign_drop_ins.contains(path) {
                repairs.push(Remedy::manual(format!(
                    "repair {path} on {name}, which is not from the inventory"
                )));
            }
        }
        for file in fatal_k3s_credentials(found, intent.restart)
            .into_iter()
            .filter(|_| location.k3s.is_some())
        {
            lines.push(format!("{name}: {}/{file} is damaged", location.layout.data_dir));
            has_damaged_credentials = true;
        }
        lines.extend(is_disabled.then(|| format!("{name}: its service does not start at boot")));
        for point in found.absent_boot_disks.iter().filter(|_| *reboots && !intent.keeps_changes) {
            lines.push(format!("{name}: /etc/fstab requires a disk at {point} that is absent, so the boot would end in emergency mode"));
            repairs.push(Remedy::manual(format!(
                "attach that disk to {name}, or add the option `nofail` to the line for {point}"
            )));
        }
    }
    lines.first()?;
    let last = if has_damaged_credentials {
        Remedy::manual("move the damaged files of K3s to a safe place")
            .because("K3s 1.22 and later writes them anew when it starts")
    } else if repairs.len() == lines.len() {
        // Every obstacle has a manual repair, which `up` would not add to.
        Remedy::default()
    } else {
        Remedy::up()
    };
    let remedy = repairs.into_iter().fold(Remedy::default(), Remedy::then).then(last).then_again();
    Some(Problem::new(lines.join("\n"), remedy).headed("these nodes would not start again"))
}

/// Refuses to reboot a host on which a disk would not return.
fn hand_mounts(nodes: &[Node<'_>]) -> Option<Problem> {
    let (mut lines, mut remedy) = (Vec::new(), Remedy::default());
    for Node { host, found, .. } in nodes.iter().filter(|node| node.reboots) {
        for (message, steps) in
            found.mounted_by_hand.iter().map(|point| explain_hand_mount(host.name(), point))
        {
            lines.push(format!("{}: {message}", host.name()));
            remedy = remedy.then(steps);
        }
    }
    let anyway =
        Remedy::again_with("--keep-changes").when("you or a program mount it after each boot");
    (!lines.is_empty()).then(|| Problem::new(lines.join("\n"), remedy.then_again()).or(anyway))
}

/// Names the disks that would not return once the hosts have been switched off.
fn name_hand_mounts(observation: &Observation<'_, '_>) -> Verdict {
    let real_hosts = observation.targets().filter(|(host, _)| host.lab_root().is_empty());
    let found = all(real_hosts.map(|(host, location)| {
        let points = observation
            .inspect(host, |reader| used_mounts::mounted_by_hand(&location.layout, reader))?;
        Ok(points.into_iter().map(|point| {
            let (message, remedy) = explain_hand_mount(host.name(), &point);
            notice(format!("{message}; before you switch it off, {remedy}")).on(host.name())
        }))
    }))?;
    Ok(found.into_iter().flatten().collect())
}

/// Refuses a restart without a drain if it would end the pods that are meant to keep running.
fn killed_pods(
    intent: &Intent,
    observation: &Observation<'_, '_>,
    nodes: &[Node<'_>],
) -> Option<Problem> {
    let is_drained = intent.restart == RestartKind::Reboot
        || (intent.restart == RestartKind::NewBinary && observation.is_k3s());
    let files = nodes.iter().filter_map(|node| {
        let is_written = intent.restart == RestartKind::NewSettings
            && observation.cluster().has_kubelet(node.host.name());
        let written = || is_written.then(|| killing_file(observation, node)).flatten();
        Some(format!(
            "{} on {}",
            node.found.pod_killing_drop_in.clone().or_else(written)?,
            node.host.name()
        ))
    });
    let files = files.collect::<Vec<_>>().join(", ");
    if files.is_empty() || is_drained || intent.is_restoring {
        return None;
    }
    let message =
        format!("a restart would kill the running pods, because of the `KillMode` in {files}");
    let remedy = Remedy::manual(format!(
        "delete `KillMode` from {files}, and run `systemctl daemon-reload` there"
    ));
    Some(
        Problem::new(message, remedy.then_again())
            .or(Remedy::again_with("--keep-changes").to("interrupt the pods")),
    )
}

/// Names the drop-in of the unit among the inventory's `files` for `node`, if it would kill the pods.
fn killing_file(observation: &Observation<'_, '_>, node: &Node<'_>) -> Option<String> {
    let directory = format!("{}.d/", node.location.layout.unit_file);
    let (Var::Plain(files) | Var::Template(files) | Var::Sensitive { value: files, .. }) =
        observation.prepared_var(node.host, "k3sup_files")?
    else {
        return None;
    };
    let read = |file: &Json| {
        let field = |name: &str| file.get(name)?.as_str().map(str::to_owned);
        let path = field("dest").filter(|path| path.starts_with(&directory))?;
        let is_read = Path::new(&path).extension().is_some_and(|suffix| suffix == "conf");
        let text = field("content").or_else(|| std::fs::read_to_string(field("src")?).ok())?;
        is_read.then_some((path, text))
    };
    let path = drop_ins::killing_pods(files.as_array()?.iter().filter_map(read).collect())?;
    Some(format!("{path} (from `files`)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_the_operation_replaces_is_no_obstacle() {
        let token = FileFault::Missing(String::new(), FileKind::Token);
        let binary = FileFault::Damaged(String::new(), FileKind::Binary, String::new());
        let stops =
            |kind: RestartKind| [&token, &binary].map(|it| kind.obstacle(it, &[]).is_some());
        assert_eq!(stops(RestartKind::Reboot), [true, true]);
        assert_eq!(stops(RestartKind::NewToken), [false, true]);
        assert_eq!(stops(RestartKind::NewBinary), [true, false]);
    }

    #[test]
    fn k3s_does_not_start_with_a_damaged_certificate_of_the_server() {
        let (own, shared) = ("server/tls/b.crt", "server/cred/passwd");
        let files =
            [("server/tls/a.crt", true), (own, false), (shared, false), ("agent/c.key", false)];
        let inspection = HostInspection {
            credentials: Some(files.map(|(file, is_intact)| (file.into(), is_intact)).into()),
            ..HostInspection::default()
        };
        assert_eq!(fatal_k3s_credentials(&inspection, RestartKind::Service), [own, shared]);
        assert_eq!(fatal_k3s_credentials(&inspection, RestartKind::NewCertificates), [shared]);
    }
}
