//! Sends the changes of consecutive file tasks to each host in one request.
//!
//! A later task joins the current one only if nothing that happens in between can alter whether
//! and how it runs, except a failure on its own host, at which the executor stops. Its job then
//! waits on the [`HostRun`], and is reported at the task's turn. A host without such a job runs the
//! task as usual.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ansible::playbook::Setting;
use k3sup_rs_ansible::playbook::program::{
    FailureOutcome, HostFlow, PlayProgram, ProgramStep, TaskStep,
};
use k3sup_rs_template::Var;

use crate::event::Status;
use crate::execution::items::render_label;
use crate::execution::job::{ItemStage, Job, JobItem, TaskContext};
use crate::execution::perform::send_together;
use crate::execution::play::PlayState;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::hosts::invalidation::altered_by;
use crate::hosts::quick_change::path_of_quick_change;
use crate::run::Run;

/// The modules that set no variables, and succeed if their changes do.
const MODULES: [&str; 7] =
    ["blockinfile", "copy", "file", "ini_file", "lineinfile", "replace", "template"];

/// The names that are known only at a task's turn: hosts may fail until then, and lookups may have
/// effects or observe those of earlier tasks.
const UNKNOWN_AHEAD: [&str; 6] =
    ["ansible_play_batch", "ansible_play_hosts", "play_hosts", "lookup", "query", "q"];

/// The most changes in one request. It bounds what an interrupted run still completes.
const CHANGES_MAX: usize = 32;

/// A task's position in its play.
#[derive(Clone, Copy)]
pub(super) struct TaskPosition<'a, 'p> {
    pub(super) play_state: &'a PlayState<'p>,
    pub(super) program: &'a PlayProgram,
    pub(super) wave: &'a [usize],
}

/// A host as it will be if the tasks so far succeed.
struct PredictedHost {
    index: usize,
    flow: HostFlow,
    /// The observations that those tasks leave valid.
    state: HostState,
}

impl PredictedHost {
    fn record(&mut self, step: &TaskStep, item: &JobItem) {
        let is_stale = altered_by(item.changes(), &self.state);
        self.state.forget(is_stale);
        if item.stage.input().is_some() {
            self.flow.record_task_run(step);
        }
    }

    /// Plans `step`, unless that needs another observation.
    fn plan<'run, H: Hooks<'run>>(
        &mut self,
        context: &TaskContext<'_, 'run, H>,
        step: &TaskStep,
    ) -> Option<Job> {
        if !self.flow.runs(step) {
            return None;
        }
        let [mut job] = <[Job; 1]>::try_from(context.prepare(self.index, step)).ok()?;
        let (name, module) = (&step.task.name, step.task.module);
        for item in &mut job.items {
            if let ItemStage::Ready(input) = &item.stage {
                let plan = item.conditions.plan(module, input, &mut self.state).ok()?;
                let label = item.label.clone();
                let planned = PlannedTask::new(&input.host, name, module.name, label, plan);
                item.stage = ItemStage::Planned(input.clone(), Box::new(planned));
            }
            self.record(step, item);
        }
        Some(job)
    }
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns whether a host has been sent `step` with an earlier task.
    pub(crate) fn was_sent_ahead(&self, step: &ProgramStep) -> bool {
        matches!(step, ProgramStep::Task(step) if self.hosts.iter().any(|it| it.is_ahead_at(step)))
    }

    /// Takes the jobs of `step` that were sent with an earlier task.
    pub(super) fn take_jobs_ahead(&mut self, step: &TaskStep, host_indices: &[usize]) -> Vec<Job> {
        let take = |index: &usize| {
            let host = self.hosts.get_mut(*index).filter(|host| host.is_ahead_at(step))?;
            host.jobs_ahead.pop_front().map(|(_, job)| job)
        };
        host_indices.iter().filter_map(take).collect()
    }

    /// Sends the planned `jobs` of `step` with those of the next tasks, if any can join them.
    pub(super) async fn send_ahead(
        &mut self,
        position: TaskPosition<'_, '_>,
        step: &TaskStep,
        jobs: &mut [Job],
    ) {
        if !self.may_look_ahead(position, step, jobs) {
            return;
        }
        let mut later = self.plan_ahead(position, step, jobs);
        if self.context.is_interrupted() {
            return;
        }
        let mut jobs: BTreeMap<usize, &mut Job> =
            jobs.iter_mut().map(|it| (it.owner, it)).collect();
        let context = &self.context;
        let requests = self.hosts.iter_mut().enumerate().filter_map(|(index, host)| {
            Some(send_together(context, host, step, jobs.remove(&index)?, later.remove(&index)?))
        });
        context.for_all_hosts(requests).await;
    }

