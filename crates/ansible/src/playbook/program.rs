//! Flattens a play into a list of steps and tracks which steps a host runs after a failure.
//!
//! Blocks are represented as scopes on each step, so that all hosts can execute one list in
//! lockstep.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use super::inherited::Inherited;
use super::place::{Layer, Role};
use super::role_files::layer;
use super::types::{From, Item, Opened, Play, Task};

/// A play's tasks in the order in which they run.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// The steps.
    pub steps: Vec<Step>,
    /// For each block, whether it has a `rescue`.
    rescues: Vec<bool>,
    /// Whether included tasks are also listed, where they are known in advance.
    ahead: bool,
}

/// One entry of a [`Program`].
#[derive(Clone, Debug)]
pub enum Step {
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
    pub layers: Layers,
    /// The variables that describe the task's location, computed on first use.
    pub names: OnceLock<Arc<Layer>>,
    /// For an include, the inherited keywords without its own, which apply only to the include
    /// itself.
    around: Option<Box<Inherited>>,
    /// The enclosing blocks, outermost first.
    scopes: Vec<Scope>,
}

/// The variables of a task, grouped by precedence. Within a list, later layers take precedence.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// The defaults of the enclosing roles. Inventory variables override them.
    pub defaults: Vec<Arc<Layer>>,
    /// The variables of the enclosing roles. They override play variables.
    pub roles: Vec<Arc<Layer>>,
    /// The variables of the blocks and the task.
    pub own: Vec<Arc<Layer>>,
    /// The parameters of roles and includes. They override facts.
    pub params: Vec<Arc<Layer>>,
}

#[derive(Clone, Copy, Debug)]
struct Scope {
    block: usize,
    section: Section,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Section {
    Body,
    Rescue,
    Always,
    /// Included tasks, which run only on hosts that entered the include.
    Included,
}

impl TaskStep {
    /// Returns the role that the task belongs to.
    pub fn role(&self) -> Option<&Arc<Role>> {
        self.task.place.role.as_ref()
    }

    /// Returns `name` prefixed with the role name, as Ansible shows it.
    pub fn full_name(&self, name: &str) -> String {
        self.role().map_or_else(|| name.to_owned(), |role| format!("{} : {name}", role.name))
    }

    /// Returns whether this handler is named `name`, with or without its role prefix.
    pub fn is_called(&self, name: &str) -> bool {
        let own = &self.task.name;
        let with =
            |role: &str| name.strip_prefix(role).is_some_and(|rest| rest == format!(" : {own}"));
        own == name || self.role().is_some_and(|role| with(&role.name) || with(&role.full_name))
    }

    /// Returns whether this handler runs when `name` is notified.
    pub fn answers(&self, name: &str) -> bool {
        self.is_called(name) || self.task.listen.iter().any(|topic| topic == name)
    }
}

impl Program {
    /// Returns the steps of all sections of `play`.
    pub fn of(play: &Play) -> Self {
        Self::default().with(play)
    }

    /// Returns all steps that `play` may run, as far as they are known. Included tasks follow their
    /// include.
    pub fn ahead(play: &Play) -> Self {
        Self { ahead: true, ..Self::default() }.with(play)
    }

    fn with(mut self, play: &Play) -> Self {
        for section in &play.sections {
            self.add(section, &play.inherited, &Layers::default(), &[]);
            if !section.is_empty() {
                self.steps.push(Step::Flush);
            }
        }
        self
    }

    /// Returns the handlers as steps that inherit from `play`.
    pub fn handlers(play: &Play, items: &[Item]) -> Self {
        let mut program = Self::default();
        // Handlers run regardless of the tags selected for the run.
        let inherited = Inherited { tags: Vec::new(), ..play.inherited.clone() };
        program.add(items, &inherited, &Layers::default(), &[]);
        program
    }

