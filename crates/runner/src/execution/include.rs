//! Dynamic includes. When hosts reach one, its tasks are loaded and inserted after it for those
//! hosts.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{DynamicInclude, IncludeSource, VarLayer, open};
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
    turn: VarLayer,
    hosts: Vec<usize>,
}

impl Run<'_> {
    /// Resolves the include `step`, which precedes index `next` in `program`, and inserts its
    /// tasks.
    pub(crate) fn include(
        &mut self,
        playing: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &TaskStep,
        later: &DynamicInclude,
        wave: &[usize],
    ) {
        let host_indices = self.hosts_reaching(wave, step);
        if host_indices.is_empty() {
            return;
        }
        let is_module = matches!(later.from, IncludeSource::Module(_));
        let include_step = if is_module { without_loop_and_conditions(step) } else { step.clone() };
        let runs_once = self.once(&include_step, &playing.vars, &host_indices);
        let first =
            if runs_once { host_indices.get(..1).unwrap_or_default() } else { &host_indices };
        let name = self.name_of(step, &playing.vars, &host_indices);
        if !is_module {
            self.context.emit(&Event::Task { name: name.clone(), handler: false });
        }
        let mut groups: Vec<IncludeGroup> = Vec::new();
        for &host_index in first {
            let hosts = if runs_once { host_indices.clone() } else { vec![host_index] };
            let (entered, mut ended) = self.requested_includes(&include_step, playing, host_index);
            let none = entered.is_empty();
            if none && ended.is_empty() {
                ended.push(ItemOutcome::new(Status::Skipped, "the loop has no items"));
            }
            for (args, turn) in entered {
                let same = |group: &&mut IncludeGroup| {
                    group.args == args && group.turn == turn && group.hosts.last() != hosts.last()
                };
                match groups.iter_mut().find(same) {
                    Some(group) => group.hosts.extend(hosts.clone()),
                    None => groups.push(IncludeGroup { args, turn, hosts: hosts.clone() }),
                }
            }
            for outcome in ended {
                if outcome.status == Status::Failed || none {
                    self.conclude_include(program, step, &name, &hosts, &outcome);
                    break;
                }
            }
        }
        // Insert in reverse so that the first group runs first, because each goes before those
        // already inserted.
        for group in groups.into_iter().rev() {
            self.insert_include(playing, program, next, step, group, is_module, &name);
        }
    }

    /// Returns the includes of the host at `host_index` with their loop variables, and the outcomes
    /// of the remaining items.
    #[expect(clippy::type_complexity, reason = "the two lists have a single caller")]
    fn requested_includes(
        &self,
        step: &TaskStep,
        playing: &PlayState<'_>,
        host_index: usize,
    ) -> (Vec<(Map<String, Json>, VarLayer)>, Vec<ItemOutcome>) {
        let scope = self.scope(&playing.vars);
        let jobs = self.task_context(&scope).prepare(host_index, step);
        let later = step.task.later.as_ref();
        let names_module =
            later.is_some_and(|later| matches!(later.from, IncludeSource::Module(_)));
        let (mut entered, mut ended) = (Vec::new(), Vec::new());
        for item in jobs.into_iter().flat_map(|job| job.items) {
            match item.stage {
                ItemStage::Ready(input) if names_module && !is_safe_action(&input) => {
                    ended.push(ItemOutcome::failed(format!(
                        "{}: the action comes from untrusted data, such as a host's output, and is \
                         not just a module's name; write the arguments in the task",
                        step.task.mark
                    )));
                }
                ItemStage::Ready(input) => entered.push((input.args, item.turn.vars)),
                ItemStage::Ended(outcome) => ended.push(*outcome),
                ItemStage::Planned(..) => {}
            }
        }
        (entered, ended)
    }

    #[expect(clippy::too_many_arguments, reason = "all arguments describe a single include")]
    fn insert_include(
        &mut self,
        playing: &mut PlayState<'_>,
        program: &mut PlayProgram,
        next: usize,
        step: &TaskStep,
        group: IncludeGroup,
        is_module: bool,
        name: &str,
    ) {
        match open(&self.context.library, &step.task, &group.args, &playing.done) {
            Ok(opened) => {
                playing.done.extend(opened.once.iter().cloned());
                playing.add_included(&opened);
                let block = program.include(next, step, &opened, group.turn);
                for &host_index in &group.hosts {
                    let Some(host) = self.hosts.get_mut(host_index) else { continue };
                    host.flow.enter(block);
                    host.recap.ok +=
                        u32::from(!is_module && step.task.module.name != "import_tasks");
                }
            }
            Err(why) => {
                let outcome = ItemOutcome::failed(why);
                self.conclude_include(program, step, name, &group.hosts, &outcome);
            }
        }
    }

    /// Records that the include was skipped or failed on `hosts`.
    fn conclude_include(
        &mut self,
        program: &PlayProgram,
        step: &TaskStep,
        name: &str,
        hosts: &[usize],
        outcome: &ItemOutcome,
    ) {
        for &host_index in hosts {
            let Some(host) = self.hosts.get(host_index) else { continue };
            self.context.result(TaskResult {
                host: host.name().to_owned(),
                task: name.to_owned(),
                status: outcome.status,
                message: outcome.message.clone(),
                ..TaskResult::default()
            });
            self.count(host_index, outcome.status, false, false);
            if outcome.status == Status::Failed {
                self.fail(program, step, &[host_index], outcome);
            }
        }
    }
}

/// Returns whether the rendered text of `action: "{{ … }}"` is safe to parse as a task line,
/// including any templates in it.
fn is_safe_action(input: &ModuleInput) -> bool {
    let is_word = |part: &str| {
        !part.is_empty() && part.chars().all(|each| each.is_ascii_alphanumeric() || each == '_')
    };
    let action = input.args.get("file").and_then(Json::as_str).unwrap_or_default();
    input.trust("file") == Trust::Trusted || action.trim().split('.').all(is_word)
}

/// Returns `step`, a task whose module is not yet known, without the loop and conditions that apply
/// only to the resolved task.
fn without_loop_and_conditions(step: &TaskStep) -> TaskStep {
    let mut step = step.clone();
    step.task.loop_ = None;
    step.inherited.when.clear();
    step
}
