//! Parses a YAML tree into tasks and blocks.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic};
use serde_json::Map;

use super::handlers::RoleHandlers;
use super::inherited::Inherited;
use super::invocation::{ModuleDefaults, ModuleInvocation};
use super::keys;
use super::location::{PlaybookRole, TaskLocation};
use super::scope::ParseScope;
use super::source::PlaybookSource;
use super::types::{Block, IncludeSource, Setting, Task, TaskItem};
use super::value::{DiagnosticCollector, has_template};

/// The number of retries when `until` is set and `retries` is not (Ansible's default).
const RETRIES_DEFAULT: u32 = 3;

/// The polling interval for a background task, in seconds (Ansible's default).
const POLL_SECONDS_DEFAULT: u32 = 15;

/// Parses tasks, collecting diagnostics and tracking the files being read. For an include or a
/// templated module name, it sets `Task::later`, which defers the expansion until a host reaches
/// the task.
pub(super) struct TaskParser<'a> {
    pub(super) diagnostics: DiagnosticCollector,
    pub(super) source: &'a dyn PlaybookSource,
    /// The location of the current file.
    pub(super) location: Arc<TaskLocation>,
    /// The stack of files and roles being read.
    pub(super) file_stack: Vec<String>,
    /// The default arguments of modules, innermost last.
    pub(super) module_defaults: Vec<ModuleDefaults>,
    /// The collections whose roles can be referenced without a prefix.
    pub(super) collections: Vec<String>,
    /// The handlers of the roles loaded so far.
    pub(super) handlers: Vec<RoleHandlers>,
    /// The roles listed or imported so far, without their dependencies.
    pub(super) roles: Vec<Arc<PlaybookRole>>,
    /// The keys of the dependencies to leave out.
    pub(super) roles_run: &'a [String],
    /// Whether the current tasks may never be reached, or their failures may be handled.
    pub(super) is_conditional: bool,
    /// Whether an earlier task may change files on the control node.
    pub(super) files_may_change: bool,
    pub(super) scope: ParseScope,
    /// The input that is valid but has no effect.
    pub(super) warnings: Vec<SourceDiagnostic>,
}

