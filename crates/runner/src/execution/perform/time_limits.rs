//! Implements `timeout` and `async`.
//!
//! A program runs in the background on the host. Any other module is quick or must not overlap
//! with later tasks, so it runs at once, and its result is kept for `async_status`.

use k3sup_rs_ansible::modules::{ModuleInput, ModulePlan, in_background};
use k3sup_rs_protocol::Change;
use serde_json::{Map, Value as Json, json};

use crate::context::RunContext;
use crate::event::Status;
use crate::execution::job::{EvaluatedKeywords, ItemOutcome, JobItem};
use crate::hosts::host::HostRun;

/// The result field that identifies a background job.
pub(super) const JOB_ID: &str = "ansible_job_id";

/// Applies `async` and `timeout` to the commands of `plan`, which the module `module` made.
pub(super) fn apply_to_plan(
    context: &RunContext<'_>,
    module: &str,
    input: &ModuleInput,
    keywords: &EvaluatedKeywords,
    plan: &mut ModulePlan,
) {
    let is_program = matches!(module, "command" | "shell") || input.python.is_some();
    let background_limit = keywords.async_limit.filter(|_| keywords.is_detached && is_program);
    if let (Some(seconds), [Change::Run(command)]) = (background_limit, plan.changes.as_mut_slice())
    {
        let id = context.next_job_id();
        in_background(command, &id, seconds);
        plan.set_job_started(&id);
    } else if let Some(seconds) = keywords.time_limit() {
        for change in &mut plan.changes {
            if let Change::Run(command) = change {
                command.timeout_ms = u64::from(seconds) * 1000;
            }
        }
    }
}

/// Fails `outcome` because the task exceeded its time limit.
pub(super) fn record_timeout(keywords: &EvaluatedKeywords, outcome: &mut ItemOutcome) {
    let Some(seconds) = keywords.time_limit() else { return };
    if keywords.timeout == Some(seconds) {
        outcome.fail(format!("Timed out after {seconds} second(s)."));
        outcome.result.insert("timedout".to_owned(), json!({ "period": seconds }));
        outcome.is_final = true;
    } else {
        outcome.fail(format!("async task did not complete within the requested time - {seconds}s"));
    }
}

/// Adds the fields of a job to the outcome of a task with `async` that has already finished. If the
/// task is not waited for, it only reports the start, and `async_status` reports the rest.
pub(super) fn record_job(
    context: &RunContext<'_>,
    host: &mut HostRun,
    item: &JobItem,
    mut outcome: ItemOutcome,
) -> ItemOutcome {
    let keywords = &item.task_keywords;
    let is_check = item.stage.input().is_some_and(|input| input.check);
    if keywords.async_limit.is_none() || is_check || outcome.result.contains_key(JOB_ID) {
        return outcome;
    }
    let id = context.next_job_id();
    let job_fields = |is_finished: bool| {
        let fields =
            [(JOB_ID, json!(id)), ("started", json!(true)), ("finished", json!(is_finished))];
        fields.map(|(name, value)| (name.to_owned(), value))
    };
    outcome.result.extend(job_fields(true));
    if !keywords.is_detached {
        return outcome;
    }
    let finished = ModulePlan {
        changed: Some(outcome.changed()),
        failed: outcome.message.take().filter(|_| outcome.status == Status::Failed),
        result: std::mem::replace(&mut outcome.result, Map::from_iter(job_fields(false))),
        ..ModulePlan::default()
    };
    host.finished_jobs.insert(id, finished);
    ItemOutcome { status: Status::Changed, hint: None, ..outcome }
}

/// Returns the plan for an `async_status` task that asks for a job that [`record_job`] recorded.
pub(super) fn status_of_finished_job(host: &HostRun, input: &ModuleInput) -> Option<ModulePlan> {
    let id = input.args.get("jid").and_then(Json::as_str)?;
    let is_cleanup = input.args.get("mode").is_some_and(|mode| mode == "cleanup");
    let finished = host.finished_jobs.get(id)?;
    Some(if is_cleanup { ModulePlan::default() } else { finished.clone() })
}
