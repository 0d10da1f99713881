//! Implements `strategy: free`, in which each host proceeds through the play at its own pace.
//!
//! While a host works on a task, it is moved out of the run and replaced by a stand-in with the
//! same variables. A step that involves other hosts runs in the usual way, once no host is busy.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k3sup_rs_ansible::playbook::Setting;
use k3sup_rs_ansible::playbook::program::{PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_core::error::Failure;

use super::job::Job;
use super::meta::affects_all_hosts;
use super::perform::{execute_job, plan_job};
use super::play::{HOST_VARIABLE_MODULES, PlayState};
use super::task::RUN_ONCE_MODULES;
use crate::context::RunContext;
use crate::event::Event;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;

/// A host's progress through the play.
struct HostProgress {
    host_index: usize,
    /// The program, including what this host has included.
    program: PlayProgram,
    next_step: usize,
}

/// A host that is executing a task.
struct RunningTask {
    progress: HostProgress,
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

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Runs `program` independently on each host of `wave`, the indices of the hosts in the current
    /// `serial` batch.
    pub(crate) async fn run_free_strategy(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &PlayProgram,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let context = Rc::clone(&self.context);
        self.lock.acquire(&context, &mut self.hosts).await?;
        let progress = |&index: &usize| HostProgress {
            host_index: index,
            program: program.clone(),
            next_step: 0,
        };
        let mut idle: VecDeque<HostProgress> = wave.iter().map(progress).collect();
        let mut running = FuturesUnordered::new();
        let mut result = Ok(());
        loop {
            let can_proceed = |progress: &HostProgress| {
                let step = progress.program.steps.get(progress.next_step);
                running.is_empty()
                    || !step.is_some_and(|step| involves_other_hosts(play_state, step))
            };
            let can_continue =
                result.is_ok() && !play_state.has_ended && running.len() < context.concurrency(1);
            let position = idle.iter().position(can_proceed).filter(|_| can_continue);
            let Some(mut progress) = position.and_then(|position| idle.remove(position)) else {
                let Some(running_task) = running.next().await else { return result };
                let (progress, step) = self.finish_task(running_task);
                let checked = self.check_notifications(play_state, &step, &[progress.host_index]);
                result = result.and(checked);
                if self.is_out(progress.host_index) {
                    self.update_remaining_hosts(play_state);
                }
                idle.push_back(progress);
                continue;
            };
            let Some(step) = progress.program.steps.get(progress.next_step).cloned() else {
                continue;
            };
            if context.is_interrupted() {
                result = Err(self.report_interruption(&progress.program, progress.next_step));
                continue;
            }
            progress.next_step += 1;
            if let ProgramStep::Task(step) = &step {
                self.warn_about_lockstep_keywords(play_state, step);
            }
            let single_host = [progress.host_index];
            match &step {
                ProgramStep::Task(task)
                    if self.is_module_task(task, &single_host)
                        && !self.runs_item_by_item(task, &play_state.vars, &single_host)
                        && !involves_other_hosts(play_state, &step) =>
                {
                    let running_task = self.start_task(play_state, progress, task);
                    running.extend(running_task.map(|running_task| running_task.run(&context)));
                }
                _ => {
                    result = self
                        .run_step(
                            play_state,
                            &mut progress.program,
                            progress.next_step,
                            &step,
                            &single_host,
                            false,
                        )
                        .await;
                    idle.push_back(progress);
                }
            }
        }
    }

    /// Warns about the keywords of `step` that need hosts to run in lockstep.
    fn warn_about_lockstep_keywords(&self, play_state: &mut PlayState<'_>, step: &TaskStep) {
        let is_set =
            |flag: &Option<Setting<bool>>| !matches!(flag, None | Some(Setting::Is(false)));
        let keywords = [
            ("run_once", is_set(&step.inherited.run_once)),
            ("any_errors_fatal", is_set(&step.inherited.any_errors_fatal)),
            ("max_fail_percentage", play_state.play.max_fail_percentage.is_some()),
        ];
        for (keyword, _) in keywords.into_iter().filter(|(_, is_set)| *is_set) {
            let warning = format!(
                "{}: `{keyword}` has no effect on the tasks of a play with the free strategy",
                play_state.play.mark
            );
            self.warn_once(play_state, warning);
        }
    }

    /// Returns whether `step` runs a module on the host in `single_host`. A task with `later` set
    /// does not: it is an include that is expanded when it is reached.
    fn is_module_task(&self, step: &TaskStep, single_host: &[usize]) -> bool {
        let is_module = step.task.later.is_none() && step.task.module.name != "meta";
        let is_selected = step.inherited.check_mode.is_none() && self.is_tagged(step);
        is_module && is_selected && !self.hosts_reaching(single_host, step).is_empty()
    }

    fn start_task(
        &mut self,
        play_state: &PlayState<'_>,
        progress: HostProgress,
        step: &Arc<TaskStep>,
    ) -> Option<RunningTask> {
        let single_host = [progress.host_index];
        self.log_in_for_task(step, &play_state.vars, &single_host);
        let name = self.display_name(step, &play_state.vars, &single_host);
        let jobs = self.prepare(step, &play_state.vars, &single_host);
        self.invalidate_after_lookups();
        let host = self.hosts.get_mut(progress.host_index)?;
        let mut placeholder = HostRun::new(host.fleet.clone(), host.distribution, false);
        (placeholder.registered_vars, placeholder.fact_vars) =
            (Arc::clone(&host.registered_vars), host.fact_vars.clone());
        placeholder.included_vars = Arc::clone(&host.included_vars);
        placeholder.module_facts = Arc::clone(&host.module_facts);
        let host = std::mem::replace(host, placeholder);
        Some(RunningTask { progress, host, step: Arc::clone(step), name, jobs })
    }

    fn finish_task(&mut self, running_task: RunningTask) -> (HostProgress, Arc<TaskStep>) {
        let RunningTask { progress, mut host, step, name, jobs } = running_task;
        // The host missed the changes that other hosts made in the meantime.
        host.invalidate_files();
        if let Some(placeholder) = self.hosts.get_mut(progress.host_index) {
            *placeholder = host;
        }
        self.invalidate_other_hosts();
        self.context.emit(&Event::Task { name: name.clone(), handler: false });
        self.context.sinks.lock().report.task_tags(&step.inherited.tags);
        self.record_task_result(
            &progress.program,
            &step,
            &name,
            progress.host_index,
            jobs,
            &[progress.host_index],
        );
        (progress, step)
    }
}

/// Returns whether `step`, or a handler that it may run, needs other hosts or must not run
/// concurrently with them.
fn involves_other_hosts(play_state: &PlayState<'_>, step: &ProgramStep) -> bool {
    let involves_others = |step: &Arc<TaskStep>| {
        let keywords = &step.inherited;
        let is_delegated = keywords.delegate_to.is_some() || keywords.connection.is_some();
        is_delegated
            || keywords.throttle.is_some()
            || RUN_ONCE_MODULES.contains(&step.task.module.name)
            || HOST_VARIABLE_MODULES.contains(&step.task.module.name)
            || affects_all_hosts(step)
    };
    match step {
        ProgramStep::Task(step) if step.task.module.name != "meta" || affects_all_hosts(step) => {
            involves_others(step)
        }
        _ => play_state
            .handlers
            .tasks()
            .any(|step| involves_others(step) || step.task.later.is_some()),
    }
}
