//! Runs one item: its attempts (`until`, `retries`), each with its changes, waits and time limit.

use std::time::{Duration, Instant};

use k3sup_rs_ansible::modules::{Wait, WaitCondition};
use k3sup_rs_ansible::plan::{PlannedTask, conditions};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::{Change, HostErrorKind};
use k3sup_rs_ssh::RemoteError;
use k3sup_rs_template::TemplateError;
use serde_json::Value as Json;

use super::outcome::outcome_from_results;
use super::{ItemRunner, time_limits};
use crate::context::RunContext;
use crate::event::{Event, Status};
use crate::execution::job::{ItemOutcome, ItemStage, JobItem};
use crate::execution::pause_result::pause_result;
use crate::execution::result_conditions::{apply_result_conditions, vars_with_result};
use crate::execution::wait::{WaitLimits, pause, wait_for};
use crate::hosts::reconnect::{ChangeOutcome, already_applied, refuse_retry, remaining_plan};

/// The result of sending a plan.
enum Applied {
    Ended(Box<ItemOutcome>),
    /// The connection was lost meanwhile.
    Reconnected,
    /// The host no longer is as it was read.
    Conflict,
}

impl ItemRunner<'_, '_> {
    /// Runs `item` with all of its retries. `in_flight_plan` is the plan that was in flight when
    /// the connection was lost.
    pub(super) async fn run_item(
        &mut self,
        item: &mut JobItem,
        mut in_flight_plan: Option<Box<PlannedTask>>,
    ) -> Result<(), RemoteError> {
        let (context, step) = (self.context, self.step);
        let retries = item.task_keywords.retries;
        if retries == 0 && matches!(item.stage, ItemStage::Ended(_)) {
            return Ok(());
        }
        for attempt in 0..=retries {
            let mut outcome = self.attempt(item, in_flight_plan.take()).await?;
            if retries > 0 {
                outcome.result.insert("attempts".to_owned(), attempt.saturating_add(1).into());
            }
            let input = item.stage.input().cloned();
            if input.is_some() {
                outcome = self.conclude(item, outcome);
            }
            let is_predicted = context.options.check && input.as_ref().is_none_or(|it| it.check);
            if retries == 0 || !needs_retry(context, step, item, &mut outcome, is_predicted) {
                item.stage = ItemStage::Ended(Box::new(outcome));
                break;
            }
            if attempt == retries || context.is_interrupted() {
                item.stage = ItemStage::Ended(Box::new(give_up(context, outcome, retries)));
                break;
            }
            let (host, task) = (self.host.name().to_owned(), step.task.name.clone());
            context.emit(&Event::Retry { host, task, left: retries - attempt });
            pause(context, item.task_keywords.delay).await;
            self.host.record_unknown_effects();
            if let Some(input) = input {
                self.host.invalidate_reads(&(step.task.module.observe)(&input.args));
                self.host.invalidate_files();
                item.stage = ItemStage::Ready(Box::new(input));
            }
        }
        Ok(())
    }

    /// Applies `async`, `changed_when` and `failed_when` to the outcome of an attempt.
    pub(super) fn conclude(&mut self, item: &JobItem, outcome: ItemOutcome) -> ItemOutcome {
        let was_failed = outcome.status == Status::Failed;
        let is_predicted_change = self.context.options.check
            && item.stage.input().is_some_and(|input| input.check)
            && outcome.status == Status::Changed;
        let outcome = time_limits::record_job(self.context, self.host, item, outcome);
        if is_predicted_change && self.context.conventions.has_own_defaults {
            return outcome;
        }
        let mut outcome = apply_result_conditions(self.context, self.step, &item.vars, outcome);
        // A condition may need a field that only the applied change provides.
        let has_invalid_condition = ["changed_when_result", "failed_when_result"]
            .iter()
            .any(|key| outcome.result.get(*key).is_some_and(Json::is_string));
        if is_predicted_change && has_invalid_condition && !was_failed {
            (outcome.status, outcome.unknown) = (Status::Unknown, true);
        }
        outcome
    }

