//! Flattens a play into a list of steps and tracks which steps a host runs after a failure.
//!
//! Blocks are represented as scopes on each step, so that all hosts can execute one list in
//! lockstep.
//!
//! A task's `later` field holds the include that it expands to when a host reaches it, and the
//! include's `ahead` field holds the tasks that were parsed in advance. A task's `place` is the
//! location of its file, including its role.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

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
    /// For an include, the inherited keywords without its own, which apply only to the include
    /// itself.
    outer_keywords: Option<Box<Inherited>>,
    /// The enclosing blocks, outermost first.
    scopes: Vec<BlockScope>,
}

/// The variables of a task, grouped by precedence. Within a list, later layers take precedence.
#[derive(Clone, Debug, Default)]
pub struct TaskVarLayers {
    /// The defaults of the enclosing roles. Inventory variables override them.
    pub defaults: Vec<Arc<VarLayer>>,
    /// The variables of the enclosing roles. They override play variables.
    pub roles: Vec<Arc<VarLayer>>,
    /// The variables of the blocks and the task.
    pub own: Vec<Arc<VarLayer>>,
    /// The parameters of roles and includes. They override facts.
    pub params: Vec<Arc<VarLayer>>,
}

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
        self.role().map_or_else(|| name.to_owned(), |role| format!("{} : {name}", role.name))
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
            self.add(section, &play.inherited, &TaskVarLayers::default(), &[]);
            if !section.is_empty() {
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
        program.add(items, &inherited, &TaskVarLayers::default(), &[]);
        program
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
        let block = self.rescues.len();
        self.rescues.push(false);
        let mut scopes = step.scopes.clone();
        scopes.push(BlockScope { block, section: BlockSection::Included });
        let mut layers = step.layers.clone();
        let Some(include) = &step.task.later else { return block };
        // The include's own variables become parameters of the included tasks.
        let include_vars =
            if step.task.inherited.vars.is_empty() { None } else { layers.own.pop() };
        layers
            .params
            .extend(include_vars.filter(|_| !matches!(include.from, IncludeSource::Module(_))));
        layers.params.push(Arc::new(params));
        let apply = &include.apply;
        let outer = step.outer_keywords.as_deref().cloned().unwrap_or_default().merged_with(apply);
        let rest = self.steps.split_off(index.min(self.steps.len()));
        self.add(&included.items, &outer, &with(&layers, apply), &scopes);
        self.steps.extend(rest);
        block
    }

    fn add(
        &mut self,
        items: &[TaskItem],
        outer: &Inherited,
        layers: &TaskVarLayers,
        scopes: &[BlockScope],
    ) {
        for item in items {
            match item {
                TaskItem::Task(task) => self.add_task(task, outer, layers, scopes),
                TaskItem::Block(block) => {
                    let number = self.rescues.len();
                    self.rescues.push(!block.rescue.is_empty());
                    let inherited = outer.merged_with(&block.inherited);
                    let mut layers = with(layers, &block.inherited);
                    if let Some(role) = &block.role {
                        layers.defaults.push(Arc::clone(&role.defaults));
                        layers.roles.push(Arc::clone(&role.vars));
                    }
                    if !block.params.is_empty() {
                        layers.params.push(Arc::new(layer(&block.params)));
                    }
                    for (section, items) in [
                        (BlockSection::Body, &block.body),
                        (BlockSection::Rescue, &block.rescue),
                        (BlockSection::Always, &block.always),
                    ] {
                        let mut inner = scopes.to_vec();
                        inner.push(BlockScope { block: number, section });
                        self.add(items, &inherited, &layers, &inner);
                    }
                }
            }
        }
    }

    fn add_task(
        &mut self,
        task: &Task,
        outer: &Inherited,
        layers: &TaskVarLayers,
        scopes: &[BlockScope],
    ) {
        let step = Arc::new(TaskStep {
            inherited: outer.merged_with(&task.inherited),
            layers: with(layers, &task.inherited),
            names: OnceLock::new(),
            task: task.clone(),
            outer_keywords: task.later.is_some().then(|| Box::new(outer.clone())),
            scopes: scopes.to_vec(),
        });
        self.steps.push(ProgramStep::Task(Arc::clone(&step)));
        if self.ahead
            && let Some(include) = &task.later
            && let Some(Ok(included)) = &include.ahead
        {
            let tags = [outer.tags.as_slice(), &include.apply.tags].concat();
            let inherited = Inherited { tags, ..step.inherited.clone() };
            self.add(&included.items, &inherited, &step.layers, scopes);
        }
    }
}

