//! Dynamic includes. When hosts reach one, its tasks are loaded and inserted after it for those
//! hosts.
//!
//! A task is a dynamic include if its `later` field is set. `wave` holds the indices of the hosts
//! that run in lockstep.

use std::sync::Arc;

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::{PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_ansible::playbook::{IncludeSource, IncludedTasks, VarLayer, expand_include};
use k3sup_rs_core::yaml::report;
use k3sup_rs_template::{Trust, plain_text};
use serde_json::{Map, Value as Json};

use super::job::{ItemOutcome, ItemStage, Job};
use super::pending;
use super::play::PlayState;
use crate::event::{Event, Status, TaskResult};
use crate::hooks::Hooks;
use crate::run::Run;

/// A group of hosts that include the same thing with the same arguments.
struct IncludeGroup {
    args: Map<String, Json>,
    /// The variables of the loop item.
    loop_vars: VarLayer,
    hosts: Vec<usize>,
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Resolves the include `step`, which precedes index `next` in `program`, and inserts its
    /// tasks.
    pub(crate) fn include(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &TaskStep,
        wave: &[usize],
        is_handler: bool,
    ) {
        if self.hosts_reaching(wave, step).is_empty() {
            return;
        }
        let name = self.display_name(step, &play_state.vars, &self.hosts_reaching(wave, step));
        if !names_module(step) {
            self.context.emit(&Event::Task { name: name.clone(), handler: is_handler });
        }
        let mut index = next;
        for group in self.include_groups(play_state, program, step, &name, wave) {
            let included = match expand_include(&self.context.library, &step.task, &group.args, &[])
            {
                Ok(included) => included,
                Err(reason) => {
                    let result = Map::from_iter([("reason".to_owned(), reason.as_str().into())]);
                    let outcome = ItemOutcome { result, ..ItemOutcome::failed(reason) };
                    self.fail_hosts(program, step, &name, &group.hosts, &outcome);
                    continue;
                }
            };
            self.add_to_play(play_state, step, &included, &group);
            let length = program.steps.len();
            let block = program.include(index, step, &included, group.loop_vars);
            let count = program.steps.len() - length;
            for added in program.steps.iter_mut().skip(index).take(count) {
                if let ProgramStep::Task(added) = added {
                    self.evaluate_tags(play_state, added);
                }
            }
            index += count;
            self.update_hosts(&group.hosts, |host| {
                host.flow.enter(block);
                if is_written_as_include(step) {
                    host.flow.record_task_run(step);
                    host.recap.ok += 1;
                }
            });
        }
    }

    /// Evaluates those tags of the included `step` that the parser could not.
    fn evaluate_tags(&self, play_state: &mut PlayState<'_>, step: &mut Arc<TaskStep>) {
        if !step.inherited.tags.iter().any(|tag| tag.contains('{')) {
            return;
        }
        let vars = self.scope(&play_state.vars).step_without_host(step);
        let mut tags = Vec::new();
        for tag in &step.inherited.tags {
            match self.context.engine.evaluate(&tag.as_str().into(), &vars).map(|it| it.value) {
                Ok(Json::Array(items)) => tags.extend(items.iter().map(plain_text)),
                Ok(value) => tags.push(plain_text(&value)),
                Err(error) => {
                    let warning = step.task.mark.finding(format!("a tag is ignored: {error}"));
                    let warning = warning.hint("tags cannot use the variables of a host");
                    self.warn_once(play_state, report(&[warning]));
                }
            }
        }
        Arc::make_mut(step).inherited.tags = tags;
    }

    /// Evaluates the include `step` on the hosts of `wave`, records its result, and returns what
    /// they include.
    fn include_groups(
        &mut self,
        play_state: &PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        name: &str,
        wave: &[usize],
    ) -> Vec<IncludeGroup> {
        let mut host_indices = self.hosts_reaching(wave, step);
        let mut sharing = None;
        if is_written_as_include(step) && self.is_run_once(step, &play_state.vars, &host_indices) {
            sharing = Some(self.hosts_sharing_result(play_state, step, &host_indices));
            host_indices.truncate(1);
        }
        let resolving = names_module(step).then(|| without_loop_and_conditions(step));
        let step = resolving.as_ref().unwrap_or(step);
        let jobs: Vec<Vec<Job>> = {
            // The hosts share one scope, whose cost grows with their number.
            let scope = self.scope(&play_state.vars);
            let task_context = self.task_context(&scope);
            host_indices.iter().map(|host_index| task_context.prepare(*host_index, step)).collect()
        };
        let mut groups: Vec<IncludeGroup> = Vec::new();
        for (host_index, mut jobs) in host_indices.into_iter().zip(jobs) {
            let (includes, has_failed) = take_includes(step, &mut jobs);
            // Each included file counts as a task, instead of the include itself.
            let is_counted = includes.is_empty() || has_failed;
            if is_counted || step.task.register.is_some() {
                let hosts = sharing.clone().unwrap_or_else(|| vec![host_index]);
                self.record_task_result(program, step, name, host_index, jobs, &hosts);
                self.update_hosts(&[host_index], |host| host.recap.ok -= u32::from(!is_counted));
            }
            for (args, loop_vars) in includes {
                let is_same = |group: &&mut IncludeGroup| {
                    group.args == args
                        && group.loop_vars == loop_vars
                        && group.hosts.last() != Some(&host_index)
                };
                match groups.iter_mut().find(is_same) {
                    Some(group) => group.hosts.push(host_index),
                    None => groups.push(IncludeGroup { args, loop_vars, hosts: vec![host_index] }),
                }
            }
        }
        groups
    }

    /// Adds the handlers and roles that `step` has included to the rest of the play.
    fn add_to_play(
        &mut self,
        play_state: &mut PlayState<'_>,
        step: &TaskStep,
        included: &IncludedTasks,
        group: &IncludeGroup,
    ) {
        for warning in &included.warnings {
            self.warn_once(play_state, report(std::slice::from_ref(warning)));
        }
        if !included.roles.is_empty() {
            play_state.vars.add_roles(&included.roles);
        }
        let handlers = &mut play_state.handlers;
        let first = handlers.steps.len();
        handlers.include_handlers(step, &included.handlers, group.loop_vars.clone());
        self.update_hosts(&group.hosts, |host| {
            pending::restore_pending(host, handlers.tasks().skip(first));
        });
    }

    /// Records that `step` failed on `hosts` in a way that `ignore_errors` does not cover.
    pub(crate) fn fail_hosts(
        &mut self,
        program: &PlayProgram,
        step: &TaskStep,
        name: &str,
        hosts: &[usize],
        outcome: &ItemOutcome,
    ) {
        for &host_index in hosts {
            let Some(host) = self.hosts.get(host_index) else { continue };
            self.context.emit_result(TaskResult {
                host: host.name().to_owned(),
                task: name.to_owned(),
                status: Status::Failed,
                message: outcome.message.clone(),
                ..TaskResult::default()
            });
            self.update_recap(host_index, Status::Failed, false, false);
            self.record_failure(program, step, &[host_index], outcome);
        }
    }
}

/// The arguments and the loop variables of one inclusion.
type Inclusion = (Map<String, Json>, VarLayer);

/// Ends the items of `jobs`. Returns the arguments and loop variables of those that include
/// something, and whether any has failed.
fn take_includes(step: &TaskStep, jobs: &mut [Job]) -> (Vec<Inclusion>, bool) {
    let (mut includes, mut has_failed) = (Vec::new(), false);
    for item in jobs.iter_mut().flat_map(|job| &mut job.items) {
        let outcome = match &item.stage {
            ItemStage::Ready(input) if names_module(step) && !is_safe_action(input) => {
                ItemOutcome::failed(format!(
                    "{}: the action comes from untrusted data, such as a host's output, and is not \
                     just a module's name; write the arguments in the task",
                    step.task.mark
                ))
            }
            ItemStage::Ready(input) => {
                includes.push((input.args.clone(), item.iteration.vars.clone()));
                let mut args = input.args.clone();
                let file = args.remove("file").map(|file| ("include".to_owned(), file));
                let args = ("include_args".to_owned(), Json::Object(args));
                ItemOutcome {
                    result: file.into_iter().chain([args]).collect(),
                    ..ItemOutcome::default()
                }
            }
            ItemStage::Ended(outcome) => (**outcome).clone(),
            ItemStage::Planned(..) => continue,
        };
        has_failed |= outcome.status == Status::Failed;
        item.stage = ItemStage::Ended(Box::new(outcome));
    }
    (includes, has_failed)
}

/// Returns whether `step` is a task whose module name is a template.
fn names_module(step: &TaskStep) -> bool {
    step.task.later.as_ref().is_some_and(|it| matches!(it.from, IncludeSource::Module(_)))
}

/// Returns whether `step` is `include_tasks` or `include_role`, and not an import or a task that
/// had to wait for the variables of a host.
fn is_written_as_include(step: &TaskStep) -> bool {
    !names_module(step) && step.task.module.name.starts_with("include_")
}

/// Returns whether the rendered text of `action: "{{ … }}"` is safe to parse as a task line,
/// including any templates in it. The parser turns such a task into an include, and stores the
/// template in the argument `file`, where `include_tasks` has its file name.
fn is_safe_action(input: &ModuleInput) -> bool {
    let is_identifier = |part: &str| {
        !part.is_empty()
            && part.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
    };
    let action = input.args.get("file").and_then(Json::as_str).unwrap_or_default();
    input.trust("file") == Trust::Trusted || action.trim().split('.').all(is_identifier)
}

/// Returns `step`, a task whose module is not yet known, without the loop and conditions that apply
/// only to the resolved task.
fn without_loop_and_conditions(step: &TaskStep) -> TaskStep {
    let mut step = step.clone();
    (step.task.loop_, step.task.register) = (None, None);
    step.inherited.when.clear();
    step
}