    fn may_look_ahead(
        &self,
        position: TaskPosition<'_, '_>,
        step: &TaskStep,
        jobs: &[Job],
    ) -> bool {
        let machines = jobs.iter().filter_map(|job| self.hosts.get(job.owner)?.remote_machine_id());
        // The safety checks of a cluster see one task at a time.
        !self.context.conventions.has_known_effects
            && self.server_count == 0
            && !position.play_state.is_free
            && !self.context.options.check
            && (1..=self.context.concurrency(1)).contains(&changed_hosts(jobs).len())
            && is_plain_file_task(step)
            && machines.collect::<BTreeSet<_>>().len() == jobs.len()
            && self.can_share_request(position, step, jobs)
    }

    /// Returns each host's jobs for the tasks that can join `first`.
    fn plan_ahead(
        &self,
        position: TaskPosition<'_, '_>,
        first: &TaskStep,
        first_jobs: &[Job],
    ) -> BTreeMap<usize, Vec<(Arc<TaskStep>, Job)>> {
        let mut scope = self.scope(&position.play_state.vars);
        // Only the run's own variables override the play's host lists.
        Arc::make_mut(&mut scope.run).extend(UNKNOWN_AHEAD.map(|it| (it.to_owned(), Var::Unknown)));
        let context = TaskContext { is_speculative: true, ..self.task_context(&scope) };
        let predict = |job: &Job| {
            let host = self.hosts.get(job.owner)?;
            let (flow, state) = (host.flow.clone(), host.host_state.clone());
            let mut predicted = PredictedHost { index: job.owner, flow, state };
            for item in &job.items {
                predicted.record(first, item);
            }
            Some(predicted)
        };
        let mut hosts: Vec<PredictedHost> = first_jobs.iter().filter_map(predict).collect();
        let mut written = common_paths(first_jobs).unwrap_or_default();
        let mut by_host: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        let mut previous = first;
        for step in tasks_after(position.program, first) {
            let reaching = self.hosts_reaching(position.wave, step);
            if previous.task.register.is_some()
                || !is_plain_file_task(step)
                || !self.is_tagged(step)
                || !reaching.iter().eq(hosts.iter().map(|host| &host.index))
            {
                break;
            }
            let jobs = hosts.iter_mut().map(|host| host.plan(&context, step));
            let Some(jobs) = jobs.collect::<Option<Vec<Job>>>() else { break };
            // A playbook that changes one host and then another may rely on that order.
            let changed = changed_hosts(&jobs);
            if !(changed.is_empty() || changed == changed_hosts(first_jobs))
                || !self.can_share_request(position, step, &jobs)
                || jobs.iter().flat_map(|job| &job.items).any(|item| may_copy(item, &written))
            {
                break;
            }
            written.extend(common_paths(&jobs).unwrap_or_default());
            if written.len() > CHANGES_MAX {
                break;
            }
            for job in jobs {
                by_host.entry(job.owner).or_default().push((Arc::clone(step), job));
            }
            previous = &**step;
        }
        by_host
    }

    /// Returns whether the `jobs` of `step` can fail only in the executor, and only for their own
    /// hosts.
    fn can_share_request(
        &self,
        position: TaskPosition<'_, '_>,
        step: &TaskStep,
        jobs: &[Job],
    ) -> bool {
        let TaskPosition { play_state, program, .. } = position;
        let is_fatal = !is_off(step.inherited.any_errors_fatal.as_ref())
            || play_state.play.max_fail_percentage.is_some();
        let can_share = |job: &Job| {
            let Some(host) = self.hosts.get(job.owner) else { return false };
            // The other hosts see a rescued failure in `hostvars`.
            let is_rescued = host.flow.clone().fail(program, step) == FailureOutcome::Rescued;
            let mut notified = job.items.iter().flat_map(|item| &item.task_keywords.notify);
            (jobs.len() == 1 || !(is_fatal || is_rescued))
                && job.continues_session_of(host)
                && job.items.iter().all(|item| self.is_predictable(step, item))
                && notified.all(|name| {
                    host.writing_user() == job.user && self.has_handler(play_state, job.owner, name)
                })
        };
        common_paths(jobs).is_some() && jobs.iter().all(can_share)
    }

