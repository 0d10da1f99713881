//! Parses the module and arguments of a task, in all of Ansible's syntaxes.

mod loops;
mod module_defaults;

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value, did_you_mean};
use k3sup_rs_template::inline_args;
pub(super) use module_defaults::ModuleDefaults;
use serde_json::Value as Json;

use super::deferred::ErrorOrigin;
use super::keys;
use super::task::TaskParser;
use super::types::{SpannedText, Task};
use super::value::{DiagnosticCollector, has_template, is_variable_name};
use crate::modules::{self, ModuleSpec};
use crate::plan::keywords::{mentions_variable, uses_variable};
use crate::plan::{MODULE_DEFAULTS, RAW_PARAMS, check_become_method, missing_arguments};

/// Modules whose free-form argument is a command.
const COMMANDS: &[&str] = &["command", "shell", "script", "raw"];

/// Modules that Ansible partly implements as action plugins on the control node.
const ACTION_PLUGINS: &[&str] =
    &["assemble", "copy", "fetch", "script", "synchronize", "template", "unarchive", "uri"];

/// The other modules that Ansible or the runner treat specially on the control node.
const CONTROL_NODE_ACTIONS: &[&str] = &[
    "add_host",
    "assert",
    "async_status",
    "debug",
    "fail",
    "gather_facts",
    "group_by",
    "include_vars",
    "package",
    "pause",
    "reboot",
    "service",
    "set_fact",
    "set_stats",
    "setup",
    "validate_argument_spec",
    "wait_for_connection",
];

/// Modules whose arguments Ansible validates while it reads the playbook.
const STRUCTURAL: &[&str] =
    &["import_role", "import_tasks", "include_role", "include_tasks", "meta"];

/// The module that a task invokes, with its raw arguments.
pub(super) struct ModuleInvocation {
    /// The task key that names the module: the module name or `action`.
    pub(super) key: String,
    /// The module name, which may be a template.
    pub(super) name: String,
    pub(super) mark: SourcePosition,
    pub(super) args: Node,
    /// Whether the task runs on the control node.
    pub(super) local: bool,
}

impl DiagnosticCollector {
    /// Parses `become_method`. An unsupported method fails only the tasks that use it.
    pub(super) fn become_method(&mut self, entry: &Entry) -> SpannedText {
        let method = self.text(&entry.key, &entry.value);
        if let Err(reason) = check_become_method(&method.text)
            && !has_template(&method.text)
        {
            self.defer(method.mark.finding(reason));
        }
        method
    }
}

