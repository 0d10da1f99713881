//! Parses a YAML tree into a play.
//!
//! A play's three `sections` are `pre_tasks`, the roles followed by `tasks`, and `post_tasks`. A
//! `WaveSize` is the size of one `serial` batch. `Setting::Is` holds a literal value, and
//! `Setting::Asked` a template that is evaluated at run time.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, Value};
use serde_json::{Map, Value as Json};

use super::inherited::Inherited;
use super::keys;
use super::program::PlayProgram;
use super::task::TaskParser;
use super::types::{HostOrder, Play, Setting, SpannedText, VarsPrompt, WaveSize};
use super::value::{DiagnosticCollector, has_template};

/// Inheritable keywords that are not allowed on a play.
const NOT_ALLOWED_ON_PLAYS: [&str; 3] = ["when", "delegate_to", "delegate_facts"];

/// Parses one play.
pub(super) fn play(parser: &mut TaskParser<'_>, node: &Node) -> Play {
    let mut play = Play {
        mark: node.mark.clone(),
        name: String::new(),
        hosts: SpannedText { text: String::new(), mark: node.mark.clone() },
        order: HostOrder::default(),
        serial: Vec::new(),
        max_fail_percentage: None,
        gather_facts: None,
        force_handlers: false,
        free: false,
        vars: Map::new(),
        vars_files: Vec::new(),
        prompts: Vec::new(),
        inherited: Inherited::default(),
        sections: Default::default(),
        handlers: Vec::new(),
        roles: Vec::new(),
        place: Arc::clone(&parser.location),
    };
    parser.enter_defaults(node);
    if let Some(collections) = node.entry("collections") {
        parser.collections = parser.diagnostics.names(collections);
    }
    // Roles run before tasks, regardless of the key order.
    let roles = node.entry("roles").map(|entry| {
        let nodes = parser.diagnostics.seq(&entry.value, "`roles`");
        parser.roles(nodes)
    });
    for entry in parser.diagnostics.map(node, "a play") {
        parse_play_keyword(parser, &mut play, entry);
    }
    if let Some(mut roles) = roles {
        roles.append(&mut play.sections[1]);
        play.sections[1] = roles;
    }
    if play.hosts.text.trim().is_empty() {
        parser.diagnostics.add(node.finding("the play has no `hosts`"));
    }
    let mut handlers = std::mem::take(&mut parser.handlers);
    handlers.append(&mut play.handlers);
    play.handlers = handlers;
    play.roles = std::mem::take(&mut parser.roles);
    check_notifications(&mut parser.diagnostics, &play);
    if play.name.is_empty() {
        play.name.clone_from(&play.hosts.text);
    }
    play
}

/// Reports notifications that match no handler, which would otherwise be lost silently. Skips the
/// check if some handlers are known only at run time, because an include (`later`) could not be
/// parsed in advance (`ahead`).
fn check_notifications(diagnostics: &mut DiagnosticCollector, play: &Play) {
    let program = PlayProgram::ahead(play);
    let included = program.tasks().filter_map(|step| step.task.later.as_ref());
    let mut items = play.handlers.clone();
    for include in included {
        match &include.ahead {
            Some(Ok(included)) => items.extend(included.handlers.iter().cloned()),
            _ => return,
        }
    }
    let handlers = PlayProgram::handlers(play, &items);
    let names = || {
        let tasks = handlers.tasks().map(|step| &step.task);
        tasks.flat_map(|task| std::iter::once(&task.name).chain(&task.listen)).map(String::as_str)
    };
    if names().any(has_template) {
        return;
    }
    for step in program.tasks().chain(handlers.tasks()) {
        let task = &step.task;
        let is_missing = |name: &&str| {
            !has_template(name)
                && !handlers.tasks().any(|handler| handler.handles_notification(name))
        };
        for name in task.notify.iter().flat_map(|name| handlers.names_in(name)).filter(is_missing) {
            let diagnostic = task.mark.finding(format!("the play has no handler named `{name}`"));
            diagnostics.add(match k3sup_rs_core::yaml::did_you_mean(name, names()) {
                Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
                None => diagnostic,
            });
        }
    }
}

