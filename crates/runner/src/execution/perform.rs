//! Plans a job on its target host and executes the plan.

use std::time::Duration;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::modules::{
    HostState, ModuleInput, ModulePlan, PlanError, WaitCondition, in_background,
};
use k3sup_rs_ansible::plan::{PlannedTask, affects, conditions, is_restricted_variable};
use k3sup_rs_ansible::playbook::SpannedText;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::protocol::{Change, ChangeResult, HostError, HostErrorKind};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Value as Json, json};

use super::job::{EvaluatedKeywords, ItemOutcome, ItemStage, Job, JobItem};
use super::pending;
use super::result_conditions::{apply_result_conditions, vars_with_result};
use super::wait::{node_service, pause, service_log, wait_for};
use crate::context::RunContext;
use crate::event::{Event, Status};
use crate::files::fetch_file::fetch;
use crate::hosts::host::HostRun;
use crate::hosts::reconnect::{ChangeOutcome, already_applied, refuse_retry, remaining_plan};

/// The maximum number of times that a module may request more observations before producing a plan.
const OBSERVATION_ROUNDS_MAX: usize = 8;

/// Plans every item of `job` that does not depend on what an earlier item changes.
pub(crate) async fn plan_job(
    context: &RunContext<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    let mut earlier_changes: Vec<Change> = Vec::new();
    for item in &mut job.items {
        let ItemStage::Ready(input) = &item.stage else { continue };
        let reads = (step.task.module.observe)(&input.args);
        let depends_on_earlier =
            reads.iter().any(|read| earlier_changes.iter().any(|change| affects(change, read)));
        if depends_on_earlier && !context.options.check {
            continue;
        }
        if let Err(error) = plan_item(context, host, job.user.as_deref(), item, step).await {
            job.connection_error = Some(error);
            return;
        }
        if let ItemStage::Planned(_, planned) = &item.stage {
            earlier_changes.extend(planned.plan.changes.iter().cloned());
        }
    }
}

async fn plan_item(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    item: &mut JobItem,
    step: &TaskStep,
) -> Result<(), RemoteError> {
    let ItemStage::Ready(input) = &item.stage else { return Ok(()) };
    let input = input.clone();
    let spec = step.task.module;
    if modules::needs_full_program(spec) && !host.fleet.needs_program {
        host.log_out();
        host.fleet.needs_program = true;
    }
    if matches!(spec.name, "setup" | "gather_facts") {
        host.gather(context, user).await?;
    }
    // A module that requests no observations needs no connection, regardless of the user.
    let needs_reads =
        || matches!(modules::plan(spec, &input, &HostState::default()), Err(PlanError::Missing(_)));
    if !host.was_observed_as(user) && needs_reads() {
        host.read(context, user, Vec::new()).await?;
    }
    for _ in 0..OBSERVATION_ROUNDS_MAX {
        let mut plan = match modules::plan(spec, &input, &host.host_state) {
            Ok(plan) => plan,
            Err(PlanError::Missing(reads)) => {
                host.read(context, user, reads).await?;
                continue;
            }
            Err(PlanError::Failed(reason)) => {
                let reads = (spec.observe)(&input.args);
                let affects_reads = |change| reads.iter().any(|read| affects(change, read));
                // In check mode, whatever an earlier task would have created does not exist.
                if host.predicted.iter().any(affects_reads) {
                    let reason = format!("known after earlier changes: {reason}");
                    item.stage =
                        ItemStage::Ended(Box::new(ItemOutcome::new(Status::Unknown, reason)));
                    return Ok(());
                }
                // Treat this as an ordinary result, to which `failed_when` and `until` apply.
                ModulePlan { failed: Some(reason), ..ModulePlan::default() }
            }
        };
        apply_time_limits(context, &item.task_keywords, &mut plan);
        let planned =
            PlannedTask::new(host.name(), &step.task.name, spec.name, item.label.clone(), plan);
        item.stage = ItemStage::Planned(input, Box::new(planned));
        return Ok(());
    }
    let reason = "the module keeps requesting more information from the host and produces no plan";
    item.stage = ItemStage::Ended(Box::new(ItemOutcome::failed(reason)));
    Ok(())
}

