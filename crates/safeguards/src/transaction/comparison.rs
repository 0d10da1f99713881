//! Compares all applications at the end of a command with those at its start, by the same [`Verification`]
//! as a node. This undoes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{Applications, WorkloadCause, WorkloadState};
use k3sup_rs_runner::event::Event;
use k3sup_rs_runner::waiter::Waiter;

use super::judge::{BASELINE_TIMEOUT, POLL_INTERVAL};
use super::planner::{Harm, REFUSAL_TIME, Step, Verification, lacks_pods};
use super::ports::{self, client};
use super::{api, keeps_changes};
use crate::Run;

/// The time that an application gets to have a ready pod again.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The unbroken healthy period after an edit or a loss. Controllers act on an edited object in that time.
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
                losses.others.push(gone(&old.name));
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
            } else if has_cause && (lacks_pods(old, new) || (is_edited && !is_only_leaving(new))) {
                losses.others.push(new.to_string());
            }
        }
        losses
    }

    /// Returns those that are worth waiting for. One that ends the command gets the full time.
    fn harms(&self, is_strict: bool) -> Vec<Harm> {
        let harm = |patience| move |message: &String| Harm { message: message.clone(), patience };
        let failed = self.failed.iter().map(harm(if is_strict { TIMEOUT } else { REFUSAL_TIME }));
        self.starting.iter().map(harm(TIMEOUT)).chain(failed).collect()
    }
}

/// A Service without a selector is not among the workloads.
fn gone(workload: &str) -> String {
    let alternative =
        if workload.starts_with("Service ") { ", or no longer has a selector" } else { "" };
    format!("{workload} is gone{alternative}")
}