    /// Returns the handler names in `notified`. It is split at commas unless a handler matches the
    /// whole string.
    pub fn names_in<'a>(&self, notified: &'a str) -> Vec<&'a str> {
        if !notified.contains(',') || self.tasks().any(|handler| handler.answers(notified)) {
            return vec![notified];
        }
        notified.split(',').map(str::trim).filter(|name| !name.is_empty()).collect()
    }

    /// Returns the handlers with their indexes in Ansible's lookup order: the most recently added
    /// list first, and each list from its start.
    pub fn by_precedence(&self) -> Vec<(usize, &Arc<TaskStep>)> {
        let steps = self.steps.iter().enumerate();
        let tasks: Vec<(usize, &Arc<TaskStep>)> = steps
            .filter_map(|(place, step)| match step {
                Step::Task(task) => Some((place, task)),
                Step::Flush => None,
            })
            .collect();
        let list = |step: &TaskStep| step.scopes.last().map(|scope| scope.block);
        let lists = tasks.chunk_by(|(_, one), (_, next)| list(one) == list(next));
        let mut lists: Vec<_> = lists.collect();
        lists.reverse();
        lists.concat()
    }

    /// Returns a copy of this program that contains only `step`.
    pub fn only(&self, step: &Arc<TaskStep>) -> Self {
        Self { steps: vec![Step::Task(Arc::clone(step))], ..self.clone() }
    }

    /// Returns all tasks, without the flush steps.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<TaskStep>> {
        self.steps.iter().filter_map(|step| match step {
            Step::Task(task) => Some(task),
            Step::Flush => None,
        })
    }

    /// Inserts the tasks that `step` includes at index `at`, with `params`. Returns the number of
    /// the new block, which hosts must enter.
    pub fn include(&mut self, at: usize, step: &TaskStep, opened: &Opened, params: Layer) -> usize {
        let block = self.rescues.len();
        self.rescues.push(false);
        let mut scopes = step.scopes.clone();
        scopes.push(Scope { block, section: Section::Included });
        let mut layers = step.layers.clone();
        let Some(later) = &step.task.later else { return block };
        // The include's own variables become parameters of the included tasks.
        let own = if step.task.inherited.vars.is_empty() { None } else { layers.own.pop() };
        layers.params.extend(own.filter(|_| !matches!(later.from, From::Module(_))));
        layers.params.push(Arc::new(params));
        let apply = &later.apply;
        let outer = step.around.as_deref().cloned().unwrap_or_default().under(apply);
        let rest = self.steps.split_off(at.min(self.steps.len()));
        self.add(&opened.items, &outer, &with(&layers, apply), &scopes);
        self.steps.extend(rest);
        block
    }

    fn add(&mut self, items: &[Item], outer: &Inherited, layers: &Layers, scopes: &[Scope]) {
        for item in items {
            match item {
                Item::Task(task) => self.add_task(task, outer, layers, scopes),
                Item::Block(block) => {
                    let number = self.rescues.len();
                    self.rescues.push(!block.rescue.is_empty());
                    let inherited = outer.under(&block.inherited);
                    let mut layers = with(layers, &block.inherited);
                    if let Some(role) = &block.role {
                        layers.defaults.push(Arc::clone(&role.defaults));
                        layers.roles.push(Arc::clone(&role.vars));
                    }
                    if !block.params.is_empty() {
                        layers.params.push(Arc::new(layer(&block.params)));
                    }
                    for (section, items) in [
                        (Section::Body, &block.body),
                        (Section::Rescue, &block.rescue),
                        (Section::Always, &block.always),
                    ] {
                        let mut inner = scopes.to_vec();
                        inner.push(Scope { block: number, section });
                        self.add(items, &inherited, &layers, &inner);
                    }
                }
            }
        }
    }

    fn add_task(&mut self, task: &Task, outer: &Inherited, layers: &Layers, scopes: &[Scope]) {
        let step = Arc::new(TaskStep {
            inherited: outer.under(&task.inherited),
            layers: with(layers, &task.inherited),
            names: OnceLock::new(),
            task: task.clone(),
            around: task.later.is_some().then(|| Box::new(outer.clone())),
            scopes: scopes.to_vec(),
        });
        self.steps.push(Step::Task(Arc::clone(&step)));
        if self.ahead
            && let Some(later) = &task.later
            && let Some(Ok(opened)) = &later.ahead
        {
            let tags = [outer.tags.as_slice(), &later.apply.tags].concat();
            let inherited = Inherited { tags, ..step.inherited.clone() };
            self.add(&opened.items, &inherited, &step.layers, scopes);
        }
    }
}

/// Returns `layers` extended with the variables of an inner block or task.
fn with(layers: &Layers, inner: &Inherited) -> Layers {
    let mut layers = layers.clone();
    if !inner.vars.is_empty() {
        layers.own.push(Arc::new(layer(&inner.vars)));
    }
    layers
}

/// The failure state of one host, which determines its path through a [`Program`].
#[derive(Clone, Debug, Default)]
pub struct Flow {
    entered: BTreeSet<usize>,
    /// The directories of roles that ended early.
    ended_roles: BTreeSet<String>,
    body_failed: BTreeSet<usize>,
    rescue_failed: BTreeSet<usize>,
    always_failed: BTreeSet<usize>,
    dead: bool,
}

/// The outcome of a task failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caught {
    /// A block's `rescue` handles the failure, and the host continues there.
    Rescued,
    /// The failure is not rescued: the host has failed and runs only `always` sections.
    Nobody,
}

impl Flow {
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
        self.dead
    }

    /// Removes the host without running any `always` section, as after a lost connection.
    pub fn leave(&mut self) {
        self.dead = true;
        self.body_failed.clear();
        self.rescue_failed.clear();
    }

    /// Records that the task of `step` failed on this host.
    pub fn fail(&mut self, program: &Program, step: &TaskStep) -> Caught {
        for scope in step.scopes.iter().rev() {
            match scope.section {
                Section::Body => {
                    self.body_failed.insert(scope.block);
                    if program.rescues.get(scope.block).copied().unwrap_or(false) {
                        return Caught::Rescued;
                    }
                }
                Section::Rescue => {
                    self.rescue_failed.insert(scope.block);
                }
                Section::Always => {
                    self.always_failed.insert(scope.block);
                }
                Section::Included => {}
            }
        }
        self.dead = true;
        Caught::Nobody
    }

    /// Returns whether this host runs the task of `step`.
    pub fn runs(&self, step: &TaskStep) -> bool {
        if step.role().is_some_and(|role| self.ended_roles.contains(&role.path)) {
            return false;
        }
        // The `always` of a failed block runs regardless of the state of the enclosing blocks.
        let owed = step.scopes.iter().rposition(|scope| {
            scope.section == Section::Always && self.body_failed.contains(&scope.block)
        });
        let scopes = match owed {
            Some(start) => step.scopes.get(start..).unwrap_or_default(),
            None if self.dead => return false,
            None => &step.scopes,
        };
        scopes.iter().all(|scope| match scope.section {
            Section::Body => !self.body_failed.contains(&scope.block),
            Section::Rescue => {
                self.body_failed.contains(&scope.block)
                    && !self.rescue_failed.contains(&scope.block)
            }
            Section::Always => !self.always_failed.contains(&scope.block),
            Section::Included => self.entered.contains(&scope.block),
        })
    }
}
