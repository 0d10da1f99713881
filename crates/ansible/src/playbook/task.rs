//! Parses a YAML tree into tasks and blocks.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node};
use serde_json::Map;

use super::inherited::Inherited;
use super::invocation::{ModuleDefaults, ModuleInvocation};
use super::keys;
use super::location::{PlaybookRole, TaskLocation};
use super::source::PlaybookSource;
use super::types::{Block, IncludeSource, Setting, Task, TaskItem};
use super::value::{FindingCollector, has_template};

/// The number of retries when `until` is set and `retries` is not (Ansible's default).
const RETRIES_DEFAULT: u32 = 3;

/// The polling interval for a background task, in seconds (Ansible's default).
const POLL_SECONDS_DEFAULT: u32 = 15;

/// Parses tasks, collecting diagnostics and tracking the files being read.
pub(super) struct TaskParser<'a> {
    pub(super) notes: FindingCollector,
    pub(super) source: &'a dyn PlaybookSource,
    /// The location of the current file.
    pub(super) place: Arc<TaskLocation>,
    /// The stack of files and roles being read.
    pub(super) within: Vec<String>,
    /// The default arguments of modules, innermost last.
    pub(super) module_defaults: Vec<ModuleDefaults>,
    /// The collections whose roles can be referenced without a prefix.
    pub(super) collections: Vec<String>,
    /// The handlers of the roles loaded so far.
    pub(super) handlers: Vec<TaskItem>,
    /// The roles whose variables are visible to the whole play.
    pub(super) roles: Vec<Arc<PlaybookRole>>,
    /// The roles that the play has already run, with their parameters.
    pub(super) roles_run: Vec<String>,
    /// Whether the current tasks are conditional and may never be reached.
    pub(super) is_conditional: bool,
}

impl<'a> TaskParser<'a> {
    pub(super) fn new(source: &'a dyn PlaybookSource, location: Arc<TaskLocation>) -> Self {
        Self {
            notes: FindingCollector::default(),
            source,
            place: location,
            within: Vec::new(),
            module_defaults: Vec::new(),
            collections: Vec::new(),
            handlers: Vec::new(),
            roles: Vec::new(),
            roles_run: Vec::new(),
            is_conditional: false,
        }
    }

    /// Parses a list of tasks and blocks.
    pub(super) fn items(&mut self, node: &Node, what: &str) -> Vec<TaskItem> {
        let nodes = self.notes.seq(node, &format!("`{what}`"));
        nodes.iter().filter_map(|node| self.item(node)).collect()
    }

    /// Reports an unknown or unsupported key.
    pub(super) fn refuse(&mut self, entry: &Entry, what: &str, key: &str, known: &[&str]) {
        if let Some((_, instead)) = keys::REFUSED.iter().find(|(name, _)| *name == key) {
            self.notes
                .add(entry.key_mark.finding(format!("`{key}` is not supported")).hint(*instead));
        } else {
            self.notes.unknown_key(entry, what, known.iter().copied());
        }
    }

    pub(super) fn item(&mut self, node: &Node) -> Option<TaskItem> {
        if node.as_map().is_none() {
            let kind = node.kind();
            self.notes.add(node.finding(format!("a task must be a mapping, found {kind}")));
            return None;
        }
        if node.get("block").is_some() {
            return Some(TaskItem::Block(Box::new(self.block(node))));
        }
        let task = self.task(node)?;
        match task.module.name {
            "import_tasks" => self.import_tasks(task),
            "import_role" => self.import_role(task),
            _ => Some(TaskItem::Task(Box::new(task))),
        }
    }

    fn block(&mut self, node: &Node) -> Block {
        let maybe = self.is_conditional;
        self.is_conditional |= node.get("when").is_some();
        let defaults = self.enter_defaults(node);
        let mut block = Block::with_body(node.mark.clone(), Inherited::default(), Vec::new());
        for entry in self.notes.map(node, "a block") {
            match &*entry.key {
                "name" if entry.value.is_null() => {}
                "name" => {
                    self.notes.text("name", &entry.value);
                }
                "block" => block.body = self.items(&entry.value, "block"),
                "rescue" | "always" => {
                    let items = self.items(&entry.value, &entry.key);
                    let rescue = &*entry.key == "rescue";
                    *(if rescue { &mut block.rescue } else { &mut block.always }) = items;
                }
                "notify" => drop(self.notes.names(entry)),
                key if keys::INHERITED.contains(&key) => {
                    self.inherited(&mut block.inherited, entry);
                }
                key => {
                    let known: Vec<_> = [keys::BLOCK, keys::INHERITED].concat();
                    self.refuse(entry, "keyword of a block", key, &known);
                }
            }
        }
        self.module_defaults.truncate(defaults);
        self.is_conditional = maybe;
        block
    }

    /// Pushes the `module_defaults` of `node` and returns the previous stack length.
    pub(super) fn enter_defaults(&mut self, node: &Node) -> usize {
        let before = self.module_defaults.len();
        if let Some(defaults) = node.entry("module_defaults") {
            let defaults = ModuleDefaults::read(&mut self.notes, defaults);
            self.module_defaults.push(defaults);
        }
        before
    }

    fn task(&mut self, node: &Node) -> Option<Task> {
        let entries = self.notes.map(node, "a task");
        let used = self.invocation(node, entries)?;
        let defaults = self.enter_defaults(node);
        let task = self.task_of(node, entries, &used);
        self.module_defaults.truncate(defaults);
        task
    }

