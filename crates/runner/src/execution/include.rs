//! Dynamic includes. When hosts reach one, its tasks are loaded and inserted after it for those
//! hosts.
//!
//! A task is a dynamic include if its `later` field is set. `wave` holds the indices of the hosts
//! in the current `serial` batch. `included.once` lists the role dependencies that the include
//! brings in and that a play runs only once.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{DynamicInclude, IncludeSource, VarLayer, expand_include};
use k3sup_rs_ansible::template::Trust;
use serde_json::{Map, Value as Json};

use super::job::{ItemOutcome, ItemStage};
use super::play::PlayState;
use crate::Run;
use crate::event::{Event, Status, TaskResult};

/// A group of hosts that include the same thing with the same arguments.
struct IncludeGroup {
    args: Map<String, Json>,
    /// The variables of the loop item.
    loop_vars: VarLayer,
    hosts: Vec<usize>,
}

impl Run<'_> {
    /// Resolves the include `step`, which precedes index `next` in `program`, and inserts its
    /// tasks.
    pub(crate) fn include(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &TaskStep,
        dynamic_include: &DynamicInclude,
        wave: &[usize],
    ) {
        let host_indices = self.hosts_reaching(wave, step);
        if host_indices.is_empty() {
            return;
        }
        let is_module = matches!(dynamic_include.from, IncludeSource::Module(_));
        let include_step = if is_module { without_loop_and_conditions(step) } else { step.clone() };
        let runs_once = self.is_run_once(&include_step, &play_state.vars, &host_indices);
        let evaluated_hosts =
            if runs_once { host_indices.get(..1).unwrap_or_default() } else { &host_indices };
        let name = self.display_name(step, &play_state.vars, &host_indices);
        if !is_module {
            self.context.emit(&Event::Task { name: name.clone(), handler: false });
        }
        let mut groups: Vec<IncludeGroup> = Vec::new();
        for &host_index in evaluated_hosts {
            let hosts = if runs_once { host_indices.clone() } else { vec![host_index] };
            let (includes, mut outcomes) =
                self.requested_includes(&include_step, play_state, host_index);
            let has_no_includes = includes.is_empty();
            if has_no_includes && outcomes.is_empty() {
                outcomes.push(ItemOutcome::new(Status::Skipped, "the loop has no items"));
            }
            for (args, loop_vars) in includes {
                let is_same_group = |group: &&mut IncludeGroup| {
                    group.args == args
                        && group.loop_vars == loop_vars
                        && group.hosts.last() != hosts.last()
                };
                match groups.iter_mut().find(is_same_group) {
                    Some(group) => group.hosts.extend(hosts.clone()),
                    None => groups.push(IncludeGroup { args, loop_vars, hosts: hosts.clone() }),
                }
            }
            for outcome in outcomes {
                if outcome.status == Status::Failed || has_no_includes {
                    self.record_include_outcome(program, step, &name, &hosts, &outcome);
                    break;
                }
            }
        }
        // Insert in reverse so that the first group runs first, because each goes before those
        // already inserted.
        for group in groups.into_iter().rev() {
            self.insert_include(play_state, program, next, step, group, is_module, &name);
        }
    }

    /// Returns the includes of the host at `host_index` with their loop variables, and the outcomes
    /// of the remaining items.
    #[expect(clippy::type_complexity, reason = "the two lists have a single caller")]
    fn requested_includes(
        &self,
        step: &TaskStep,
        play_state: &PlayState<'_>,
        host_index: usize,
    ) -> (Vec<(Map<String, Json>, VarLayer)>, Vec<ItemOutcome>) {
        let scope = self.scope(&play_state.vars);
        let jobs = self.task_context(&scope).prepare(host_index, step);
        let dynamic_include = step.task.later.as_ref();
        let names_module = dynamic_include.is_some_and(|dynamic_include| {
            matches!(dynamic_include.from, IncludeSource::Module(_))
        });
        let (mut includes, mut outcomes) = (Vec::new(), Vec::new());
        for item in jobs.into_iter().flat_map(|job| job.items) {
            match item.stage {
                ItemStage::Ready(input) if names_module && !is_safe_action(&input) => {
                    outcomes.push(ItemOutcome::failed(format!(
                        "{}: the action comes from untrusted data, such as a host's output, and is \
                         not just a module's name; write the arguments in the task",
                        step.task.mark
                    )));
                }
                ItemStage::Ready(input) => includes.push((input.args, item.iteration.vars)),
                ItemStage::Ended(outcome) => outcomes.push(*outcome),
                ItemStage::Planned(..) => {}
            }
        }
        (includes, outcomes)
    }

    #[expect(clippy::too_many_arguments, reason = "all arguments describe a single include")]
    fn insert_include(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &TaskStep,
        group: IncludeGroup,
        is_module: bool,
        name: &str,
    ) {
        match expand_include(
            &self.context.library,
            &step.task,
            &group.args,
            &play_state.completed_roles,
        ) {
            Ok(included) => {
                play_state.completed_roles.extend(included.once.iter().cloned());
                play_state.add_included(&included);
                let block = program.include(next, step, &included, group.loop_vars);
                for &host_index in &group.hosts {
                    let Some(host) = self.hosts.get_mut(host_index) else { continue };
                    host.flow.enter(block);
                    host.recap.ok +=
                        u32::from(!is_module && step.task.module.name != "import_tasks");
                }
            }
            Err(reason) => {
                let outcome = ItemOutcome::failed(reason);
                self.record_include_outcome(program, step, name, &group.hosts, &outcome);
            }
        }
    }

    /// Records that the include was skipped or failed on `hosts`.
    fn record_include_outcome(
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
                status: outcome.status,
                message: outcome.message.clone(),
                ..TaskResult::default()
            });
            self.update_recap(host_index, outcome.status, false, false);
            if outcome.status == Status::Failed {
                self.record_failure(program, step, &[host_index], outcome);
            }
        }
    }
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
    step.task.loop_ = None;
    step.inherited.when.clear();
    step
}
