//! Refuses to stop a working node that could not start again from its files, or would take its pods with it.

use std::path::Path;

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::checks::{
    FileFault, FileKind, HostInspection, Inspections, explain_hand_mount, is_shared_credential,
};
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;
use serde_json::Value as Json;

use super::{is_agent, is_silent, service_of, service_read};
use crate::Run;
use crate::observe::ClusterRun as _;
use crate::phases::no_plays;
use crate::policy::new_run;
use crate::survey::inspection::{find_hand_mounts, inspect_hosts};
use crate::survey::{SurveyDepth, drop_ins};
use crate::transaction::keeps_changes;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::hosts::host::HostRun;

/// The way in which an operation restarts nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartKind {
    /// With the files that they have.
    Service,
    /// By a reboot, which starts only an enabled service.
    Reboot,
    /// After it has replaced the binary.
    NewBinary,
    /// After it has written the token file.
    NewToken,
    /// After it has written all files of the inventory.
    NewSettings,
    /// After it has replaced the node's own certificates.
    NewCertificates,
}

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
        refuse_missing_files(&mut run, kind, |_| true).await
    })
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
            _ if self == Self::NewSettings => None,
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

/// Checks the hosts that `restarts` selects. A node that is down anyway is checked only before its
/// files are written, which does not repair its credentials.
pub(crate) async fn refuse_missing_files(
    run: &mut Run<'_>,
    kind: RestartKind,
    restarts: impl Fn(&HostRun) -> bool,
) -> Result<(), Failure> {
    let is_target =
        |it: &HostRun| (it.is_server() || is_agent(it)) && !it.observe_only && restarts(it);
    // A missing file may be the very reason why a running node does not respond to the control node.
    let service_reads = |it: &HostRun| {
        let is_needed = kind == RestartKind::Reboot || is_silent(&run.cluster, it);
        Vec::from_iter((is_target(it) && is_needed).then(|| service_read(it)))
    };
    run.read_all(run.hosts.iter().map(service_reads).collect()).await;
    let depth = |it: &HostRun| {
        let runs = !is_silent(&run.cluster, it) || service_of(it).is_some_and(|it| it.active);
        let is_checked = is_target(it) && (runs || kind == RestartKind::NewSettings);
        SurveyDepth { basics: is_checked, node: is_checked, ..SurveyDepth::default() }
    };
    let depths: Vec<SurveyDepth> = run.hosts.iter().map(depth).collect();
    let inspections = inspect_hosts(run, &depths).await;
    let (mut lines, mut repairs, mut has_damaged_credentials) = (Vec::new(), Vec::new(), false);
    for host in &run.hosts {
        let Some((name, found)) = inspections.get_key_value(host.name()) else { continue };
        for (path, state) in
            found.file_faults.iter().filter_map(|it| kind.obstacle(it, &found.foreign_drop_ins))
        {
            lines.push(run.context.masker.mask(&format!("{name}: {path} is {state}")));
            if found.is_adopted || found.foreign_drop_ins.contains(path) {
                let step = format!("repair {path} on {name}, which is not from the inventory");
                repairs.push(Remedy::manual(step));
            }
        }
        if let Some(location) = run.cluster.locations.get(name).filter(|it| it.k3s.is_some()) {
            for file in fatal_k3s_credentials(found, kind) {
                lines.push(format!("{name}: {}/{file} is damaged", location.layout.data_dir));
                has_damaged_credentials = true;
            }
        }
        // A lab host is not really rebooted.
        let reboots = kind == RestartKind::Reboot && host.lab_root().is_empty();
        if reboots && service_of(host).is_some_and(|it| it.exists && !it.enabled) {
            lines.push(format!("{name}: its service does not start at boot"));
        }
        for point in found.lost_mounts.iter().filter(|_| reboots) {
            run.context.warn(format!(
                "{name}: {point} is no longer mounted, and its node will not start after the reboot until it is"
            ));
        }
        for point in found.absent_boot_disks.iter().filter(|_| reboots && !keeps_changes(run)) {
            lines.push(format!("{name}: /etc/fstab requires a disk at {point} that is absent, so the boot would end in emergency mode"));
            repairs.push(Remedy::manual(format!(
                "attach that disk to {name}, or add the option `nofail` to the line for {point}"
            )));
        }
    }
    if lines.is_empty() {
        refuse_hand_mounts(run, kind, &inspections)?;
        return refuse_killing_pods(run, kind, &inspections);
    }
    let message = format!("these nodes would not start again\n{}", lines.join("\n"));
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
    Err(Refusal::new(message, remedy).unchanged("no node was stopped").into())
}