impl TaskParser<'_> {
    /// Finds the module that a task invokes.
    pub(super) fn invocation(
        &mut self,
        node: &Node,
        entries: &[Entry],
    ) -> Option<ModuleInvocation> {
        let module_entries: Vec<&Entry> =
            entries.iter().filter(|entry| is_module_key(&entry.key)).collect();
        match module_entries.as_slice() {
            [entry] => Some(invocation_of(entry)),
            [] => self.external_invocation(node, entries),
            [first, second, ..] => {
                let message =
                    format!("two modules in one task: `{}` and `{}`", first.key, second.key);
                self.diagnostics.add(second.key_mark.finding(message));
                None
            }
        }
    }

    /// Resolves the module by name. A templated name is treated as an include until it is rendered.
    pub(super) fn module(&mut self, invocation: &ModuleInvocation) -> Option<&'static ModuleSpec> {
        let name = if has_template(&invocation.name) { "include_tasks" } else { &*invocation.name };
        if let Some(module) = modules::find(name) {
            return Some(self.custom_replacement(invocation).unwrap_or(module));
        }
        match self.find_external_module(name) {
            Ok(module) => Some(module),
            Err(reason) => {
                let diagnostic = invocation.mark.finding(format!("unknown module `{name}`"));
                let suggestion = did_you_mean(name, modules::names());
                self.diagnostics.add(match suggestion {
                    Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
                    None => diagnostic.hint(reason),
                });
                None
            }
        }
    }

    /// Returns the project's own module if it has the name of the built-in one that is invoked.
    fn custom_replacement(&mut self, invocation: &ModuleInvocation) -> Option<&'static ModuleSpec> {
        let name = invocation.name.trim_prefix("ansible.legacy.");
        if name.contains('.') || !self.source.has_custom_module(name) {
            return None;
        }
        if [COMMANDS, ACTION_PLUGINS, CONTROL_NODE_ACTIONS, STRUCTURAL].concat().contains(&name) {
            let message = format!("the custom module `{name}` does not replace the built-in one");
            self.warnings.push(invocation.mark.finding(message).hint("give it another name"));
            return None;
        }
        // The prefix keeps the runner from treating it like the built-in module.
        Some(modules::external_module(&format!("ansible.legacy.{name}")))
    }

    /// Finds a module that is not built in. A short name is first looked up in the collections that
    /// the `collections` keyword lists.
    fn find_external_module(&self, name: &str) -> Result<&'static ModuleSpec, String> {
        let collections = self.collections.iter().filter(|_| !name.contains('.'));
        let mut full_names = collections.map(|collection| format!("{collection}.{name}"));
        match full_names.find(|name| self.source.module(name, &self.location).is_ok()) {
            Some(full_name) => Ok(modules::external_module(&full_name)),
            None => {
                self.source.module(name, &self.location).map(|_| modules::external_module(name))
            }
        }
    }

    /// Handles a task in which no key is a built-in module. A key may name an external module;
    /// otherwise a module or keyword is probably misspelt.
    fn external_invocation(&mut self, node: &Node, entries: &[Entry]) -> Option<ModuleInvocation> {
        let Some(entry) = entries.iter().find(|entry| !is_keyword(&entry.key)) else {
            self.diagnostics.add(node.finding("the task names no module"));
            return None;
        };
        if keys::UNSUPPORTED.iter().any(|(name, _)| *name == &*entry.key) {
            self.reject_key(entry, "", &entry.key, &[]);
            return None;
        }
        let known_names = modules::names().chain(keys::TASK.iter().chain(keys::INHERITED).copied());
        let suggestion = did_you_mean(&entry.key, known_names.collect::<Vec<_>>());
        let Err(reason) = self.find_external_module(&entry.key) else {
            return Some(invocation_of(entry));
        };
        let diagnostic =
            entry.key_mark.finding(format!("unknown module or keyword `{}`", entry.key));
        self.diagnostics.add(match suggestion {
            Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
            None => diagnostic.hint(reason),
        });
        None
    }

    /// Parses the module's arguments from a mapping or a line. They override the task's `args`
    /// keyword (`args_entry`), which overrides the module defaults. A template that supplies the
    /// arguments as a mapping is stored in `more_args`.
    pub(super) fn args(
        &mut self,
        task: &mut Task,
        invocation: &ModuleInvocation,
        args_entry: Option<&Entry>,
    ) {
        let deferred_count = self.diagnostics.deferred.len();
        let mut entries = Vec::new();
        match args_entry.map(|args_entry| &args_entry.value) {
            Some(node) if node.as_str().is_some_and(has_template) => {
                task.more_args = Some(self.diagnostics.text("args", node));
            }
            Some(node) if !node.is_null() => {
                entries.extend_from_slice(self.diagnostics.map(node, "`args`"));
            }
            _ => {}
        }
        match &invocation.args.value {
            Value::Map(own_entries) => entries.extend_from_slice(own_entries),
            Value::Null => {}
            Value::String(text) => entries.extend(self.inline_entries(task, invocation, text)),
            Value::Int(number) if task.module.free_form.is_some() => {
                entries.extend(self.inline_entries(task, invocation, &number.to_string()));
            }
            _ => self.diagnostics.add(not_a_mapping(invocation)),
        }
        add_defaults(task, ModuleDefaults::for_module(&self.module_defaults, task.module));
        let no_fallback = self.prefer_python_module(task, &entries).err();
        let error_count = self.diagnostics.diagnostics.len();
        self.add_args(task, invocation, &entries, no_fallback.as_deref());
        let origin = ErrorOrigin::Arguments(task.mark.clone());
        if !STRUCTURAL.contains(&task.module.name) {
            self.diagnostics.defer_since(error_count, &origin);
        }
        self.diagnostics.attribute_deferred(deferred_count, &origin);
    }

    /// Switches to Ansible's Python module if it supports an argument that the built-in module
    /// lacks. Fails if the Python module is needed but cannot be found.
    fn prefer_python_module(&self, task: &mut Task, entries: &[Entry]) -> Result<(), String> {
        let spec = task.module;
        let names = task.args.keys().map(String::as_str).chain(entries.iter().map(|it| &*it.key));
        let is_unknown =
            |key: &&str| !spec.any_key && !spec.keys.contains(key) && *key != MODULE_DEFAULTS;
        let unknown: Vec<&str> = names.filter(is_unknown).collect();
        if unknown.is_empty() || ACTION_PLUGINS.contains(&spec.name) {
            return Ok(());
        }
        let source = self.source.module(spec.name, &self.location)?;
        if unknown.into_iter().all(|key| is_documented(&source, key)) {
            task.module = modules::external_module(spec.name);
        }
        Ok(())
    }

    /// Parses arguments given as a single line. Besides `key=value` pairs, it may have a free-form
    /// argument, or a template that supplies more arguments.
    fn inline_entries(
        &mut self,
        task: &mut Task,
        invocation: &ModuleInvocation,
        text: &str,
    ) -> Vec<Entry> {
        let spec = task.module;
        let is_command = COMMANDS.contains(&spec.name);
        let joined = inline_args::without_continuations(text, is_command);
        let text = joined.as_str();
        let inline_args::InlineArgs { mut args, rest } = match inline_args::read(text, is_command) {
            Ok(line) => line,
            // A shell has its own quoting rules.
            Err(_) if is_command => inline_args::InlineArgs::default(),
            Err(reason) => {
                self.diagnostics.add(invocation.args.finding(reason));
                return Vec::new();
            }
        };
        let mark = &invocation.args.mark;
        let node = |text: String| Node { value: Value::String(text), mark: mark.clone() };
        // Pass a shell script on unchanged.
        let line = if spec.name == "shell" { text } else { text.trim_end() };
        let rest = if args.is_empty() { line.to_owned() } else { rest };
        match spec.free_form {
            Some(key) if args.is_empty() || !rest.is_empty() => args.push((key.to_owned(), rest)),
            _ if rest.is_empty() => {}
            _ if !has_template(&rest) => args.push((RAW_PARAMS.to_owned(), rest)),
            _ if task.more_args.is_some() => {
                let message = "only one of the module's line and `args` can be a template";
                self.diagnostics.add(mark.finding(message));
            }
            _ => task.more_args = Some(self.diagnostics.text(&invocation.name, &node(rest))),
        }
        let entry = |(key, value): (String, String)| Entry {
            key: key.into(),
            key_mark: mark.clone(),
            value: node(value),
        };
        args.into_iter().map(entry).collect()
    }

    /// Adds `entries` to the arguments of `task`, and reports unknown and missing ones. Unknown
    /// ones are kept, so that the task fails when it runs. `no_fallback` is the reason why
    /// Ansible's module cannot run instead.
    fn add_args(
        &mut self,
        task: &mut Task,
        invocation: &ModuleInvocation,
        entries: &[Entry],
        no_fallback: Option<&str>,
    ) {
        let spec = task.module;
        for entry in entries {
            let key = &*entry.key;
            if has_template(key) || spec.keys.contains(&key) {
                // The name is valid, or is checked once it is rendered.
            } else if key == RAW_PARAMS {
                self.diagnostics.add(not_a_mapping(invocation));
            } else if !spec.any_key {
                let description = format!("argument of {}", spec.name);
                let error_count = self.diagnostics.diagnostics.len();
                let keys = spec.keys.iter().copied();
                match no_fallback.filter(|_| did_you_mean(key, keys.clone()).is_none()) {
                    Some(reason) => self.diagnostics.add(
                        entry.key_mark.finding(format!("unknown {description} `{key}`")).hint(format!(
                            "it is not built in; Ansible's module would run instead, but: {reason}"
                        )),
                    ),
                    None => self.diagnostics.unknown_key(entry, &description, keys),
                }
                if uses_variable(&entry.value.to_json(), "omit") {
                    self.diagnostics.defer_since(error_count, &ErrorOrigin::OptionalArgument);
                }
            } else if spec.name == "set_fact" && !is_variable_name(key) {
                self.diagnostics.add(entry.key_mark.finding(format!(
                    "`{key}` is not a valid variable name: use letters, digits and _, and do not \
                     start with a digit"
                )));
            }
            if spec.expressions.contains(&key) {
                self.diagnostics.check_conditions(&entry.value);
            } else {
                self.diagnostics.check_templates(&entry.value);
            }
            task.args.insert(key.to_owned(), entry.value.to_json());
        }
        if task.more_args.is_some()
            || task.args.keys().any(|key| has_template(key) || key == MODULE_DEFAULTS)
        {
            return;
        }
        for choices in missing_arguments(spec, &task.args) {
            let choices = choices.replace('|', "` or `");
            let message = format!("`{}` needs `{choices}`", invocation.name);
            self.diagnostics.add(invocation.mark.finding(message));
        }
    }
}

