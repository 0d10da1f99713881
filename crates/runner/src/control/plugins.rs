//! Runs a project's custom Python filters, tests and lookups. A single Python process serves all of
//! them, from first use until the end of the run.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use k3sup_rs_ansible::template::PluginKind;
use serde_json::{Map, Value as Json, json};

/// The script that the Python process runs.
const PROGRAM: &str = include_str!("plugins.py");

/// The plugins available in a playbook's directory.
#[derive(Debug)]
pub(super) struct Plugins {
    directory: PathBuf,
    process: Option<PythonProcess>,
    exists_cache: HashMap<(&'static str, String), bool>,
}

#[derive(Debug)]
struct PythonProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Drop for PythonProcess {
    fn drop(&mut self) {
        // The process may be waiting for input. Both calls fail only if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn kind_name(kind: PluginKind) -> &'static str {
    match kind {
        PluginKind::Filter => "filter",
        PluginKind::Test => "test",
        PluginKind::Lookup => "lookup",
    }
}

impl Plugins {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), process: None, exists_cache: HashMap::new() }
    }

    /// Returns whether the named plugin exists. Python is queried only if such a plugin could
    /// exist.
    pub(super) fn has(&mut self, kind: PluginKind, name: &str) -> bool {
        let folder = format!("{}_plugins", kind_name(kind));
        let has_plugin_dir = [self.directory.as_path(), Path::new(".")]
            .iter()
            .any(|directory| directory.join(&folder).is_dir());
        if !has_plugin_dir && name.matches('.').count() < 2 {
            return false;
        }
        let key = (kind_name(kind), name.to_owned());
        if let Some(exists) = self.exists_cache.get(&key) {
            return *exists;
        }
        let response = self.send_request(&json!({
            "directory": self.directory, "kind": kind_name(kind), "name": name,
        }));
        let found = response == Ok(Json::Bool(true));
        self.exists_cache.insert(key, found);
        found
    }

    /// Calls a plugin and returns its result.
    pub(super) fn call(
        &mut self,
        kind: PluginKind,
        name: &str,
        arguments: &[Json],
        keyword_arguments: &Map<String, Json>,
    ) -> Result<Json, String> {
        let request = json!({
            "directory": self.directory, "kind": kind_name(kind), "name": name,
            "arguments": arguments, "named": keyword_arguments,
        });
        self.send_request(&request)
            .map_err(|reason| format!("{} plugin `{name}`: {reason}", kind_name(kind)))
    }

    fn send_request(&mut self, request: &Json) -> Result<Json, String> {
        let process = match &mut self.process {
            Some(process) => process,
            None => self.process.insert(spawn_python()?),
        };
        let mut line = String::new();
        let exchange_result = writeln!(process.input, "{request}")
            .and_then(|()| process.input.flush())
            .and_then(|()| process.output.read_line(&mut line));
        if !matches!(exchange_result, Ok(length) if length > 0) {
            self.process = None;
            return Err("the Python process exited before responding".to_owned());
        }
        let mut response: Json = serde_json::from_str(&line).map_err(|error| error.to_string())?;
        match response.get("error").and_then(Json::as_str) {
            Some(error) => Err(error.to_owned()),
            None => Ok(response.get_mut("value").map(Json::take).unwrap_or_default()),
        }
    }
}

fn spawn_python() -> Result<PythonProcess, String> {
    let spawn_result = Command::new("python3")
        .args(["-c", PROGRAM])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut child =
        spawn_result.map_err(|error| format!("Python is required on the control node: {error}"))?;
    match (child.stdin.take(), child.stdout.take()) {
        (Some(input), Some(output)) => {
            Ok(PythonProcess { child, input, output: BufReader::new(output) })
        }
        _ => Err("cannot open pipes to the Python process".to_owned()),
    }
}