fn parse_play_keyword(parser: &mut TaskParser<'_>, play: &mut Play, entry: &Entry) {
    let value = &entry.value;
    let diagnostics = &mut parser.diagnostics;
    match &*entry.key {
        "name" if value.is_null() => {}
        "name" => play.name = diagnostics.text("name", value).text,
        "hosts" => {
            let texts = diagnostics.texts(entry);
            let mark = value.mark.clone();
            let joined = texts.into_iter().map(|text| text.text).collect::<Vec<_>>().join(":");
            play.hosts = SpannedText { text: joined, mark };
        }
        "serial" => play.serial = parse_serial(diagnostics, entry),
        "order" => play.order = parse_order(diagnostics, value),
        "gather_facts" => play.gather_facts = Some(diagnostics.flag(entry)),
        "force_handlers" => play.force_handlers = diagnostics.flag(entry).known() == Some(true),
        "max_fail_percentage" => play.max_fail_percentage = parse_percentage(diagnostics, entry),
        "vars" => play.vars = diagnostics.vars(entry),
        "vars_files" => play.vars_files = vars_files(diagnostics, entry),
        "vars_prompt" => play.prompts = prompts(diagnostics, entry),
        "strategy" => play.free = is_free_strategy(diagnostics, value),
        "pre_tasks" => play.sections[0] = parser.items(value, "pre_tasks"),
        "tasks" => play.sections[1] = parser.items(value, "tasks"),
        "post_tasks" => play.sections[2] = parser.items(value, "post_tasks"),
        "handlers" => play.handlers = parser.items(value, "handlers"),
        "user" => play.inherited.remote_user = Some(diagnostics.text("user", value)),
        // These are parsed earlier, or have no effect without Python on the hosts.
        "roles" | "collections" | "gather_subset" | "gather_timeout" | "fact_path" => {}
        key if keys::INHERITED.contains(&key) && !NOT_ALLOWED_ON_PLAYS.contains(&key) => {
            parser.parse_inherited_keyword(&mut play.inherited, entry);
        }
        key => {
            let mut allowed_keys = [keys::PLAY, keys::INHERITED].concat();
            allowed_keys.retain(|key| !NOT_ALLOWED_ON_PLAYS.contains(key));
            parser.reject_key(entry, "keyword of a play", key, &allowed_keys);
        }
    }
}

/// Parses `vars_files`. A nested list names alternatives, of which the first existing file is used.
fn vars_files(diagnostics: &mut DiagnosticCollector, entry: &Entry) -> Vec<Vec<SpannedText>> {
    let single = std::slice::from_ref(&entry.value);
    let nodes = entry.value.as_seq().unwrap_or(single);
    let nodes = nodes.iter().filter(|node| !node.is_null());
    let texts = |node: &Node| match node.as_seq() {
        Some(nodes) => nodes.iter().map(|node| diagnostics.text("vars_files", node)).collect(),
        None => vec![diagnostics.text("vars_files", node)],
    };
    nodes.map(texts).collect()
}

fn prompts(diagnostics: &mut DiagnosticCollector, entry: &Entry) -> Vec<VarsPrompt> {
    let mut prompts = Vec::new();
    for node in diagnostics.seq(&entry.value, "`vars_prompt`") {
        let Some(name) = node.get("name").and_then(Node::as_str) else {
            diagnostics.add(node.finding("a prompt needs the `name` of its variable"));
            continue;
        };
        let text = |key: &str| node.get(key).and_then(Node::as_str).map(str::to_owned);
        let mut flag = |key: &str, default: bool| {
            let setting = node.entry(key).map(|entry| diagnostics.flag(entry));
            setting.and_then(|setting| setting.known()).unwrap_or(default)
        };
        prompts.push(VarsPrompt {
            mark: node.mark.clone(),
            name: name.to_owned(),
            question: text("prompt"),
            default: node.get("default").map(Node::to_json).filter(|value| *value != Json::Null),
            private: flag("private", true),
            confirm: flag("confirm", false),
            encrypt: text("encrypt").map(|method| (method, text("salt"))),
            is_unsafe: flag("unsafe", false),
        });
    }
    prompts
}