/// Adds the module's default arguments, which `layers` has with the strongest first.
fn add_defaults(task: &mut Task, layers: Vec<Json>) {
    let depends_on_templates = task.more_args.is_some() || layers.iter().any(Json::is_string);
    if depends_on_templates && !layers.is_empty() && !STRUCTURAL.contains(&task.module.name) {
        task.args.insert(MODULE_DEFAULTS.to_owned(), layers.into());
        return;
    }
    for args in layers.iter().rev().filter_map(Json::as_object) {
        task.args.extend(args.clone());
    }
}

/// Returns whether the documentation in a Python module's `source` has the argument or alias `key`.
fn is_documented(source: &str, key: &str) -> bool {
    source.lines().map(str::trim).any(|line| {
        line.strip_suffix(':') == Some(key)
            || (line.contains("aliases") && mentions_variable(line, key))
    })
}

fn not_a_mapping(invocation: &ModuleInvocation) -> SourceDiagnostic {
    invocation.args.finding(format!(
        "the arguments of `{}` must be a mapping, found {}",
        invocation.name,
        invocation.args.kind()
    ))
}

fn is_keyword(key: &str) -> bool {
    keys::TASK.contains(&key) || keys::INHERITED.contains(&key) || keys::is_loop(key)
}

/// Returns whether `key` names a module. This includes `action` and any key with a dot or a
/// template.
fn is_module_key(key: &str) -> bool {
    matches!(key, "action" | "local_action")
        || modules::find(key).is_some()
        || ((key.contains('.') || has_template(key)) && !is_keyword(key))
}

