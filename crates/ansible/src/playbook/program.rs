//! A play as a flat list of steps, and which of them a host runs after a failure.
//!
//! Blocks are kept as scopes of a step, so that all hosts can walk one list in step.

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
    /// What is included is there, too, as far as it is known.
    ahead: bool,
}

/// One entry of a [`Program`].
#[derive(Clone, Debug)]
pub enum Step {
    /// A task.
    Task(Arc<TaskStep>),
    /// The end of a section of the play: handlers that were notified run here.
    Flush,
}

/// A task with all that it inherits and the blocks it is in.
#[derive(Clone, Debug)]
pub struct TaskStep {
    /// The task.
    pub task: Task,
    /// The task's keywords and those of the play and blocks around it.
    pub inherited: Inherited,
    /// Its variables, beside those of play and host.
    pub layers: Layers,
    /// What it knows of where it is written, once somebody has found that out.
    pub names: OnceLock<Arc<Layer>>,
    /// What is around an include, without its own keywords: those are for itself.
    around: Option<Box<Inherited>>,
    /// Blocks around it, the outermost first.
    scopes: Vec<Scope>,
}

/// Variables of a task by what they win over; a later one of a list wins.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// Defaults of the roles around it: below the inventory's variables.
    pub defaults: Vec<Arc<Layer>>,
    /// Variables of these roles: above the play's.
    pub roles: Vec<Arc<Layer>>,
    /// Those of blocks and the task.
    pub own: Vec<Arc<Layer>>,
    /// Parameters of roles and includes: above facts.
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
    /// What a task includes: for hosts that entered it.
    Included,
}

impl TaskStep {
    /// The role that it belongs to.
    pub fn role(&self) -> Option<&Arc<Role>> {
        self.task.place.role.as_ref()
    }

    /// Its name with that of its role, as Ansible shows it.
    pub fn full_name(&self, name: &str) -> String {
        self.role().map_or_else(|| name.to_owned(), |role| format!("{} : {name}", role.name))
    }

    /// Whether this handler has the name `name`, with its role's or without.
    pub fn is_called(&self, name: &str) -> bool {
        let own = &self.task.name;
        let with =
            |role: &str| name.strip_prefix(role).is_some_and(|rest| rest == format!(" : {own}"));
        own == name || self.role().is_some_and(|role| with(&role.name) || with(&role.full_name))
    }

    /// Whether this handler runs when `name` is notified.
    pub fn answers(&self, name: &str) -> bool {
        self.is_called(name) || self.task.listen.iter().any(|topic| topic == name)
    }
}

impl Program {
    /// The steps of all sections of `play`.
    pub fn of(play: &Play) -> Self {
        Self::default().with(play)
    }

    /// All that `play` may run, as far as it is known: what is included stands behind its task.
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

    /// Handlers as steps, each with what it inherits from `play`.
    pub fn handlers(play: &Play, items: &[Item]) -> Self {
        let mut program = Self::default();
        // A handler runs whatever tags the run was begun with.
        let inherited = Inherited { tags: Vec::new(), ..play.inherited.clone() };
        program.add(items, &inherited, &Layers::default(), &[]);
        program
    }

    /// The names that `notified` stands for: itself, or several with commas between them where no
    /// handler is called like the whole.
    pub fn names_in<'a>(&self, notified: &'a str) -> Vec<&'a str> {
        if !notified.contains(',') || self.tasks().any(|handler| handler.answers(notified)) {
            return vec![notified];
        }
        notified.split(',').map(str::trim).filter(|name| !name.is_empty()).collect()
    }

    /// Handlers with their places, in the order in which a name is looked for, as Ansible does: the list
    /// that came last comes first, and each list begins at its beginning.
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

    /// A program of one step of this one.
    pub fn only(&self, step: &Arc<TaskStep>) -> Self {
        Self { steps: vec![Step::Task(Arc::clone(step))], ..self.clone() }
    }

    /// All tasks, without the flushes.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<TaskStep>> {
        self.steps.iter().filter_map(|step| match step {
            Step::Task(task) => Some(task),
            Step::Flush => None,
        })
    }

    /// Puts what `step` includes behind place `at`, with `params` for it. Gives the block's number:
    /// hosts must enter it.
    pub fn include(&mut self, at: usize, step: &TaskStep, opened: &Opened, params: Layer) -> usize {
        let block = self.rescues.len();
        self.rescues.push(false);
        let mut scopes = step.scopes.clone();
        scopes.push(Scope { block, section: Section::Included });
        let mut layers = step.layers.clone();
        let Some(later) = &step.task.later else { return block };
        // The include's own variables are parameters of what it includes.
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

/// `layers` with the variables of a block or task inside.
fn with(layers: &Layers, inner: &Inherited) -> Layers {
    let mut layers = layers.clone();
    if !inner.vars.is_empty() {
        layers.own.push(Arc::new(layer(&inner.vars)));
    }
    layers
}

/// What failures mean for one host's way through a [`Program`].
#[derive(Clone, Debug, Default)]
pub struct Flow {
    entered: BTreeSet<usize>,
    /// Directories of roles that ended early.
    ended_roles: BTreeSet<String>,
    body_failed: BTreeSet<usize>,
    rescue_failed: BTreeSet<usize>,
    always_failed: BTreeSet<usize>,
    dead: bool,
}

/// Who takes care of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caught {
    /// A block's `rescue` does; the host goes on there.
    Rescued,
    /// Nobody: the host has failed, and only `always` sections are left for it.
    Nobody,
}

impl Flow {
    /// The host runs what was included as `block`.
    pub fn enter(&mut self, block: usize) {
        self.entered.insert(block);
    }

    /// The host is done with the role of `step`.
    pub fn end_role(&mut self, step: &TaskStep) {
        self.ended_roles.extend(step.role().map(|role| role.path.clone()));
    }

    /// The host has failed for good.
    pub fn is_dead(&self) -> bool {
        self.dead
    }

    /// The host leaves without running any `always`, as after a lost connection.
    pub fn leave(&mut self) {
        self.dead = true;
        self.body_failed.clear();
        self.rescue_failed.clear();
    }

    /// Notes that the task of `step` failed on this host.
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

    /// Whether this host runs the task of `step`.
    pub fn runs(&self, step: &TaskStep) -> bool {
        if step.role().is_some_and(|role| self.ended_roles.contains(&role.path)) {
            return false;
        }
        // An `always` of a block that failed runs whatever became of the blocks around it.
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
