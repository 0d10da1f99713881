//! Runs the Python filters, tests and lookups of playbooks, roles and collections. A Python process
//! serves them from their first use until the end of the run.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use k3sup_rs_inventory::config::Config;
use k3sup_rs_template::{Engine, PluginKind, Vars, lookup_options};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::files::ansible_core::python_command;

/// The script that the Python process runs.
const PROGRAM: &str = include_str!("plugins.py");

const KINDS: [PluginKind; 3] = [PluginKind::Filter, PluginKind::Test, PluginKind::Lookup];

/// The folders of unsupported plugins that take effect in Ansible without being named in a task.
const UNSUPPORTED_FOLDERS: [&str; 3] = ["action_plugins", "callback_plugins", "vars_plugins"];

/// The plugins that templates can use.
#[derive(Debug)]
pub(super) struct Plugins {
    /// The directories of playbooks and roles, in order of precedence.
    roots: Mutex<Vec<PathBuf>>,
    /// The folders from `ansible.cfg`, each with the kind of its plugins.
    configured: Vec<(PluginKind, PathBuf)>,
    /// The processes that are not busy. A variable that a lookup reads may need a second one.
    idle: Mutex<Vec<PythonProcess>>,
    exists_cache: Mutex<HashMap<(&'static str, String), bool>>,
    /// The folders that have been checked for plugins without effect.
    checked: Mutex<Vec<PathBuf>>,
}

/// The variables that a plugin may read.
#[derive(Clone, Copy)]
pub(super) struct PluginVariables<'a> {
    pub(super) names: &'a [&'a str],
    pub(super) evaluate: &'a dyn Fn(&str) -> Result<Json, String>,
}

impl PluginVariables<'_> {
    pub(super) const NONE: Self =
        Self { names: &[], evaluate: &|name| Err(format!("`{name}` is undefined")) };
}

fn kind_name(kind: PluginKind) -> &'static str {
    match kind {
        PluginKind::Filter => "filter",
        PluginKind::Test => "test",
        PluginKind::Lookup => "lookup",
    }
}

impl Plugins {
    pub(super) fn new(playbook_dir: &Path, config: Option<&Config>) -> Self {
        let configured = KINDS.into_iter().flat_map(|kind| {
            let setting = format!("DEFAULT_{}_PLUGIN_PATH", kind_name(kind).to_uppercase());
            let folders = config.map_or_default(|config| config.list(&setting));
            folders.into_iter().map(move |folder| (kind, folder.into()))
        });
        let roots = [playbook_dir, Path::new(".")].map(Path::canonicalize);
        Self {
            roots: Mutex::new(roots.into_iter().flatten().collect()),
            configured: configured.collect(),
            idle: Mutex::default(),
            exists_cache: Mutex::default(),
            checked: Mutex::default(),
        }
    }

    /// Adds the plugins of a playbook or role, and returns warnings about those without effect.
    pub(super) fn add_root(&self, directory: &Path) -> Vec<String> {
        let Ok(root) = directory.canonicalize() else { return Vec::new() };
        if insert_new(&self.roots, &root) {
            self.exists_cache.lock().clear();
        }
        let is_new =
            |folder: &PathBuf| has_python_files(folder) && insert_new(&self.checked, folder);
        let unsupported = UNSUPPORTED_FOLDERS.map(|name| root.join(name));
        let describe = |folder: PathBuf| {
            format!("{} has no effect: this kind of plugin is not supported", folder.display())
        };
        let mut warnings: Vec<_> = unsupported.into_iter().filter(is_new).map(describe).collect();
        for kind in KINDS {
            for folder in self.folders(kind, std::slice::from_ref(&root)).into_iter().filter(is_new)
            {
                let problems = self.problems(kind, &folder).unwrap_or_else(|reason| vec![reason]);
                warnings
                    .extend(problems.iter().map(|text| format!("{}: {text}", folder.display())));
            }
        }
        warnings
    }

    /// Describes the plugins in `folder` that cannot be loaded, or that a built-in one hides.
    fn problems(&self, kind: PluginKind, folder: &Path) -> Result<Vec<String>, String> {
        let listing = self.request(
            kind,
            &json!({ "list": folder.to_string_lossy() }),
            PluginVariables::NONE,
        )?;
        let (names, mut problems): (Vec<String>, Vec<String>) =
            serde_json::from_value(listing).map_err(|error| error.to_string())?;
        problems.extend(names.iter().filter(|name| is_built_in(kind, name)).map(|name| {
            format!("the {} `{name}` does not replace the built-in one; rename it", kind_name(kind))
        }));
        Ok(problems)
    }

