//! Parses a YAML tree into a play.
//!
//! A play's three `sections` are `pre_tasks`, the roles followed by `tasks`, and `post_tasks`. A
//! `WaveSize` is the size of one `serial` batch. `Setting::Is` holds a literal value, and
//! `Setting::Asked` a template that is evaluated at run time.

use std::sync::Arc;

use k3sup_rs_core::yaml::{Entry, Node, Value};
use serde_json::{Map, Value as Json, json};

use super::include::node as json_node;
use super::inherited::Inherited;
use super::keys;
use super::location::join;
use super::role_files::{layer, load_vars};
use super::task::TaskParser;
use super::types::{
    HostOrder, Play, PlayKeywords, Setting, SpannedText, TaskItem, VarsPrompt, WaveSize,
};
use super::value::{DiagnosticCollector, has_template};

/// The keywords that are arguments of the `setup` module.
const SETUP_KEYS: [&str; 3] = ["gather_subset", "gather_timeout", "fact_path"];

/// The keywords whose values are lists of tasks or roles.
const TASK_LISTS: [&str; 5] = ["pre_tasks", "roles", "tasks", "post_tasks", "handlers"];

/// Inheritable keywords that are not allowed on a play.
const NOT_ALLOWED_ON_PLAYS: [&str; 3] = ["when", "delegate_to", "delegate_facts"];

/// Parses one play.
pub(super) fn play(parser: &mut TaskParser<'_>, node: &Node) -> Play {
    parser.within(node, |parser| parse_play(parser, node))
}

fn parse_play(parser: &mut TaskParser<'_>, node: &Node) -> Play {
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
        keywords: PlayKeywords::default(),
        setup: None,
        warnings: Vec::new(),
    };
    // The play's variables rank below those of its roles, unlike those of a block.
    parser.scope.vars.clear();
    let is_task_list = |entry: &&Entry| TASK_LISTS.contains(&&*entry.key);
    for entry in parser.diagnostics.map(node, "a play").iter().filter(|it| !is_task_list(it)) {
        parse_play_keyword(parser, &mut play, entry);
    }
    load_static_vars(parser, &play);
    parser.scope.may_be_local |=
        ["localhost", "127.0.0.1"].iter().any(|name| play.hosts.text.contains(name));
    play.setup = setup_task(parser, node);
    parse_task_lists(parser, &mut play, node);
    if play.hosts.text.trim().is_empty() {
        parser.diagnostics.add(node.finding("the play has no `hosts`"));
    }
    play.roles = std::mem::take(&mut parser.roles);
    parser.check_notifications(&play);
    play.warnings = std::mem::take(&mut parser.warnings);
    play.warnings.sort();
    play.warnings.dedup();
    if play.name.is_empty() {
        play.name.clone_from(&play.hosts.text);
    }
    play
}

/// Parses the roles, tasks and handlers in the order in which they run, regardless of the order of
/// the keys.
fn parse_task_lists(parser: &mut TaskParser<'_>, play: &mut Play, node: &Node) {
    let items = |parser: &mut TaskParser<'_>, key: &str| {
        node.get(key).map_or_default(|value| parser.items(value, key))
    };
    let roles = node.get("roles").map(|value| parser.diagnostics.seq(value, "`roles`"));
    parser.add_plugins_of_roles(roles.unwrap_or_default());
    let pre_tasks = items(parser, "pre_tasks");
    let mut tasks = parser.listed_roles(roles.unwrap_or_default());
    tasks.extend(items(parser, "tasks"));
    play.sections = [pre_tasks, tasks, items(parser, "post_tasks")];
    let own_handlers = parser.as_handlers(|parser| items(parser, "handlers"));
    play.handlers = parser.take_handlers(own_handlers);
}

/// Gives the parser the variables of `play`, for templates in the names of imports and roles. The
/// runner reports the `vars_files` that cannot be loaded.
fn load_static_vars(parser: &mut TaskParser<'_>, play: &Play) {
    parser.scope.play_vars.insert(0, Arc::new(layer(&play.vars)));
    for alternatives in &play.vars_files {
        let names = alternatives.iter().map_while(|file| parser.render_statically(&file.text).ok());
        let directories = [join(&play.place.directory, "vars"), play.place.directory.clone()];
        let mut paths = names.flat_map(|name| directories.each_ref().map(|it| join(it, &name)));
        let file = paths.find_map(|path| parser.source.read(&path).ok().flatten());
        let outside = parser.scope.settings.outside.as_ref();
        let vars = file.and_then(|file| load_vars(&file, outside).ok());
        parser.scope.play_vars.extend(vars.map(Arc::new));
    }
}