/// Applies `async` and `timeout` to the commands of `plan`.
fn apply_time_limits(
    context: &RunContext<'_>,
    task_keywords: &EvaluatedKeywords,
    plan: &mut ModulePlan,
) {
    if let (Some(seconds), [Change::Run(command)]) =
        (task_keywords.background, plan.changes.as_mut_slice())
    {
        let id = context.next_job_id();
        in_background(command, &id, seconds);
        plan.set_job_started(&id);
    } else if let Some(seconds) = task_keywords.timeout {
        for change in &mut plan.changes {
            if let Change::Run(command) = change {
                command.timeout_ms = u64::from(seconds) * 1000;
            }
        }
    }
}

/// Executes the planned items and plans the remaining ones, item by item.
pub(crate) async fn execute_job(
    context: &RunContext<'_>,
    host: &mut HostRun,
    job: &mut Job,
    step: &TaskStep,
) {
    let break_when = step.task.loop_.as_ref().map_or(&[][..], |it| &it.break_when);
    let has_retries_or_pause =
        |item: &JobItem| item.task_keywords.retries > 0 || item.task_keywords.pause > 0;
    let is_used_in_when =
        |name: &String| step.inherited.when.iter().any(|it| it.text.contains(name));
    let uses_previous_result = step.task.register.as_ref().is_some_and(is_used_in_when);
    let one_at_a_time = uses_previous_result
        || !step.task.until.is_empty()
        || !break_when.is_empty()
        || job.items.iter().any(has_retries_or_pause);
    let mut next = 0;
    while next < job.items.len() && job.connection_error.is_none() {
        let batch_len = if one_at_a_time { 1 } else { batch_size(&job.items, next) };
        let user = job.user.clone();
        let Some(items) = job.items.get_mut(next..next + batch_len) else { return };
        let result = match items {
            [item] => {
                if item.index > 0 {
                    pause(context, Duration::from_secs(item.task_keywords.pause.into())).await;
                }
                run_item(context, host, user.as_deref(), item, step, None).await
            }
            items => run_batch(context, host, user.as_deref(), items, step).await,
        };
        if let Err(error) = result {
            job.connection_error = Some(error);
        }
        next += batch_len;
        if let Some(item @ JobItem { stage: ItemStage::Ended(outcome), .. }) =
            job.items.get(next - 1)
            && !break_when.is_empty()
            && conditions_hold(context, step, item, outcome, break_when)
        {
            job.items.truncate(next);
        }
        if uses_previous_result
            && let Some([previous_item, item]) = job.items.get_mut(next - 1..=next)
        {
            recheck_condition(context, step, previous_item, item);
        }
    }
}

/// Skips `item` if its `when` is false now that `register` holds the result of `previous_item`.
fn recheck_condition(
    context: &RunContext<'_>,
    step: &TaskStep,
    previous_item: &JobItem,
    item: &mut JobItem,
) {
    let ItemStage::Ended(outcome) = &previous_item.stage else { return };
    let vars = vars_with_result(step, &item.vars, outcome);
    if let Ok(Some(condition)) = conditions(&context.engine, &step.inherited.when, &vars) {
        item.stage = ItemStage::Ended(Box::new(ItemOutcome::skipped(condition)));
    }
}

/// Returns how many items from `start` can be sent in one request: those that are planned, make a
/// change and wait for nothing.
fn batch_size(items: &[JobItem], start: usize) -> usize {
    let is_batchable = |item: &&JobItem| match &item.stage {
        ItemStage::Planned(_, planned) => planned.changes() && planned.wait.is_none(),
        _ => false,
    };
    items.iter().skip(start).take_while(is_batchable).count().max(1)
}