    /// Returns whether the named plugin exists. One that cannot be loaded does, so that calling it
    /// reports the cause.
    pub(super) fn has(&self, kind: PluginKind, name: &str) -> bool {
        let key = (kind_name(kind), name.to_owned());
        if let Some(exists) = self.exists_cache.lock().get(&key) {
            return *exists;
        }
        let response = self.request(kind, &json!({ "find": name }), PluginVariables::NONE);
        let exists = response == Ok(Json::Bool(true));
        self.exists_cache.lock().insert(key, exists);
        exists
    }

    /// Calls a plugin and returns its result.
    pub(super) fn call(
        &self,
        kind: PluginKind,
        name: &str,
        arguments: &[Json],
        named: &Map<String, Json>,
        variables: PluginVariables<'_>,
    ) -> Result<Json, String> {
        let action = json!({ "call": name, "arguments": arguments, "named": named });
        self.request(kind, &action, variables)
            .map_err(|reason| format!("{} plugin `{name}`: {reason}", kind_name(kind)))
    }

    /// Returns the folders for plugins of this `kind`: those in `roots`, then the configured ones.
    fn folders(&self, kind: PluginKind, roots: &[PathBuf]) -> Vec<PathBuf> {
        let local = roots.iter().map(|root| root.join(format!("{}_plugins", kind_name(kind))));
        let configured = self.configured.iter().filter(|(other, _)| *other == kind);
        local.chain(configured.map(|(_, folder)| folder.clone())).collect()
    }

    fn request(
        &self,
        kind: PluginKind,
        action: &Json,
        variables: PluginVariables<'_>,
    ) -> Result<Json, String> {
        let roots = self.roots.lock().clone();
        let folders = self.folders(kind, &roots);
        let request = json!({
            "playbook_dir": roots.first().map_or(".".into(), |root| root.to_string_lossy()),
            "folders": folders.iter().map(|folder| folder.to_string_lossy()).collect::<Vec<_>>(),
            "kind": kind_name(kind),
            "variables": variables.names,
            "action": action,
        });
        let idle = self.idle.lock().pop();
        let mut process = idle.map_or_else(PythonProcess::spawn, Ok)?;
        let mut response = process.exchange(&request)?;
        let result = loop {
            match response {
                Response::Value(value) => break Ok(value),
                Response::Error(reason) => break Err(reason),
                Response::Variable(name) => {
                    response = process.exchange(&json!((variables.evaluate)(&name)))?;
                }
            }
        };
        self.idle.lock().push(process);
        result
    }
}

/// Appends `path` unless `paths` has it, and returns whether it was new.
fn insert_new(paths: &Mutex<Vec<PathBuf>>, path: &PathBuf) -> bool {
    let mut paths = paths.lock();
    let is_new = !paths.contains(path);
    paths.extend(is_new.then(|| path.clone()));
    is_new
}

fn has_python_files(folder: &Path) -> bool {
    let mut entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.any(|entry| entry.path().extension().is_some_and(|extension| extension == "py"))
}

fn is_built_in(kind: PluginKind, name: &str) -> bool {
    if kind == PluginKind::Lookup {
        return lookup_options(name).is_some();
    }
    let condition = format!("{} is {}", json!(name), kind_name(kind));
    Engine::new().condition(&condition, &Vars::new()) == Ok(true)
}

/// A message from the Python process.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Response {
    Value(Json),
    Error(String),
    /// The plugin needs the value of this variable to continue.
    Variable(String),
}

#[derive(Debug)]
struct PythonProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl PythonProcess {
    fn spawn() -> Result<Self, String> {
        let mut command = python_command();
        let child =
            command.args(["-c", PROGRAM]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child =
            child.map_err(|error| format!("Python is required on the control node: {error}"))?;
        match (child.stdin.take(), child.stdout.take()) {
            (Some(input), Some(output)) => {
                Ok(Self { child, input, output: BufReader::new(output) })
            }
            _ => Err("cannot open pipes to the Python process".to_owned()),
        }
    }

    fn exchange(&mut self, message: &Json) -> Result<Response, String> {
        let mut line = String::new();
        let written = self.input.write_all(format!("{message}\n").as_bytes());
        if !matches!(written.and_then(|()| self.output.read_line(&mut line)), Ok(1..)) {
            return Err("the Python process exited before responding".to_owned());
        }
        serde_json::from_str(&line).map_err(|error| error.to_string())
    }
}

impl Drop for PythonProcess {
    fn drop(&mut self) {
        // The process may be waiting for input. Both calls fail only if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
