//! Applies `changed_when` and `failed_when`, with which a playbook overrides a task's result.

use k3sup_rs_ansible::plan::conditions;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{SpannedText, VarLayer};
use k3sup_rs_template::{ErrorKind, TemplateError, Var, Vars};
use serde_json::Value as Json;

use super::job::ItemOutcome;
use crate::context::RunContext;
use crate::event::Status;

/// Returns `outcome` as overridden by the task's conditions.
pub(crate) fn apply_result_conditions(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    mut outcome: ItemOutcome,
) -> ItemOutcome {
    if matches!(outcome.status, Status::Skipped | Status::Unknown) || outcome.is_final {
        return outcome;
    }
    let (changed, failed) = (outcome.changed(), outcome.status == Status::Failed);
    if failed {
        outcome.result.entry("msg").or_insert_with(|| outcome.message.clone().into());
    }
    set_status(&mut outcome, changed, failed);
    let holds = |outcome: &ItemOutcome, texts: &[SpannedText]| {
        let vars = vars_with_result(step, vars, outcome);
        conditions(&context.engine, texts, &vars).map(|first_false| first_false.is_none())
    };
    if let Some(texts) = &step.task.changed_when {
        match holds(&outcome, texts) {
            Ok(changed) => set_status(&mut outcome, changed, failed),
            Err(error) => return with_condition_error(outcome, "changed_when_result", &error),
        }
    }
    if let Some(texts) = &step.task.failed_when {
        let holds = match holds(&outcome, texts) {
            Ok(holds) => holds,
            Err(error) => return with_condition_error(outcome, "failed_when_result", &error),
        };
        if holds {
            outcome.message.get_or_insert_with(|| "`failed_when` is true".to_owned());
        } else if failed {
            (outcome.message, outcome.hint) = (None, None);
        }
        let changed = outcome.changed();
        set_status(&mut outcome, changed, holds);
        outcome.result.insert("failed_when_result".to_owned(), holds.into());
    }
    outcome
}

fn with_condition_error(mut outcome: ItemOutcome, key: &str, error: &TemplateError) -> ItemOutcome {
    if error.kind != ErrorKind::NotYetKnown {
        outcome.result.insert(key.to_owned(), error.to_string().into());
    }
    outcome.record_template_error(error);
    outcome
}

fn set_status(outcome: &mut ItemOutcome, changed: bool, failed: bool) {
    outcome.result.insert("changed".to_owned(), changed.into());
    outcome.result.insert("failed".to_owned(), failed.into());
    outcome.status = match (failed, changed) {
        (true, _) => Status::Failed,
        (false, true) => Status::Changed,
        (false, false) => Status::Ok,
    };
}

/// Returns `vars` extended with the facts and registered result of `outcome`.
pub(crate) fn vars_with_result(step: &TaskStep, vars: &Vars, outcome: &ItemOutcome) -> Vars {
    vars.clone().with(result_vars(step, outcome))
}

/// Returns the facts and the registered result of `outcome`.
pub(crate) fn result_vars(step: &TaskStep, outcome: &ItemOutcome) -> VarLayer {
    let mut vars = outcome.facts.clone();
    if let Some(name) = &step.task.register {
        let result = || Var::Plain(Json::Object(outcome.result.clone()));
        vars.insert(name.clone(), if outcome.unknown { Var::Unknown } else { result() });
    }
    vars
}
