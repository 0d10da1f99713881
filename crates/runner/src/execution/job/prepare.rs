//! Prepares a task for one host before anything is sent: conditions, loop items and rendered
//! arguments.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan::{self, keywords};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Inherited, VarLayer};
use k3sup_rs_template::{TemplateError, Vars};

use super::merged_facts::MergedFacts;
use super::{EvaluatedKeywords, ItemOutcome, ItemStage, Job, JobItem, TaskContext};
use crate::execution::items::{LoopCursor, LoopIteration, loop_iterations, render_label};
use crate::execution::local_actions;
use crate::execution::play_setup::LOCALHOST;
use crate::execution::result_conditions::apply_result_conditions;
use crate::files::module_content;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::hosts::login;

impl<'run, H: Hooks<'run>> TaskContext<'_, 'run, H> {
    /// Evaluates `step` for the host at index `owner`, as far as possible without contacting a
    /// host. Items that run on a different host or as a different user become separate jobs.
    pub(crate) fn prepare(&self, owner: usize, step: &TaskStep) -> Vec<Job> {
        let mut cursor = match self.start_loop(owner, step) {
            Ok(cursor) => cursor,
            Err(job) => return vec![*job],
        };
        let mut jobs: Vec<Job> = Vec::new();
        let mut merged = MergedFacts::for_task(&self.run.context, step);
        while let Some(mut job) = self.prepare_next(&mut cursor, step) {
            cursor.advance(&self.run.context, step, &mut job);
            if let (Some(merged), Some(host), [item]) =
                (&mut merged, self.run.hosts.get(owner), job.items.as_mut_slice())
            {
                merged.take_from(item);
                item.vars =
                    self.step_vars(host, step, &VarLayer::new(), item.iteration.vars.clone());
            }
            match jobs.last_mut().filter(|last| last.shares_session_with(&job)) {
                Some(last) => last.items.append(&mut job.items),
                None => jobs.push(job),
            }
        }
        if let Some(merged) = merged {
            merged.give_back(&mut jobs);
        }
        jobs
    }

    /// Evaluates the loop of `step` for the host at index `owner`. If there is no item to run,
    /// returns the finished job as the error.
    pub(crate) fn start_loop(&self, owner: usize, step: &TaskStep) -> Result<LoopCursor, Box<Job>> {
        let mut job = Box::new(Job::new(owner));
        let Some(host) = self.run.hosts.get(owner) else { return Err(job) };
        if step.task.loop_.is_none() {
            return Ok(LoopCursor::new(owner, vec![LoopIteration::default()]));
        }
        let engine = &self.run.context.engine;
        let vars = self.step_vars(host, step, &VarLayer::new(), VarLayer::new());
        let outcome = match loop_iterations(&self.run.context, step, &vars) {
            Ok(iterations) if iterations.is_empty() => return Err(job),
            Ok(iterations) => return Ok(LoopCursor::new(owner, iterations)),
            // An undefined list does not matter if the task is skipped anyway.
            Err(outcome) => match plan::conditions(engine, &step.inherited.when, &vars) {
                Ok(Some(condition)) => Box::new(ItemOutcome::skipped(condition)),
                _ => outcome,
            },
        };
        let inherited = step.inherited.without_omitted(engine, &vars);
        job.items.push(JobItem {
            index: 0,
            target: owner,
            label: None,
            task_keywords: EvaluatedKeywords::for_any_outcome(engine, &inherited, &vars),
            vars,
            iteration: LoopIteration::default(),
            has_secret: false,
            conditions: super::ItemConditions::default(),
            stage: ItemStage::Ended(outcome),
        });
        Err(job)
    }

    /// Prepares the next item of `cursor` as a job of its own.
    pub(crate) fn prepare_next(&self, cursor: &mut LoopCursor, step: &TaskStep) -> Option<Job> {
        let (index, iteration) = cursor.next_iteration()?;
        let host = self.run.hosts.get(cursor.owner)?;
        let engine = &self.run.context.engine;
        let vars = self.step_vars(host, step, &cursor.earlier_results, iteration.vars.clone());
        let inherited = step.inherited.without_omitted(engine, &vars);
        let label = step.task.loop_.as_ref().map(|control| {
            render_label(engine, control, &iteration, &vars)
                .unwrap_or_else(|error| format!("({error})"))
        });
        let mut job = Job::new(cursor.owner);
        let mut item = JobItem {
            index,
            target: cursor.owner,
            label,
            task_keywords: EvaluatedKeywords::for_any_outcome(engine, &inherited, &vars),
            vars,
            iteration,
            has_secret: false,
            conditions: super::ItemConditions::default(),
            stage: ItemStage::Ended(Box::default()),
        };
        item.stage = self
            .prepare_item(&mut job, &mut item, step, &inherited)
            .unwrap_or_else(ItemStage::Ended);
        item.target = job.target;
        job.items.push(item);
        Some(job)
    }

    fn step_vars(&self, host: &HostRun, step: &TaskStep, facts: &VarLayer, item: VarLayer) -> Vars {
        let vars = self.scope.step(host, step, facts, item);
        if self.is_speculative { vars.speculative() } else { vars }
    }

