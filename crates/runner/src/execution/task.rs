//! Runs one task on the hosts of a wave: observes and plans on all of them, checks the combined
//! plan, and then applies it. A wave is one `serial` batch, passed around as host indices.

mod item_by_item;
mod lookahead;
mod shared_files;

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Setting, VarLayer};
use k3sup_rs_core::error::Failure;

use self::lookahead::TaskPosition;
use super::job::{Job, TaskContext};
use super::perform::{execute_job, plan_job};
use super::play::PlayState;
use crate::event::Event;
use crate::hooks::{Hooks, PlannedStep, Review};
use crate::hosts::invalidation::written_path;
use crate::run::Run;
use crate::variables::vars::{PlayVars, VarScope};

/// The modules that run once for all hosts, regardless of the task's keywords.
pub(crate) const RUN_ONCE_MODULES: [&str; 2] = ["add_host", "pause"];

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Runs `step` on those hosts of `wave` that reach it.
    pub(crate) async fn run_task(
        &mut self,
        play_state: &PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
        is_handler: bool,
    ) -> Result<(), Failure> {
        let vars = &play_state.vars;
        let mut host_indices = self.hosts_reaching(wave, step);
        if host_indices.is_empty() {
            return Ok(());
        }
        let run_once = self.is_run_once(step, vars, &host_indices);
        let all_hosts = self.hosts_sharing_result(play_state, step, &host_indices);
        if run_once {
            H::sort_candidates(self, step, &mut host_indices);
            host_indices.truncate(1);
        }
        let name = self.display_name(step, vars, &host_indices);
        self.context.emit(&Event::Task { name: name.clone(), handler: is_handler });
        self.context.sinks.lock().report.task_tags(&step.inherited.tags);
        self.log_in_for_task(step, vars, &host_indices);
        self.add_delegate_hosts(step, vars, &host_indices);
        let jobs = if self.runs_item_by_item(step, vars, &host_indices) {
            self.run_item_by_item(step, vars, &host_indices).await?
        } else {
            let position = TaskPosition { play_state, program, wave };
            self.run_all_items(position, step, &host_indices).await?
        };
        // Record each host's results together, with its items in order.
        let mut by_owner: BTreeMap<usize, Vec<Job>> = BTreeMap::new();
        for job in jobs {
            by_owner.entry(job.owner).or_default().push(job);
        }
        for owner in host_indices {
            let Some(jobs) = by_owner.remove(&owner) else { continue };
            let result_hosts = if run_once { all_hosts.clone() } else { vec![owner] };
            self.record_task_result(program, step, &name, owner, jobs, &result_hosts);
        }
        Ok(())
    }

    /// Plans all items of `step` at once, applies them, and returns the finished jobs.
    async fn run_all_items(
        &mut self,
        position: TaskPosition<'_, '_>,
        step: &TaskStep,
        host_indices: &[usize],
    ) -> Result<Vec<Job>, Failure> {
        let vars = &position.play_state.vars;
        let mut jobs = self.take_jobs_ahead(step, host_indices);
        let ahead: BTreeSet<usize> = jobs.iter().map(|job| job.owner).collect();
        let others: Vec<_> =
            host_indices.iter().copied().filter(|it| !ahead.contains(it)).collect();
        jobs.extend(self.plan_jobs(step, vars, &others).await);
        let task = PlannedStep { step, vars, hosts: host_indices, is_whole: true };
        if H::review_jobs(self, task, &mut jobs).await? == Review::Executed {
            self.forget_stale_observations(step);
            return Ok(jobs);
        }
        if ahead.is_empty() {
            Box::pin(self.send_ahead(position, step, &mut jobs)).await;
        }
        self.apply_jobs(&mut jobs, task).await;
        Ok(jobs)
    }

    /// Executes the planned `jobs`.
    async fn apply_jobs(&mut self, jobs: &mut Vec<Job>, task: PlannedStep<'_>) {
        let PlannedStep { step, vars, hosts, .. } = task;
        self.report_planned_warnings(jobs);
        let throttle = self.shared_keyword(step.inherited.throttle.as_ref(), 0, step, vars, hosts);
        if self.may_share_files(jobs, throttle) {
            Box::pin(self.execute_in_turn(jobs, step)).await;
        } else {
            self.execute_jobs(jobs, step, throttle).await;
        }
        self.forget_stale_observations(step);
    }

    fn forget_stale_observations(&mut self, step: &TaskStep) {
        // A prompt waits too, but has no plan that says so.
        if step.task.module.name == "pause" {
            self.invalidate_all_hosts();
        }
        self.invalidate_other_hosts();
    }

    /// Returns the hosts of `wave` that reach `step`.
    pub fn hosts_reaching(&self, wave: &[usize], step: &TaskStep) -> Vec<usize> {
        let reaches_step = |host_index: &usize| {
            self.hosts
                .get(*host_index)
                .is_some_and(|host| !host.is_out && !host.ended_play && host.flow.runs(step))
        };
        wave.iter().copied().filter(reaches_step).collect()
    }

    /// Returns whether one host runs `step` on behalf of all.
    pub(crate) fn is_run_once(
        &self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> bool {
        let run_once =
            self.shared_keyword(step.inherited.run_once.as_ref(), false, step, vars, host_indices);
        run_once || RUN_ONCE_MODULES.contains(&step.task.module.name)
    }

    /// Evaluates a keyword that applies to all hosts, using the first host's variables. An invalid
    /// one counts as `default` here, and fails the task unless the task is skipped.
    pub(crate) fn shared_keyword<T: keywords::KeywordValue>(
        &self,
        setting: Option<&Setting<T>>,
        default: T,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> T {
        if let Some(value) = setting.map_or(Some(default), Setting::known) {
            return value;
        }
        let host = host_indices.first().and_then(|host_index| self.hosts.get(*host_index));
        let Some(host) = host else { return default };
        let vars = self.scope(vars).step(host, step, &VarLayer::new(), VarLayer::new());
        keywords::eval_keyword(&self.context.engine, setting, default, &vars).unwrap_or(default)
    }

    /// Returns the display name of `step`.
    pub fn display_name(&self, step: &TaskStep, vars: &PlayVars, host_indices: &[usize]) -> String {
        let name = &step.task.name;
        let host = host_indices.first().and_then(|host_index| self.hosts.get(*host_index));
        let rendered = host.filter(|_| name.contains("{{")).and_then(|host| {
            let vars = self.scope(vars).step(host, step, &VarLayer::new(), VarLayer::new());
            self.context.engine.render(name, &vars).ok()
        });
        match rendered {
            Some(rendered) if !rendered.secret => step.full_name(&rendered.text),
            _ => step.full_name(name),
        }
    }

    /// Returns the jobs of `step` on the hosts at `host_indices`, before anything is planned.
    pub fn prepare(&self, step: &TaskStep, vars: &PlayVars, host_indices: &[usize]) -> Vec<Job> {
        let scope = self.scope(vars);
        let task_context = self.task_context(&scope);
        host_indices.iter().flat_map(|host_index| task_context.prepare(*host_index, step)).collect()
    }

    /// Executes the planned jobs. If a host's items run on several targets, each job waits for the
    /// previous one.
    pub async fn execute_jobs(&mut self, jobs: &mut Vec<Job>, step: &TaskStep, throttle: u32) {
        let mut rest = std::mem::take(jobs);
        while !rest.is_empty() {
            let mut owners = BTreeSet::new();
            let (mut batch, later): (Vec<Job>, Vec<Job>) =
                rest.into_iter().partition(|job| owners.insert(job.owner));
            self.process_jobs(&mut batch, JobPhase::Execute { throttle }, step).await;
            jobs.append(&mut batch);
            rest = later;
        }
    }

    /// Processes all jobs, running those of different targets concurrently. They start in their
    /// order, which is that of the play's hosts, and keep it.
    async fn process_jobs(&mut self, jobs: &mut Vec<Job>, phase: JobPhase, step: &TaskStep) {
        self.invalidate_after_lookups();
        let context = &self.context;
        let mut by_target: BTreeMap<usize, Vec<(usize, Job)>> = BTreeMap::new();
        for (position, job) in jobs.drain(..).enumerate() {
            by_target.entry(job.target).or_default().push((position, job));
        }
        // Servers that start together wait for each other, so none may be queued. In a user-defined
        // playbook, however, `--forks 1` is the usual way to process servers one at a time.
        let min_concurrency =
            if context.conventions.has_fixed_hosts { self.server_count } else { 1 };
        let mut concurrency = context.concurrency(by_target.len().min(min_concurrency));
        if let JobPhase::Execute { throttle: throttle @ 1.. } = phase {
            concurrency = concurrency.min(usize::try_from(throttle).unwrap_or(concurrency));
        }
        let tasks = self.hosts.iter_mut().enumerate().filter_map(|(host_index, host)| {
            let mut jobs = by_target.remove(&host_index)?;
            let first = jobs.first().map(|(position, _)| *position);
            let task = async move {
                for (_, job) in &mut jobs {
                    match phase {
                        JobPhase::Plan => plan_job(context, host, job, step).await,
                        JobPhase::Execute { .. } => execute_job(context, host, job, step).await,
                    }
                    // The other jobs of a delegate may edit the same file, so they are planned
                    // when they are executed.
                    if matches!(phase, JobPhase::Plan)
                        && !context.conventions.has_known_effects
                        && job.changes().any(|change| written_path(change).is_some())
                    {
                        break;
                    }
                }
                jobs
            };
            Some((first, task))
        });
        let mut tasks: Vec<_> = tasks.collect();
        tasks.sort_by_key(|(first, _)| *first);
        let tasks: Vec<_> = tasks.into_iter().map(|(_, task)| task).collect();
        let finished: Vec<Vec<(usize, Job)>> =
            futures::stream::iter(tasks).buffer_unordered(concurrency.min(4096)).collect().await;
        let finished: BTreeMap<usize, Job> = finished.into_iter().flatten().collect();
        jobs.extend(finished.into_values());
    }

    /// Returns the jobs of `step`, planned as far as possible.
    pub async fn plan_jobs(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) -> Vec<Job> {
        let mut jobs = self.prepare(step, vars, host_indices);
        self.process_jobs(&mut jobs, JobPhase::Plan, step).await;
        jobs
    }

    /// Returns the inputs needed to prepare tasks.
    pub(crate) fn task_context<'a>(&'a self, scope: &'a VarScope<'a>) -> TaskContext<'a, 'run, H> {
        TaskContext { run: self, scope, is_speculative: false }
    }
}

/// The operation to perform on jobs.
#[derive(Clone, Copy)]
enum JobPhase {
    Plan,
    /// Execute on at most `throttle` hosts at once. 0 means no limit.
    Execute {
        throttle: u32,
    },
}
