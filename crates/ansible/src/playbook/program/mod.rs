//! Flattens a play into a list of steps and tracks which steps a host runs after a failure.
//!
//! Blocks are represented as scopes on each step, so that all hosts can execute one list in
//! lockstep.
//!
//! A task's `later` field holds the include that it expands to when a host reaches it, and the
//! include's `ahead` field holds the tasks that were parsed in advance. A task's `place` is the
//! location of its file, including its role.

mod enclosing;
mod flow;

use std::sync::{Arc, OnceLock};

pub use enclosing::TaskVarLayers;
use enclosing::{Enclosing, RoleRun};
pub use flow::{FailureOutcome, HostFlow};
use k3sup_rs_core::yaml::SourcePosition;

use super::inherited::Inherited;
use super::location::{PlaybookRole, VarLayer};
use super::role_files::layer;
use super::types::{IncludeSource, IncludedTasks, Play, Task, TaskItem};

/// A play's tasks in the order in which they run.
#[derive(Clone, Debug, Default)]
pub struct PlayProgram {
    /// The steps.
    pub steps: Vec<ProgramStep>,
    /// For each block, whether it has a `rescue`.
    rescues: Vec<bool>,
    /// Whether included tasks are also listed, where they are known in advance.
    ahead: bool,
    /// For each handler from an include: the positions of both, and the handler's parameters.
    included_handlers: Vec<([SourcePosition; 2], Vec<Arc<VarLayer>>)>,
}

/// One entry of a [`PlayProgram`].
#[derive(Clone, Debug)]
pub enum ProgramStep {
    /// A task.
    Task(Arc<TaskStep>),
    /// The end of a section of the play, where notified handlers run.
    Flush,
}

/// A task with its inherited keywords and enclosing blocks.
#[derive(Clone, Debug)]
pub struct TaskStep {
    /// The task.
    pub task: Task,
    /// The keywords of the task, merged with those of its play and blocks.
    pub inherited: Inherited,
    /// The task's variables, other than those of the play and the host.
    pub layers: TaskVarLayers,
    /// The variables that describe the task's location, computed on first use.
    pub names: OnceLock<Arc<VarLayer>>,
    /// For an include, its surroundings without its own keywords, which apply only to the include
    /// itself.
    outer: Option<Box<Enclosing>>,
    /// The enclosing blocks, outermost first.
    scopes: Vec<BlockScope>,
    /// The occurrence of the role that the task belongs to.
    role_run: Option<RoleRun>,
}

/// The position in a program at which handlers run. A failure of a handler counts as a failure
/// there.
#[derive(Clone, Debug)]
pub struct FlushScope(Vec<BlockScope>);

#[derive(Clone, Copy, Debug)]
struct BlockScope {
    block: usize,
    section: BlockSection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockSection {
    Body,
    Rescue,
    Always,
    /// Included tasks, which run only on hosts that entered the include.
    Included,
}

impl TaskStep {
    /// Returns the role that the task belongs to.
    pub fn role(&self) -> Option<&Arc<PlaybookRole>> {
        self.task.place.role.as_ref()
    }

    /// Returns `name` prefixed with the role name, as Ansible shows it.
    pub fn full_name(&self, name: &str) -> String {
        self.role().map_or_else(|| name.to_owned(), |role| format!("{} : {name}", role.full_name))
    }

    /// Returns whether this handler is named `name`, with or without its role prefix.
    pub fn is_called(&self, name: &str) -> bool {
        let task_name = &self.task.name;
        let matches_with_role = |role: &str| {
            name.strip_prefix(role).is_some_and(|rest| rest == format!(" : {task_name}"))
        };
        task_name == name
            || self.role().is_some_and(|role| {
                matches_with_role(&role.name) || matches_with_role(&role.full_name)
            })
    }

    /// Returns whether this handler runs when `name` is notified.
    pub fn handles_notification(&self, name: &str) -> bool {
        self.is_called(name) || self.task.listen.iter().any(|topic| topic == name)
    }

