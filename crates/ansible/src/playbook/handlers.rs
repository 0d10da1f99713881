//! Collects the handlers of a play, and checks that its notifications name them.

use k3sup_rs_core::yaml::{Entry, did_you_mean};

use super::inherited::Inherited;
use super::program::{PlayProgram, TaskStep};
use super::task::TaskParser;
use super::types::{Block, Play, TaskItem};
use super::value::has_template;

/// The modules that report a change only with `changed_when`.
const UNCHANGING_MODULES: [&str; 6] =
    ["assert", "debug", "include_vars", "ping", "set_fact", "stat"];

/// The handlers of one role, inside the roles and blocks that led to it.
pub(super) struct RoleHandlers {
    pub(super) item: TaskItem,
    /// Whether a task loaded the role. Its handlers then follow those of the play.
    pub(super) is_imported: bool,
}

impl TaskParser<'_> {
    /// Calls `parse` for a list of handlers, which may never be reached.
    pub(super) fn as_handlers<T>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> T {
        let was_conditional = std::mem::replace(&mut self.is_conditional, true);
        let was_in_handlers = std::mem::replace(&mut self.scope.in_handlers, true);
        let parsed = parse(self);
        (self.is_conditional, self.scope.in_handlers) = (was_conditional, was_in_handlers);
        parsed
    }

    /// Parses `listen`. A role's handler also listens to `role : topic`.
    pub(super) fn topics(&mut self, entry: &Entry) -> Vec<String> {
        let mut topics = self.diagnostics.names(entry);
        if let Some(role) = &self.location.role {
            for topic in topics.clone() {
                topics.extend([&role.name, &role.full_name].map(|it| format!("{it} : {topic}")));
            }
            topics.dedup();
        }
        topics
    }

    /// Passes the keywords and variables of `block` on to the handlers of the roles that were
    /// loaded inside it, which start at the index `first`.
    pub(super) fn enclose_handlers(&mut self, first: usize, block: &Block) {
        for RoleHandlers { item, is_imported } in self.handlers.split_off(first) {
            // With the block's `notify`, a handler would notify itself.
            let inherited = Inherited { notify: None, ..block.inherited.clone() };
            let outer = Block {
                role: block.role.clone(),
                params: block.params.clone(),
                ..Block::with_body(block.mark.clone(), inherited, vec![item])
            };
            self.handlers
                .push(RoleHandlers { item: TaskItem::Block(Box::new(outer)), is_imported });
        }
    }

    /// Returns all handlers in the order in which they run: those of `roles`, the play's `own`,
    /// and those of imported roles.
    pub(super) fn take_handlers(&mut self, own: Vec<TaskItem>) -> Vec<TaskItem> {
        let (imported, listed): (Vec<_>, Vec<_>) =
            self.handlers.drain(..).partition(|handlers| handlers.is_imported);
        let items = |handlers: Vec<RoleHandlers>| handlers.into_iter().map(|role| role.item);
        items(listed).chain(own).chain(items(imported)).collect()
    }

    /// Reports notifications that match no handler: as an error if a first run is bound to send
    /// them, otherwise as a warning. Skips the check if some handlers are known only at run time.
    pub(super) fn check_notifications(&mut self, play: &Play) {
        let program = PlayProgram::ahead(play);
        let mut items = play.handlers.clone();
        for include in program.tasks().filter_map(|step| step.task.later.as_ref()) {
            match &include.ahead {
                Some(Ok(included)) => items.extend(included.handlers.iter().cloned()),
                _ => return,
            }
        }
        let handlers = PlayProgram::handlers(play, &items);
        let names = || {
            let tasks = handlers.tasks().map(|step| &step.task);
            let names = tasks.flat_map(|task| std::iter::once(&task.name).chain(&task.listen));
            names.map(String::as_str)
        };
        if names().any(has_template) {
            return;
        }
        let is_missing = |name: &&str| {
            !has_template(name) && !handlers.tasks().any(|step| step.handles_notification(name))
        };
        let is_strict = !self.scope.settings.allows_missing_handlers;
        let tasks = program.tasks().map(|step| (step, is_strict && always_notifies(step)));
        for (step, is_error) in tasks.chain(handlers.tasks().map(|step| (step, false))) {
            let notified = step.task.notify.iter().filter(|name| !has_template(name));
            for name in notified.flat_map(|name| handlers.names_in(name)).filter(is_missing) {
                let mut diagnostic =
                    step.task.mark.finding(format!("the play has no handler named `{name}`"));
                if let Some(suggestion) = did_you_mean(name, names()) {
                    diagnostic = diagnostic.hint(format!("did you mean `{suggestion}`?"));
                }
                if is_error {
                    self.diagnostics.add(diagnostic);
                } else {
                    self.warnings.push(diagnostic);
                }
            }
        }
    }
}

/// Returns whether nothing but the state of the host keeps `step` from notifying its handlers.
fn always_notifies(step: &TaskStep) -> bool {
    let (task, inherited) = (&step.task, &step.inherited);
    inherited.when.is_empty()
        && inherited.tags.is_empty()
        && inherited.ignore_errors.is_none()
        && task.changed_when.is_none()
        && task.loop_.is_none()
        && task.later.is_none()
        && !step.is_in_rescue()
        && !UNCHANGING_MODULES.contains(&task.module.name)
}
