//! Dynamic inventory programs, which print JSON: `PROGRAM --list`, plus `PROGRAM --host NAME` if
//! the list has no host variables.
//!
//! A `mark` is the source position shown in diagnostics. Here it is always line 1 of the program
//! file.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use k3sup_rs_core::program::limited_output;
use k3sup_rs_core::yaml::{Document, Entry, Node, SourceDiagnostic, SourcePosition, Value};
use serde_json::{Map, Value as Json};

/// Returns whether the file is a program: it is executable and is a script or an ELF binary.
pub(super) fn is_program(path: &Path, bytes: &[u8]) -> bool {
    let is_executable =
        path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o111 != 0);
    is_executable && (bytes.starts_with(b"#!") || bytes.starts_with(b"\x7fELF"))
}

/// Runs the program and parses its output.
pub(super) fn run_inventory_program(path: &Path) -> Result<Document, SourceDiagnostic> {
    let mark = SourcePosition::new(path.display().to_string(), 1, 1);
    let groups = run_for_json(path, &["--list"], &mark)?;
    let hostvars = groups.get("_meta").and_then(|meta| meta.get("hostvars"));
    let mut host_vars = hostvars.and_then(Json::as_object).cloned();
    let mut entries = Vec::new();
    for (name, group) in groups.iter().filter(|(name, _)| *name != "_meta") {
        let group = ProgramGroup::read(name, group, &mark)?;
        let mut hosts = Vec::new();
        for host in group.hosts {
            let vars = match &mut host_vars {
                Some(host_vars) => host_vars.remove(&host).unwrap_or(Json::Null),
                None => Json::Object(run_for_json(path, &["--host", &host], &mark)?),
            };
            hosts.push(entry(&host, json_to_node(&vars, &mark), &mark));
        }
        let children = group.children.iter().map(|name| entry(name, null_node(&mark), &mark));
        let part = |name, entries| {
            entry(name, Node { value: Value::Map(entries), mark: mark.clone() }, &mark)
        };
        let parts = vec![
            part("hosts", hosts),
            entry("vars", json_to_node(&group.vars, &mark), &mark),
            part("children", children.collect()),
        ];
        entries.push(part(name, parts));
    }
    Ok(Document::from_root(Node { value: Value::Map(entries), mark }))
}

/// Runs the program with `args` and parses its output, which must be a JSON object.
fn run_for_json(
    path: &Path,
    args: &[&str],
    mark: &SourcePosition,
) -> Result<Map<String, Json>, SourceDiagnostic> {
    // A name without a slash would be looked up in PATH.
    let program = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let output = limited_output(
        Command::new(program).args(args).stdin(Stdio::null()).stderr(Stdio::piped()),
    )
    .map_err(|error| mark.finding(format!("cannot run the inventory program: {error}")))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last_stderr_line =
        stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no error output");
    let label = format!("{} {}", mark.file, args.join(" "));
    if !output.status.success() {
        return Err(
            mark.finding(format!("`{label}` failed, {}: {last_stderr_line}", output.status))
        );
    }
    if output.stdout.iter().all(u8::is_ascii_whitespace) && args.len() > 1 {
        return Ok(Map::new());
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| mark.finding(format!("`{label}` did not print a JSON object: {error}")))
}

struct ProgramGroup {
    hosts: Vec<String>,
    vars: Json,
    children: Vec<String>,
}

impl ProgramGroup {
    fn read(name: &str, group: &Json, mark: &SourcePosition) -> Result<Self, SourceDiagnostic> {
        let string_list = |label: &str, value: Option<&Json>| match value {
            None | Some(Json::Null) => Ok(Vec::new()),
            Some(Json::Array(items)) => Ok(items
                .iter()
                .map(|item| item.as_str().map_or_else(|| item.to_string(), str::to_owned))
                .collect()),
            Some(_) => Err(mark.finding(format!("`{label}` of the group `{name}` must be a list"))),
        };
        let Json::Object(parts) = group else {
            return Ok(Self {
                hosts: string_list("hosts", Some(group))?,
                vars: Json::Null,
                children: Vec::new(),
            });
        };
        if !parts.is_empty()
            && !["hosts", "vars", "children"].iter().any(|key| parts.contains_key(*key))
        {
            // Legacy format: the variables of a host that has the same name as its group.
            return Ok(Self {
                hosts: vec![name.to_owned()],
                vars: group.clone(),
                children: Vec::new(),
            });
        }
        Ok(Self {
            hosts: string_list("hosts", parts.get("hosts"))?,
            vars: parts.get("vars").cloned().unwrap_or_default(),
            children: string_list("children", parts.get("children"))?,
        })
    }
}

fn entry(key: &str, value: Node, mark: &SourcePosition) -> Entry {
    Entry { key: key.into(), key_mark: mark.clone(), value }
}

fn null_node(mark: &SourcePosition) -> Node {
    Node { value: Value::Null, mark: mark.clone() }
}

/// Converts a JSON value to a YAML node. The JSON parser bounds the depth.
fn json_to_node(json: &Json, mark: &SourcePosition) -> Node {
    let value = match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::Int(integer),
            None => number.as_f64().map_or_else(|| Value::String(number.to_string()), Value::Float),
        },
        Json::String(text) => Value::String(text.clone()),
        Json::Array(items) => {
            Value::Seq(items.iter().map(|item| json_to_node(item, mark)).collect())
        }
        Json::Object(map) => Value::Map(
            map.iter().map(|(key, value)| entry(key, json_to_node(value, mark), mark)).collect(),
        ),
    };
    Node { value, mark: mark.clone() }
}