    /// Returns whether `item` is skipped, or succeeds if its changes do.
    fn is_predictable(&self, step: &TaskStep, item: &JobItem) -> bool {
        let is_decided = match &item.stage {
            ItemStage::Ready(_) => false,
            ItemStage::Ended(outcome) => outcome.status == Status::Skipped,
            ItemStage::Planned(input, planned) => {
                !input.check && planned.plan.failed.is_none() && planned.plan.skipped.is_none()
            }
        };
        let has_label = |control| {
            let vars = item.vars.clone().speculative();
            render_label(&self.context.engine, control, &item.iteration, &vars).is_ok()
        };
        is_decided
            && item.task_keywords.notify_error.is_none()
            && step.task.loop_.as_ref().is_none_or(has_label)
    }
}

impl HostRun {
    fn is_ahead_at(&self, step: &TaskStep) -> bool {
        self.jobs_ahead.front().is_some_and(|(next, _)| std::ptr::eq(Arc::as_ptr(next), step))
    }
}

/// Returns the tasks that follow `step` in its section of the play.
fn tasks_after<'a>(
    program: &'a PlayProgram,
    step: &'a TaskStep,
) -> impl Iterator<Item = &'a Arc<TaskStep>> {
    let tasks = program.steps.iter().map(|step| match step {
        ProgramStep::Task(task) => Some(task),
        ProgramStep::Flush => None,
    });
    let is_step = move |task: &Arc<TaskStep>| std::ptr::eq(Arc::as_ptr(task), step);
    tasks.skip_while(move |task| !task.is_some_and(is_step)).skip(1).map_while(|task| task)
}

fn is_off(setting: Option<&Setting<bool>>) -> bool {
    matches!(setting, None | Some(Setting::Is(false)))
}

/// Returns whether `step` manages files, with no keyword that judges its result or schedules it.
fn is_plain_file_task(step: &TaskStep) -> bool {
    let (task, keywords) = (&step.task, &step.inherited);
    let has_plain_loop = task.loop_.as_ref().is_none_or(|control| {
        matches!(control.with.as_deref(), None | Some("items" | "list" | "dict"))
            && control.pause.is_none()
            && control.break_when.is_empty()
            && task.register.is_none()
    });
    let flags = [&keywords.run_once, &keywords.ignore_errors, &keywords.ignore_unreachable];
    MODULES.contains(&task.module.name)
        && has_plain_loop
        && flags.iter().all(|flag| is_off(flag.as_ref()))
        && [&task.retries, &keywords.throttle, &keywords.timeout].iter().all(|it| it.is_none())
        && task.later.is_none()
        && task.until.is_empty()
        && task.changed_when.is_none()
        && task.failed_when.is_none()
        && task.background.is_none()
        && keywords.delegate_to.is_none()
}

fn changed_hosts(jobs: &[Job]) -> Vec<usize> {
    jobs.iter().filter(|job| job.changes().next().is_some()).map(|job| job.owner).collect()
}

/// Returns the path of each change, if all are quick and all changed hosts have the same paths.
/// Hosts that share a file system then do not depend on each other's progress.
fn common_paths(jobs: &[Job]) -> Option<Vec<String>> {
    let mut common: Vec<&str> = Vec::new();
    for job in jobs {
        let paths: Vec<&str> = job.changes().map(path_of_quick_change).collect::<Option<_>>()?;
        if common.is_empty() {
            common = paths;
        } else if !paths.is_empty() && paths != common {
            return None;
        }
    }
    Some(common.into_iter().map(str::to_owned).collect())
}

/// Returns whether the source of `item` may be among the paths `written`, because the host may
/// mount a directory of the control node.
fn may_copy(item: &JobItem, written: &[String]) -> bool {
    let Some(input) = item.stage.input() else { return false };
    let source = input.args.get("src").and_then(|src| Path::new(src.as_str()?).file_name());
    input.tree.is_some() || written.iter().any(|path| Path::new(path).file_name() == source)
}
