//! Dynamic includes. When hosts reach one, its tasks are loaded and inserted after it for those
//! hosts.

use k3sup_rs_ansible::modules::Input;
use k3sup_rs_ansible::playbook::program::{Program, TaskStep};
use k3sup_rs_ansible::playbook::{From, Later, Layer, open};
use k3sup_rs_ansible::template::Trust;
use serde_json::{Map, Value as Json};

use super::Run;
use super::event::{Event, Status, TaskResult};
use super::job::{Outcome, Stage};
use super::play::Playing;

/// A group of hosts that include the same thing with the same arguments.
struct Group {
    args: Map<String, Json>,
    /// The variables of the loop item.
    turn: Layer,
    hosts: Vec<usize>,
}

impl Run<'_> {
    /// Resolves the include `step`, which precedes index `next` in `program`, and inserts its
    /// tasks.
    pub(super) fn include(
        &mut self,
        playing: &mut Playing<'_>,
        program: &mut Program,
        next: usize,
        step: &TaskStep,
        later: &Later,
        wave: &[usize],
    ) {
        let places = self.coming(wave, step);
        if places.is_empty() {
            return;
        }
        let is_module = matches!(later.from, From::Module(_));
        let asked = if is_module { plain(step) } else { step.clone() };
        let asked_once = self.once(&asked, &playing.vars, &places);
        let first = if asked_once { places.get(..1).unwrap_or_default() } else { &places };
        let name = self.name_of(step, &playing.vars, &places);
        if !is_module {
            self.context.emit(&Event::Task { name: name.clone(), handler: false });
        }
        let mut groups: Vec<Group> = Vec::new();
        for &place in first {
            let hosts = if asked_once { places.clone() } else { vec![place] };
            let (entered, mut ended) = self.wishes(&asked, playing, place);
            let none = entered.is_empty();
            if none && ended.is_empty() {
                ended.push(Outcome::new(Status::Skipped, "the loop has no items"));
            }
            for (args, turn) in entered {
                let same = |group: &&mut Group| {
                    group.args == args && group.turn == turn && group.hosts.last() != hosts.last()
                };
                match groups.iter_mut().find(same) {
                    Some(group) => group.hosts.extend(hosts.clone()),
                    None => groups.push(Group { args, turn, hosts: hosts.clone() }),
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
            self.enter(playing, program, next, step, group, is_module, &name);
        }
    }

    /// Returns the includes of the host at index `place` with their loop variables, and the
    /// outcomes of the remaining items.
    #[expect(clippy::type_complexity, reason = "the two lists have a single caller")]
    fn wishes(
        &self,
        step: &TaskStep,
        playing: &Playing<'_>,
        place: usize,
    ) -> (Vec<(Map<String, Json>, Layer)>, Vec<Outcome>) {
        let scope = self.scope(&playing.vars);
        let jobs = self.desk(&scope).prepare(place, step);
        let later = step.task.later.as_ref();
        let names_module = later.is_some_and(|later| matches!(later.from, From::Module(_)));
        let (mut entered, mut ended) = (Vec::new(), Vec::new());
        for item in jobs.into_iter().flat_map(|job| job.items) {
            match item.stage {
                Stage::Ready(input) if names_module && !is_safe_action(&input) => {
                    ended.push(Outcome::failed(format!(
                        "{}: the action comes from untrusted data, such as a host's output, and is \
                         not just a module's name; write the arguments in the task",
                        step.task.mark
                    )));
                }
                Stage::Ready(input) => entered.push((input.args, item.turn.vars)),
                Stage::Ended(outcome) => ended.push(*outcome),
                Stage::Planned(..) => {}
            }
        }
        (entered, ended)
    }

    #[expect(clippy::too_many_arguments, reason = "all arguments describe a single include")]
    fn enter(
        &mut self,
        playing: &mut Playing<'_>,
        program: &mut Program,
        next: usize,
        step: &TaskStep,
        group: Group,
        is_module: bool,
        name: &str,
    ) {
        match open(&self.context.library, &step.task, &group.args, &playing.done) {
            Ok(opened) => {
                playing.done.extend(opened.once.iter().cloned());
                playing.gain(&opened);
                let block = program.include(next, step, &opened, group.turn);
                for &place in &group.hosts {
                    let Some(host) = self.hosts.get_mut(place) else { continue };
                    host.flow.enter(block);
                    host.recap.ok +=
                        u32::from(!is_module && step.task.module.name != "import_tasks");
                }
            }
            Err(why) => {
                let outcome = Outcome::failed(why);
                self.conclude_include(program, step, name, &group.hosts, &outcome);
            }
        }
    }

    /// Records that the include was skipped or failed on `hosts`.
    fn conclude_include(
        &mut self,
        program: &Program,
        step: &TaskStep,
        name: &str,
        hosts: &[usize],
        outcome: &Outcome,
    ) {
        for &place in hosts {
            let Some(host) = self.hosts.get(place) else { continue };
            self.context.result(TaskResult {
                host: host.name().to_owned(),
                task: name.to_owned(),
                status: outcome.status,
                message: outcome.message.clone(),
                ..TaskResult::default()
            });
            self.count(place, outcome.status, false, false);
            if outcome.status == Status::Failed {
                self.fail(program, step, &[place], outcome);
            }
        }
    }
}

/// Returns whether the rendered text of `action: "{{ … }}"` is safe to parse as a task line,
/// including any templates in it.
fn is_safe_action(input: &Input) -> bool {
    let is_word = |part: &str| {
        !part.is_empty() && part.chars().all(|each| each.is_ascii_alphanumeric() || each == '_')
    };
    let action = input.args.get("file").and_then(Json::as_str).unwrap_or_default();
    input.trust("file") == Trust::Trusted || action.trim().split('.').all(is_word)
}

/// Returns `step`, a task whose module is not yet known, without the loop and conditions that apply
/// only to the resolved task.
fn plain(step: &TaskStep) -> TaskStep {
    let mut step = step.clone();
    step.task.loop_ = None;
    step.inherited.when.clear();
    step
}
