//! Compares all applications at the end of a command with those at its start. This undoes nothing.

use std::time::Duration;

use k3sup_rs_cluster::health::{WorkloadCause, WorkloadState};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::judge::{POLL_INTERVAL, probes_pods};
use super::planner::{REFUSAL_TIME, lacks_pods};
use super::{api, keeps_changes, ports};
use crate::Run;
use crate::event::Event;
use crate::waiter::Waiter;

/// The time that an application gets to have a ready pod again.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The time in which controllers act on an edited object.
const SETTLING_TIME: Duration = Duration::from_secs(4);

/// What has become worse.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The workloads that have no ready pod, for a known cause.
    pub(super) failed: Vec<String>,
    /// Those that have none, but may still be starting.
    pub(super) starting: Vec<String>,
    /// Those that are degraded or deleted, and the Services that have lost their pods.
    pub(super) others: Vec<String>,
    has_edits: bool,
}

impl Losses {
    pub(super) fn between(before: &[WorkloadState], after: &[WorkloadState]) -> Self {
        let mut losses = Self::default();
        for old in before.iter().filter(|it| !it.ready_on.is_empty()) {
            let Some(new) = after.iter().find(|it| it.name == old.name) else {
                losses.others.push(format!("{} is gone", old.name));
                losses.has_edits = true;
                continue;
            };
            let is_edited = new.generation != old.generation;
            let has_cause = new.cause() != WorkloadCause::Starting;
            losses.has_edits |= is_edited
                || old.ports.iter().any(|(port, target)| new.ports.get(port) != Some(target));
            if new.kind() == "Service" {
                if let Some(successor) = unready_successor(new, before, after) {
                    let is_starting = successor.cause() == WorkloadCause::Starting;
                    if is_starting { &mut losses.starting } else { &mut losses.failed }
                        .push(format!("{new}, and the new {successor}"));
                }
                losses
                    .others
                    .extend((new.desired == 0).then(|| format!("{} selects no pod", new.name)));
            } else if lacks_pods(old, new) && new.ready_on.is_empty() {
                if has_cause { &mut losses.failed } else { &mut losses.starting }
                    .push(new.to_string());
            } else if has_cause && (is_edited || lacks_pods(old, new)) {
                losses.others.push(new.to_string());
            }
        }
        losses
    }
}

/// Returns a new workload beside `service`, if both have pods and no ready one. It has no earlier
/// state of its own to compare with.
fn unready_successor<'a>(
    service: &WorkloadState,
    before: &[WorkloadState],
    after: &'a [WorkloadState],
) -> Option<&'a WorkloadState> {
    let is_down = |it: &WorkloadState| it.desired > 0 && it.ready_on.is_empty();
    let namespace = is_down(service).then(|| service.namespace())?;
    after
        .iter()
        .filter(|it| it.kind() != "Service" && is_down(it))
        .find(|it| it.namespace() == namespace && before.iter().all(|old| old.name != it.name))
}

/// Returns the server from which the ports of Services are tested.
fn client(run: &Run<'_>) -> Option<usize> {
    api::servers(run).into_iter().map(|it| it.0).find(|index| probes_pods(run, *index))
}

/// Returns the workloads, and the Services with those of their ports that are open.
pub(crate) async fn baseline(run: &mut Run<'_>) -> Vec<WorkloadState> {
    let mut workloads = api::workloads(run).await.unwrap_or_else(|reason| {
        // Otherwise the command may be the repair of the API.
        if run.cluster.has_working_api() {
            run.context.warn(format!("the applications will not be compared at the end: {reason}"));
        }
        Vec::new()
    });
    let open = match client(run) {
        Some(index) => ports::open(run, index, ports::of(&workloads, None)).await,
        None => ports::Ports::new(),
    };
    for workload in &mut workloads {
        workload.ports.retain(|address, _| open.contains_key(address));
    }
    workloads
}

/// Like [`compare`], for a command that has failed. It looks once, so that the error is not delayed.
pub(crate) async fn report_losses(run: &mut Run<'_>, before: &[WorkloadState]) {
    if run.context.is_interrupted() || before.iter().all(|it| it.ready_on.is_empty()) {
        return;
    }
    match api::workloads(run).await {
        Ok(after) => {
            let Losses { failed, starting, others, .. } = Losses::between(before, &after);
            warn(run, &[failed, starting, others].concat());
        }
        Err(reason) => run.context.warn(format!("the applications were not checked: {reason}")),
    }
}

fn warn(run: &Run<'_>, losses: &[String]) {
    for loss in losses {
        run.context.warn(format!("since the start of this command, {loss}"));
    }
}

/// Names what served `before` and does not serve now.
///
/// # Errors
/// With `is_strict`, fails if a workload has lost all its ready pods for a known cause.
pub(crate) async fn compare(
    run: &mut Run<'_>,
    before: &[WorkloadState],
    is_strict: bool,
) -> Result<(), Failure> {
    if before.iter().all(|it| it.ready_on.is_empty()) {
        return Ok(());
    }
    run.context.emit(&Event::Task { name: "Check the applications".to_owned(), handler: false });
    let mut waiter = Waiter::new("the applications", TIMEOUT, POLL_INTERVAL);
    let (Losses { mut failed, starting, mut others, .. }, after) = loop {
        let (losses, after) = match api::workloads(run).await {
            Ok(after) => (Losses::between(before, &after), after),
            Err(reason) if waiter.retry(&*run.context, &reason).await? => continue,
            Err(reason) => {
                run.context.warn(format!("the applications were not checked: {reason}"));
                return Ok(());
            }
        };
        let failed = losses.failed.first().filter(|_| is_strict || waiter.elapsed() < REFUSAL_TIME);
        let settling =
            (losses.has_edits && waiter.elapsed() < SETTLING_TIME).then_some("a rollout begins");
        match losses.starting.first().or(failed).map(String::as_str).or(settling) {
            Some(reason) if waiter.retry(&*run.context, reason).await? => {}
            _ => break (losses, after),
        }
    };
    if let Some(index) = client(run) {
        others.extend(
            ports::closed(run, index, &ports::of(before, None), ports::of(&after, None)).await,
        );
    }
    let fatal =
        if is_strict && !keeps_changes(run) { std::mem::take(&mut failed) } else { Vec::new() };
    warn(run, &[failed, starting, others].concat());
    if fatal.is_empty() {
        return Ok(());
    }
    let message = format!(
        "everything was applied, but applications have stopped serving: {}",
        fatal.join("; ")
    );
    Err(Failure::new(ExitCode::HostFailed, run.context.masker.mask(&message))
        .hint("manifests and charts are not rolled back; correct them and run `k3sup-rs up` again"))
}
