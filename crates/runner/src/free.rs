//! Implements `strategy: free`, in which each host proceeds through the play at its own pace.
//!
//! While a host works on a task, it is moved out of the run and replaced by a stand-in with the
//! same variables. A step that involves other hosts runs in the usual way, once no host is busy.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k3sup_rs_ansible::playbook::program::{Program, Step, TaskStep};
use k3sup_rs_core::error::Failure;

use super::Run;
use super::context::Context;
use super::event::Event;
use super::host::HostRun;
use super::job::Job;
use super::perform::{carry_out, plan_job};
use super::play::Playing;
use super::task::FOR_ALL;

/// A host's progress through the play.
struct Walk {
    place: usize,
    /// The program, including what this host has included.
    program: Program,
    next: usize,
    /// The role dependencies that this host has already run.
    done: Vec<String>,
}

/// A host that is executing a task.
struct Work {
    walk: Walk,
    host: HostRun,
    step: Arc<TaskStep>,
    name: String,
    jobs: Vec<Job>,
}

impl Work {
    async fn run(mut self, context: &Context<'_>) -> Self {
        for job in &mut self.jobs {
            plan_job(context, &mut self.host, job, &self.step).await;
            carry_out(context, &mut self.host, job, &self.step).await;
        }
        self
    }
}

impl Run<'_> {
    /// Runs `program` independently on each host of `wave`.
    pub(super) async fn free(
        &mut self,
        playing: &mut Playing<'_>,
        program: &Program,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let context = Rc::clone(&self.context);
        self.lock.take(&context, &mut self.hosts).await?;
        let walk =
            |&place: &usize| Walk { place, program: program.clone(), next: 0, done: Vec::new() };
        let mut idle: VecDeque<Walk> = wave.iter().map(walk).collect();
        let mut working = FuturesUnordered::new();
        let mut result = Ok(());
        loop {
            let may_go = |walk: &Walk| {
                let step = walk.program.steps.get(walk.next);
                working.is_empty() || !step.is_some_and(|step| concerns_others(playing, step))
            };
            let goes_on = result.is_ok() && !playing.is_over && working.len() < context.at_once(1);
            let at = idle.iter().position(may_go).filter(|_| goes_on);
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
            let alone = [walk.place];
            match &step {
                Step::Task(task)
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
        is_module && is_run && !self.coming(alone, step).is_empty()
    }

    fn begin_work(
        &mut self,
        playing: &Playing<'_>,
        walk: Walk,
        step: &Arc<TaskStep>,
    ) -> Option<Work> {
        let alone = [walk.place];
        self.log_in_for_task(step, &playing.vars, &alone);
        let name = self.name_of(step, &playing.vars, &alone);
        let jobs = self.prepare(step, &playing.vars, &alone);
        let host = self.hosts.get_mut(walk.place)?;
        let mut stand_in = HostRun::new(host.fleet.clone(), host.distribution, false);
        (stand_in.known, stand_in.found) = (Arc::clone(&host.known), host.found.clone());
        stand_in.module_facts = Arc::clone(&host.module_facts);
        let host = std::mem::replace(host, stand_in);
        Some(Work { walk, host, step: Arc::clone(step), name, jobs })
    }

    fn end_work(&mut self, work: Work) -> Walk {
        let Work { walk, mut host, step, name, jobs } = work;
        // The host missed the changes that other hosts made in the meantime.
        host.forget_files();
        if let Some(stand_in) = self.hosts.get_mut(walk.place) {
            *stand_in = host;
        }
        self.tell_others(&step);
        self.context.emit(&Event::Task { name: name.clone(), handler: false });
        self.context.sinks.lock().report.task_tags(&step.inherited.tags);
        self.conclude(&walk.program, &step, &name, walk.place, jobs, &[walk.place]);
        walk
    }
}

/// Returns whether `step`, or a handler that it may run, needs other hosts or must not run
/// concurrently with them.
fn concerns_others(playing: &Playing<'_>, step: &Step) -> bool {
    let concerns = |step: &Arc<TaskStep>| {
        let said = &step.inherited;
        let is_elsewhere = said.delegate_to.is_some() || said.connection.is_some();
        is_elsewhere || said.throttle.is_some() || FOR_ALL.contains(&step.task.module.name)
    };
    match step {
        Step::Task(step) if step.task.module.name != "meta" => concerns(step),
        _ => playing.handlers.tasks().any(|step| concerns(step) || step.task.later.is_some()),
    }
}