/// Returns the module that `entry` names, directly or through `action` or `local_action`.
fn invocation_of(entry: &Entry) -> ModuleInvocation {
    let mut invocation = ModuleInvocation {
        key: entry.key.to_string(),
        name: entry.key.to_string(),
        mark: entry.key_mark.clone(),
        args: entry.value.clone(),
        local: &*entry.key == "local_action",
    };
    if !matches!(&*entry.key, "action" | "local_action") {
        return invocation;
    }
    match &entry.value.value {
        Value::Map(entries) => {
            let module = entries.iter().find(|entry| &*entry.key == "module");
            module
                .and_then(|entry| entry.value.as_str())
                .unwrap_or_default()
                .clone_into(&mut invocation.name);
            let rest = entries.iter().filter(|entry| &*entry.key != "module").cloned().collect();
            invocation.args.value = Value::Map(rest);
            // The module and its arguments may be given in one line.
            let (name, line) = inline_args::split_first_word(&invocation.name);
            if !line.is_empty() && entries.len() == 1 {
                invocation.args.value = Value::String(line);
            }
            invocation.name = name;
        }
        Value::String(text) => {
            let (name, line) = inline_args::split_first_word(text);
            invocation.name = name;
            invocation.args.value = if line.is_empty() { Value::Null } else { Value::String(line) };
        }
        _ => invocation.name = String::new(),
    }
    invocation
}

/// Returns a copy of the task `node` with its templated module name replaced by `name`.
pub(super) fn with_module_name(node: &Node, name: &str) -> Node {
    let mut node = node.clone();
    let Value::Map(entries) = &mut node.value else { return node };
    for entry in entries.iter_mut().filter(|entry| is_module_key(&entry.key)) {
        let invocation = invocation_of(entry);
        let action_key = if invocation.local { "local_action" } else { "action" };
        let mut args_node = invocation.args;
        match &mut args_node.value {
            Value::Map(args) => {
                let value =
                    Node { value: Value::String(name.to_owned()), mark: invocation.mark.clone() };
                let key_mark = invocation.mark;
                args.push(Entry { key: "module".into(), key_mark, value });
            }
            Value::String(line) => *line = format!("{name} {line}"),
            _ => args_node.value = Value::String(name.to_owned()),
        }
        entry.key = action_key.into();
        entry.value = args_node;
    }
    node
}
