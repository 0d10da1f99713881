//! Plans a job on its target host and executes the plan.

mod attempts;
mod fetching;
mod outcome;
mod prediction;
mod time_limits;
mod together;

use std::collections::HashSet;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::modules::{HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError};
use k3sup_rs_ansible::plan::{PlannedTask, affects};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::Change;
use k3sup_rs_ssh::RemoteError;

use self::outcome::outcome_from_results;
pub(crate) use self::together::send_together;
use super::job::{ItemConditions, ItemOutcome, ItemStage, Job, JobItem};
use super::pending;
use crate::context::RunContext;
use crate::event::Status;
use crate::hooks::TaskRequest;
use crate::hosts::host::HostRun;
use crate::hosts::invalidation::altered_by;
use crate::hosts::reconnect::ChangeOutcome;

/// The maximum number of times that a module may request more observations before producing a plan.
const OBSERVATION_ROUNDS_MAX: usize = 16;

/// Plans every item of `job` that does not depend on what an earlier item changes.
pub(crate) async fn plan_job(
    context: &RunContext<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    job.log_in(context, host);
    // Later tasks decide by a registered result, and their changes do not carry its reads.
    let (spec, mut reads) = (step.task.module, HashSet::new());
    for input in job.items.iter().filter_map(|it| it.stage.input()).filter(|it| it.is_registered) {
        reads.extend(host.host_state.track_reads(|state| modules::plan(spec, input, state)).1);
        reads.extend((spec.observe)(&input.args));
    }
    if !reads.is_empty() {
        host.expire(&reads);
    }
    let mut runner = ItemRunner { context, host, user: job.user.as_deref(), step };
    if let Err(error) = runner.plan_items(&mut job.items).await {
        job.abort(context, error);
    }
}

/// Executes the planned items of `job` and plans the remaining ones, item by item. The outcome of an
/// item in check mode is only predicted.
pub(crate) async fn execute_job(
    context: &RunContext<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    if job.connection_error.is_some() {
        return;
    }
    job.log_in(context, host);
    let mut runner = ItemRunner { context, host, user: job.user.as_deref(), step };
    let result = if job.was_in_flight {
        Box::pin(runner.resume(&mut job.items)).await
    } else {
        runner.run_items(&mut job.items).await
    };
    if let Err(error) = result {
        job.abort(context, error);
    }
}

/// Plans and runs the items of one job.
struct ItemRunner<'a, 'c> {
    context: &'a RunContext<'c>,
    host: &'a mut HostRun,
    /// The user to become.
    user: Option<&'a str>,
    step: &'a TaskStep,
}

impl ItemRunner<'_, '_> {
    async fn plan_items(&mut self, items: &mut [JobItem]) -> Result<(), RemoteError> {
        let mut earlier_changes: Vec<Change> = Vec::new();
        for item in items {
            let ItemStage::Ready(input) = &item.stage else { continue };
            if depends_on(self.step.task.module, input, &earlier_changes, &self.host.host_state) {
                continue;
            }
            self.plan_item(item).await?;
            earlier_changes.extend(item.changes().iter().cloned());
        }
        Ok(())
    }

    async fn plan_item(&mut self, item: &mut JobItem) -> Result<(), RemoteError> {
        let ItemStage::Ready(input) = &item.stage else { return Ok(()) };
        item.stage = match self.plan(input, &mut item.conditions).await? {
            Ok(mut plan) => {
                if self.host.is_server() {
                    item.conditions.ignore_services();
                }
                let (task, label) = (&self.step.task, item.label.clone());
                let module = task.module.name;
                time_limits::apply_to_plan(
                    self.context,
                    module,
                    input,
                    &item.task_keywords,
                    &mut plan,
                );
                let planned = PlannedTask::new(self.host.name(), &task.name, module, label, plan);
                ItemStage::Planned(input.clone(), Box::new(planned))
            }
            Err(outcome) => ItemStage::Ended(outcome),
        };
        Ok(())
    }

    /// Observes the host until the module returns its plan for `input`.
    async fn plan(
        &mut self,
        input: &ModuleInput,
        conditions: &mut ItemConditions,
    ) -> Result<Result<ModulePlan, Box<ItemOutcome>>, RemoteError> {
        let (context, user, spec) = (self.context, self.user, self.step.task.module);
        let host = &mut *self.host;
        if spec.name == "async_status"
            && let Some(plan) = time_limits::status_of_finished_job(host, input)
        {
            return Ok(Ok(plan));
        }
        if spec.name == "binary" && !host.fleet.needs_program {
            host.log_out();
            host.fleet.needs_program = true;
        }
        if matches!(spec.name, "setup" | "gather_facts") {
            host.gather(context, user).await?;
        }
        // A module that requests no observations needs no connection, regardless of the user.
        if !host.was_observed_as(user) && needs_reads(spec, input) {
            host.read(context, user, Vec::new()).await?;
        }
        for _ in 0..OBSERVATION_ROUNDS_MAX {
            match conditions.plan(spec, input, &mut host.host_state) {
                Ok(plan) => return Ok(Ok(plan)),
                Err(PlanError::Missing(reads)) => host.read(context, user, reads).await?,
                Err(PlanError::Failed(reason)) => {
                    let reads = (spec.observe)(&input.args);
                    let affects_reads = |change| reads.iter().any(|read| affects(change, read));
                    // In check mode, whatever an earlier task would have created does not exist.
                    if input.check && host.predicted.iter().any(affects_reads) {
                        let reason = format!("known after earlier changes: {reason}");
                        return Ok(Err(Box::new(ItemOutcome::new(Status::Unknown, reason))));
                    }
                    // Treat this as an ordinary result, to which `failed_when` and `until` apply.
                    return Ok(Ok(ModulePlan { failed: Some(reason), ..ModulePlan::default() }));
                }
            }
        }
        let reason =
            "the module keeps requesting more information from the host and produces no plan";
        Ok(Err(Box::new(ItemOutcome::failed(reason))))
    }