/// Parses `strategy` and returns whether hosts proceed independently.
fn is_free_strategy(diagnostics: &mut DiagnosticCollector, value: &Node) -> bool {
    let name = value.as_str().unwrap_or_default().trim_start_matches("ansible.builtin.");
    match name {
        "linear" | "debug" => false,
        "free" | "host_pinned" => true,
        // Mitogen only speeds up Ansible, so use the equivalent plain strategy.
        name if name.starts_with("mitogen_") => name != "mitogen_linear",
        _ => {
            diagnostics.add(value.finding(
                "unknown `strategy`: the strategies are `linear`, `free` and `host_pinned`",
            ));
            false
        }
    }
}

fn parse_order(diagnostics: &mut DiagnosticCollector, value: &Node) -> HostOrder {
    match value.as_str() {
        Some("inventory") => HostOrder::Inventory,
        Some("reverse_inventory") => HostOrder::ReverseInventory,
        Some("sorted") => HostOrder::Sorted,
        Some("reverse_sorted") => HostOrder::ReverseSorted,
        Some("shuffle") => HostOrder::Shuffle,
        Some("rolling") => HostOrder::Rolling,
        _ => {
            diagnostics.add(value.finding(
                "`order` must be `inventory`, `reverse_inventory`, `sorted`, \
                     `reverse_sorted`, `shuffle`, or `rolling` for one server at a time",
            ));
            HostOrder::Inventory
        }
    }
}

fn parse_percentage(diagnostics: &mut DiagnosticCollector, entry: &Entry) -> Option<Setting<f64>> {
    let percent = match &entry.value.value {
        #[expect(clippy::cast_precision_loss, reason = "only 0 to 100 is accepted below")]
        Value::Int(value) => Some(*value as f64),
        Value::Float(value) => Some(*value),
        Value::String(text) if has_template(text) => {
            return Some(Setting::Asked(diagnostics.text(&entry.key, &entry.value)));
        }
        Value::String(text) => text.trim().trim_end_matches('%').parse().ok(),
        _ => None,
    };
    let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
    if percent.is_none() {
        diagnostics
            .add(entry.value.finding(format!("`{}` must be 0 to 100 (a percentage)", entry.key)));
    }
    percent.map(Setting::Is)
}

fn parse_serial(diagnostics: &mut DiagnosticCollector, entry: &Entry) -> Vec<Setting<WaveSize>> {
    let single = std::slice::from_ref(&entry.value);
    let items = entry.value.as_seq().unwrap_or(single);
    let mut sizes = Vec::new();
    for node in items {
        if node.as_str().is_some_and(has_template) {
            sizes.push(Setting::Asked(diagnostics.text("serial", node)));
            continue;
        }
        match WaveSize::read(&node.to_json()) {
            Some(size) => sizes.push(Setting::Is(size)),
            None => diagnostics.add(node.finding(
                "`serial` must be a number of hosts above 0, a percentage like \"30%\", or a list \
                 of them",
            )),
        }
    }
    sizes
}

impl WaveSize {
    /// Parses a batch size from a literal or a rendered template.
    pub fn read(value: &Json) -> Option<Self> {
        match value {
            Json::Number(number) => {
                number.as_u64().and_then(|size| usize::try_from(size).ok()).map(Self::Hosts)
            }
            Json::String(text) => match text.trim().strip_suffix('%') {
                Some(percent) => percent.trim().parse().ok().map(Self::Percent),
                None => text.trim().parse().ok().map(Self::Hosts),
            },
            _ => None,
        }
        .filter(|size| match size {
            Self::Hosts(hosts) => *hosts > 0,
            Self::Percent(percent) => *percent > 0.0 && *percent <= 100.0,
        })
    }
}