/// Refuses to reboot a host on which a disk would not return.
fn refuse_hand_mounts(
    run: &Run<'_>,
    kind: RestartKind,
    inspections: &Inspections,
) -> Result<(), Failure> {
    if kind != RestartKind::Reboot || keeps_changes(run) {
        return Ok(());
    }
    let (mut lines, mut remedy) = (Vec::new(), Remedy::default());
    for (host, found) in inspections {
        for (message, steps) in found.mounted_by_hand.iter().map(|it| explain_hand_mount(host, it))
        {
            lines.push(format!("{host}: {message}"));
            remedy = remedy.then(steps);
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    let anyway =
        Remedy::again_with("--keep-changes").when("you or a program mount it after each boot");
    Err(Refusal::new(lines.join("\n"), remedy.then_again())
        .or(anyway)
        .unchanged("no node was stopped")
        .into())
}

/// Names the disks that would not return once the hosts have been switched off.
pub(crate) async fn warn_of_hand_mounts(run: &mut Run<'_>) {
    for (host, points) in find_hand_mounts(run).await {
        for (message, remedy) in points.iter().map(|it| explain_hand_mount(&host, it)) {
            run.context.warn(format!("{host}: {message}; before you switch it off, {remedy}"));
        }
    }
}

/// Names the drop-in of the unit among the inventory's `files` for `host`, if it would kill the pods.
fn killing_file(run: &Run<'_>, host: &str) -> Option<String> {
    let directory = format!("{}.d/", run.cluster.locations.get(host)?.layout.unit_file);
    let (Var::Plain(files) | Var::Template(files) | Var::Sensitive { value: files, .. }) =
        run.prepared_var(host, "k3sup_files")?
    else {
        return None;
    };
    let read = |file: &Json| {
        let field = |name: &str| file.get(name)?.as_str().map(str::to_owned);
        let path = field("dest").filter(|it| it.starts_with(&directory))?;
        let is_read = Path::new(&path).extension().is_some_and(|it| it == "conf");
        let text = field("content").or_else(|| std::fs::read_to_string(field("src")?).ok())?;
        is_read.then_some((path, text))
    };
    let path = drop_ins::killing_pods(files.as_array()?.iter().filter_map(read).collect())?;
    Some(format!("{path} (from `files`)"))
}

/// Refuses a restart without a drain if it would end the pods that are meant to keep running.
fn refuse_killing_pods(
    run: &Run<'_>,
    kind: RestartKind,
    inspections: &Inspections,
) -> Result<(), Failure> {
    let is_drained = kind == RestartKind::Reboot
        || (kind == RestartKind::NewBinary && run.fleet.distribution == Distribution::K3s);
    let files = inspections.iter().filter_map(|(host, it)| {
        let is_written = kind == RestartKind::NewSettings && run.cluster.has_kubelet(host);
        let written = || is_written.then(|| killing_file(run, host)).flatten();
        Some(format!("{} on {host}", it.pod_killing_drop_in.clone().or_else(written)?))
    });
    let files = files.collect::<Vec<_>>().join(", ");
    // A restore stops the pods in any case.
    if files.is_empty() || is_drained || keeps_changes(run) || run.context.options.past_fence {
        return Ok(());
    }
    let message =
        format!("a restart would kill the running pods, because of the `KillMode` in {files}");
    let remedy = Remedy::manual(format!(
        "delete `KillMode` from {files}, and run `systemctl daemon-reload` there"
    ));
    Err(Refusal::new(message, remedy.then_again())
        .or(Remedy::again_with("--keep-changes").to("interrupt the pods"))
        .unchanged("no node was stopped")
        .into())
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