/// Returns whether the only unready pods of `workload` are surplus ones on a node that is down.
fn is_only_leaving(workload: &WorkloadState) -> bool {
    workload.cause() == WorkloadCause::Cluster && workload.ready_on.len() >= workload.desired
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

/// Returns the workloads, and the Services with those of their ports that are open.
///
/// # Errors
/// Refuses a run that `edits_objects` if the API works but does not list the workloads.
pub(crate) async fn baseline(
    run: &mut Run<'_>,
    edits_objects: bool,
) -> Result<Option<Applications>, Failure> {
    let mut waiter = Waiter::new("the applications", BASELINE_TIMEOUT, POLL_INTERVAL);
    let mut applications = loop {
        let error = match api::applications(run).await {
            Ok(applications) => break applications,
            // The command may be the repair of the API.
            Err(_) if !run.hosts.iter().any(|host| run.cluster.serves_api(host)) => {
                return Ok(None);
            }
            Err(error) => error,
        };
        if !edits_objects || keeps_changes(run) {
            run.context.warn(format!("the applications will not be compared at the end: {error}"));
            return Ok(None);
        }
        if !waiter.retry(&*run.context, &error.message).await? {
            let message = format!("it is unknown which applications serve: {error}");
            let wait =
                Remedy::manual("wait until `k3sup-rs doctor` checks the workloads").then_again();
            return Err(Problem::new(run.context.masker.mask(&message), wait)
                .or(Remedy::again_with("--keep-changes").to("apply the objects without that check"))
                .nothing_changed()
                .into());
        }
    };
    let open = match client(run) {
        Some(index) => ports::open(run, index, ports::of(&applications.workloads, None)).await,
        None => ports::Ports::new(),
    };
    for workload in &mut applications.workloads {
        workload.ports.retain(|address, _| open.contains_key(address));
    }
    Ok(Some(applications))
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

/// Reports that the applications could not be read at the end: as a failure if `is_strict`, or as a warning.
pub(crate) fn report_unknown(
    run: &Run<'_>,
    error: &ApiError,
    is_strict: bool,
) -> Result<(), Failure> {
    if !is_strict {
        run.context.warn(format!("the applications were not checked: {error}"));
        return Ok(());
    }
    let message = format!(
        "everything was applied, but it is unknown whether the applications serve: {error}"
    );
    Err(Failure::new(ExitCode::HostFailed, run.context.masker.mask(&message))
        .hint("run `k3sup-rs doctor` for the cause"))
}

fn warn(run: &Run<'_>, losses: &[String]) {
    for loss in losses {
        run.context.warn(format!("since the start of this command, {loss}"));
    }
}

/// Observes the workloads until they have had an unbroken healthy period or their harm is final, and
/// returns the last observation.
async fn settle(
    run: &mut Run<'_>,
    before: &[WorkloadState],
    is_strict: bool,
    has_settled: bool,
) -> Result<Result<Vec<WorkloadState>, ApiError>, Failure> {
    let mut waiter = Waiter::new("the applications", Duration::MAX, POLL_INTERVAL);
    let mut verification = None;
    loop {
        let after = api::workloads(run).await;
        let (harms, has_edits) = match after.as_ref().map(|it| Losses::between(before, it)) {
            Ok(losses) => (losses.harms(is_strict), losses.has_edits),
            Err(error) => (vec![Harm { message: error.to_string(), patience: TIMEOUT }], false),
        };
        let settling_time =
            SETTLING_TIME * u32::from((has_edits && !has_settled) || !harms.is_empty());
        let verification =
            verification.get_or_insert_with(|| Verification::new(settling_time, TIMEOUT));
        if verification.next(&harms, waiter.elapsed()) != Step::Wait {
            return Ok(after);
        }
        let reason = harms.first().map_or("a rollout may begin", |harm| &harm.message);
        api::await_pod_change(run, &mut waiter, reason, POLL_INTERVAL).await?;
    }
}

/// The terms of [`compare`], and its result.
#[derive(Default)]
pub(crate) struct Comparison {
    /// Whether to fail if a workload has lost all its ready pods for a known cause, or if that is unknown.
    pub(crate) is_strict: bool,
    /// Whether the caller has waited for the edited objects.
    pub(crate) has_settled: bool,
    /// The objects whose deletion the plan has announced.
    pub(crate) pruned: Vec<String>,
    /// The workloads because of which it has failed.
    pub(crate) lost: BTreeSet<String>,
    /// The Services that have lost a port although a pod is ready, each with that port.
    pub(crate) closed: BTreeSet<(String, u16)>,
}

/// Names what served `before` and does not serve now.
pub(crate) async fn compare(
    run: &mut Run<'_>,
    before: &[WorkloadState],
    comparison: &mut Comparison,
) -> Result<(), Failure> {
    if before.iter().all(|it| it.ready_on.is_empty()) {
        return Ok(());
    }
    run.context.emit(&Event::Task { name: "Check the applications".to_owned(), handler: false });
    let is_strict = comparison.is_strict && !keeps_changes(run);
    let after = match settle(run, before, is_strict, comparison.has_settled).await? {
        Ok(after) => after,
        Err(error) => return report_unknown(run, &error, is_strict),
    };
    let Losses { mut failed, starting, mut others, .. } = Losses::between(before, &after);
    others.retain(|loss| comparison.pruned.iter().all(|name| *loss != gone(name)));
    if let Some(index) = client(run) {
        let open = ports::of(before, None);
        let closed = ports::closed(run, index, &open, ports::of(&after, None)).await;
        comparison.closed =
            closed.keys().filter_map(|it| Some((open.get(it)?.clone(), it.port()))).collect();
        others.extend(closed.into_values());
    }
    let fatal = if is_strict { std::mem::take(&mut failed) } else { Vec::new() };
    warn(run, &[failed, starting, others].concat());
    if fatal.is_empty() {
        return Ok(());
    }
    let is_lost = |it: &&WorkloadState| fatal.contains(&it.to_string());
    comparison.lost = after.iter().filter(is_lost).map(|it| it.name.clone()).collect();
    let message = format!(
        "everything was applied, but applications have stopped serving: {}",
        fatal.join("; ")
    );
    Err(Failure::new(ExitCode::HostFailed, run.context.masker.mask(&message))
        .hint("manifests and charts are not rolled back; correct them and run `k3sup-rs up` again"))
}
