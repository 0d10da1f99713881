//! The types that make up a parsed playbook.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Node, SourceDiagnostic, SourcePosition};
use serde_json::{Map, Value as Json};

use super::inherited::Inherited;
use super::invocation::ModuleDefaults;
use super::location::{PlaybookRole, TaskLocation};
use super::scope::ParseScope;
use crate::modules::ModuleSpec;

/// The delay between retries, in seconds (Ansible's default).
const DELAY_SECONDS_DEFAULT: u32 = 5;

/// A playbook: plays in order.
#[derive(Clone, Debug)]
pub struct Playbook {
    /// The file name as given by the user.
    pub file: String,
    /// The plays.
    pub plays: Vec<Play>,
}

/// A string from the playbook with its source position. It may be a template or an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpannedText {
    /// The string as written.
    pub text: String,
    /// The source position.
    pub mark: SourcePosition,
}

/// A keyword's value, or a template that is evaluated when the value is needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting<T> {
    /// A literal value.
    Is(T),
    /// A template.
    Asked(SpannedText),
}

impl<T: Copy> Setting<T> {
    /// Returns the value if it is a literal.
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
    /// The source position.
    pub mark: SourcePosition,
    /// The name, which defaults to the host pattern.
    pub name: String,
    /// The host pattern, for example `servers:!server1`.
    pub hosts: SpannedText,
    /// The order of the hosts.
    pub order: HostOrder,
    /// The batch sizes, each a number or a percentage of the play's hosts. The last size repeats.
    /// Empty means a single batch.
    pub serial: Vec<Setting<WaveSize>>,
    /// The percentage of failed hosts in a batch above which the run ends for all hosts.
    pub max_fail_percentage: Option<Setting<f64>>,
    /// Whether to gather facts. If unset, the runner decides.
    pub gather_facts: Option<Setting<bool>>,
    /// Whether handlers also run on failed hosts.
    pub force_handlers: bool,
    /// Whether hosts proceed without waiting for each other.
    pub free: bool,
    /// The play's variables. `vars_files` overrides them.
    pub vars: Map<String, Json>,
    /// The variable files. Each entry lists alternatives, of which the first existing file is used.
    pub vars_files: Vec<Vec<SpannedText>>,
    /// The variables that the user is prompted for.
    pub prompts: Vec<VarsPrompt>,
    /// The keywords that the tasks inherit.
    pub inherited: Inherited,
    /// The sections in order: `pre_tasks`, roles and `tasks`, and `post_tasks`. Handlers run after
    /// each.
    pub sections: [Vec<TaskItem>; 3],
    /// The handlers, starting with those of roles.
    pub handlers: Vec<TaskItem>,
    /// The roles that the play lists or imports, without their dependencies.
    pub roles: Vec<Arc<PlaybookRole>>,
    /// The location of the playbook.
    pub place: Arc<TaskLocation>,
    /// The keywords that are resolved when the play starts.
    pub keywords: PlayKeywords,
    /// The task that gathers facts with `gather_subset`, `gather_timeout` or `fact_path`.
    pub setup: Option<TaskItem>,
    /// The input that is valid but has no effect.
    pub warnings: Vec<SourceDiagnostic>,
}

/// The keywords of a play as written. Each may be a template, and the configuration applies to
/// those that are unset.
#[derive(Clone, Debug, Default)]
pub struct PlayKeywords {
    /// `strategy`.
    pub strategy: Option<SpannedText>,
    /// `order`.
    pub order: Option<SpannedText>,
    /// `force_handlers`.
    pub force_handlers: Option<Setting<bool>>,
}

/// A variable of `vars_prompt`.
#[derive(Clone, Debug)]
pub struct VarsPrompt {
    /// The source position.
    pub mark: SourcePosition,
    /// The variable name.
    pub name: String,
    /// The prompt text, which defaults to the name.
    pub question: Option<String>,
    /// The value used if the user enters none.
    pub default: Option<Json>,
    /// Whether the input is hidden.
    pub private: bool,
    /// Whether the input must be entered twice.
    pub confirm: bool,
    /// The method and salt for hashing the value in the `/etc/shadow` format.
    pub encrypt: Option<(String, Option<String>)>,
    /// Whether the value is never treated as a template.
    pub is_unsafe: bool,
    /// The length of the random salt, if no salt is given.
    pub salt_size: Option<Setting<u32>>,
}

/// The order of a play's hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostOrder {
    /// Inventory order.
    #[default]
    Inventory,
    /// Reverse inventory order.
    ReverseInventory,
    /// Sorted by name.
    Sorted,
    /// Sorted by name, in reverse.
    ReverseSorted,
    /// Random order.
    Shuffle,
    /// The order for stopping servers one at a time, recomputed from the cluster's state before
    /// each batch: broken servers first, and the leader last.
    Rolling,
}

/// The size of a `serial` batch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WaveSize {
    /// A number of hosts.
    Hosts(usize),
    /// A percentage of the play's hosts, but at least one host.
    Percent(f64),
}

/// An entry of a task list: a task (possibly an include) or a block.
#[derive(Clone, Debug)]
pub enum TaskItem {
    /// One task.
    Task(Box<Task>),
    /// A group of tasks with `rescue` and `always`. An imported file or role is also a block.
    Block(Box<Block>),
}