async fn run_batch(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    items: &mut [JobItem],
    step: &TaskStep,
) -> Result<(), RemoteError> {
    let notify: Vec<String> =
        items.iter().flat_map(|item| item.task_keywords.notify.clone()).collect();
    let mut changes = pending::mark_pending(context, host, user, &notify, false).await?;
    let mut offsets = vec![changes.len()];
    for item in items.iter() {
        if let ItemStage::Planned(_, planned) = &item.stage {
            changes.extend(planned.plan.changes.iter().cloned());
        }
        offsets.push(changes.len());
    }
    let ChangeOutcome::Results(responses) = host.change(context, user, changes).await? else {
        for item in items {
            let ItemStage::Planned(input, planned) = &item.stage else { continue };
            let interrupted_plan = planned.clone();
            item.stage = ItemStage::Ready(input.clone());
            run_item(context, host, user, item, step, Some(interrupted_plan)).await?;
        }
        return Ok(());
    };
    for (number, item) in items.iter_mut().enumerate() {
        let from = offsets.get(number).copied().unwrap_or_default();
        let to = offsets.get(number + 1).copied().unwrap_or_default();
        let item_responses =
            responses.get(from.min(responses.len())..to.min(responses.len())).unwrap_or_default();
        let earlier_failed = responses.iter().take(from).any(Result::is_err);
        if earlier_failed {
            // This item was not attempted, so it gets its own request.
            run_item(context, host, user, item, step, None).await?;
            continue;
        }
        let ItemStage::Planned(input, planned) = &item.stage else { continue };
        let outcome = outcome_from_results(context, step, item, input, planned, Ok(item_responses));
        item.stage = ItemStage::Ended(Box::new(outcome));
    }
    Ok(())
}

/// Runs one item with all of its retries. `in_flight_plan` is the plan that was in flight when the
/// connection was lost.
async fn run_item(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    item: &mut JobItem,
    step: &TaskStep,
    mut in_flight_plan: Option<Box<PlannedTask>>,
) -> Result<(), RemoteError> {
    let mut retries_left = item.task_keywords.retries;
    loop {
        plan_item(context, host, user, item, step).await?;
        let ItemStage::Planned(input, planned) = &item.stage else { return Ok(()) };
        let (input, mut planned) = (input.clone(), planned.clone());
        if let Some(previous_plan) = &in_flight_plan {
            planned = remaining_plan(previous_plan, planned);
            if let Some(outcome) = refuse_retry(previous_plan, &planned) {
                item.stage = ItemStage::Ended(Box::new(outcome));
                return Ok(());
            }
        }
        let mut outcome = if planned.changes() {
            let mut changes = pending::mark_pending(
                context,
                host,
                user,
                &item.task_keywords.notify,
                in_flight_plan.is_some(),
            )
            .await?;
            let marker_count = changes.len();
            changes.extend(planned.plan.changes.iter().cloned());
            let ChangeOutcome::Results(responses) = host.change(context, user, changes).await?
            else {
                in_flight_plan = Some(planned);
                item.stage = ItemStage::Ready(input);
                continue;
            };
            let item_responses =
                responses.get(marker_count.min(responses.len())..).unwrap_or_default();
            let marker_error =
                responses.iter().take(marker_count).find_map(|response| response.as_ref().err());
            let responses = marker_error.map_or(Ok(item_responses), Err);
            let first_error = responses
                .err()
                .or(item_responses.iter().find_map(|response| response.as_ref().err()));
            let is_service_error =
                first_error.is_some_and(|error| error.kind == HostErrorKind::Service);
            let mut outcome =
                outcome_from_results(context, step, item, &input, &planned, responses);
            if is_service_error && let Some(name) = service_of(&planned) {
                outcome.hint = service_log(context, host, user, name).await.or(outcome.hint);
            }
            outcome
        } else {
            let outcome = outcome_from_results(context, step, item, &input, &planned, Ok(&[]));
            if in_flight_plan.is_some() { already_applied(outcome, step) } else { outcome }
        };
        let previous_plan = in_flight_plan.take();
        let previous_wait = previous_plan.as_ref().and_then(|plan| plan.wait.as_ref());
        let wait = planned.wait.as_ref().or(previous_wait);
        if let Some(wait) = wait.filter(|_| outcome.status != Status::Failed) {
            let wait_outcome = wait_for(context, host, user, wait).await?;
            outcome.result.extend(wait_outcome.result_fields);
            outcome.result.insert("elapsed".to_owned(), wait_outcome.seconds.into());
            if let Err(reason) = wait_outcome.result {
                let default = || format!("waited for {}: {reason}", wait.what);
                record_failure(&mut outcome, wait.message.clone().unwrap_or_else(default));
                if wait.until == WaitCondition::Ready {
                    let name = node_service(host);
                    outcome.hint = service_log(context, host, user, &name).await;
                }
            }
            outcome = apply_result_conditions(context, step, &item.vars, outcome);
        }
        for file in &planned.plan.fetched {
            let root = planned.plan.mirror_root.as_deref();
            let fetched = fetch(context, host, user, file, root, &step.task.place).await?;
            record_fetch(&mut outcome, fetched);
            outcome = apply_result_conditions(context, step, &item.vars, outcome);
        }
        if item.task_keywords.retries > 0 {
            let attempts = item.task_keywords.retries - retries_left + 1;
            outcome.result.insert("attempts".to_owned(), attempts.into());
        }
        let needs_retry = should_retry(context, step, item, &outcome);
        if retries_left == 0 || !needs_retry || context.is_interrupted() {
            if needs_retry && !step.task.until.is_empty() && outcome.status != Status::Failed {
                outcome.status = Status::Failed;
                outcome.message = Some("`until` is still not true".to_owned());
            }
            if needs_retry && item.task_keywords.retries > 0 {
                // Match the attempt count that Ansible reports when it gives up.
                outcome.result.insert("attempts".to_owned(), item.task_keywords.retries.into());
                outcome.result.insert("failed".to_owned(), true.into());
            }
            item.stage = ItemStage::Ended(Box::new(outcome));
            return Ok(());
        }
        let (host_name, task) = (host.name().to_owned(), step.task.name.clone());
        context.emit(&Event::Retry { host: host_name, task, left: retries_left });
        retries_left -= 1;
        tokio::time::sleep(Duration::from_secs(item.task_keywords.delay_seconds.into())).await;
        host.invalidate_reads(&(step.task.module.observe)(&input.args));
        host.invalidate_files();
        item.stage = ItemStage::Ready(input);
    }
}