    async fn run_items(&mut self, mut items: &mut [JobItem]) -> Result<(), RemoteError> {
        loop {
            let fetch_count = fetching::count_single_fetches(items);
            let count = items.iter().take_while(|item| is_batchable(item)).count();
            let count = count.max(fetch_count).max(1);
            let Some((batch, rest)) = items.split_at_mut_checked(count) else { return Ok(()) };
            match batch {
                [item] => self.run_item(item, None).await?,
                batch if fetch_count > 0 => Box::pin(self.fetch_together(batch)).await?,
                batch => self.run_batch(batch).await?,
            }
            items = rest;
        }
    }

    /// Sends `changes` after those that record their notifications, and those that the hooks add. Also
    /// returns the number of these preceding changes.
    async fn send(
        &mut self,
        changes: Vec<Change>,
        notify: &[String],
        was_in_flight: bool,
    ) -> Result<(usize, ChangeOutcome), RemoteError> {
        let (context, user, host) = (self.context, self.user, &mut *self.host);
        let markers = pending::mark_pending(context, host, user, notify, was_in_flight).await?;
        let request = TaskRequest { user, step: self.step, notify, markers, changes };
        context.hooks.send(context, host, request).await
    }

    /// Completes `items`, whose changes were in flight when the connection was lost.
    async fn resume(&mut self, items: &mut [JobItem]) -> Result<(), RemoteError> {
        for item in items {
            let ItemStage::Planned(input, planned) = &item.stage else { continue };
            let interrupted_plan = planned.changes().then(|| planned.clone());
            if interrupted_plan.is_some() {
                pending::record_markers(self.host, &item.task_keywords.notify);
                item.stage = ItemStage::Ready(input.clone());
            }
            self.run_item(item, interrupted_plan).await?;
        }
        Ok(())
    }

    /// Sends the changes of `items` in one request.
    async fn run_batch(&mut self, items: &mut [JobItem]) -> Result<(), RemoteError> {
        let user = self.user;
        for input in items.iter().filter_map(|item| item.stage.input()) {
            self.host.end_sessions_of_users_in(&input.args, user).await;
        }
        let notify: Vec<String> =
            items.iter().flat_map(|item| item.task_keywords.notify.clone()).collect();
        let changes = items.iter().flat_map(JobItem::request).collect();
        let (mut offset, outcome) = self.send(changes, &notify, false).await?;
        let ChangeOutcome::Results(responses) = outcome else {
            return self.resume(items).await;
        };
        for item in items {
            let ItemStage::Planned(input, planned) = &item.stage else { continue };
            let (from, to) = (offset, offset + planned.plan.changes.len());
            offset = to;
            if responses.iter().take(from).any(Result::is_err) {
                // This item was not attempted, so it gets its own request.
                self.run_item(item, None).await?;
                continue;
            }
            let item_responses = responses.get(from..to.min(responses.len())).unwrap_or_default();
            if item.conditions.record_conflict(item_responses) {
                item.discard_plan();
                self.run_item(item, None).await?;
                continue;
            }
            let outcome = outcome_from_results(self.step, item, input, planned, Ok(item_responses));
            item.stage = ItemStage::Ended(Box::new(self.conclude(item, outcome)));
        }
        Ok(())
    }
}

fn needs_reads(spec: &ModuleSpec, input: &ModuleInput) -> bool {
    matches!(modules::plan(spec, input, &HostState::default()), Err(PlanError::Missing(_)))
}

/// Returns whether the plan for `input` may depend on `changes`.
fn depends_on(
    spec: &ModuleSpec,
    input: &ModuleInput,
    changes: &[Change],
    state: &HostState,
) -> bool {
    if changes.is_empty() {
        return false;
    }
    let reads = (spec.observe)(&input.args);
    // The reads for a relative path, for example, are not known in advance.
    (reads.is_empty() && needs_reads(spec, input))
        || (input.ones_own && reads.iter().any(altered_by(changes, state)))
        || reads.iter().any(|read| changes.iter().any(|change| affects(change, read)))
}

/// Returns whether `item` can share a request with others: it makes a change, and nothing has to
/// happen between that change and the next item.
fn is_batchable(item: &JobItem) -> bool {
    let ItemStage::Planned(_, planned) = &item.stage else { return false };
    !item.changes().is_empty()
        && planned.wait.is_none()
        && planned.plan.fetched.is_empty()
        && item.task_keywords.retries == 0
}