/// Returns the `setup` task for a play that has options for gathering facts.
fn setup_task(parser: &mut TaskParser<'_>, play: &Node) -> Option<TaskItem> {
    let arg =
        |key: &str| Some((key.to_owned(), play.get(key).filter(|it| !it.is_null())?.to_json()));
    let args: Map<String, Json> = SETUP_KEYS.into_iter().filter_map(arg).collect();
    if args.is_empty() {
        return None;
    }
    let task = json!({ "name": "Gathering Facts", "setup": args, "run_once": false });
    parser.item(&json_node(&task, &play.mark))
}

fn parse_play_keyword(parser: &mut TaskParser<'_>, play: &mut Play, entry: &Entry) {
    let value = &entry.value;
    let diagnostics = &mut parser.diagnostics;
    match &*entry.key {
        key if value.is_null() && keys::PLAY.contains(&key) => {}
        "name" => play.name = diagnostics.text("name", value).text,
        "hosts" => {
            let texts = diagnostics.texts(entry);
            let mark = value.mark.clone();
            let joined = texts.into_iter().map(|text| text.text).collect::<Vec<_>>().join(":");
            play.hosts = SpannedText { text: joined, mark };
        }
        "serial" => play.serial = parse_serial(diagnostics, entry),
        "order" => {
            let (text, order) = parse_choice(diagnostics, entry, HostOrder::read);
            (play.keywords.order, play.order) = (Some(text), order);
        }
        "gather_facts" => play.gather_facts = Some(diagnostics.flag(entry)),
        "force_handlers" => {
            let setting = play.keywords.force_handlers.insert(diagnostics.flag(entry));
            play.force_handlers = setting.known() == Some(true);
        }
        "max_fail_percentage" => play.max_fail_percentage = parse_percentage(diagnostics, entry),
        "vars" => play.vars = diagnostics.vars(entry),
        "vars_files" => play.vars_files = vars_files(diagnostics, entry),
        "vars_prompt" => play.prompts = prompts(diagnostics, entry),
        "strategy" => {
            let (text, is_free) = parse_choice(diagnostics, entry, is_free_strategy);
            (play.keywords.strategy, play.free) = (Some(text), is_free);
        }
        "user" => play.inherited.remote_user = Some(diagnostics.text("user", value)),
        key if SETUP_KEYS.contains(&key) => {}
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
        for entry in node.as_map().unwrap_or_default() {
            if !keys::PROMPT.contains(&&*entry.key) {
                diagnostics.unknown_key(entry, "keyword of a prompt", keys::PROMPT.iter().copied());
            }
        }
        let salt_size = node.entry("salt_size").map(|entry| diagnostics.count(entry));
        let text = |key: &str| {
            let value = node.get(key).filter(|value| !value.is_null())?;
            Some(k3sup_rs_template::plain_text(&value.to_json()))
        };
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
            salt_size,
        });
    }
    prompts
}

/// Parses a keyword whose value is one of several names. A template yields the default for now.
fn parse_choice<T: Default>(
    diagnostics: &mut DiagnosticCollector,
    entry: &Entry,
    read: fn(&str) -> Result<T, &'static str>,
) -> (SpannedText, T) {
    let text = diagnostics.text(&entry.key, &entry.value);
    let value = if has_template(&text.text) { Ok(T::default()) } else { read(&text.text) };
    let value = value.map_err(|reason| diagnostics.add(entry.value.finding(reason)));
    (text, value.unwrap_or_default())
}

/// Returns whether hosts proceed independently under the strategy `name`.
///
/// # Errors
/// Returns a message that lists the strategies if there is none of this name.
pub fn is_free_strategy(name: &str) -> Result<bool, &'static str> {
    // Mitogen only speeds up Ansible, so its strategies are the plain ones.
    match name.rsplit('.').next().unwrap_or_default().trim_start_matches("mitogen_") {
        "linear" | "debug" | "mitogen" => Ok(false),
        "free" | "host_pinned" => Ok(true),
        _ => Err("unknown `strategy`: the strategies are `linear`, `free` and `host_pinned`"),
    }
}

impl HostOrder {
    /// Parses the value of `order`.
    ///
    /// # Errors
    /// Returns a message that lists the orders if there is none of this name.
    pub fn read(name: &str) -> Result<Self, &'static str> {
        match name {
            "inventory" => Ok(Self::Inventory),
            "reverse_inventory" => Ok(Self::ReverseInventory),
            "sorted" => Ok(Self::Sorted),
            "reverse_sorted" => Ok(Self::ReverseSorted),
            "shuffle" => Ok(Self::Shuffle),
            "rolling" => Ok(Self::Rolling),
            _ => Err("`order` must be `inventory`, `reverse_inventory`, `sorted`, \
                 `reverse_sorted`, `shuffle`, or `rolling` for one server at a time"),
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