/// Returns `layers` extended with the variables of an inner block or task.
fn with(layers: &TaskVarLayers, inner: &Inherited) -> TaskVarLayers {
    let mut layers = layers.clone();
    if !inner.vars.is_empty() {
        layers.own.push(Arc::new(layer(&inner.vars)));
    }
    layers
}

/// The failure state of one host, which determines its path through a [`PlayProgram`].
#[derive(Clone, Debug, Default)]
pub struct HostFlow {
    entered: BTreeSet<usize>,
    /// The directories of roles that ended early.
    ended_roles: BTreeSet<String>,
    body_failed: BTreeSet<usize>,
    rescue_failed: BTreeSet<usize>,
    always_failed: BTreeSet<usize>,
    has_failed: bool,
}

/// The outcome of a task failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureOutcome {
    /// A block's `rescue` handles the failure, and the host continues there.
    Rescued,
    /// The failure is not rescued: the host has failed and runs only `always` sections.
    Nobody,
}

impl HostFlow {
    /// Marks the host as running the included `block`.
    pub fn enter(&mut self, block: usize) {
        self.entered.insert(block);
    }

    /// Ends the role of `step` for the host.
    pub fn end_role(&mut self, step: &TaskStep) {
        self.ended_roles.extend(step.role().map(|role| role.path.clone()));
    }

    /// Returns whether the host has failed permanently.
    pub fn is_dead(&self) -> bool {
        self.has_failed
    }

    /// Removes the host without running any `always` section, as after a lost connection.
    pub fn leave(&mut self) {
        self.has_failed = true;
        self.body_failed.clear();
        self.rescue_failed.clear();
    }

    /// Records that the task of `step` failed on this host.
    pub fn fail(&mut self, program: &PlayProgram, step: &TaskStep) -> FailureOutcome {
        for scope in step.scopes.iter().rev() {
            match scope.section {
                BlockSection::Body => {
                    self.body_failed.insert(scope.block);
                    if program.rescues.get(scope.block).copied().unwrap_or(false) {
                        return FailureOutcome::Rescued;
                    }
                }
                BlockSection::Rescue => {
                    self.rescue_failed.insert(scope.block);
                }
                BlockSection::Always => {
                    self.always_failed.insert(scope.block);
                }
                BlockSection::Included => {}
            }
        }
        self.has_failed = true;
        FailureOutcome::Nobody
    }

    /// Returns whether this host runs the task of `step`.
    pub fn runs(&self, step: &TaskStep) -> bool {
        if step.role().is_some_and(|role| self.ended_roles.contains(&role.path)) {
            return false;
        }
        // The `always` of a failed block runs regardless of the state of the enclosing blocks.
        let pending_always = step.scopes.iter().rposition(|scope| {
            scope.section == BlockSection::Always && self.body_failed.contains(&scope.block)
        });
        let scopes = match pending_always {
            Some(start) => step.scopes.get(start..).unwrap_or_default(),
            None if self.has_failed => return false,
            None => &step.scopes,
        };
        scopes.iter().all(|scope| match scope.section {
            BlockSection::Body => !self.body_failed.contains(&scope.block),
            BlockSection::Rescue => {
                self.body_failed.contains(&scope.block)
                    && !self.rescue_failed.contains(&scope.block)
            }
            BlockSection::Always => !self.always_failed.contains(&scope.block),
            BlockSection::Included => self.entered.contains(&scope.block),
        })
    }
}
