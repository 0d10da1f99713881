//! Parses the module and arguments of a task, in all of Ansible's syntaxes.

use k3sup_rs_core::yaml::{Entry, Node, SourcePosition, Value};
use serde_json::{Map, Value as Json};

use super::task::TaskParser;
use super::types::{Loop, Task};
use super::value::{FindingCollector, has_template, is_name};
use super::{inline_args, keys};
use crate::modules::{self, ModuleSpec};

/// Modules whose free-form argument is a command.
const COMMANDS: &[&str] = &["command", "shell", "script", "raw"];

/// Modules that Ansible partly implements as action plugins on the control node.
const ACTION_PLUGINS: &[&str] =
    &["assemble", "copy", "fetch", "script", "synchronize", "template", "unarchive", "uri"];

/// The module that a task invokes, with its raw arguments.
pub(super) struct ModuleInvocation {
    /// The task key that names the module: the module name or `action`.
    pub(super) key: String,
    /// The module name, which may be a template.
    pub(super) name: String,
    pub(super) mark: SourcePosition,
    pub(super) given: Node,
    /// Whether the task runs on the control node.
    pub(super) local: bool,
}

/// Default arguments by module.
#[derive(Clone, Debug, Default)]
pub(super) struct ModuleDefaults(Vec<(&'static str, Map<String, Json>)>);

impl ModuleDefaults {
    pub(super) fn read(notes: &mut FindingCollector, entry: &Entry) -> Self {
        let mut all = Vec::new();
        for each in notes.map(&entry.value, "`module_defaults`") {
            notes.templates(&each.value);
            // Skip action groups, which cover cloud modules, and modules that are not built in.
            if let (Some(module), Json::Object(args)) =
                (modules::find(&each.key), each.value.to_json())
            {
                all.push((module.name, args));
            }
        }
        Self(all)
    }

    fn of(&self, module: &ModuleSpec) -> Option<&Map<String, Json>> {
        self.0.iter().find(|(name, _)| *name == module.name).map(|(_, args)| args)
    }
}

impl TaskParser<'_> {
    /// Finds the module that a task invokes.
    pub(super) fn invocation(
        &mut self,
        node: &Node,
        entries: &[Entry],
    ) -> Option<ModuleInvocation> {
        let uses: Vec<&Entry> = entries.iter().filter(|entry| is_module_key(&entry.key)).collect();
        match uses.as_slice() {
            [entry] => Some(invocation_of(entry)),
            [] => self.external_invocation(node, entries),
            [first, second, ..] => {
                let message =
                    format!("two modules in one task: `{}` and `{}`", first.key, second.key);
                self.notes.add(second.key_mark.finding(message));
                None
            }
        }
    }

    /// Resolves the module by name. A templated name is treated as an include until it is rendered.
    pub(super) fn module(&mut self, invocation: &ModuleInvocation) -> Option<&'static ModuleSpec> {
        let name = if has_template(&invocation.name) { "include_tasks" } else { &*invocation.name };
        if let Some(module) = modules::find(name) {
            return Some(module);
        }
        match self.source.module(name, &self.place) {
            Ok(_) => Some(modules::external_module(name)),
            Err(why) => {
                let finding = invocation.mark.finding(format!("unknown module `{name}`"));
                let near = k3sup_rs_core::yaml::did_you_mean(name, modules::names());
                self.notes.add(match near {
                    Some(near) => finding.hint(format!("did you mean `{near}`?")),
                    None => finding.hint(why),
                });
                None
            }
        }
    }

    /// Handles a task in which no key is a built-in module. A key may name an external module;
    /// otherwise a module or keyword is probably misspelt.
    fn external_invocation(&mut self, node: &Node, entries: &[Entry]) -> Option<ModuleInvocation> {
        let Some(entry) = entries.iter().find(|entry| !is_keyword(&entry.key)) else {
            self.notes.add(node.finding("the task names no module"));
            return None;
        };
        if keys::REFUSED.iter().any(|(name, _)| *name == &*entry.key) {
            self.refuse(entry, "", &entry.key, &[]);
            return None;
        }
        let known = modules::names().chain(keys::TASK.iter().chain(keys::INHERITED).copied());
        let near = k3sup_rs_core::yaml::did_you_mean(&entry.key, known.collect::<Vec<_>>());
        let Err(why) = self.source.module(&entry.key, &self.place) else {
            return Some(invocation_of(entry));
        };
        let finding = entry.key_mark.finding(format!("unknown module or keyword `{}`", entry.key));
        self.notes.add(match near {
            Some(near) => finding.hint(format!("did you mean `{near}`?")),
            None => finding.hint(why),
        });
        None
    }

    /// Parses the module's arguments from a mapping or a line, plus `args`, on top of the module
    /// defaults.
    pub(super) fn args(
        &mut self,
        task: &mut Task,
        invocation: &ModuleInvocation,
        args_entry: Option<&Entry>,
    ) {
        self.prefer_python_module(task, invocation, args_entry);
        let spec = task.module;
        // The innermost defaults for the module replace all outer ones.
        if let Some(defaults) = self.module_defaults.iter().rev().find_map(|it| it.of(spec)) {
            task.args.extend(defaults.clone());
        }
        match &invocation.given.value {
            Value::Map(entries) => self.args_from(task, entries),
            Value::Null => {}
            Value::String(text) => self.line(task, invocation, text),
            Value::Int(_) if spec.free_form.is_some() => {
                let text = self.notes.text(&invocation.name, &invocation.given).text;
                self.free_form(task, invocation, text);
            }
            _ => self.not_a_mapping(invocation),
        }
        match args_entry.map(|args_entry| (&args_entry.value.value, args_entry)) {
            Some((Value::String(text), args_entry)) if has_template(text) => {
                task.more_args = Some(self.notes.text("args", &args_entry.value));
            }
            Some((_, args_entry)) => {
                let entries = self.notes.map(&args_entry.value, "`args`");
                self.args_from(task, entries);
            }
            None => {}
        }
        for key in spec.required.iter().filter(|_| task.more_args.is_none()) {
            let choices: Vec<&str> = key.split('|').collect();
            if !choices.iter().any(|key| task.args.contains_key(*key)) {
                self.notes.add(invocation.mark.finding(format!(
                    "`{}` needs `{}`",
                    invocation.name,
                    choices.join("` or `")
                )));
            }
        }
    }

    /// Switches to Ansible's Python module if it supports an argument that the built-in module
    /// lacks.
    fn prefer_python_module(
        &self,
        task: &mut Task,
        invocation: &ModuleInvocation,
        args_entry: Option<&Entry>,
    ) {
        let args = [Some(&invocation.given), args_entry.map(|args_entry| &args_entry.value)];
        let entries = args.into_iter().flatten().filter_map(|node| match &node.value {
            Value::Map(entries) => Some(entries),
            _ => None,
        });
        let spec = task.module;
        let unknown = |key: &str| !spec.any_key && !spec.keys.contains(&key);
        let mut unknown = entries.flatten().filter(|entry| unknown(&entry.key)).peekable();
        if unknown.peek().is_none() || ACTION_PLUGINS.contains(&spec.name) {
            return;
        }
        let Ok(source) = self.source.module(spec.name, &self.place) else { return };
        // The module's documentation has a line for each argument.
        let documented = |key: &str| source.lines().any(|line| line.trim() == format!("{key}:"));
        if unknown.all(|entry| documented(&entry.key)) {
            task.module = modules::external_module(spec.name);
        }
    }

    /// Parses arguments given as a single line.
    fn line(&mut self, task: &mut Task, invocation: &ModuleInvocation, text: &str) {
        let command = COMMANDS.contains(&task.module.name);
        let line = match inline_args::read(text, command) {
            Ok(line) => line,
            // A shell has its own quoting rules.
            Err(_) if command => {
                inline_args::InlineArgs { args: Vec::new(), rest: text.to_owned() }
            }
            Err(why) => return self.notes.add(invocation.given.finding(why)),
        };
        if line.args.is_empty() {
            return self.whole_line(task, invocation, text);
        }
        if !line.rest.is_empty() {
            self.whole_line(task, invocation, &line.rest);
        }
        let mark = &invocation.given.mark;
        let entry = |(key, value): (String, String)| Entry {
            key: key.into(),
            key_mark: mark.clone(),
            value: Node { value: Value::String(value), mark: mark.clone() },
        };
        let entries: Vec<Entry> = line.args.into_iter().map(entry).collect();
        self.args_from(task, &entries);
    }

    /// Parses a line without `key=value` pairs: a free-form argument, or a template that supplies
    /// all arguments.
    fn whole_line(&mut self, task: &mut Task, invocation: &ModuleInvocation, text: &str) {
        if task.module.free_form.is_some() {
            // Pass a shell script on unchanged.
            let text = if task.module.name == "shell" { text } else { text.trim_end() };
            self.free_form(task, invocation, text.to_owned());
        } else if has_template(text) {
            task.more_args = Some(self.notes.text(&invocation.name, &invocation.given));
        } else {
            self.not_a_mapping(invocation);
        }
    }

    fn free_form(&mut self, task: &mut Task, invocation: &ModuleInvocation, text: String) {
        let node = Node { value: Value::String(text.clone()), mark: invocation.given.mark.clone() };
        self.notes.templates(&node);
        if let Some(key) = task.module.free_form {
            task.args.insert(key.to_owned(), Json::String(text));
        }
    }

    fn not_a_mapping(&mut self, invocation: &ModuleInvocation) {
        self.notes.add(invocation.given.finding(format!(
            "the arguments of `{}` must be a mapping, found {}",
            invocation.name,
            invocation.given.kind()
        )));
    }

    fn args_from(&mut self, task: &mut Task, entries: &[Entry]) {
        let spec = task.module;
        for entry in entries {
            if spec.any_key && is_name(&entry.key) {
                self.notes.templates(&entry.value);
            } else if spec.any_key && !has_template(&entry.key) {
                self.notes.add(entry.key_mark.finding(format!(
                    "`{}` is not a valid variable name: use letters, digits and _, and do \
                         not start with a digit",
                    entry.key
                )));
                continue;
            } else if !spec.any_key && !spec.keys.contains(&&*entry.key) {
                let what = format!("argument of {}", spec.name);
                self.notes.unknown_key(entry, &what, spec.keys.iter().copied());
                continue;
            } else if spec.expressions.contains(&&*entry.key) {
                self.notes.conditions(&entry.value);
            } else {
                self.notes.templates(&entry.value);
            }
            task.args.insert(entry.key.to_string(), entry.value.to_json());
        }
    }

    pub(super) fn loop_(&mut self, entry: &Entry, control: Option<&Node>) -> Loop {
        let with = entry.key.strip_prefix("with_").map(str::to_owned);
        if with.is_none() && !matches!(entry.value.value, Value::Seq(_) | Value::String(_)) {
            self.notes
                .add(entry.value.finding(format!("`{}` must be a list or a template", entry.key)));
        }
        self.notes.templates(&entry.value);
        let mut result = Loop {
            items: entry.value.to_json(),
            with,
            variable: "item".to_owned(),
            index_variable: None,
            label: None,
            extended: false,
            pause: None,
            break_when: Vec::new(),
        };
        let Some(control) = control else { return result };
        for entry in self.notes.map(control, "`loop_control`") {
            match &*entry.key {
                "loop_var" => result.variable = self.notes.name(entry),
                "index_var" => result.index_variable = Some(self.notes.name(entry)),
                "label" => {
                    self.notes.templates(&entry.value);
                    let text = match entry.value.to_json() {
                        Json::String(text) => text,
                        other => other.to_string(),
                    };
                    let mark = entry.value.mark.clone();
                    result.label = Some(super::SpannedText { text, mark });
                }
                "extended" => result.extended = self.notes.flag(entry).known() != Some(false),
                "extended_allitems" => {}
                "pause" => result.pause = Some(self.notes.count(entry)),
                "break_when" => result.break_when = self.notes.expressions(entry),
                key => self.refuse(entry, "keyword of loop_control", key, keys::LOOP_CONTROL),
            }
        }
        result
    }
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
        given: entry.value.clone(),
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
            invocation.given.value = Value::Map(rest);
            // The module and its arguments may be given in one line.
            let (name, line) = inline_args::first(&invocation.name);
            if !line.is_empty() && entries.len() == 1 {
                invocation.given.value = Value::String(line);
            }
            invocation.name = name;
        }
        Value::String(text) => {
            let (name, line) = inline_args::first(text);
            invocation.name = name;
            invocation.given.value =
                if line.is_empty() { Value::Null } else { Value::String(line) };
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
        let local = if invocation.local { "local_action" } else { "action" };
        let mut given = invocation.given;
        match &mut given.value {
            Value::Map(args) => {
                let value =
                    Node { value: Value::String(name.to_owned()), mark: invocation.mark.clone() };
                let key_mark = invocation.mark;
                args.push(Entry { key: "module".into(), key_mark, value });
            }
            Value::String(line) => *line = format!("{name} {line}"),
            _ => given.value = Value::String(name.to_owned()),
        }
        entry.key = local.into();
        entry.value = given;
    }
    node
}
