//! Errors that are found while reading a playbook, but that Ansible raises only when a task runs:
//! invalid arguments and malformed templates. Playbooks may skip or catch them, so one rejects the
//! playbook only if it is certain to fail a play.

use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition};

use super::inherited::Inherited;
use super::types::{Play, Playbook, Setting, SpannedText, Task, TaskItem};
use super::value::DiagnosticCollector;
use crate::plan::keywords::uses_variable;

/// An error that a task raises if it runs.
#[derive(Clone, Debug)]
pub struct DeferredError {
    /// The error and its position.
    pub diagnostic: SourceDiagnostic,
    origin: ErrorOrigin,
}

/// The part of a playbook that has a [`DeferredError`].
#[derive(Clone, Debug)]
pub(super) enum ErrorOrigin {
    /// The keyword whose value is at the position of the error.
    Keyword,
    /// The arguments of the task at this position.
    Arguments(SourcePosition),
    /// The name of an argument that `omit` may remove.
    OptionalArgument,
    /// The value of this variable.
    Variable(String),
}

impl DiagnosticCollector {
    /// Records an error that is raised when the value at its position is needed.
    pub(super) fn defer(&mut self, diagnostic: SourceDiagnostic) {
        self.deferred.push(DeferredError { diagnostic, origin: ErrorOrigin::Keyword });
    }

    /// Defers the errors reported since there were `count`.
    pub(super) fn defer_since(&mut self, count: usize, origin: &ErrorOrigin) {
        let defer = |diagnostic| DeferredError { diagnostic, origin: origin.clone() };
        self.deferred.extend(self.diagnostics.drain(count..).map(defer));
    }

    /// Attributes the malformed templates found since there were `count` deferred errors to
    /// `origin`.
    pub(super) fn attribute_deferred(&mut self, count: usize, origin: &ErrorOrigin) {
        for error in self.deferred.iter_mut().skip(count) {
            if matches!(error.origin, ErrorOrigin::Keyword) {
                error.origin = origin.clone();
            }
        }
    }
}

/// A task that every host reaches, and whose failure is neither ignored nor rescued.
#[derive(Debug)]
pub struct UnguardedTask<'a> {
    /// The task.
    pub task: &'a Task,
    /// The keywords of the task, merged with those of its play and blocks.
    inherited: Inherited,
}

impl UnguardedTask<'_> {
    /// Returns whether the module is certain to be invoked, and its failure to fail the host.
    pub fn cannot_recover(&self) -> bool {
        self.is_unconditional() && self.task.failed_when.is_none()
    }

    /// Returns whether the task is certain to fail with `error`.
    pub fn fails_with(&self, error: &DeferredError) -> bool {
        match &error.origin {
            ErrorOrigin::Arguments(mark) => self.cannot_recover() && self.task.mark == *mark,
            ErrorOrigin::OptionalArgument => false,
            ErrorOrigin::Variable(name) => {
                self.cannot_recover()
                    && self.task.args.values().any(|value| uses_variable(value, name))
            }
            ErrorOrigin::Keyword => {
                self.evaluated_keywords().iter().any(|text| text.mark == error.diagnostic.mark())
            }
        }
    }

    fn is_unconditional(&self) -> bool {
        let has_items = self.task.loop_.as_ref().is_none_or(|control| {
            control.with.is_none() && control.items.as_array().is_some_and(|it| !it.is_empty())
        });
        self.inherited.when.is_empty() && has_items
    }

    /// Returns the keyword values that are certain to be evaluated.
    fn evaluated_keywords(&self) -> Vec<&SpannedText> {
        let (task, inherited) = (self.task, &self.inherited);
        if !self.is_unconditional() {
            return inherited.when.first().filter(|_| task.loop_.is_none()).into_iter().collect();
        }
        let conditions =
            [task.changed_when.as_deref(), task.failed_when.as_deref(), Some(&*task.until)];
        let becomes = inherited.become_ == Some(Setting::Is(true));
        (conditions.into_iter().flatten().filter_map(<[_]>::first))
            .chain(&inherited.delegate_to)
            .chain(inherited.become_method.iter().filter(|_| becomes))
            .collect()
    }
}

impl Playbook {
    /// Returns the unguarded tasks among those whose tags `is_selected` accepts.
    pub fn unguarded_tasks(
        &self,
        is_selected: &dyn Fn(&[String]) -> bool,
    ) -> Vec<UnguardedTask<'_>> {
        self.plays.iter().flat_map(|play| unguarded_tasks(play, is_selected)).collect()
    }
}

fn unguarded_tasks<'a>(
    play: &'a Play,
    is_selected: &dyn Fn(&[String]) -> bool,
) -> Vec<UnguardedTask<'a>> {
    let mut walk = PlayWalk { is_selected, tasks: Vec::new(), may_have_ended: false };
    for section in &play.sections {
        walk.visit(section, &play.inherited, false);
    }
    walk.tasks
}

/// Collects the unguarded tasks of a play.
struct PlayWalk<'a, 's> {
    is_selected: &'s dyn Fn(&[String]) -> bool,
    tasks: Vec<UnguardedTask<'a>>,
    /// Whether an earlier `meta` task may have ended the play.
    may_have_ended: bool,
}

impl<'a> PlayWalk<'a, '_> {
    fn visit(&mut self, items: &'a [TaskItem], outer: &Inherited, is_guarded: bool) {
        for item in items {
            match item {
                TaskItem::Task(task) => self.visit_task(task, outer, is_guarded),
                TaskItem::Block(block) => {
                    let inherited = outer.merged_with(&block.inherited);
                    self.visit(&block.body, &inherited, is_guarded || !block.rescue.is_empty());
                    self.visit(&block.rescue, &inherited, true);
                    self.visit(&block.always, &inherited, is_guarded);
                }
            }
        }
    }

    fn visit_task(&mut self, task: &'a Task, outer: &Inherited, is_guarded: bool) {
        let inherited = outer.merged_with(&task.inherited);
        if !(self.is_selected)(&inherited.tags) {
            return;
        }
        let ignores_errors =
            inherited.ignore_errors.as_ref().is_some_and(|it| it.known() != Some(false));
        let candidate = UnguardedTask { task, inherited };
        let is_conditional = !candidate.is_unconditional();
        if !is_guarded && !ignores_errors && !self.may_have_ended {
            self.tasks.push(candidate);
        }
        self.may_have_ended |= task.module.name == "meta"
            && task.args.values().any(|it| it.as_str().is_some_and(|it| it.starts_with("end_")));
        if let Some(include) = &task.later
            && let Some(Ok(included)) = &include.ahead
        {
            let inherited = outer.merged_with(&include.apply);
            self.visit(&included.items, &inherited, is_guarded || is_conditional);
        }
    }
}
