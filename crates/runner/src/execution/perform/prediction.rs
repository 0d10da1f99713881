//! Predicts an item's outcome from its plan in check mode, without sending anything.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_protocol::Change;

use super::ItemRunner;
use super::outcome::{outcome_from_plan, planned_facts};
use crate::event::Status;
use crate::execution::job::ItemOutcome;

impl ItemRunner<'_, '_> {
    pub(super) fn predict_outcome(
        &mut self,
        input: &ModuleInput,
        planned: &PlannedTask,
    ) -> ItemOutcome {
        let mut outcome = outcome_from_plan(planned);
        outcome.facts = planned_facts(input, planned);
        if matches!(outcome.status, Status::Failed | Status::Skipped) {
            return outcome;
        }
        let task = &self.step.task;
        if input.ones_own && task.module.name == "wait_for" {
            return ItemOutcome::new(Status::Skipped, "`wait_for` does not support check mode");
        }
        let changes = &planned.plan.changes;
        // If only this task is in check mode, later tasks really run and may use its result.
        let is_dry_run = self.context.options.check;
        // A user's playbook gets the results that Ansible registers in check mode.
        let may_be_unknown = is_dry_run && !input.ones_own;
        if planned.changes() {
            outcome.message = Some(format!("would {}", planned.actions.join(", ")));
            let runs_command = changes.iter().any(|it| matches!(it, Change::Run(_)));
            outcome.unknown = may_be_unknown && runs_command;
            let has_conditions = task.changed_when.is_some() || task.failed_when.is_some();
            let runs_tar = planned.plan.result.get("handler").is_some_and(|it| it == "TgzArchive");
            let is_plain_command = (runs_tar
                || matches!(task.module.name, "command" | "shell" | "raw" | "script"))
                && !["creates", "removes"].iter().any(|key| input.args.contains_key(*key));
            if is_plain_command && !may_be_unknown {
                skip_command(&mut outcome);
            } else if outcome.unknown && has_conditions {
                outcome.status = Status::Unknown;
            }
            if is_dry_run && !(runs_command && has_conditions) {
                self.host.predicted.extend(changes.iter().cloned());
            }
        } else if let Some(wait) = &planned.wait {
            outcome.status = match task.module.name {
                _ if may_be_unknown => Status::Unknown,
                "pause" => Status::Ok,
                _ => Status::Skipped,
            };
            outcome.message = Some(format!("would wait for {}", wait.what));
        }
        outcome.result.insert("changed".to_owned(), (outcome.status == Status::Changed).into());
        outcome
    }
}

/// Reports a command as skipped: without `creates` or `removes`, nothing tells whether it would
/// change anything.
fn skip_command(outcome: &mut ItemOutcome) {
    outcome.status = Status::Skipped;
    outcome.result.insert("skipped".to_owned(), true.into());
    let message = || "Command would have run if not in check mode".into();
    outcome.result.entry("msg").or_insert_with(message);
}
