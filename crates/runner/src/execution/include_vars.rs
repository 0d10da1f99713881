//! Implements `include_vars`, which loads variables from files on the control node.

use std::path::{Path, PathBuf};

use k3sup_rs_ansible::plan::keywords::KeywordValue as _;
use k3sup_rs_ansible::playbook::{SourceFile, TaskLocation, VarLayer, load_vars};
use k3sup_rs_core::fs::expand_home;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_core::yaml::report;
use k3sup_rs_template::{Var, Vars, plain_text, tagged_unsafe, unsafe_content};
use serde_json::{Map, Value as Json, json};

use super::job::ItemOutcome;
use crate::files::library::Library;
use crate::files::source_files::source_file;

/// The arguments that select the files of a directory.
const DIRECTORY_ARGS: [&str; 6] =
    ["dir", "depth", "files_matching", "ignore_files", "extensions", "ignore_unknown_extensions"];

/// The depth at which a directory is assumed to link to itself.
const DEPTH_MAX: u32 = 32;

/// Loads a file, or the files of a directory in name order, for a task at `location` that sees
/// `current_vars`.
pub(super) fn include_vars(
    library: &Library,
    location: &TaskLocation,
    current_vars: &Vars,
    args: &Map<String, Json>,
) -> ItemOutcome {
    let mut paths = Vec::new();
    let mut outcome = match load(library, location, current_vars, args, &mut paths) {
        Ok(facts) => ItemOutcome { facts, ..ItemOutcome::default() },
        Err(reason) => {
            let result = Map::from_iter([("message".to_owned(), json!(reason))]);
            ItemOutcome { result, ..ItemOutcome::failed(reason) }
        }
    };
    let shown = |(name, var): (&String, &Var)| match var {
        Var::Template(value) => (name.clone(), without_tags(value)),
        _ => (name.clone(), MASK.into()),
    };
    outcome.result.extend([
        ("ansible_facts".to_owned(), Json::Object(outcome.facts.iter().map(shown).collect())),
        ("ansible_included_var_files".to_owned(), json!(paths)),
    ]);
    outcome
}

/// Returns the variables to set, and appends the files that were read to `paths`.
fn load(
    library: &Library,
    location: &TaskLocation,
    current_vars: &Vars,
    args: &Map<String, Json>,
    paths: &mut Vec<PathBuf>,
) -> Result<VarLayer, String> {
    let text = |key: &str| args.get(key).filter(|value| !value.is_null()).map(plain_text);
    let merges = match text("hash_behaviour").as_deref() {
        None | Some("replace") => false,
        Some("merge") => true,
        Some(_) => return Err("`hash_behaviour` must be `replace` or `merge`".to_owned()),
    };
    let files: Vec<SourceFile> = match (text("file"), text("dir")) {
        (Some(_), _) if DIRECTORY_ARGS.iter().any(|key| args.contains_key(*key)) => {
            return Err("You are mixing file only and dir only arguments: with `file`, only \
                        `name` and `hash_behaviour` apply"
                .to_owned());
        }
        (Some(name), _) => {
            let name = name.trim_end_matches('\n');
            let not_found = |reason| format!("Could not find or access '{name}': {reason}");
            vec![library.vars_at(name, location).map_err(not_found)?.file]
        }
        (None, Some(name)) => {
            let root = library.path_at("vars", &name, location);
            let root = root.unwrap_or_else(|| expand_home(&name));
            if !root.is_dir() {
                let why =
                    if root.exists() { "is not a directory" } else { "directory does not exist" };
                return Err(format!("{name} {why}"));
            }
            let files = VarsFileFilter::from_args(args)?.files(&root, 1)?;
            files.iter().map(|path| source_file(path)).collect::<Result<_, _>>()?
        }
        (None, None) => return Err("`include_vars` needs `file` or `dir`".to_owned()),
    };
    let mut vars = VarLayer::new();
    for file in files {
        vars.extend(load_vars(&file, current_vars.outside()).map_err(|errors| report(&errors))?);
        paths.push(std::path::absolute(&file.name).unwrap_or_else(|_| file.name.into()));
    }
    if let Some(name) = text("name") {
        let is_secret = vars.values().any(Var::is_secret);
        let values = vars.iter().filter_map(|(name, var)| Some((name.clone(), source(var)?)));
        vars = VarLayer::from([(name, template(Json::Object(values.collect()), is_secret))]);
    }
    for (name, var) in vars.iter_mut().filter(|_| merges) {
        let Some(old) = current_vars.get(name) else { continue };
        if let (Some(old_value @ Json::Object(_)), Some(new_value @ Json::Object(_))) =
            (source(old), source(var))
        {
            *var = template(deep_merge(old_value, new_value), old.is_secret() || var.is_secret());
        }
    }
    Ok(vars)
}