    /// Plans `item` and applies the plan once. An item that has already ended keeps its outcome.
    async fn attempt(
        &mut self,
        item: &mut JobItem,
        mut in_flight_plan: Option<Box<PlannedTask>>,
    ) -> Result<ItemOutcome, RemoteError> {
        let started_at = Instant::now();
        loop {
            self.plan_item(item).await?;
            let (input, mut planned) = match &item.stage {
                ItemStage::Planned(input, planned) if input.check => {
                    return Ok(self.predict_outcome(input, planned));
                }
                ItemStage::Planned(input, planned) => (input.clone(), planned.clone()),
                ItemStage::Ended(outcome) => return Ok((**outcome).clone()),
                ItemStage::Ready(_) => return Ok(ItemOutcome::failed("the task was not planned")),
            };
            if let Some(previous_plan) = &in_flight_plan {
                planned = remaining_plan(previous_plan, planned);
                if let Some(outcome) = refuse_retry(previous_plan, &planned) {
                    return Ok(ItemOutcome { is_final: true, ..outcome });
                }
            }
            let mut outcome = match self.apply(item, &planned, in_flight_plan.is_some()).await? {
                Applied::Ended(outcome) => *outcome,
                unfinished => {
                    if matches!(unfinished, Applied::Reconnected) {
                        in_flight_plan = Some(planned);
                    }
                    item.discard_plan();
                    continue;
                }
            };
            if planned.wait.is_some() || !planned.plan.fetched.is_empty() {
                self.host.record_unknown_effects();
            }
            let previous_wait = in_flight_plan.as_ref().and_then(|plan| plan.wait.as_ref());
            let limit = item.task_keywords.time_limit().filter(|_| input.ones_own);
            let deadline = limit.map(|seconds| started_at + Duration::from_secs(seconds.into()));
            if let Some(wait) = planned.wait.as_ref().or(previous_wait)
                && outcome.status != Status::Failed
            {
                self.wait(wait, deadline, &mut outcome).await?;
            }
            self.fetch_files(&planned, &mut outcome).await?;
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                time_limits::record_timeout(&item.task_keywords, &mut outcome);
            }
            return Ok(outcome);
        }
    }

    /// Applies the changes of `planned`.
    async fn apply(
        &mut self,
        item: &mut JobItem,
        planned: &PlannedTask,
        was_in_flight: bool,
    ) -> Result<Applied, RemoteError> {
        let (context, step, user) = (self.context, self.step, self.user);
        let Some(input) = item.stage.input() else { return Ok(Applied::Reconnected) };
        if !planned.changes() {
            let outcome = outcome_from_results(step, item, input, planned, Ok(&[]));
            let outcome = if was_in_flight { already_applied(outcome, step) } else { outcome };
            return Ok(Applied::Ended(Box::new(outcome)));
        }
        self.host.end_sessions_of_users_in(&input.args, user).await;
        let notify = &item.task_keywords.notify;
        let changes = item.conditions.request(&planned.plan.changes);
        let (marker_count, outcome) = self.send(changes, notify, was_in_flight).await?;
        let ChangeOutcome::Results(responses) = outcome else {
            return Ok(Applied::Reconnected);
        };
        if item.conditions.record_conflict(&responses) {
            return Ok(Applied::Conflict);
        }
        let first_error = responses.iter().find_map(|response| response.as_ref().err());
        let item_responses = responses.get(marker_count..).filter(|rest| !rest.is_empty());
        let item_responses = match (item_responses, first_error) {
            (None, Some(marker_error)) => Err(marker_error),
            (responses, _) => Ok(responses.unwrap_or_default()),
        };
        let mut outcome = outcome_from_results(step, item, input, planned, item_responses);
        // A node that retries a fatal error for ever makes its start time out.
        if first_error
            .is_some_and(|it| matches!(it.kind, HostErrorKind::Service | HostErrorKind::Timeout))
            && let Some(name) = service_of(planned)
        {
            let log = context.hooks.quote_log(context, self.host, user, Some(name), "");
            outcome.hint = log.await.or(outcome.hint);
        }
        Ok(Applied::Ended(Box::new(outcome)))
    }

    async fn wait(
        &mut self,
        wait: &Wait,
        deadline: Option<Instant>,
        outcome: &mut ItemOutcome,
    ) -> Result<(), RemoteError> {
        let start = chrono::Local::now();
        let fails_on_crash = outcome.result.get("fail_on_crash") == Some(&Json::Bool(true));
        let limits = WaitLimits { deadline, fails_on_crash };
        let waited = wait_for(self.context, self.host, self.user, wait, limits).await?;
        outcome.result.extend(waited.result_fields);
        if self.step.task.module.name == "pause" {
            outcome.result.extend(pause_result(&self.step.task.args, start));
        }
        outcome.result.insert("elapsed".to_owned(), waited.seconds.into());
        if let Err(reason) = waited.result {
            let default = || format!("waited for {}: {reason}", wait.what);
            outcome.fail(wait.message.clone().unwrap_or_else(default));
            if wait.until == WaitCondition::Ready {
                let (context, user) = (self.context, self.user);
                outcome.hint =
                    context.hooks.quote_log(context, self.host, user, None, &reason).await;
            }
        }
        Ok(())
    }
}