    /// Returns the first stage of `item`, and records in `job` where and as whom it runs.
    fn prepare_item(
        &self,
        job: &mut Job,
        item: &mut JobItem,
        step: &TaskStep,
        inherited: &Inherited,
    ) -> Result<ItemStage, Box<ItemOutcome>> {
        let (engine, vars) = (&self.run.context.engine, &item.vars);
        let to_outcome =
            |error| Box::new(ItemOutcome::from_template_error(&error, &step.task.mark));
        if let Some(condition) =
            plan::conditions(engine, &inherited.when, vars).map_err(to_outcome)?
        {
            return Err(Box::new(ItemOutcome::skipped(condition)));
        }
        item.task_keywords.complete(engine, &step.task, inherited, vars).map_err(to_outcome)?;
        job.target = self.resolve_target(job.owner, step, inherited, vars)?;
        let Some(target_host) = self.run.hosts.get(job.target) else {
            return Err(Box::new(ItemOutcome::failed("the task's host is not part of the run")));
        };
        // A delegate's own variables say how it is reached.
        let delegate_vars = (job.target != job.owner).then(|| {
            self.step_vars(target_host, step, &VarLayer::new(), item.iteration.vars.clone())
        });
        let has_own_logins = !self.run.context.conventions.has_fixed_hosts;
        let scope = login::LoginScope {
            engine,
            host: target_host,
            inherited,
            task_vars: vars,
            host_vars: delegate_vars.as_ref().filter(|_| has_own_logins).unwrap_or(vars),
        };
        job.user = scope.user().map_err(to_outcome)?;
        if has_own_logins {
            job.login = Some(scope.login(job.user.is_some()).map_err(to_outcome)?);
        }
        let input = reject_async(step, &item.task_keywords)
            .and_then(|()| self.build_input(target_host, step, inherited, vars, job.user.clone()));
        item.has_secret = input.as_ref().is_ok_and(|input| !input.secrets.is_empty());
        input
            .and_then(|input| local_actions::run_if_local(&self.run.context, step, vars, input))
            // `failed_when` also applies to an invalid argument or a missing source file.
            .map_err(|outcome| {
                Box::new(apply_result_conditions(&self.run.context, step, vars, *outcome))
            })
    }

    /// Returns the index of the host on which `step` runs for the host at index `owner`.
    fn resolve_target(
        &self,
        owner: usize,
        step: &TaskStep,
        inherited: &Inherited,
        vars: &Vars,
    ) -> Result<usize, Box<ItemOutcome>> {
        let mark = &step.task.mark;
        let text = |keyword: &Option<_>| {
            keywords::text(&self.run.context.engine, keyword.as_ref(), vars)
                .map_err(|error| Box::new(ItemOutcome::from_template_error(&error, mark)))
        };
        let sets_connection =
            |host: &HostRun| host.fleet.connection_vars().get("ansible_connection").is_some();
        let name = match (text(&inherited.delegate_to)?, text(&inherited.connection)?.as_deref()) {
            (Some(name), _) => name,
            // The host's own `ansible_connection` takes precedence, and most hosts have one.
            (None, Some("local" | "ansible.builtin.local"))
                if !self.run.hosts.get(owner).is_some_and(sets_connection) =>
            {
                LOCALHOST.to_owned()
            }
            _ => return Ok(owner),
        };
        let mark = inherited.delegate_to.as_ref().map_or(mark, |text| &text.mark);
        self.host_index(&name)
            .map_err(|reason| Box::new(ItemOutcome::failed(format!("{mark}: {reason}"))))
    }

    /// Returns the index of the host named `name`.
    fn host_index(&self, name: &str) -> Result<usize, String> {
        let index_of = |name: &str| self.run.hosts.iter().position(|host| host.name() == name);
        let local = matches!(name, "127.0.0.1" | "::1").then_some(LOCALHOST);
        let location = index_of(name).or_else(|| local.and_then(index_of));
        match location {
            Some(location)
                if self.run.hosts.get(location).is_some_and(|host| host.lost_reason.is_some()) =>
            {
                Err(format!("the connection to {name} was lost earlier in the run"))
            }
            Some(location) => Ok(location),
            None => Err(format!("{name} is not part of the run")),
        }
    }

    /// Builds the module's input.
    fn build_input(
        &self,
        target_host: &HostRun,
        step: &TaskStep,
        inherited: &Inherited,
        vars: &Vars,
        user: Option<String>,
    ) -> Result<ModuleInput, Box<ItemOutcome>> {
        let (engine, options) = (&self.run.context.engine, &self.run.context.options);
        let to_outcome = |error: TemplateError| {
            Box::new(ItemOutcome::from_template_error(&error, &step.task.mark))
        };
        let mut input = plan::prepare_task(engine, &step.task, &inherited.environment, vars)
            .map_err(to_outcome)?;
        plan::check_argument_names(step.task.module, &input.args)
            .map_err(|reason| invalid_task(step, reason))?;
        input.diff = keywords::eval_keyword(engine, inherited.diff.as_ref(), options.diff, vars)
            .map_err(to_outcome)?;
        input.verbosity = options.verbosity;
        let check = inherited.check_mode.as_ref();
        input.check =
            keywords::eval_keyword(engine, check, options.check, vars).map_err(to_outcome)?;
        input.user = user;
        module_content::content(&self.run.context, target_host, step, vars, &mut input)?;
        H::complete_input(self.run, target_host, step, &mut input);
        Ok(input)
    }
}

/// Fails a module that cannot run in the background, if the task has `async`.
fn reject_async(step: &TaskStep, keywords: &EvaluatedKeywords) -> Result<(), Box<ItemOutcome>> {
    let module = step.task.module.name;
    if keywords.async_limit.is_some() && matches!(module, "script" | "raw") {
        return Err(invalid_task(step, format!("This action ({module}) does not support async.")));
    }
    Ok(())
}

/// Returns the failure of a task that is written wrongly. Only the report has its position.
fn invalid_task(step: &TaskStep, reason: String) -> Box<ItemOutcome> {
    let mut outcome = ItemOutcome::failed(format!("{}: {reason}", step.task.mark));
    outcome.result.insert("msg".to_owned(), reason.into());
    Box::new(outcome)
}