impl<'a> TaskParser<'a> {
    pub(super) fn new(source: &'a dyn PlaybookSource, location: Arc<TaskLocation>) -> Self {
        Self {
            diagnostics: DiagnosticCollector::default(),
            source,
            location,
            file_stack: Vec::new(),
            module_defaults: Vec::new(),
            collections: Vec::new(),
            handlers: Vec::new(),
            roles: Vec::new(),
            roles_run: &[],
            is_conditional: false,
            files_may_change: false,
            scope: ParseScope::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses a list of tasks and blocks.
    pub(super) fn items(&mut self, node: &Node, keyword: &str) -> Vec<TaskItem> {
        let nodes = self.diagnostics.seq(node, &format!("`{keyword}`"));
        nodes.iter().filter_map(|node| self.item(node)).collect()
    }

    /// Reports an unknown or unsupported key.
    pub(super) fn reject_key(
        &mut self,
        entry: &Entry,
        description: &str,
        key: &str,
        known_keys: &[&str],
    ) {
        if let Some((_, hint)) = keys::UNSUPPORTED.iter().find(|(name, _)| *name == key) {
            self.diagnostics
                .add(entry.key_mark.finding(format!("`{key}` is not supported")).hint(*hint));
        } else {
            self.diagnostics.unknown_key(entry, description, known_keys.iter().copied());
        }
    }

    pub(super) fn item(&mut self, node: &Node) -> Option<TaskItem> {
        if node.as_map().is_none() {
            let kind = node.kind();
            self.diagnostics.add(node.finding(format!("a task must be a mapping, found {kind}")));
            return None;
        }
        self.within(node, |parser| {
            let first_handler = parser.handlers.len();
            let block = if node.get("block").is_some() {
                parser.block(node)
            } else {
                let task = parser.task(node)?;
                match task.module.name {
                    "import_tasks" => parser.import_tasks(task)?,
                    "import_role" => parser.import_role(task)?,
                    _ => return Some(TaskItem::Task(Box::new(task))),
                }
            };
            parser.enclose_handlers(first_handler, &block);
            Some(TaskItem::Block(Box::new(block)))
        })
    }

    fn block(&mut self, node: &Node) -> Block {
        let mut block = Block::with_body(node.mark.clone(), Inherited::default(), Vec::new());
        for entry in self.diagnostics.map(node, "a block") {
            match &*entry.key {
                "name" if entry.value.is_null() => {}
                "name" => {
                    self.diagnostics.text("name", &entry.value);
                }
                "block" => block.body = self.items(&entry.value, "block"),
                "rescue" | "always" if self.scope.in_handlers => {
                    let message = format!("handlers cannot have `{}`", entry.key);
                    let hint = "put the block around `meta: flush_handlers` instead";
                    self.diagnostics.add(entry.key_mark.finding(message).hint(hint));
                }
                "rescue" | "always" => {
                    let items = self.items(&entry.value, &entry.key);
                    let rescue = &*entry.key == "rescue";
                    *(if rescue { &mut block.rescue } else { &mut block.always }) = items;
                }
                "notify" => self.parse_inherited_keyword(&mut block.inherited, entry),
                key if keys::INHERITED.contains(&key) => {
                    self.parse_inherited_keyword(&mut block.inherited, entry);
                }
                key => {
                    let known_keys: Vec<_> = [keys::BLOCK, keys::INHERITED].concat();
                    self.reject_key(entry, "keyword of a block", key, &known_keys);
                }
            }
        }
        block
    }

    fn task(&mut self, node: &Node) -> Option<Task> {
        let entries = self.diagnostics.map(node, "a task");
        let invocation = self.invocation(node, entries)?;
        let task = self.build_task(node, entries, &invocation)?;
        if !has_template(&invocation.name) {
            for entry in entries.iter().filter(|entry| *entry.key != *invocation.key) {
                self.check_keyword_applies(&task, entry);
            }
        }
        if task.module.name == "meta" {
            self.check_meta_action(&task);
        }
        self.record_local_writes(task.module.name);
        Some(task)
    }

    /// Reports a task keyword that has no effect with the task's module.
    fn check_keyword_applies(&mut self, task: &Task, entry: &Entry) {
        let (module, key) = (task.module.name, &*entry.key);
        let no_effect = || entry.key_mark.finding(format!("`{key}` has no effect on `{module}`"));
        let is_keyword = keys::TASK.contains(&key) || keys::INHERITED.contains(&key);
        match module {
            _ if entry.value.is_null() => {}
            _ if key == "listen" && !self.scope.in_handlers => {
                let diagnostic = entry.key_mark.finding("only a handler can have `listen`");
                self.diagnostics.add(diagnostic.hint("move the task to `handlers`"));
            }
            "include_tasks" | "include_role"
                if is_keyword && !keys::is_loop(key) && !keys::INCLUDE.contains(&key) =>
            {
                let hint = "put it under the argument `apply`, or put the include in a block";
                self.diagnostics.add(no_effect().hint(hint));
            }
            "import_tasks" | "import_role" if keys::NOT_INHERITED.contains(&key) => {
                self.warnings.push(no_effect().hint("set it on the imported tasks"));
            }
            "meta"
                if keys::is_loop(key)
                    || matches!(key, "register" | "notify")
                    || (key != "listen" && keys::NOT_INHERITED.contains(&key)) =>
            {
                self.warnings.push(no_effect());
            }
            _ => {}
        }
    }

    /// Reports a `meta` action that cannot be used where `task` is.
    fn check_meta_action(&mut self, task: &Task) {
        let action = task.args.get("action").and_then(|action| action.as_str());
        let message = match action.unwrap_or_default() {
            "end_role" if self.scope.in_handlers => "cannot execute `end_role` from a handler",
            "end_role" if self.location.role.is_none() => {
                "cannot execute `end_role` from outside of a role"
            }
            action if has_template(action) => "the action of `meta` must not be a template",
            _ => return,
        };
        self.diagnostics.add(task.mark.finding(message));
    }

    fn build_task(
        &mut self,
        node: &Node,
        entries: &[Entry],
        invocation: &ModuleInvocation,
    ) -> Option<Task> {
        let module = self.module(invocation)?;
        let mut task = Task::plain(
            node.mark.clone(),
            module.name.to_owned(),
            module,
            Map::new(),
            Inherited::default(),
            Arc::clone(&self.location),
        );
        for entry in entries.iter().filter(|entry| *entry.key != *invocation.key) {
            self.task_keyword(&mut task, node, entry);
        }
        if invocation.local && task.inherited.delegate_to.is_none() {
            let text = "localhost".to_owned();
            task.inherited.delegate_to = Some(super::SpannedText { text, mark: node.mark.clone() });
        }
        if !task.until.is_empty() && task.retries.is_none() {
            task.retries = Some(Setting::Is(RETRIES_DEFAULT));
        }
        if has_template(&invocation.name) {
            task.args.insert("file".to_owned(), invocation.name.clone().into());
            let from = IncludeSource::Module(Box::new(node.clone()));
            task.later = Some(Arc::new(self.unparsed_include(from)));
            return Some(task);
        }
        self.args(&mut task, invocation, node.entry("args"));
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
            "name" => task.name = self.diagnostics.text("name", &entry.value).text,
            "register" => task.register = Some(self.diagnostics.name(entry)),
            key if keys::is_loop(key) => {
                if task.loop_.is_some() {
                    self.diagnostics.add(entry.key_mark.finding("a task can have only one loop"));
                }
                task.loop_ = Some(self.loop_(entry, node.get("loop_control")));
            }
            // These are parsed with the module, the loop and `async`. Without a loop,
            // `loop_control` has no effect.
            "loop_control" | "args" | "poll" => {}
            "notify" => {
                self.parse_inherited_keyword(&mut task.inherited, entry);
                task.notify = task.inherited.notify.clone().unwrap_or_default();
            }
            "listen" => task.listen = self.topics(entry),
            "retries" => task.retries = Some(self.diagnostics.count(entry)),
            "delay" => task.delay = self.diagnostics.seconds(entry),
            "until" => task.until = self.diagnostics.expressions(entry),
            "changed_when" => task.changed_when = self.result_conditions(entry),
            "failed_when" => task.failed_when = self.result_conditions(entry),
            "async" => {
                let poll = node.entry("poll").map(|poll| self.diagnostics.count(poll));
                let poll = poll.unwrap_or(Setting::Is(POLL_SECONDS_DEFAULT));
                task.background = Some((self.diagnostics.count(entry), poll));
            }
            key if keys::INHERITED.contains(&key) => {
                self.parse_inherited_keyword(&mut task.inherited, entry);
            }
            key => {
                let mut known_keys: Vec<_> = [keys::TASK, keys::INHERITED].concat();
                known_keys.push("with_items");
                self.reject_key(entry, "keyword of a task", key, &known_keys);
            }
        }
    }

    /// Parses conditions on a result. An empty list is the same as no keyword.
    fn result_conditions(&mut self, entry: &Entry) -> Option<Vec<super::SpannedText>> {
        Some(self.diagnostics.expressions(entry)).filter(|texts| !texts.is_empty())
    }

    /// Parses a keyword that plays, blocks and tasks share.
    pub(super) fn parse_inherited_keyword(&mut self, into: &mut Inherited, entry: &Entry) {
        match &*entry.key {
            _ if entry.value.is_null() => return,
            "tags" => into.tags = self.tags(entry),
            "debugger" if entry.value.as_str() != Some("never") => {
                return self.reject_key(entry, "keyword", "debugger", &[]);
            }
            _ => {}
        }
        let diagnostics = &mut self.diagnostics;
        let text = |diagnostics: &mut DiagnosticCollector| {
            Some(diagnostics.text(&entry.key, &entry.value))
        };
        match &*entry.key {
            "when" => into.when = diagnostics.expressions(entry),
            "vars" => into.vars = diagnostics.vars(entry),
            "environment" => into.environment = diagnostics.environment(entry),
            "notify" => into.notify = Some(diagnostics.unsplit_names(entry)),
            "become" => into.become_ = Some(diagnostics.flag(entry)),
            "become_user" => into.become_user = text(diagnostics),
            "become_exe" => into.become_exe = text(diagnostics),
            "become_flags" => into.become_flags = text(diagnostics),
            "remote_user" => into.remote_user = text(diagnostics),
            "connection" => into.connection = text(diagnostics),
            "ignore_errors" => into.ignore_errors = Some(diagnostics.flag(entry)),
            "ignore_unreachable" => into.ignore_unreachable = Some(diagnostics.flag(entry)),
            "no_log" => into.no_log = Some(diagnostics.flag(entry)),
            "check_mode" => into.check_mode = Some(diagnostics.flag(entry)),
            "diff" => into.diff = Some(diagnostics.flag(entry)),
            "run_once" => into.run_once = Some(diagnostics.flag(entry)),
            "delegate_to" => into.delegate_to = text(diagnostics),
            "delegate_facts" => into.delegate_facts = Some(diagnostics.flag(entry)),
            "throttle" => into.throttle = Some(diagnostics.count(entry)),
            "any_errors_fatal" => into.any_errors_fatal = Some(diagnostics.flag(entry)),
            "port" => into.port = Some(diagnostics.count(entry)),
            "timeout" => into.timeout = Some(diagnostics.count(entry)),
            "become_method" => into.become_method = Some(diagnostics.become_method(entry)),
            // `module_defaults` and `collections` are parsed when their scope starts. The rest
            // configure programs that only Ansible runs.
            _ => {}
        }
    }
}