fn template(value: Json, is_secret: bool) -> Var {
    if is_secret { Var::Sensitive { value, template: true } } else { Var::Template(value) }
}

/// Returns a template that evaluates to the value of `var`. Data does not become a template.
fn source(var: &Var) -> Option<Json> {
    match var {
        Var::Template(value) | Var::Sensitive { value, template: true } => Some(value.clone()),
        Var::Plain(value) | Var::Sensitive { value, .. } => Some(with_unsafe_leaves(value)),
        Var::Secret(secret) => Some(secret.expose().into()),
        Var::Unknown => None,
    }
}

/// Returns `value` without its `!unsafe` tags.
fn without_tags(value: &Json) -> Json {
    match (unsafe_content(value), value) {
        (Some(content), _) => content.clone(),
        (None, Json::Object(map)) => {
            Json::Object(map.iter().map(|(key, item)| (key.clone(), without_tags(item))).collect())
        }
        (None, other) => other.clone(),
    }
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
    /// Whether a file with another extension is skipped instead of being an error.
    ignores_unknown_extensions: bool,
    ignored: Vec<regex::Regex>,
    matching: Option<regex::Regex>,
    depth: u32,
}

impl VarsFileFilter {
    fn from_args(args: &Map<String, Json>) -> Result<Self, String> {
        let get = |key: &str| args.get(key).filter(|value| !value.is_null());
        let list = |key: &str| match get(key) {
            None => Ok(None),
            Some(Json::Array(items)) => Ok(Some(items.iter().map(plain_text).collect())),
            Some(Json::String(text)) => Ok(Some(text.split_whitespace().map(Into::into).collect())),
            Some(_) => Err(format!("`{key}` must be a list")),
        };
        let pattern = |text: String| {
            regex::Regex::new(&text).map_err(|error| format!("Invalid regular expression: {error}"))
        };
        let ignored: Vec<String> = list("ignore_files")?.unwrap_or_default();
        let ignored = ignored.iter().map(|text| pattern(format!("{text}$")));
        let ignores = get("ignore_unknown_extensions").map_or(Some(false), bool::of);
        let depth = get("depth").map_or(Some(0), u32::of).ok_or("`depth` must be 0 or more")?;
        Ok(Self {
            extensions: list("extensions")?
                .unwrap_or_else(|| ["yaml", "yml", "json"].map(str::to_owned).to_vec()),
            ignores_unknown_extensions: ignores
                .ok_or("`ignore_unknown_extensions` must be yes or no")?,
            ignored: ignored.collect::<Result<_, _>>()?,
            matching: get("files_matching").map(plain_text).map(pattern).transpose()?,
            depth: if depth == 0 { DEPTH_MAX } else { depth.min(DEPTH_MAX) },
        })
    }

    /// Returns the files to load below `directory`, which is at depth `level`. A directory's files
    /// precede those of its subdirectories.
    fn files(&self, directory: &Path, level: u32) -> Result<Vec<PathBuf>, String> {
        let entries = std::fs::read_dir(directory)
            .map_err(|error| format!("cannot read {}: {error}", directory.display()))?;
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        let mut files = Vec::new();
        for path in paths.iter().filter(|path| path.is_file()) {
            if self.selects(path)? {
                files.push(path.clone());
            }
        }
        for path in paths.iter().filter(|path| level < self.depth && path.is_dir()) {
            files.extend(self.files(path, level + 1)?);
        }
        Ok(files)
    }

    fn selects(&self, path: &Path) -> Result<bool, String> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if self.ignored.iter().any(|pattern| pattern.is_match(&name))
            || self.matching.as_ref().is_some_and(|pattern| !pattern.is_match(&name))
        {
            return Ok(false);
        }
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        let is_known = self.extensions.iter().any(|it| it.trim_start_matches('.') == extension);
        if is_known || self.ignores_unknown_extensions {
            return Ok(is_known);
        }
        Err(format!(
            "{} does not have a valid extension: {}; set `ignore_unknown_extensions` to skip it",
            path.display(),
            self.extensions.join(", ")
        ))
    }
}
