//! Parses the module and arguments of a task, in all of Ansible's syntaxes.

use k3sup_rs_core::yaml::{Entry, Mark, Node, Value};
use serde_json::{Map, Value as Json};

use super::task::Reader;
use super::types::{Loop, Task};
use super::value::{Notes, has_template, is_name};
use super::{keys, words};
use crate::modules::{self, Spec};

/// Modules whose free-form argument is a command.
const COMMANDS: &[&str] = &["command", "shell", "script", "raw"];

/// Modules that Ansible partly implements as action plugins on the control node.
const HALVES: &[&str] =
    &["assemble", "copy", "fetch", "script", "synchronize", "template", "unarchive", "uri"];

/// The module that a task invokes, with its raw arguments.
pub(super) struct Use {
    /// The task key that names the module: the module name or `action`.
    pub(super) key: String,
    /// The module name, which may be a template.
    pub(super) name: String,
    pub(super) mark: Mark,
    pub(super) given: Node,
    /// Whether the task runs on the control node.
    pub(super) local: bool,
}

/// Default arguments by module.
#[derive(Clone, Debug, Default)]
pub(super) struct ModuleDefaults(Vec<(&'static str, Map<String, Json>)>);

impl ModuleDefaults {
    pub(super) fn read(notes: &mut Notes, entry: &Entry) -> Self {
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

    fn of(&self, module: &Spec) -> Option<&Map<String, Json>> {
        self.0.iter().find(|(name, _)| *name == module.name).map(|(_, args)| args)
    }
}

impl Reader<'_> {
    /// Finds the module that a task invokes.
    pub(super) fn used(&mut self, node: &Node, entries: &[Entry]) -> Option<Use> {
        let uses: Vec<&Entry> = entries.iter().filter(|entry| is_module_key(&entry.key)).collect();
        match uses.as_slice() {
            [entry] => Some(use_of(entry)),
            [] => self.foreign(node, entries),
            [first, second, ..] => {
                let message =
                    format!("two modules in one task: `{}` and `{}`", first.key, second.key);
                self.notes.add(second.key_mark.finding(message));
                None
            }
        }
    }

    /// Resolves the module by name. A templated name is treated as an include until it is rendered.
    pub(super) fn module(&mut self, used: &Use) -> Option<&'static Spec> {
        let name = if has_template(&used.name) { "include_tasks" } else { &*used.name };
        if let Some(module) = modules::find(name) {
            return Some(module);
        }
        match self.source.module(name, &self.place) {
            Ok(_) => Some(modules::foreign(name)),
            Err(why) => {
                let finding = used.mark.finding(format!("unknown module `{name}`"));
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
    fn foreign(&mut self, node: &Node, entries: &[Entry]) -> Option<Use> {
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
            return Some(use_of(entry));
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
    pub(super) fn args(&mut self, task: &mut Task, used: &Use, beside: Option<&Entry>) {
        self.with_all(task, used, beside);
        let spec = task.module;
        // The innermost defaults for the module replace all outer ones.
        if let Some(defaults) = self.module_defaults.iter().rev().find_map(|it| it.of(spec)) {
            task.args.extend(defaults.clone());
        }
        match &used.given.value {
            Value::Map(entries) => self.args_from(task, entries),
            Value::Null => {}
            Value::String(text) => self.line(task, used, text),
            Value::Int(_) if spec.free_form.is_some() => {
                let text = self.notes.text(&used.name, &used.given).text;
                self.free_form(task, used, text);
            }
            _ => self.not_a_mapping(used),
        }
        match beside.map(|beside| (&beside.value.value, beside)) {
            Some((Value::String(text), beside)) if has_template(text) => {
                task.more_args = Some(self.notes.text("args", &beside.value));
            }
            Some((_, beside)) => {
                let entries = self.notes.map(&beside.value, "`args`");
                self.args_from(task, entries);
            }
            None => {}
        }
        for key in spec.required.iter().filter(|_| task.more_args.is_none()) {
            let choices: Vec<&str> = key.split('|').collect();
            if !choices.iter().any(|key| task.args.contains_key(*key)) {
                self.notes.add(used.mark.finding(format!(
                    "`{}` needs `{}`",
                    used.name,
                    choices.join("` or `")
                )));
            }
        }
    }

    /// Switches to Ansible's Python module if it supports an argument that the built-in module
    /// lacks.
    fn with_all(&self, task: &mut Task, used: &Use, beside: Option<&Entry>) {
        let args = [Some(&used.given), beside.map(|beside| &beside.value)];
        let entries = args.into_iter().flatten().filter_map(|node| match &node.value {
            Value::Map(entries) => Some(entries),
            _ => None,
        });
        let spec = task.module;
        let unknown = |key: &str| !spec.any_key && !spec.keys.contains(&key);
        let mut unknown = entries.flatten().filter(|entry| unknown(&entry.key)).peekable();
        if unknown.peek().is_none() || HALVES.contains(&spec.name) {
            return;
        }
        let Ok(source) = self.source.module(spec.name, &self.place) else { return };
        // The module's documentation has a line for each argument.
        let documented = |key: &str| source.lines().any(|line| line.trim() == format!("{key}:"));
        if unknown.all(|entry| documented(&entry.key)) {
            task.module = modules::foreign(spec.name);
        }
    }

    /// Parses arguments given as a single line.
    fn line(&mut self, task: &mut Task, used: &Use, text: &str) {
        let command = COMMANDS.contains(&task.module.name);
        let line = match words::read(text, command) {
            Ok(line) => line,
            // A shell has its own quoting rules.
            Err(_) if command => words::Line { args: Vec::new(), rest: text.to_owned() },
            Err(why) => return self.notes.add(used.given.finding(why)),
        };
        if line.args.is_empty() {
            return self.whole_line(task, used, text);
        }
        if !line.rest.is_empty() {
            self.whole_line(task, used, &line.rest);
        }
        let mark = &used.given.mark;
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
    fn whole_line(&mut self, task: &mut Task, used: &Use, text: &str) {
        if task.module.free_form.is_some() {
            // Pass a shell script on unchanged.
            let text = if task.module.name == "shell" { text } else { text.trim_end() };
            self.free_form(task, used, text.to_owned());
        } else if has_template(text) {
            task.more_args = Some(self.notes.text(&used.name, &used.given));
        } else {
            self.not_a_mapping(used);
        }
    }

    fn free_form(&mut self, task: &mut Task, used: &Use, text: String) {
        let node = Node { value: Value::String(text.clone()), mark: used.given.mark.clone() };
        self.notes.templates(&node);
        if let Some(key) = task.module.free_form {
            task.args.insert(key.to_owned(), Json::String(text));
        }
    }

    fn not_a_mapping(&mut self, used: &Use) {
        self.notes.add(used.given.finding(format!(
            "the arguments of `{}` must be a mapping, found {}",
            used.name,
            used.given.kind()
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
                    result.label = Some(super::Text { text, mark });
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
fn use_of(entry: &Entry) -> Use {
    let mut used = Use {
        key: entry.key.to_string(),
        name: entry.key.to_string(),
        mark: entry.key_mark.clone(),
        given: entry.value.clone(),
        local: &*entry.key == "local_action",
    };
    if !matches!(&*entry.key, "action" | "local_action") {
        return used;
    }
    match &entry.value.value {
        Value::Map(entries) => {
            let module = entries.iter().find(|entry| &*entry.key == "module");
            module
                .and_then(|entry| entry.value.as_str())
                .unwrap_or_default()
                .clone_into(&mut used.name);
            let rest = entries.iter().filter(|entry| &*entry.key != "module").cloned().collect();
            used.given.value = Value::Map(rest);
            // The module and its arguments may be given in one line.
            let (name, line) = words::first(&used.name);
            if !line.is_empty() && entries.len() == 1 {
                used.given.value = Value::String(line);
            }
            used.name = name;
        }
        Value::String(text) => {
            let (name, line) = words::first(text);
            used.name = name;
            used.given.value = if line.is_empty() { Value::Null } else { Value::String(line) };
        }
        _ => used.name = String::new(),
    }
    used
}

/// Returns a copy of the task `node` with its templated module name replaced by `name`.
pub(super) fn named(node: &Node, name: &str) -> Node {
    let mut node = node.clone();
    let Value::Map(entries) = &mut node.value else { return node };
    for entry in entries.iter_mut().filter(|entry| is_module_key(&entry.key)) {
        let used = use_of(entry);
        let local = if used.local { "local_action" } else { "action" };
        let mut given = used.given;
        match &mut given.value {
            Value::Map(args) => {
                let value = Node { value: Value::String(name.to_owned()), mark: used.mark.clone() };
                let key_mark = used.mark;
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
