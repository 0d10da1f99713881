//! Lookups that read files on the control node. As in Ansible, files are searched for in `files/`
//! or `templates/` of the role, then of the playbook.

use std::collections::BTreeMap;
use std::path::Path;

use k3sup_rs_core::vault;
use minijinja::Error;
use minijinja::value::{Value, ValueKind};

use super::{FilterArgs, LookupCall, invalid, items_of, lookup_context};
use crate::template::file::{TemplateFile, render};
use crate::template::filters::{dirname, expand_home, join, normalize, pairs_of, text_of};
use crate::template::header::Syntax;
use crate::template::json::to_json;
use crate::template::scope::TemplateScope;
use crate::template::vars::Var;

/// Returns the directories to search for files, nearest first.
pub(in crate::template) fn search_path(scope: &TemplateScope) -> Vec<String> {
    let path = scope.look_up("ansible_search_path").and_then(|path| items_of(&path).ok());
    let mut path: Vec<String> = path.into_iter().flatten().map(|part| part.to_string()).collect();
    let extra_dir =
        ["role_path", "playbook_dir"].into_iter().filter_map(|name| scope.look_up(name));
    for extra_dir in extra_dir.map(|part| part.to_string()) {
        if !path.contains(&extra_dir) {
            path.push(extra_dir);
        }
    }
    if path.is_empty() { vec![".".to_owned()] } else { path }
}

/// Returns the base directory for relative paths that are not searched for.
pub(super) fn base_dir(scope: &TemplateScope) -> String {
    scope.look_up("playbook_dir").map_or_else(|| ".".to_owned(), |path| path.to_string())
}

/// Finds the first existing path for `name`. `kind` is `files` or `templates`.
fn find_file(scope: &TemplateScope, kind: &str, name: &str) -> Result<Option<String>, Error> {
    let context = lookup_context()?;
    let exists =
        |path: &String| context.look(Path::new(path)).is_some_and(|entry| entry.id != (0, 0));
    if name.starts_with(['/', '~']) {
        return Ok(Some(normalize(&expand_home(name)?)).filter(exists));
    }
    let mut candidates = Vec::new();
    for path in search_path(scope) {
        if !kind.is_empty() && name.split('/').next() != Some(kind) {
            candidates.push(join(&join(&path, kind), name));
        }
        candidates.push(join(&path, name));
    }
    Ok(candidates.iter().map(|path| normalize(path)).find(exists))
}

/// Reads a text file. An encrypted file is decrypted and marks the result as secret.
pub(in crate::template) fn text(scope: &TemplateScope, path: &str) -> Result<String, Error> {
    let bytes = lookup_context()?.read(Path::new(path)).map_err(invalid)?;
    let bytes = bytes.ok_or_else(|| invalid(format!("{path} does not exist")))?;
    let text =
        String::from_utf8(bytes).map_err(|_| invalid(format!("{path} is not UTF-8 text")))?;
    if vault::is_encrypted(text.as_bytes()) {
        return scope
            .open_vault(&text)
            .map_err(|error| invalid(format!("{path}: {}", error.message)));
    }
    Ok(text)
}

/// Finds and reads the file `name`.
pub(super) fn find_and_read(
    scope: &TemplateScope,
    kind: &str,
    name: &str,
) -> Result<String, Error> {
    text(scope, &require_file(scope, kind, name)?)
}

/// Returns the path of the file `name`, or an error if it is not found.
fn require_file(scope: &TemplateScope, kind: &str, name: &str) -> Result<String, Error> {
    if let Some(path) = find_file(scope, kind, name)? {
        return Ok(path);
    }
    let dirs = search_path(scope).join(", ");
    Err(invalid(format!(
        "cannot find the file `{name}` in {dirs} or their `{kind}/` subdirectories"
    )))
}

pub(super) fn file(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let (lstrip, rstrip) = (args.flag("lstrip", false)?, args.flag("rstrip", true)?);
    let mut results = Vec::new();
    for name in call.texts()? {
        let text = find_and_read(call.scope, "files", &name)?;
        let text = if lstrip { text.trim_start() } else { &text };
        results.push(Value::from(if rstrip { text.trim_end() } else { text }));
    }
    Ok(results)
}

pub(super) fn unvault(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let texts = call.texts()?.into_iter();
    texts.map(|name| find_and_read(call.scope, "files", &name).map(Value::from)).collect()
}