/// Tasks that share keywords and fail together.
#[derive(Clone, Debug)]
pub struct Block {
    /// The source position.
    pub mark: SourcePosition,
    /// The keywords that the tasks inherit.
    pub inherited: Inherited,
    /// The role, if this is the outermost block of one.
    pub role: Option<Arc<PlaybookRole>>,
    /// The role's parameters, which override facts.
    pub params: Map<String, Json>,
    /// The tasks.
    pub body: Vec<TaskItem>,
    /// The tasks that run if a task of the body fails. The host then does not count as failed.
    pub rescue: Vec<TaskItem>,
    /// The tasks that always run.
    pub always: Vec<TaskItem>,
}

impl Block {
    /// Creates a block that has only a `body`.
    pub(super) fn with_body(
        mark: SourcePosition,
        inherited: Inherited,
        body: Vec<TaskItem>,
    ) -> Self {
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

/// One invocation of a module.
#[derive(Clone, Debug)]
pub struct Task {
    /// The source position.
    pub mark: SourcePosition,
    /// The name, which may be a template. Defaults to the module name.
    pub name: String,
    /// The module.
    pub module: &'static ModuleSpec,
    /// The unrendered arguments.
    pub args: Map<String, Json>,
    /// A template that supplies more arguments. [`Self::args`] takes precedence.
    pub more_args: Option<SpannedText>,
    /// The keywords shared with blocks and plays.
    pub inherited: Inherited,
    /// The variable that receives the result.
    pub register: Option<String>,
    /// The loop, if any.
    pub loop_: Option<Loop>,
    /// The handlers to run if the task changed something.
    pub notify: Vec<String>,
    /// The additional topics that a handler listens to.
    pub listen: Vec<String>,
    /// The number of retries while `until` is false or the module fails.
    pub retries: Option<Setting<u32>>,
    /// The delay between retries, in seconds.
    pub delay: Setting<u32>,
    /// The conditions that the result must meet, or the task is retried.
    pub until: Vec<SpannedText>,
    /// Conditions that override whether the task changed something.
    pub changed_when: Option<Vec<SpannedText>>,
    /// Conditions that override whether the task failed.
    pub failed_when: Option<Vec<SpannedText>>,
    /// The time limit of a background task (`async`) and its polling interval (`poll`), in seconds.
    /// An `async` of 0 runs the task normally, and a `poll` of 0 starts it without waiting for it.
    pub background: Option<(Setting<u32>, Setting<u32>)>,
    /// The location of the task.
    pub place: Arc<TaskLocation>,
    /// The include that this task expands to when it is reached, if any.
    pub later: Option<Arc<DynamicInclude>>,
}

impl Task {
    /// Creates a task with default keywords.
    pub(super) fn plain(
        mark: SourcePosition,
        name: String,
        module: &'static ModuleSpec,
        args: Map<String, Json>,
        inherited: Inherited,
        location: Arc<TaskLocation>,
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
            place: location,
            later: None,
        }
    }
}

/// An include, whose tasks are loaded or selected when a host reaches it.
#[derive(Clone, Debug)]
pub struct DynamicInclude {
    /// The source of the tasks.
    pub from: IncludeSource,
    /// The keywords that the included tasks inherit (`apply`).
    pub apply: Inherited,
    /// The tasks parsed in advance, if the name is not a template. An error affects only the hosts
    /// that reach the include.
    pub ahead: Option<Result<IncludedTasks, String>>,
    /// The `module_defaults` in effect at the include.
    pub(super) module_defaults: Vec<ModuleDefaults>,
    /// The collections whose roles can be referenced without a prefix.
    pub(super) collections: Vec<String>,
    /// The rest of the parser's state at the include.
    pub(super) scope: ParseScope,
    /// Whether an earlier task may have changed the files since they were parsed in advance.
    pub(super) files_may_change: bool,
}

/// The source of the tasks of a dynamic include.
#[derive(Clone, Debug, PartialEq)]
pub enum IncludeSource {
    /// A task file.
    Tasks,
    /// A role.
    Role,
    /// The task itself, whose module name is a template.
    Module(Box<Node>),
}

/// The content loaded for a [`DynamicInclude`].
#[derive(Clone, Debug, Default)]
pub struct IncludedTasks {
    /// The tasks.
    pub items: Vec<TaskItem>,
    /// The handlers that come with the tasks.
    pub handlers: Vec<TaskItem>,
    /// The included and imported roles, without their dependencies.
    pub roles: Vec<Arc<PlaybookRole>>,
    /// The keys of the dependencies that a host runs only once in a play.
    pub once: Vec<String>,
    /// The input that is valid but has no effect.
    pub warnings: Vec<SourceDiagnostic>,
}

/// The loop of a task.
#[derive(Clone, Debug)]
pub struct Loop {
    /// A list, a template that evaluates to one, or the terms of a lookup.
    pub items: Json,
    /// The lookup that produces the list: the name after `with_`. `None` for `loop`.
    pub with: Option<String>,
    /// The name of the item variable.
    pub variable: String,
    /// The name of the 0-based index variable.
    pub index_variable: Option<String>,
    /// The label that the report shows instead of the item.
    pub label: Option<SpannedText>,
    /// Whether `ansible_loop` may be set.
    pub extended: bool,
    /// The value of the `extended` keyword, which may be a template.
    pub extended_if: Option<Setting<bool>>,
    /// Whether `ansible_loop` has `allitems`, which is the default.
    pub extended_allitems: Option<Setting<bool>>,
    /// The pause between items, in seconds.
    pub pause: Option<Setting<u32>>,
    /// The conditions that end the loop after an item.
    pub break_when: Vec<SpannedText>,
}
