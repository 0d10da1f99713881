//! Runs a loop whose items depend on each other. Each item is prepared only after the previous one
//! has finished, while other loops are planned as a whole and sent in one request.

use k3sup_rs_ansible::plan::keywords::{mentions_variable, uses_variable};
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::error::Failure;
use k3sup_rs_template::{Reference, Var, Vars};

use super::JobPhase;
use crate::execution::items::LoopCursor;
use crate::execution::job::Job;
use crate::execution::wait::pause;
use crate::files::module_content::syntax;
use crate::hooks::{Hooks, PlannedStep, Review};
use crate::run::Run;
use crate::variables::vars::PlayVars;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns whether `step` has a loop whose items must run one after another.
    pub(crate) fn runs_item_by_item(
        &self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> bool {
        let task = &step.task;
        let Some(control) = &task.loop_ else { return false };
        let name = task.module.name;
        let may_return_facts = name == "getent"
            || (task.module.any_key && k3sup_rs_ansible::modules::find(name).is_none());
        let uses_earlier_result = |register: &String| {
            let host = host_indices.first().and_then(|index| self.hosts.get(*index));
            let layer = VarLayer::new;
            let vars = host.map(|host| self.scope(vars).step(host, step, &layer(), layer()));
            (name == "template" && self.template_file_reads(step, register))
                || vars.is_some_and(|vars| uses(step, &vars, register))
        };
        control.pause.is_some()
            || !control.break_when.is_empty()
            || may_return_facts
            || task.register.as_ref().is_some_and(uses_earlier_result)
    }

    fn template_file_reads(&self, step: &TaskStep, name: &str) -> bool {
        let task = &step.task;
        let src = task.args.get("src").and_then(serde_json::Value::as_str);
        let found = src.and_then(|src| self.context.library.template_at(src, &task.place).ok());
        found.is_some_and(|found| {
            let syntax = syntax(&task.args).unwrap_or_default();
            Reference::in_template(&found.file.text, syntax).iter().any(|it| it.is_to(&[name]))
        })
    }

    /// Runs the loop of `step` on the hosts at `host_indices`, and returns the finished jobs.
    pub(super) async fn run_item_by_item(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> Result<Vec<Job>, Failure> {
        let mut finished_jobs = Vec::new();
        let mut cursors: Vec<LoopCursor> = Vec::new();
        let scope = self.scope(vars);
        for &owner in host_indices {
            match self.task_context(&scope).start_loop(owner, step) {
                Ok(cursor) => cursors.push(cursor),
                Err(job) => finished_jobs.push(*job),
            }
        }
        while let Some(duration) = cursors.iter().filter_map(LoopCursor::next_pause).max() {
            pause(&*self.context, duration).await;
            if !duration.is_zero() {
                self.invalidate_all_hosts();
            }
            cursors.retain(|cursor| cursor.next_pause().is_some());
            let task_context = self.task_context(&scope);
            let prepare = |cursor: &mut LoopCursor| task_context.prepare_next(cursor, step);
            let mut jobs: Vec<Job> = cursors.iter_mut().filter_map(prepare).collect();
            self.process_jobs(&mut jobs, JobPhase::Plan, step).await;
            let task = PlannedStep { step, vars, hosts: host_indices, is_whole: false };
            match H::review_jobs(self, task, &mut jobs).await? {
                Review::Approved => self.apply_jobs(&mut jobs, task).await,
                Review::Executed => self.forget_stale_observations(step),
            }
            for (cursor, job) in cursors.iter_mut().zip(&mut jobs) {
                cursor.advance(&self.context, step, job);
            }
            finished_jobs.append(&mut jobs);
        }
        Ok(finished_jobs)
    }
}

/// Returns whether preparing `step` may read the variable `name`, directly or through one of
/// `vars`.
fn uses(step: &TaskStep, vars: &Vars, name: &str) -> bool {
    let (task, inherited) = (&step.task, &step.inherited);
    let is_expression = |key: &String| task.module.expressions.contains(&key.as_str());
    let mut texts = inherited.when.iter().chain(&inherited.delegate_to).chain(&task.more_args);
    texts.any(|text| mentions_variable(&text.text, name))
        || task.args.iter().any(|(key, value)| {
            uses_variable(value, name)
                || (is_expression(key) && mentions_variable(&value.to_string(), name))
        })
        || inherited.environment.iter().any(|value| uses_variable(value, name))
        || vars.iter().any(|(_, var)| matches!(var, Var::Template(it) if uses_variable(it, name)))
}
