//! Applies `changed_when` and `failed_when`, with which a playbook overrides a task's result.

use k3sup_rs_ansible::playbook::Text;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::{Var, Vars};
use serde_json::Value as Json;

use super::context::Context;
use super::event::Status;
use super::job::Outcome;

/// Returns `outcome` as overridden by the task's conditions.
pub(super) fn judge(
    context: &Context<'_>,
    step: &TaskStep,
    vars: &Vars,
    mut outcome: Outcome,
) -> Outcome {
    if outcome.status == Status::Skipped {
        return outcome;
    }
    let mut failed = outcome.status == Status::Failed;
    let mut changed = outcome.changed();
    set(&mut outcome, "failed", failed);
    set(&mut outcome, "changed", changed);
    let holds = |outcome: &Outcome, texts: &[Text]| -> Result<bool, String> {
        let vars = known(step, vars, outcome);
        for text in texts {
            match context.engine.condition(&text.text, &vars) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => return Err(format!("{}: `{}`: {error}", text.mark, text.text)),
            }
        }
        Ok(true)
    };
    let mut wrong = None;
    if let Some(conditions) = &step.task.changed_when {
        match holds(&outcome, conditions) {
            Ok(holds) => changed = holds,
            Err(why) => wrong = Some(why),
        }
        set(&mut outcome, "changed", changed);
    }
    if let Some(conditions) = step.task.failed_when.as_ref().filter(|_| wrong.is_none()) {
        match holds(&outcome, conditions) {
            Ok(true) => {
                failed = true;
                let why = || Some("`failed_when` is true".to_owned());
                outcome.message = outcome.message.take().or_else(why);
            }
            Ok(false) => {
                if failed {
                    outcome.message = None;
                    outcome.hint = None;
                }
                failed = false;
            }
            Err(why) => wrong = Some(why),
        }
        set(&mut outcome, "failed_when_result", failed);
    }
    if let Some(why) = wrong {
        failed = true;
        outcome.message = Some(why);
    }
    set(&mut outcome, "failed", failed);
    outcome.status = match (failed, changed) {
        (true, _) => Status::Failed,
        (false, true) => Status::Changed,
        (false, false) => Status::Ok,
    };
    outcome
}

/// Returns `vars` extended with the facts and registered result of `outcome`.
pub(super) fn known(step: &TaskStep, vars: &Vars, outcome: &Outcome) -> Vars {
    let mut vars = vars.clone().with(outcome.facts.clone());
    if let Some(name) = &step.task.register {
        vars.set(name.as_str(), Var::Plain(Json::Object(outcome.result.clone())));
    }
    vars
}

fn set(outcome: &mut Outcome, key: &str, value: bool) {
    outcome.result.insert(key.to_owned(), value.into());
}