    /// Returns the position of this `meta: flush_handlers` task.
    pub fn flush_scope(&self) -> FlushScope {
        FlushScope(self.scopes.clone())
    }

    pub(super) fn is_in_rescue(&self) -> bool {
        self.scopes.iter().any(|scope| scope.section == BlockSection::Rescue)
    }

    /// Returns the surroundings of what this include loads, with the loop variables `params`.
    fn included_surroundings(&self, params: VarLayer) -> Option<Enclosing> {
        let (include, mut outer) = (self.task.later.as_ref()?, self.outer.as_deref()?.clone());
        (outer.scopes, outer.role_run) = (self.scopes.clone(), self.role_run.clone());
        // The include's own variables become parameters of the included tasks.
        if !matches!(include.from, IncludeSource::Module(_)) {
            outer.layers.params.push(Arc::new(layer(&self.task.inherited.vars)));
        }
        let params = Arc::new(params);
        if include.from == IncludeSource::Role {
            outer.loop_vars = Arc::clone(&params);
        }
        outer.layers.params.push(params);
        Some(outer.with_keywords(&include.apply))
    }
}

impl PlayProgram {
    /// Returns the steps of all sections of `play`.
    pub fn from_play(play: &Play) -> Self {
        Self::default().with_sections(play)
    }

    /// Returns all steps that `play` may run, as far as they are known. Included tasks follow their
    /// include.
    pub fn ahead(play: &Play) -> Self {
        Self { ahead: true, ..Self::default() }.with_sections(play)
    }

    fn with_sections(mut self, play: &Play) -> Self {
        for section in &play.sections {
            self.add(section, &Enclosing::default().with_keywords(&play.inherited));
            // An empty section still runs the handlers that later handlers have notified.
            if !self.steps.is_empty() {
                self.steps.push(ProgramStep::Flush);
            }
        }
        self
    }

    /// Returns the handlers as steps that inherit from `play`.
    pub fn handlers(play: &Play, items: &[TaskItem]) -> Self {
        let mut program = Self::default();
        // Handlers run regardless of the tags selected for the run.
        let inherited = Inherited { tags: Vec::new(), ..play.inherited.clone() };
        program.add(items, &Enclosing::default().with_keywords(&inherited));
        program
    }

    /// Returns the `setup` task with which `play` gathers facts, if it has options for that.
    pub fn fact_gathering(play: &Play) -> Self {
        let mut program = Self::default();
        program.add(play.setup.as_slice(), &Enclosing::default().with_keywords(&play.inherited));
        program
    }

    /// Appends the handlers that the include `step` has loaded with the loop variables `params`,
    /// unless it has already added them with the same parameters, as it does for each host of a free
    /// strategy.
    pub fn include_handlers(&mut self, step: &TaskStep, handlers: &[TaskItem], params: VarLayer) {
        let Some(mut outer) = step.included_surroundings(params) else { return };
        outer.inherited.notify = None;
        let first = self.steps.len();
        self.add(handlers, &outer);
        let mut added = self.steps.split_off(first);
        added.retain(|handler| {
            let ProgramStep::Task(handler) = handler else { return false };
            let marks = [step.task.mark.clone(), handler.task.mark.clone()];
            let origin = (marks, handler.layers.params.clone());
            let is_new = !self.included_handlers.contains(&origin);
            self.included_handlers.extend(is_new.then_some(origin));
            is_new
        });
        self.steps.append(&mut added);
    }

    /// Returns the position of the flush that ends a section. It acts as an `always` section, so
    /// that failed hosts can be made to run it.
    pub fn section_flush_scope(&mut self) -> FlushScope {
        FlushScope(vec![BlockScope { block: self.new_block(false), section: BlockSection::Always }])
    }

    /// Returns `handler` as a step of this program at `flush`, and the number of the block that the
    /// notified hosts must enter.
    pub fn place_handler(&mut self, handler: &TaskStep, flush: &FlushScope) -> (TaskStep, usize) {
        let block = self.new_block(false);
        let mut scopes = flush.0.clone();
        scopes.push(BlockScope { block, section: BlockSection::Included });
        (TaskStep { scopes, role_run: None, ..handler.clone() }, block)
    }

