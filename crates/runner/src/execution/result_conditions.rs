//! Applies `changed_when` and `failed_when`, with which a playbook overrides a task's result.

use k3sup_rs_ansible::playbook::SpannedText;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::{Var, Vars};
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
    if outcome.status == Status::Skipped {
        return outcome;
    }
    let mut failed = outcome.status == Status::Failed;
    let mut changed = outcome.changed();
    set_result_flag(&mut outcome, "failed", failed);
    set_result_flag(&mut outcome, "changed", changed);
    let holds = |outcome: &ItemOutcome, texts: &[SpannedText]| -> Result<bool, String> {
        let vars = vars_with_result(step, vars, outcome);
        for text in texts {
            match context.engine.condition(&text.text, &vars) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => return Err(format!("{}: `{}`: {error}", text.mark, text.text)),
            }
        }
        Ok(true)
    };
    let mut condition_error = None;
    if let Some(conditions) = &step.task.changed_when {
        match holds(&outcome, conditions) {
            Ok(holds) => changed = holds,
            Err(reason) => condition_error = Some(reason),
        }
        set_result_flag(&mut outcome, "changed", changed);
    }
    if let Some(conditions) = step.task.failed_when.as_ref().filter(|_| condition_error.is_none()) {
        match holds(&outcome, conditions) {
            Ok(true) => {
                failed = true;
                let reason = || Some("`failed_when` is true".to_owned());
                outcome.message = outcome.message.take().or_else(reason);
            }
            Ok(false) => {
                if failed {
                    outcome.message = None;
                    outcome.hint = None;
                }
                failed = false;
            }
            Err(reason) => condition_error = Some(reason),
        }
        set_result_flag(&mut outcome, "failed_when_result", failed);
    }
    if let Some(reason) = condition_error {
        // The condition often fails because the task failed and returned fewer fields.
        let cause = outcome.message.take().filter(|_| failed);
        failed = true;
        outcome.message = Some(match cause {
            Some(cause) => format!("{cause}; {reason}"),
            None => reason,
        });
    }
    set_result_flag(&mut outcome, "failed", failed);
    outcome.status = match (failed, changed) {
        (true, _) => Status::Failed,
        (false, true) => Status::Changed,
        (false, false) => Status::Ok,
    };
    outcome
}

/// Applies the task's conditions to an `outcome` that ended it before it reached the host, such as
/// an invalid argument or a missing source file.
pub(crate) fn apply_to_error(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    mut outcome: ItemOutcome,
) -> ItemOutcome {
    if outcome.status != Status::Failed || outcome.is_template_error {
        return outcome;
    }
    outcome.result.entry("msg").or_insert_with(|| outcome.message.clone().into());
    apply_result_conditions(context, step, vars, outcome)
}

/// Returns `vars` extended with the facts and registered result of `outcome`.
pub(crate) fn vars_with_result(step: &TaskStep, vars: &Vars, outcome: &ItemOutcome) -> Vars {
    let mut vars = vars.clone().with(outcome.facts.clone());
    if let Some(name) = &step.task.register {
        vars.set(name.as_str(), Var::Plain(Json::Object(outcome.result.clone())));
    }
    vars
}

fn set_result_flag(outcome: &mut ItemOutcome, key: &str, value: bool) {
    outcome.result.insert(key.to_owned(), value.into());
}