/// Adds the result of fetching one file to `outcome`.
fn record_fetch(outcome: &mut ItemOutcome, fetched: Result<serde_json::Map<String, Json>, String>) {
    match fetched {
        Ok(fields) => {
            if fields.get("changed") == Some(&Json::Bool(true)) {
                outcome.status = Status::Changed;
            }
            outcome.result.extend(fields);
        }
        Err(reason) => record_failure(outcome, reason),
    }
}

fn record_failure(outcome: &mut ItemOutcome, message: String) {
    outcome.status = Status::Failed;
    outcome.result.insert("msg".to_owned(), message.as_str().into());
    outcome.message = Some(message);
}

/// Returns whether to retry: `until` is not yet true or, if there is no `until`, the attempt
/// failed.
fn should_retry(
    context: &RunContext<'_>,
    step: &TaskStep,
    item: &JobItem,
    outcome: &ItemOutcome,
) -> bool {
    if step.task.until.is_empty() {
        return outcome.status == Status::Failed;
    }
    !conditions_hold(context, step, item, outcome, &step.task.until)
}

/// Returns whether all `conditions` are true after `outcome`.
fn conditions_hold(
    context: &RunContext<'_>,
    step: &TaskStep,
    item: &JobItem,
    outcome: &ItemOutcome,
    conditions: &[SpannedText],
) -> bool {
    let vars = vars_with_result(step, &item.vars, outcome);
    conditions.iter().all(|text| context.engine.condition(&text.text, &vars).unwrap_or(false))
}

