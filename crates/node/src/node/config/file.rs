//! Reads the configuration file and its drop-ins, and merges them by K3s's rules: files apply in
//! name order, a later `key:` replaces, and `key+:` appends.

use std::io;
use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value, did_you_mean};
use k3sup_rs_protocol::layout::is_skipped_drop_in;

use super::schema::{
    FLAGS, K3S_ONLY, NodeCommand, NodeFlag, NodeFlagKind, unsupported_key_message,
};
use super::source::{ConfigOrigin, ConfigValues, SourcedValue};

/// Reads `path` and `path.d/*.yaml`. If `required` is set, the file or a drop-in must exist;
/// otherwise a missing file yields no values.
///
/// Returns all diagnostics at once, each with file and line: unknown keys, unsupported K3s keys,
/// and values of the wrong type.
pub fn read(
    path: &Path,
    command: NodeCommand,
    required: bool,
) -> Result<ConfigValues, Vec<SourceDiagnostic>> {
    let drop_ins = drop_ins(path).map_err(|error| read_error_diagnostics(path, &error))?;
    let mut values = ConfigValues::default();
    let mut diagnostics = Vec::new();
    match std::fs::read(path) {
        Ok(bytes) => merge(&mut values, &mut diagnostics, path, &bytes, command),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if required && drop_ins.is_empty() {
                return Err(read_error_diagnostics(path, &error));
            }
        }
        Err(error) => return Err(read_error_diagnostics(path, &error)),
    }
    for file in drop_ins {
        match std::fs::read(&file) {
            Ok(bytes) => merge(&mut values, &mut diagnostics, &file, &bytes, command),
            Err(error) => diagnostics.extend(read_error_diagnostics(&file, &error)),
        }
    }
    if diagnostics.is_empty() { Ok(values) } else { Err(diagnostics) }
}

/// Like [`read`] for files that are not on disk, given as path and content in the order in which
/// they apply.
pub fn parse(
    files: &[(&str, &str)],
    command: NodeCommand,
) -> Result<ConfigValues, Vec<SourceDiagnostic>> {
    let mut values = ConfigValues::default();
    let mut diagnostics = Vec::new();
    for (path, text) in files {
        merge(&mut values, &mut diagnostics, Path::new(path), text.as_bytes(), command);
    }
    if diagnostics.is_empty() { Ok(values) } else { Err(diagnostics) }
}

/// Returns `<path>.d/*.yaml` and `*.yml` (extensions in any case), sorted by name.
fn drop_ins(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut directory = path.as_os_str().to_owned();
    directory.push(".d");
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let file = entry?.path();
        let suffix = file.extension().map(|suffix| suffix.to_string_lossy().to_lowercase());
        let is_skipped =
            is_skipped_drop_in(&file.file_name().unwrap_or_default().to_string_lossy());
        if matches!(suffix.as_deref(), Some("yaml" | "yml")) && !is_skipped && !file.is_dir() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn merge(
    values: &mut ConfigValues,
    diagnostics: &mut Vec<SourceDiagnostic>,
    path: &Path,
    bytes: &[u8],
    command: NodeCommand,
) {
    let name = path.display().to_string();
    let root = match yaml::parse_bytes(&name, bytes) {
        Ok(document) => document.into_root(),
        Err(errors) => return diagnostics.extend(errors),
    };
    let entries = match root.expect_map("the configuration") {
        Ok(entries) => entries,
        Err(error) => return diagnostics.push(error),
    };
    for entry in entries {
        if let Err(diagnostic) = apply_entry(values, entry, command) {
            diagnostics.push(diagnostic);
        }
    }
}

fn apply_entry(
    values: &mut ConfigValues,
    entry: &Entry,
    command: NodeCommand,
) -> Result<(), SourceDiagnostic> {
    let (key, appends) = match entry.key.strip_suffix('+') {
        Some(key) => (key, true),
        None => (&*entry.key, false),
    };
    let Some(flag) = command.flag(key) else {
        return Err(unknown_key_diagnostic(command, key, &entry.key_mark));
    };
    let new_values = entry_values(flag, &entry.value)?;
    if !appends {
        values.set(flag.name, new_values);
    } else if matches!(flag.kind, NodeFlagKind::List | NodeFlagKind::Repeated) {
        values.append(flag.name, new_values);
    } else {
        let message = format!("`{key}+` appends, but `{key}` takes one value");
        return Err(entry.key_mark.finding(message).hint(format!("write `{key}:`")));
    }
    Ok(())
}

fn unknown_key_diagnostic(
    command: NodeCommand,
    key: &str,
    position: &SourcePosition,
) -> SourceDiagnostic {
    let diagnostic = position.finding(unsupported_key_message(command, key));
    if K3S_ONLY.contains(&key) {
        return diagnostic.hint("remove the key; it has no effect on this node");
    }
    let flag_names = FLAGS.iter().filter(|flag| command.has(flag)).map(|flag| flag.name);
    match did_you_mean(key, flag_names) {
        Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
        None => diagnostic,
    }
}

/// Returns the values of a key as strings.
fn entry_values(flag: &NodeFlag, node: &Node) -> Result<Vec<SourcedValue>, SourceDiagnostic> {
    let nodes = match &node.value {
        Value::Seq(items) if matches!(flag.kind, NodeFlagKind::List | NodeFlagKind::Repeated) => {
            items.as_slice()
        }
        Value::Seq(_) => {
            return Err(node.finding(format!("`{}` takes one value, found a list", flag.name)));
        }
        Value::Null => return Ok(Vec::new()),
        _ => std::slice::from_ref(node),
    };
    let to_sourced_value = |node: &Node| {
        scalar(flag, node).map(|text| SourcedValue {
            text: text.into(),
            origin: ConfigOrigin::File(node.mark.clone()),
        })
    };
    nodes.iter().map(to_sourced_value).collect()
}

fn scalar(flag: &NodeFlag, node: &Node) -> Result<String, SourceDiagnostic> {
    match &node.value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Int(_) | Value::Float(_) if flag.kind == NodeFlagKind::Quoted => {
            let message = format!("`{}` must be text, found {}", flag.name, node.kind());
            Err(node
                .finding(message)
                .hint("put it in quotes, or YAML does not read it as a string"))
        }
        Value::Bool(value) => Ok(value.to_string()),
        Value::Int(value) => Ok(value.to_string()),
        Value::Float(value) => Ok(value.to_string()),
        Value::Null | Value::Seq(_) | Value::Map(_) => {
            Err(node.finding(format!("`{}` takes text, found {}", flag.name, node.kind())))
        }
    }
}

fn read_error_diagnostics(path: &Path, error: &io::Error) -> Vec<SourceDiagnostic> {
    let position = SourcePosition::new(path.display().to_string(), 1, 1);
    vec![position.finding(format!("cannot be read: {error}"))]
}
