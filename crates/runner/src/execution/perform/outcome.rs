//! Derives an item's outcome from its plan and from the results of its changes.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan::{PlannedTask, is_restricted_variable};
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::{ChangeResult, HostError, HostErrorKind};
use k3sup_rs_template::Var;
use serde_json::{Value as Json, json};

use super::time_limits::{JOB_ID, record_timeout};
use crate::event::Status;
use crate::execution::job::{ItemOutcome, JobItem};

/// Derives an item's outcome from the results of its plan's changes.
pub(super) fn outcome_from_results(
    step: &TaskStep,
    item: &JobItem,
    input: &ModuleInput,
    planned: &PlannedTask,
    responses: Result<&[Result<ChangeResult, HostError>], &HostError>,
) -> ItemOutcome {
    let mut outcome = outcome_from_plan(planned);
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
        if !(item.task_keywords.is_detached && planned.plan.result.contains_key(JOB_ID)) {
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
        let was_killed = |it: &ChangeResult| matches!(it, ChangeResult::Output(it) if it.timed_out);
        if input.ones_own && applied.iter().any(was_killed) {
            record_timeout(&item.task_keywords, &mut outcome);
        }
    }
    outcome.facts = planned_facts(input, planned);
    if outcome.facts.is_empty() && !outcome.is_displayed {
        outcome.facts = result_facts(&outcome);
    }
    outcome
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
pub(super) fn outcome_from_plan(planned: &PlannedTask) -> ItemOutcome {
    let plan = &planned.plan;
    let changed =
        planned.is_reported_as_changed() || plan.result.get("changed") == Some(&Json::Bool(true));
    let mut outcome = ItemOutcome {
        status: if changed { Status::Changed } else { Status::Ok },
        result: plan.result.clone(),
        reasons: plan.reasons.clone(),
        is_displayed: plan.speaks,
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
        outcome.result.insert("skipped".to_owned(), true.into());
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

/// Returns the facts that the module sets in its plan.
pub(super) fn planned_facts(input: &ModuleInput, planned: &PlannedTask) -> VarLayer {
    let var = |(key, value): (&String, &Json)| {
        (key.clone(), Var::data(value.clone(), input.secrets.contains(key)))
    };
    let allowed = planned.plan.facts.iter().filter(|(name, _)| !is_restricted_variable(name));
    allowed.map(var).collect()
}

/// Returns the facts in a module's result.
fn result_facts(outcome: &ItemOutcome) -> VarLayer {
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