pub(super) fn template(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let mut syntax = Syntax::default();
    for name in [
        "variable_start_string",
        "variable_end_string",
        "comment_start_string",
        "comment_end_string",
        "trim_blocks",
    ] {
        if let Some(value) = args.text(name)? {
            syntax.set(name, &value).map_err(|error| invalid(error.message))?;
        }
    }
    let extra_vars = args.next("template_vars")?;
    for ignored in ["convert_data", "jinja2_native"] {
        args.next(ignored)?;
    }
    let mut template_vars = BTreeMap::new();
    for (name, value) in
        extra_vars.map(|extra_vars| pairs_of(&extra_vars)).transpose()?.unwrap_or_default()
    {
        template_vars.insert(text_of(&name)?, Var::Plain(to_json(&value)?));
    }
    let mut results = Vec::new();
    for name in call.texts()? {
        let path = require_file(call.scope, "templates", &name)?;
        let file = TemplateFile { name: &name, path: &path, text: &text(call.scope, &path)? };
        let mut scope = call.scope.clone();
        scope.vars.push(template_vars.clone());
        let text = render(scope, file, syntax.clone());
        results.push(text.map_err(|error| invalid(format!("{name}: {}", error.message)))?.into());
    }
    Ok(results)
}

pub(super) fn fileglob(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let context = lookup_context()?;
    let mut results = Vec::new();
    for term in call.texts()? {
        let pattern = term.rsplit('/').next().unwrap_or_default();
        let directories = match dirname(&term) {
            directory if directory.is_empty() => {
                let path = search_path(call.scope);
                path.iter().flat_map(|path| [join(path, "files"), path.clone()]).collect()
            }
            directory => {
                find_file(call.scope, "files", &directory)?.into_iter().collect::<Vec<_>>()
            }
        };
        for directory in directories {
            let paths = context.glob(&join(&directory, pattern)).into_iter();
            let files = paths.filter(|path| context.look(path).is_some_and(|entry| entry.is_file));
            let files: Vec<Value> =
                files.map(|path| Value::from(path.display().to_string())).collect();
            if !files.is_empty() {
                results.extend(files);
                break;
            }
        }
    }
    Ok(results)
}

/// The candidates of `first_found`: each file combined with each path.
#[derive(Default)]
struct FirstFoundSearch {
    files: Vec<String>,
    skip: bool,
}

impl FirstFoundSearch {
    fn add(&mut self, term: &Value, paths: &[String]) -> Result<(), Error> {
        match term.kind() {
            ValueKind::Map => {
                let list =
                    |name: &str, separators: &[char]| split_list(&term.get_attr(name)?, separators);
                let paths = list("paths", &[',', ':', ';'])?;
                for file in list("files", &[',', ';'])? {
                    self.add(&Value::from(file), &paths)?;
                }
                self.skip = term.get_attr("skip")?.is_true();
            }
            ValueKind::Seq | ValueKind::Iterable => {
                for term in items_of(term)? {
                    self.add(&term, paths)?;
                }
            }
            _ => {
                let file = text_of(term)?;
                if paths.is_empty() {
                    self.files.push(file);
                } else {
                    self.files.extend(paths.iter().map(|path| join(path, &file)));
                }
            }
        }
        Ok(())
    }
}

/// Returns the strings of a list or a single string, split at `separators`.
fn split_list(value: &Value, separators: &[char]) -> Result<Vec<String>, Error> {
    let texts = match value.kind() {
        ValueKind::Undefined | ValueKind::None => return Ok(Vec::new()),
        ValueKind::Seq | ValueKind::Iterable => {
            items_of(value)?.iter().map(text_of).collect::<Result<Vec<_>, _>>()?
        }
        _ => vec![text_of(value)?],
    };
    let parts =
        texts.iter().flat_map(|text| text.split(separators)).filter(|part| !part.is_empty());
    Ok(parts.map(str::to_owned).collect())
}

pub(super) fn first_found(
    call: &LookupCall<'_>,
    args: &mut FilterArgs,
) -> Result<Vec<Value>, Error> {
    let none = Value::from(());
    let paths = split_list(&args.next("paths")?.unwrap_or_else(|| none.clone()), &[',', ':', ';'])?;
    let files = split_list(&args.next("files")?.unwrap_or(none), &[',', ';'])?;
    let skip = args.flag("skip", false)?;
    let mut search = FirstFoundSearch::default();
    for term in &call.terms {
        search.add(term, &paths)?;
    }
    if call.terms.is_empty() {
        search.add(&files.into_iter().map(Value::from).collect(), &paths)?;
    }
    // A loop may belong to a task that needs files, templates or variables.
    let kinds: &[&str] =
        if call.is_loop { &["files", "templates", "vars", "tasks"] } else { &["files"] };
    for file in &search.files {
        for kind in kinds {
            if let Some(path) = find_file(call.scope, kind, file)? {
                return Ok(vec![Value::from(path)]);
            }
        }
    }
    if skip || search.skip {
        return Ok(Vec::new());
    }
    Err(invalid(format!("`first_found` found none of these files: {}", search.files.join(", "))))
}