/// Derives an item's outcome from the results of its plan's changes.
fn outcome_from_results(
    context: &RunContext<'_>,
    step: &TaskStep,
    item: &JobItem,
    input: &ModuleInput,
    planned: &PlannedTask,
    responses: Result<&[Result<ChangeResult, HostError>], &HostError>,
) -> ItemOutcome {
    let mut outcome = outcome_from_plan(planned, planned.is_reported_as_changed());
    let first_error = match responses {
        Err(error) => Some(error),
        Ok(responses) => responses.iter().find_map(|response| response.as_ref().err()),
    };
    if let Some(error) = first_error {
        outcome.status = Status::Failed;
        outcome.message = Some(error.message.clone());
        outcome.hint.clone_from(&error.hint);
        outcome.result.insert("changed".to_owned(), false.into());
        outcome.result.insert("msg".to_owned(), error.message.as_str().into());
        if matches!(step.task.module.name, "command" | "shell") {
            outcome.result.extend(spawn_failure_fields(error));
        }
    } else if let Ok(responses) = responses {
        let applied: Vec<ChangeResult> = responses.iter().flatten().cloned().collect();
        if let Some(ChangeResult::Kept(path)) =
            applied.iter().find(|applied| matches!(applied, ChangeResult::Kept(_)))
        {
            let key = if step.task.module.name == "lineinfile" { "backup" } else { "backup_file" };
            outcome.result.insert(key.to_owned(), path.as_str().into());
        }
        if item.task_keywords.background.is_none()
            || planned.plan.result.get("ansible_job_id").is_none()
        {
            let previous_changed = outcome.result.remove("changed");
            (step.task.module.conclude)(input, &mut outcome.result, &applied);
            // The module's own `changed` value takes precedence, if it sets one.
            match outcome.result.get("changed").and_then(Json::as_bool) {
                Some(true) => outcome.status = Status::Changed,
                Some(false) => outcome.status = Status::Ok,
                None => outcome.result.extend(
                    previous_changed
                        .map(|previous_changed| ("changed".to_owned(), previous_changed)),
                ),
            }
        }
        if outcome.result.get("failed") == Some(&Json::Bool(true)) {
            outcome.status = Status::Failed;
            outcome.message = Some(failure_message(&outcome));
        }
    }
    outcome.facts = match facts(input, planned) {
        Some(facts) => facts,
        None => result_facts(&outcome),
    };
    apply_result_conditions(context, step, &item.vars, outcome)
}

/// Returns Ansible's result fields for a program that cannot be started. Playbooks check `rc` to
/// see whether a program is installed.
fn spawn_failure_fields(error: &HostError) -> [(String, Json); 5] {
    let errno = if error.kind == HostErrorKind::Permission { 13 } else { 2 };
    let (text, lines) = (json!(""), json!([]));
    [
        ("rc", &json!(errno)),
        ("stdout", &text),
        ("stderr", &text),
        ("stdout_lines", &lines),
        ("stderr_lines", &lines),
    ]
    .map(|(key, value)| (key.to_owned(), value.clone()))
}

/// Derives an outcome from the plan alone. If the plan's `speaks` flag is set, as for `debug`, its
/// result becomes the message for the user.
pub(crate) fn outcome_from_plan(planned: &PlannedTask, changed: bool) -> ItemOutcome {
    let plan = &planned.plan;
    let changed = changed || plan.result.get("changed") == Some(&Json::Bool(true));
    let mut outcome = ItemOutcome {
        status: if changed { Status::Changed } else { Status::Ok },
        result: plan.result.clone(),
        reasons: plan.reasons.clone(),
        ..ItemOutcome::default()
    };
    outcome.result.insert("changed".to_owned(), changed.into());
    let diffs: Vec<String> =
        plan.diffs.iter().map(k3sup_rs_ansible::modules::Diff::unified).collect();
    outcome.diff = (!diffs.is_empty()).then(|| diffs.concat());
    if let Some(reason) = &plan.failed {
        outcome.status = Status::Failed;
        outcome.message = Some(reason.clone());
        outcome.result.entry("msg").or_insert_with(|| reason.as_str().into());
    } else if let Some(reason) = &plan.skipped {
        outcome.status = Status::Skipped;
        outcome.message = Some(reason.clone());
    } else if plan.speaks {
        outcome.message = Some(debug_message(&plan.result));
    }
    outcome
}