    fn task_of(&mut self, node: &Node, entries: &[Entry], used: &ModuleInvocation) -> Option<Task> {
        let module = self.module(used)?;
        let mut task = Task::plain(
            node.mark.clone(),
            module.name.to_owned(),
            module,
            Map::new(),
            Inherited::default(),
            Arc::clone(&self.place),
        );
        for entry in entries.iter().filter(|entry| *entry.key != *used.key) {
            self.task_keyword(&mut task, node, entry);
        }
        if used.local && task.inherited.delegate_to.is_none() {
            let text = "localhost".to_owned();
            task.inherited.delegate_to = Some(super::SpannedText { text, mark: node.mark.clone() });
        }
        if !task.until.is_empty() && task.retries.is_none() {
            task.retries = Some(Setting::Is(RETRIES_DEFAULT));
        }
        if has_template(&used.name) {
            task.args.insert("file".to_owned(), used.name.clone().into());
            task.later = Some(self.later(IncludeSource::Module(Box::new(node.clone())), None));
            return Some(task);
        }
        self.args(&mut task, used, node.entry("args"));
        match module.name {
            "include_tasks" => self.include_tasks(&mut task),
            "include_role" => self.include_role(&mut task),
            _ => {}
        }
        Some(task)
    }

    fn task_keyword(&mut self, task: &mut Task, node: &Node, entry: &Entry) {
        match &*entry.key {
            "name" if entry.value.is_null() => {}
            "name" => task.name = self.notes.text("name", &entry.value).text,
            "register" => task.register = Some(self.notes.name(entry)),
            key if keys::is_loop(key) => {
                if task.loop_.is_some() {
                    self.notes.add(entry.key_mark.finding("a task can have only one loop"));
                }
                task.loop_ = Some(self.loop_(entry, node.get("loop_control")));
            }
            // These are parsed with the module, the loop and `async`. Without a loop,
            // `loop_control` has no effect.
            "loop_control" | "args" | "poll" => {}
            "notify" => task.notify = self.notes.whole_names(entry),
            "listen" => task.listen = self.notes.names(entry),
            "retries" => task.retries = Some(self.notes.count(entry)),
            "delay" => task.delay = self.notes.count(entry),
            "until" => task.until = self.notes.expressions(entry),
            "changed_when" => task.changed_when = self.result_conditions(entry),
            "failed_when" => task.failed_when = self.result_conditions(entry),
            "async" => {
                let poll = node.entry("poll").map(|poll| self.notes.count(poll));
                let poll = poll.unwrap_or(Setting::Is(POLL_SECONDS_DEFAULT));
                task.background = Some((self.notes.count(entry), poll));
            }
            key if keys::INHERITED.contains(&key) => self.inherited(&mut task.inherited, entry),
            key => {
                let mut known: Vec<_> = [keys::TASK, keys::INHERITED].concat();
                known.push("with_items");
                self.refuse(entry, "keyword of a task", key, &known);
            }
        }
    }

    /// Parses conditions on a result. An empty list is the same as no keyword.
    fn result_conditions(&mut self, entry: &Entry) -> Option<Vec<super::SpannedText>> {
        Some(self.notes.expressions(entry)).filter(|texts| !texts.is_empty())
    }

    /// Parses a keyword that plays, blocks and tasks share.
    pub(super) fn inherited(&mut self, into: &mut Inherited, entry: &Entry) {
        let notes = &mut self.notes;
        let text = |notes: &mut FindingCollector| Some(notes.text(&entry.key, &entry.value));
        match &*entry.key {
            "when" => into.when = notes.expressions(entry),
            "vars" => into.vars = notes.vars(entry),
            "environment" => into.environment = notes.environment(entry),
            "tags" => into.tags = notes.names(entry),
            "become" => into.become_ = Some(notes.flag(entry)),
            "become_user" => into.become_user = text(notes),
            "remote_user" => into.remote_user = text(notes),
            "connection" => into.connection = text(notes),
            "ignore_errors" => into.ignore_errors = Some(notes.flag(entry)),
            "ignore_unreachable" => into.ignore_unreachable = Some(notes.flag(entry)),
            "no_log" => into.no_log = Some(notes.flag(entry)),
            "check_mode" => into.check_mode = Some(notes.flag(entry)),
            "diff" => into.diff = Some(notes.flag(entry)),
            "run_once" => into.run_once = Some(notes.flag(entry)),
            "delegate_to" => into.delegate_to = text(notes),
            "delegate_facts" => into.delegate_facts = Some(notes.flag(entry)),
            "throttle" => into.throttle = Some(notes.count(entry)),
            "any_errors_fatal" => into.any_errors_fatal = Some(notes.flag(entry)),
            "port" => into.port = Some(notes.count(entry)),
            "timeout" => into.timeout = Some(notes.count(entry)),
            "become_method" if entry.value.as_str().is_some_and(is_method) => {
                into.become_method = text(notes);
            }
            "become_method" => {
                let what = "become_method must be `sudo` or `doas`";
                notes.add(entry.value.finding(what));
            }
            // `module_defaults` and `collections` are parsed when their scope starts. The rest
            // configure programs that only Ansible runs.
            _ => {}
        }
    }
}

/// Returns whether `text` is a supported become method or a template.
fn is_method(text: &str) -> bool {
    text.contains("{{") || matches!(text.rsplit('.').next(), Some("sudo" | "doas"))
}
