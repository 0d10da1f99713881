//! Tasks that run inside the runner instead of on a host: setting facts, loading variable files,
//! and adding hosts and groups. They finish as soon as their arguments are known.

use std::path::{Path, PathBuf};

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{VarLayer, check_arguments, layer, read_vars};
use k3sup_rs_ansible::template::{Var, Vars, tagged_unsafe, unsafe_content};
use serde_json::{Map, Value as Json, json};

use super::job::{ItemOutcome, ItemStage};
use super::result_conditions::apply_result_conditions;
use crate::context::RunContext;
use crate::event::Status;

/// Returns the next stage of `step` with `input`. A task that only affects the run is finished
/// immediately.
pub(crate) fn run_if_local(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    input: ModuleInput,
) -> Result<ItemStage, Box<ItemOutcome>> {
    let to_outcome = |reason: String| Box::new(ItemOutcome::failed(reason));
    let outcome = match step.task.module.name {
        "set_fact" => facts(&input),
        "include_vars" => include_vars(context, step, vars, &input.args).map_err(to_outcome)?,
        "add_host" => add_host(&input.args).map_err(to_outcome)?,
        "group_by" => group_by(&input.args).map_err(to_outcome)?,
        "set_stats" => {
            let result = Map::from_iter([("ansible_stats".to_owned(), Json::Object(input.args))]);
            ItemOutcome { result, ..ItemOutcome::default() }
        }
        "validate_argument_spec" => validate_arguments(&input.args),
        _ => return Ok(ItemStage::Ready(Box::new(input))),
    };
    Ok(ItemStage::Ended(Box::new(apply_result_conditions(context, step, vars, outcome))))
}

fn facts(input: &ModuleInput) -> ItemOutcome {
    let args = input.args.iter().filter(|(name, _)| *name != "cacheable");
    let new_facts: Map<String, Json> =
        args.map(|(key, value)| (key.clone(), value.clone())).collect();
    let var = |(name, value): (&String, &Json)| {
        (name.clone(), Var::derived(value.clone(), input.secrets.contains(name), input.trust(name)))
    };
    let facts = new_facts.iter().map(var).collect();
    let result = Map::from_iter([("ansible_facts".to_owned(), Json::Object(new_facts))]);
    ItemOutcome { result, facts, ..ItemOutcome::default() }
}

/// Implements `include_vars` for a file, or for the files of a directory in name order.
fn include_vars(
    context: &RunContext<'_>,
    step: &TaskStep,
    current_vars: &Vars,
    args: &Map<String, Json>,
) -> Result<ItemOutcome, String> {
    let text = |key: &str| args.get(key).and_then(Json::as_str);
    let location = &step.task.place;
    let mut vars = Map::new();
    let mut names = Vec::new();
    let mut load_file = |name: &str| -> Result<(), String> {
        let resolved = context.library.vars_at(name, location)?;
        let file_vars = read_vars(&resolved.file)
            .map_err(|diagnostics| k3sup_rs_core::yaml::report(&diagnostics))?;
        let path =
            std::path::absolute(&resolved.origin).unwrap_or_else(|_| (&resolved.origin).into());
        names.push(json!(path));
        vars.extend(file_vars);
        Ok(())
    };
    match (text("file"), text("dir")) {
        (Some(file), _) => load_file(file)?,
        (None, Some(name)) => {
            let resolved =
                context.library.path_at("vars", name, location).filter(|path| path.is_dir());
            let root = resolved.ok_or_else(|| format!("there is no directory `{name}`"))?;
            for path in VarsFileFilter::from_args(args)?.files(&root) {
                let path = std::path::absolute(&path).unwrap_or(path);
                load_file(&path.to_string_lossy())?;
            }
        }
        (None, None) => return Err("`include_vars` needs `file` or `dir`".to_owned()),
    }
    if let Some(name) = text("name") {
        vars = Map::from_iter([(name.to_owned(), Json::Object(vars))]);
    }
    let mut facts: VarLayer = layer(&vars);
    if text("hash_behaviour") == Some("merge") {
        for (name, value) in &mut vars {
            let (old, source) = match current_vars.get(name) {
                Some(Var::Template(old)) => (old, old.clone()),
                // The file's values are templates, but the data that they are merged into must not
                // become templates.
                Some(Var::Plain(old)) => (old, with_unsafe_leaves(old)),
                _ => continue,
            };
            facts.insert(name.clone(), Var::Template(deep_merge(source, value.clone())));
            *value = deep_merge(old.clone(), value.take());
        }
    }
    let result = Map::from_iter([
        ("ansible_facts".to_owned(), Json::Object(vars)),
        ("ansible_included_var_files".to_owned(), Json::Array(names)),
    ]);
    Ok(ItemOutcome { result, facts, ..ItemOutcome::default() })
}

/// Tags the values in `data` as `!unsafe` one by one, so that its mappings can still be merged.
fn with_unsafe_leaves(data: &Json) -> Json {
    match data {
        Json::Object(map)
            if !map.is_empty() && !map.contains_key(k3sup_rs_core::yaml::UNSAFE_KEY) =>
        {
            Json::Object(
                map.iter().map(|(key, item)| (key.clone(), with_unsafe_leaves(item))).collect(),
            )
        }
        leaf => tagged_unsafe(leaf.clone()),
    }
}