    /// Returns the handler names in `notified`. It is split at commas unless a handler matches the
    /// whole string.
    pub fn names_in<'a>(&self, notified: &'a str) -> Vec<&'a str> {
        if !notified.contains(',')
            || self.tasks().any(|handler| handler.handles_notification(notified))
        {
            return vec![notified];
        }
        notified.split(',').map(str::trim).filter(|name| !name.is_empty()).collect()
    }

    /// Returns the handlers with their indexes in Ansible's lookup order: the most recently added
    /// list first, and each list from its start.
    pub fn by_precedence(&self) -> Vec<(usize, &Arc<TaskStep>)> {
        let steps = self.steps.iter().enumerate();
        let tasks: Vec<(usize, &Arc<TaskStep>)> = steps
            .filter_map(|(index, step)| match step {
                ProgramStep::Task(task) => Some((index, task)),
                ProgramStep::Flush => None,
            })
            .collect();
        let block_of = |step: &TaskStep| step.scopes.last().map(|scope| scope.block);
        let lists = tasks.chunk_by(|(_, one), (_, next)| block_of(one) == block_of(next));
        let mut lists: Vec<_> = lists.collect();
        lists.reverse();
        lists.concat()
    }

    /// Returns a copy of this program that contains only `step`.
    pub fn only(&self, step: &Arc<TaskStep>) -> Self {
        Self { steps: vec![ProgramStep::Task(Arc::clone(step))], ..self.clone() }
    }

    /// Returns all tasks, without the flush steps.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<TaskStep>> {
        self.steps.iter().filter_map(|step| match step {
            ProgramStep::Task(task) => Some(task),
            ProgramStep::Flush => None,
        })
    }

    /// Inserts the tasks that `step` includes at `index`, with `params`. Returns the number of the
    /// new block, which hosts must enter.
    pub fn include(
        &mut self,
        index: usize,
        step: &TaskStep,
        included: &IncludedTasks,
        params: VarLayer,
    ) -> usize {
        let block = self.new_block(false);
        let Some(mut outer) = step.included_surroundings(params) else { return block };
        outer.scopes.push(BlockScope { block, section: BlockSection::Included });
        let rest = self.steps.split_off(index.min(self.steps.len()));
        self.add(&included.items, &outer);
        self.steps.extend(rest);
        block
    }

    fn new_block(&mut self, has_rescue: bool) -> usize {
        self.rescues.push(has_rescue);
        self.rescues.len() - 1
    }

    fn add(&mut self, items: &[TaskItem], outer: &Enclosing) {
        for item in items {
            match item {
                TaskItem::Task(task) => self.add_task(task, outer),
                TaskItem::Block(block) => {
                    let mut inner =
                        outer.with_block(block, self.new_block(!block.rescue.is_empty()));
                    for (section, items) in [
                        (BlockSection::Body, &block.body),
                        (BlockSection::Rescue, &block.rescue),
                        (BlockSection::Always, &block.always),
                    ] {
                        if let Some(scope) = inner.scopes.last_mut() {
                            scope.section = section;
                        }
                        self.add(items, &inner);
                    }
                }
            }
        }
    }

    fn add_task(&mut self, task: &Task, outer: &Enclosing) {
        let Enclosing { inherited, layers, scopes, role_run, .. } =
            outer.with_keywords(&task.inherited);
        let step = Arc::new(TaskStep {
            task: Task { notify: inherited.notify.clone().unwrap_or_default(), ..task.clone() },
            inherited,
            layers,
            names: OnceLock::new(),
            outer: task.later.is_some().then(|| Box::new(outer.clone())),
            scopes,
            role_run,
        });
        self.steps.push(ProgramStep::Task(Arc::clone(&step)));
        if self.ahead
            && let Some(include) = &task.later
            && let Some(Ok(included)) = &include.ahead
            && let Some(mut inner) = step.included_surroundings(VarLayer::new())
        {
            inner.inherited.when.extend(task.inherited.when.iter().cloned());
            self.add(&included.items, &inner);
        }
    }
}