/// Returns whether to retry: `until` is not yet true or, if there is no `until`, the attempt
/// failed. A predicted outcome is not retried, because earlier changes have not been applied.
fn needs_retry(
    context: &RunContext<'_>,
    step: &TaskStep,
    item: &JobItem,
    outcome: &mut ItemOutcome,
    is_predicted: bool,
) -> bool {
    let is_open = outcome.unknown || matches!(outcome.status, Status::Skipped | Status::Unknown);
    if outcome.is_final || is_open {
        return false;
    }
    if step.task.until.is_empty() {
        return outcome.status == Status::Failed && !is_predicted;
    }
    let vars = vars_with_result(step, &item.vars, outcome);
    let unmet: Result<bool, TemplateError> =
        conditions(&context.engine, &step.task.until, &vars).map(|it| it.is_some());
    match unmet {
        Ok(false) => false,
        _ if is_predicted => {
            if outcome.status != Status::Changed {
                outcome.status = Status::Unknown;
                outcome.message = Some("would retry until `until` is true".to_owned());
            }
            false
        }
        Err(error) if !context.conventions.isolates_failures => {
            let message = format!("`until` is still not true, and cannot be evaluated: {error}");
            outcome.record_template_error(&TemplateError { message, ..error });
            false
        }
        _ => true,
    }
}

/// Returns the outcome of an item whose last attempt would need another retry.
fn give_up(context: &RunContext<'_>, mut outcome: ItemOutcome, retries: u32) -> ItemOutcome {
    // As in Ansible, `failed_when` still decides whether the host fails.
    let is_tolerated =
        !context.conventions.isolates_failures && outcome.result.contains_key("failed_when_result");
    if outcome.status != Status::Failed && !is_tolerated {
        outcome.status = Status::Failed;
        outcome.message = Some("`until` is still not true".to_owned());
    }
    // Match the attempt count that Ansible reports when it gives up.
    outcome.result.insert("attempts".to_owned(), retries.into());
    outcome.result.insert("failed".to_owned(), true.into());
    outcome
}

/// Returns the service that a plan acts on.
fn service_of(planned: &PlannedTask) -> Option<&str> {
    planned.plan.changes.iter().find_map(|change| match change {
        Change::Service { name, .. } => Some(name.as_str()),
        _ => None,
    })
}
