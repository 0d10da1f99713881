//! What a playbook is made of.

use std::sync::Arc;

use serde_json::{Map, Value as Json};

use super::inherited::Inherited;
use super::place::{Place, Role};
use super::uses::ModuleDefaults;
use crate::modules::Spec;
use k3sup_rs_core::yaml::{Mark, Node};

/// Seconds between tries: Ansible's default.
const DELAY_SECONDS_DEFAULT: u32 = 5;

/// A playbook: plays in order.
#[derive(Clone, Debug)]
pub struct Playbook {
    /// The file's name, as the person gave it.
    pub file: String,
    /// The plays.
    pub plays: Vec<Play>,
}

/// A text from the playbook, with its place; it may hold a template or be an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// As written.
    pub text: String,
    /// Where.
    pub mark: Mark,
}

/// A keyword's value, or a template that gives it when it is needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting<T> {
    /// The value.
    Is(T),
    /// The template.
    Asked(Text),
}

impl<T: Copy> Setting<T> {
    /// The value, if it is known without variables.
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Is(value) => Some(*value),
            Self::Asked(_) => None,
        }
    }
}

/// Tasks for a set of hosts.
#[derive(Clone, Debug)]
pub struct Play {
    /// Where it begins.
    pub mark: Mark,
    /// Its name; the host pattern when it has none.
    pub name: String,
    /// Pattern of hosts, for example `servers:!server1`.
    pub hosts: Text,
    /// In which order the hosts come.
    pub order: Order,
    /// Sizes of the waves, each a number or a percentage of the play's hosts; the last one counts
    /// for all that follow. Empty: one wave.
    pub serial: Vec<Setting<WaveSize>>,
    /// More failed hosts than this in a wave end the run for all, in percent.
    pub max_fail_percentage: Option<Setting<f64>>,
    /// Whether facts are read; what is not said is up to the run.
    pub gather_facts: Option<Setting<bool>>,
    /// Handlers run on hosts that failed, too.
    pub force_handlers: bool,
    /// Hosts need not wait for each other.
    pub free: bool,
    /// Variables, below those of `vars_files`.
    pub vars: Map<String, Json>,
    /// Files with variables, each the first that is there of several.
    pub vars_files: Vec<Vec<Text>>,
    /// Variables that a person is asked for.
    pub prompts: Vec<Prompt>,
    /// What the tasks inherit.
    pub inherited: Inherited,
    /// `pre_tasks`, roles with `tasks`, and `post_tasks`, one after another; handlers run after each.
    pub sections: [Vec<Item>; 3],
    /// Handlers, those of roles first.
    pub handlers: Vec<Item>,
    /// Roles whose variables the whole play knows.
    pub roles: Vec<Arc<Role>>,
    /// Where the playbook is.
    pub place: Arc<Place>,
}

/// A variable of `vars_prompt`.
#[derive(Clone, Debug)]
pub struct Prompt {
    /// Where it is written.
    pub mark: Mark,
    /// Its name.
    pub name: String,
    /// What is asked; the name when nothing is said.
    pub question: Option<String>,
    /// Its value when nobody gives one.
    pub default: Option<Json>,
    /// What is typed is not shown.
    pub private: bool,
    /// It is asked for twice.
    pub confirm: bool,
    /// How it is hashed, as `/etc/shadow` has it: the method and the salt.
    pub encrypt: Option<(String, Option<String>)>,
    /// It is no template, whatever it looks like.
    pub is_unsafe: bool,
}

/// The order of a play's hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// That of the inventory.
    #[default]
    Inventory,
    /// The last one first.
    ReverseInventory,
    /// By name.
    Sorted,
    /// By name, the last one first.
    ReverseSorted,
    /// Any.
    Shuffle,
    /// For servers that are stopped one after another: decided anew before each wave from how the
    /// cluster is then; see [`k3sup_rs_cluster::rolling::order`].
    Rolling,
}

/// Size of a wave.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WaveSize {
    /// So many hosts.
    Hosts(usize),
    /// So many percent of the play's hosts, at least one host.
    Percent(f64),
}

/// A task, a block, or what becomes tasks when it is reached.
#[derive(Clone, Debug)]
pub enum Item {
    /// One task.
    Task(Box<Task>),
    /// Several with `rescue` and `always`; an imported file or role is one, too.
    Block(Box<Block>),
}

/// Tasks that share keywords and fail together.
#[derive(Clone, Debug)]
pub struct Block {
    /// Where it begins.
    pub mark: Mark,
    /// What its tasks inherit.
    pub inherited: Inherited,
    /// The role that they belong to, where that begins.
    pub role: Option<Arc<Role>>,
    /// Parameters of a role: they win over facts.
    pub params: Map<String, Json>,
    /// The tasks.
    pub body: Vec<Item>,
    /// Run when one of the body failed; then the host has not failed.
    pub rescue: Vec<Item>,
    /// Run in any case.
    pub always: Vec<Item>,
}