/// Returns `new`, extended with the keys that only `old` has wherever both are mappings.
fn deep_merge(old: Json, new: Json) -> Json {
    // A tag is a mapping with one key: with a second key it would no longer protect its content.
    if unsafe_content(&old).is_some() || unsafe_content(&new).is_some() {
        return new;
    }
    match (old, new) {
        (Json::Object(mut old), Json::Object(new)) => {
            for (key, value) in new {
                let slot = old.entry(key).or_insert(Json::Null);
                *slot = deep_merge(slot.take(), value);
            }
            Json::Object(old)
        }
        (_, new) => new,
    }
}

/// The filter that selects which files of a directory `include_vars` reads.
struct VarsFileFilter {
    extensions: Vec<String>,
    ignored: Vec<regex::Regex>,
    matching: Option<regex::Regex>,
    depth: u64,
}

impl VarsFileFilter {
    fn from_args(args: &Map<String, Json>) -> Result<Self, String> {
        let list = |key: &str| match args.get(key) {
            Some(Json::Array(items)) => {
                items.iter().filter_map(Json::as_str).map(str::to_owned).collect()
            }
            Some(Json::String(text)) => vec![text.clone()],
            _ => Vec::new(),
        };
        let pattern = |text: &str| regex::Regex::new(text).map_err(|error| error.to_string());
        let mut extensions: Vec<String> = list("extensions");
        if extensions.is_empty() {
            extensions = ["yaml", "yml", "json"].map(str::to_owned).to_vec();
        }
        let ignored = list("ignore_files");
        let ignored = ignored.iter().map(|text| pattern(&format!("{text}$")));
        let matching = args.get("files_matching").and_then(Json::as_str).map(pattern);
        Ok(Self {
            extensions,
            ignored: ignored.collect::<Result<_, _>>()?,
            matching: matching.transpose()?,
            depth: args.get("depth").and_then(Json::as_u64).unwrap_or(0),
        })
    }

    /// Returns the matching files below `root`, listing a directory's files before those of its
    /// subdirectories.
    fn files(&self, root: &Path) -> Vec<PathBuf> {
        self.files_below(root, 1)
    }

    fn files_below(&self, directory: &Path, level: u64) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        let (directories, files): (Vec<_>, Vec<_>) = paths.into_iter().partition(|it| it.is_dir());
        let mut matching_files: Vec<PathBuf> =
            files.into_iter().filter(|path| self.matches(path)).collect();
        if self.depth == 0 || level < self.depth {
            matching_files
                .extend(directories.iter().flat_map(|path| self.files_below(path, level + 1)));
        }
        matching_files
    }

    fn matches(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        self.extensions.iter().any(|allowed| allowed.trim_start_matches('.') == extension)
            && !self.ignored.iter().any(|pattern| pattern.is_match(&name))
            && self.matching.as_ref().is_none_or(|pattern| pattern.is_match(&name))
    }
}

/// Parses group names from a list or a comma-separated string.
fn groups(value: Option<&Json>) -> Vec<Json> {
    match value {
        Some(Json::Array(items)) => items.clone(),
        Some(Json::String(text)) => {
            let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
            names.map(Json::from).collect()
        }
        _ => Vec::new(),
    }
}

fn add_host(args: &Map<String, Json>) -> Result<ItemOutcome, String> {
    let mut vars = args.clone();
    let mut remove_first = |keys: &[&str]| {
        let values: Vec<Json> = keys.iter().filter_map(|key| vars.remove(*key)).collect();
        values.into_iter().next()
    };
    let name = remove_first(&["name", "hostname", "host"]);
    let name = match &name {
        Some(Json::String(name)) if !name.trim().is_empty() => name.trim().to_owned(),
        _ => return Err("add_host: the host needs a name".to_owned()),
    };
    let groups = groups(remove_first(&["groups", "groupname", "group"]).as_ref());
    let with_port =
        name.split_once(':').and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
    vars.extend(with_port.map(|(_, port)| ("ansible_ssh_port".to_owned(), port.into())));
    let name = with_port.map_or(name.as_str(), |(name, _)| name);
    let host = json!({ "host_name": name, "groups": groups, "host_vars": vars });
    let result = Map::from_iter([("add_host".to_owned(), host)]);
    Ok(ItemOutcome { status: Status::Changed, result, ..ItemOutcome::default() })
}

fn group_by(args: &Map<String, Json>) -> Result<ItemOutcome, String> {
    let key = match args.get("key") {
        Some(Json::String(key)) => key.replace(' ', "-"),
        Some(Json::Number(key)) => key.to_string(),
        _ => return Err("`key` must be a string".to_owned()),
    };
    let mut parents = groups(args.get("parents"));
    if parents.is_empty() {
        parents.push("all".into());
    }
    let result = Map::from_iter([
        ("add_group".to_owned(), key.into()),
        ("parent_groups".to_owned(), Json::Array(parents)),
    ]);
    Ok(ItemOutcome { status: Status::Changed, result, ..ItemOutcome::default() })
}

fn validate_arguments(args: &Map<String, Json>) -> ItemOutcome {
    let empty = json!({});
    let get = |key: &str| args.get(key).unwrap_or(&empty);
    let errors = check_arguments(get("argument_spec"), get("provided_arguments"));
    if errors.is_empty() {
        let msg = json!("The arg spec validation passed");
        let result = Map::from_iter([("msg".to_owned(), msg)]);
        return ItemOutcome { result, ..ItemOutcome::default() };
    }
    let result = Map::from_iter([("argument_errors".to_owned(), json!(errors))]);
    let message = format!("Validation of arguments failed:\n{}", errors.join("\n"));
    ItemOutcome { result, ..ItemOutcome::failed(message) }
}