/// Formats the output of `debug`: a string as it is, and anything else as JSON.
fn debug_message(result: &serde_json::Map<String, Json>) -> String {
    match result.iter().next() {
        Some((key, Json::String(text))) if key == "msg" => text.clone(),
        Some((key, value)) if key == "msg" => format!("{value:#}"),
        Some((key, value)) => format!("{key}: {value:#}"),
        None => String::new(),
    }
}

fn facts(
    input: &ModuleInput,
    planned: &PlannedTask,
) -> Option<std::collections::BTreeMap<String, Var>> {
    if planned.plan.facts.is_empty() {
        return None;
    }
    let var = |(key, value): (&String, &Json)| {
        (key.clone(), Var::data(value.clone(), input.secrets.contains(key)))
    };
    let allowed = planned.plan.facts.iter().filter(|(name, _)| !is_restricted_variable(name));
    Some(allowed.map(var).collect())
}

/// Returns the facts in a module's result.
fn result_facts(outcome: &ItemOutcome) -> std::collections::BTreeMap<String, Var> {
    let facts = outcome.result.get("ansible_facts").and_then(Json::as_object);
    let var = |(name, value): (&String, &Json)| (name.clone(), Var::Plain(value.clone()));
    facts.into_iter().flatten().filter(|(name, _)| !is_restricted_variable(name)).map(var).collect()
}

fn failure_message(outcome: &ItemOutcome) -> String {
    let text = |key: &str| outcome.result.get(key).and_then(Json::as_str).unwrap_or_default();
    let output = [text("stderr"), text("stdout")].into_iter().find(|text| !text.trim().is_empty());
    match output {
        Some(output) => format!("{}: {}", text("msg"), output.trim()),
        None => text("msg").to_owned(),
    }
}

/// Predicts an item's outcome from its plan in check mode, without sending anything.
pub(crate) fn predict_outcome(
    context: &RunContext<'_>,
    host: &mut HostRun,
    item: &mut JobItem,
    step: &TaskStep,
) {
    let ItemStage::Planned(input, planned) = &item.stage else { return };
    let mut outcome = outcome_from_plan(planned, planned.is_reported_as_changed());
    let runs_command = planned.plan.changes.iter().any(|change| matches!(change, Change::Run(_)));
    let has_result_conditions = step.task.changed_when.is_some() || step.task.failed_when.is_some();
    let is_command = matches!(step.task.module.name, "command" | "shell" | "raw" | "script");
    let has_creates_or_removes =
        ["creates", "removes"].iter().any(|key| input.args.contains_key(*key));
    if !context.options.check && is_command && !has_creates_or_removes {
        outcome.status = Status::Skipped;
    } else if !context.options.check && planned.changes() {
        // Only this task is in check mode. Later tasks really run and may use its result.
        outcome = apply_result_conditions(context, step, &item.vars, outcome);
    } else if planned.changes() {
        outcome.message = Some(format!("would {}", planned.actions.join(", ")));
        outcome.unknown = runs_command;
        if runs_command && has_result_conditions {
            outcome.status = Status::Unknown;
        } else {
            host.predicted.extend(planned.plan.changes.iter().cloned());
        }
    } else if let Some(wait) = &planned.wait {
        outcome.status = Status::Unknown;
        outcome.message = Some(format!("would wait for {}", wait.what));
    } else {
        outcome = apply_result_conditions(context, step, &item.vars, outcome);
    }
    let changed = outcome.status == Status::Changed;
    outcome.result.insert("changed".to_owned(), changed.into());
    outcome.result.insert("failed".to_owned(), json!(outcome.status == Status::Failed));
    if let Some(facts) = facts(input, planned) {
        outcome.facts = facts;
    }
    item.stage = ItemStage::Ended(Box::new(outcome));
}

/// Returns the service that a plan acts on.
fn service_of(planned: &PlannedTask) -> Option<&str> {
    planned.plan.changes.iter().find_map(|change| match change {
        Change::Service { name, .. } => Some(name.as_str()),
        _ => None,
    })
}