impl Block {
    /// A block of `body` with nothing else.
    pub(super) fn of(mark: Mark, inherited: Inherited, body: Vec<Item>) -> Self {
        Self {
            mark,
            inherited,
            role: None,
            params: Map::new(),
            body,
            rescue: Vec::new(),
            always: Vec::new(),
        }
    }
}

/// One use of a module.
#[derive(Clone, Debug)]
pub struct Task {
    /// Where it begins.
    pub mark: Mark,
    /// Its name (may hold a template); the module's when it has none.
    pub name: String,
    /// The module.
    pub module: &'static Spec,
    /// Its arguments, templates not yet rendered.
    pub args: Map<String, Json>,
    /// A template that gives more arguments; those of [`Self::args`] win.
    pub more_args: Option<Text>,
    /// Keywords that blocks and plays have, too.
    pub inherited: Inherited,
    /// Variable for the result.
    pub register: Option<String>,
    /// Repeat for each item.
    pub loop_: Option<Loop>,
    /// Handlers to run when it changed something.
    pub notify: Vec<String>,
    /// Other names a handler answers to.
    pub listen: Vec<String>,
    /// Tries after the first when `until` is not yet true or the module failed.
    pub retries: Option<Setting<u32>>,
    /// Seconds between tries.
    pub delay: Setting<u32>,
    /// All must be true of the result, else it is tried again.
    pub until: Vec<Text>,
    /// When given, says whether something changed.
    pub changed_when: Option<Vec<Text>>,
    /// When given, says whether it failed.
    pub failed_when: Option<Vec<Text>>,
    /// Seconds after which it is given up while the run goes on (`async`), and how often it is asked
    /// (`poll`); 0 is never.
    pub background: Option<(Setting<u32>, Setting<u32>)>,
    /// Where it is written.
    pub place: Arc<Place>,
    /// It stands for tasks that are known when it is reached.
    pub later: Option<Arc<Later>>,
}

impl Task {
    /// A task without keywords of its own.
    pub(super) fn plain(
        mark: Mark,
        name: String,
        module: &'static Spec,
        args: Map<String, Json>,
        inherited: Inherited,
        place: Arc<Place>,
    ) -> Self {
        Self {
            mark,
            name,
            module,
            args,
            more_args: None,
            inherited,
            register: None,
            loop_: None,
            notify: Vec::new(),
            listen: Vec::new(),
            retries: None,
            delay: Setting::Is(DELAY_SECONDS_DEFAULT),
            until: Vec::new(),
            changed_when: None,
            failed_when: None,
            background: None,
            place,
            later: None,
        }
    }
}

/// Tasks that are read or chosen when a host comes to them.
#[derive(Clone, Debug)]
pub struct Later {
    /// What it takes them from.
    pub from: From,
    /// What they inherit (`apply`).
    pub apply: Inherited,
    /// What can be read before, because its name has no template; what is wrong with it counts only
    /// for who comes here.
    pub ahead: Option<Result<Opened, String>>,
    /// What was said around it for all tasks of a module.
    pub(super) module_defaults: Vec<ModuleDefaults>,
    /// Collections whose roles can be named without the collection.
    pub(super) collections: Vec<String>,
}

/// Where tasks come from that are known later.
#[derive(Clone, Debug, PartialEq)]
pub enum From {
    /// A file of tasks.
    Tasks,
    /// A role.
    Role,
    /// The task itself, whose module's name is a template.
    Module(Box<Node>),
}

/// What was read for a [`Later`].
#[derive(Clone, Debug, Default)]
pub struct Opened {
    /// The tasks.
    pub items: Vec<Item>,
    /// Handlers that come with them.
    pub handlers: Vec<Item>,
    /// Roles whose variables the play knows from now on.
    pub roles: Vec<Arc<Role>>,
    /// Roles that others need and a play runs once, with what they were given.
    pub once: Vec<String>,
}

/// The items of a task.
#[derive(Clone, Debug)]
pub struct Loop {
    /// A list, or a template that gives one; for a lookup its terms.
    pub items: Json,
    /// What makes the list: the word behind `with_`; `loop` takes it as it is.
    pub with: Option<String>,
    /// Name of the item's variable.
    pub variable: String,
    /// Name of the variable with its number from 0.
    pub index_variable: Option<String>,
    /// What the report shows instead of the item.
    pub label: Option<Text>,
    /// `ansible_loop` is wanted.
    pub extended: bool,
    /// Seconds between two items.
    pub pause: Option<Setting<u32>>,
    /// The loop ends after an item for which they are true.
    pub break_when: Vec<Text>,
}
