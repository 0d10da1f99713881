//! Implements `strategy: free`, in which each host proceeds through the play at its own pace.
//!
//! While a host works on a task, it is moved out of the run and replaced by a stand-in with the
//! same variables. A step that involves other hosts runs in the usual way, once no host is busy.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k3sup_rs_ansible::playbook::program::{PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_core::error::Failure;

use super::job::Job;
use super::perform::{execute_job, plan_job};
use super::play::PlayState;
use super::task::FOR_ALL;
use crate::Run;
use crate::context::RunContext;
use crate::event::Event;
use crate::hosts::host::HostRun;

/// A host's progress through the play.
struct HostProgress {
    host_index: usize,
    /// The program, including what this host has included.
    program: PlayProgram,
    next: usize,
    /// The role dependencies that this host has already run.
    done: Vec<String>,
}

/// A host that is executing a task.
struct RunningTask {
    walk: HostProgress,
    host: HostRun,
    step: Arc<TaskStep>,
    name: String,
    jobs: Vec<Job>,
}

impl RunningTask {
    async fn run(mut self, context: &RunContext<'_>) -> Self {
        for job in &mut self.jobs {
            plan_job(context, &mut self.host, job, &self.step).await;
            execute_job(context, &mut self.host, job, &self.step).await;
        }
        self
    }
}

impl Run<'_> {
    /// Runs `program` independently on each host of `wave`, the indices of the hosts in the current
    /// `serial` batch.
    pub(crate) async fn run_free_strategy(
        &mut self,
        playing: &mut PlayState<'_>,
        program: &PlayProgram,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let context = Rc::clone(&self.context);
        self.lock.take(&context, &mut self.hosts).await?;
        let walk = |&index: &usize| HostProgress {
            host_index: index,
            program: program.clone(),
            next: 0,
            done: Vec::new(),
        };
        let mut idle: VecDeque<HostProgress> = wave.iter().map(walk).collect();
        let mut working = FuturesUnordered::new();
        let mut result = Ok(());
        loop {
            let may_go = |walk: &HostProgress| {
                let step = walk.program.steps.get(walk.next);
                working.is_empty() || !step.is_some_and(|step| concerns_others(playing, step))
            };
            let can_continue =
                result.is_ok() && !playing.is_over && working.len() < context.concurrency(1);
            let at = idle.iter().position(may_go).filter(|_| can_continue);
            let Some(mut walk) = at.and_then(|at| idle.remove(at)) else {
                let Some(work) = working.next().await else { return result };
                idle.push_back(self.end_work(work));
                continue;
            };
            let Some(step) = walk.program.steps.get(walk.next).cloned() else { continue };
            if context.is_interrupted() {
                result = Err(self.interrupted(&walk.program, walk.next));
                continue;
            }
            walk.next += 1;
            let alone = [walk.host_index];
            match &step {
                ProgramStep::Task(task)
                    if self.is_work(task, &alone) && !concerns_others(playing, &step) =>
                {
                    let work = self.begin_work(playing, walk, task);
                    working.extend(work.map(|work| work.run(&context)));
                }
                _ => {
                    playing.done = std::mem::take(&mut walk.done);
                    result = self
                        .step(playing, &mut walk.program, walk.next, &step, &alone, false)
                        .await;
                    walk.done = std::mem::take(&mut playing.done);
                    idle.push_back(walk);
                }
            }
        }
    }

    /// Returns whether `step` runs a module on the single host in `alone`.
    fn is_work(&self, step: &TaskStep, alone: &[usize]) -> bool {
        let is_module = step.task.later.is_none() && step.task.module.name != "meta";
        let is_run = step.inherited.check_mode.is_none() && self.is_tagged(step);
        is_module && is_run && !self.hosts_reaching(alone, step).is_empty()
    }

    fn begin_work(
        &mut self,
        playing: &PlayState<'_>,
        walk: HostProgress,
        step: &Arc<TaskStep>,
    ) -> Option<RunningTask> {
        let alone = [walk.host_index];
        self.log_in_for_task(step, &playing.vars, &alone);
        let name = self.name_of(step, &playing.vars, &alone);
        let jobs = self.prepare(step, &playing.vars, &alone);
        let host = self.hosts.get_mut(walk.host_index)?;
        let mut stand_in = HostRun::new(host.fleet.clone(), host.distribution, false);
        (stand_in.registered_vars, stand_in.fact_vars) =
            (Arc::clone(&host.registered_vars), host.fact_vars.clone());
        stand_in.module_facts = Arc::clone(&host.module_facts);
        let host = std::mem::replace(host, stand_in);
        Some(RunningTask { walk, host, step: Arc::clone(step), name, jobs })
    }

    fn end_work(&mut self, work: RunningTask) -> HostProgress {
        let RunningTask { walk, mut host, step, name, jobs } = work;
        // The host missed the changes that other hosts made in the meantime.
        host.forget_files();
        if let Some(stand_in) = self.hosts.get_mut(walk.host_index) {
            *stand_in = host;
        }
        self.invalidate_other_hosts(&step);
        self.context.emit(&Event::Task { name: name.clone(), handler: false });
        self.context.sinks.lock().report.task_tags(&step.inherited.tags);
        self.record_task_result(
            &walk.program,
            &step,
            &name,
            walk.host_index,
            jobs,
            &[walk.host_index],
        );
        walk
    }
}

/// Returns whether `step`, or a handler that it may run, needs other hosts or must not run
/// concurrently with them.
fn concerns_others(playing: &PlayState<'_>, step: &ProgramStep) -> bool {
    let concerns = |step: &Arc<TaskStep>| {
        let keywords = &step.inherited;
        let is_elsewhere = keywords.delegate_to.is_some() || keywords.connection.is_some();
        is_elsewhere || keywords.throttle.is_some() || FOR_ALL.contains(&step.task.module.name)
    };
    match step {
        ProgramStep::Task(step) if step.task.module.name != "meta" => concerns(step),
        _ => playing.handlers.tasks().any(|step| concerns(step) || step.task.later.is_some()),
    }
}
