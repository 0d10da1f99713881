//! Lookups that read files on the control node. As in Ansible, files are searched for in `files/`
//! or `templates/` of the role, then of the playbook.

use std::collections::BTreeMap;
use std::path::Path;

use k3sup_rs_core::vault;
use minijinja::Error;
use minijinja::value::Value;

use super::{LookupCall, invalid, items_of, lookup_context};
use crate::encoding::Encoding;
use crate::error::RenderError;
use crate::file::{TemplateFile, render};
use crate::filters::{dirname, expand_home, join, normalize, text_of};
use crate::header::Syntax;
use crate::json::to_json;
use crate::scope::TemplateScope;
use crate::vars::Var;

/// Returns the directories to search for files, nearest first.
pub(crate) fn search_path(scope: &TemplateScope) -> Vec<String> {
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
pub(super) fn find_file(
    scope: &TemplateScope,
    kind: &str,
    name: &str,
) -> Result<Option<String>, Error> {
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
pub(crate) fn text(scope: &TemplateScope, path: &str) -> Result<String, Error> {
    decode(scope, path, Encoding::default())
}

fn decode(scope: &TemplateScope, path: &str, encoding: Encoding) -> Result<String, Error> {
    let bytes = lookup_context()?.read(Path::new(path)).map_err(invalid)?;
    let bytes = bytes.ok_or_else(|| invalid(format!("{path} does not exist")))?;
    let text = if vault::is_encrypted(&bytes) {
        scope.open_vault(&String::from_utf8_lossy(&bytes)).map_err(|error| error.message)
    } else {
        encoding.decode(&bytes)
    };
    text.map_err(|reason| invalid(format!("{path}: {reason}")))
}

/// Finds the file `name` in `files/` and reads it.
pub(super) fn find_and_decode(
    scope: &TemplateScope,
    name: &str,
    encoding: Encoding,
) -> Result<String, Error> {
    decode(scope, &require_file(scope, "files", name)?, encoding)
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

pub(super) fn file(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let (lstrip, rstrip) =
        (call.options.flag("lstrip", false)?, call.options.flag("rstrip", true)?);
    let mut results = Vec::new();
    for name in call.texts()? {
        let text = find_and_decode(call.scope, &name, Encoding::default())?;
        let text = if lstrip { text.trim_start() } else { &text };
        results.push(Value::from(if rstrip { text.trim_end() } else { text }));
    }
    Ok(results)
}

pub(super) fn sops(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let rstrip = call.options.flag("rstrip", true)?;
    call.scope.state.mark_secret();
    let mut results = Vec::new();
    for name in call.texts()? {
        let encrypted = find_and_decode(call.scope, &name, Encoding::default())?;
        let plain = crate::sops::decrypt_in(
            call.scope.vars.outside().map(AsRef::as_ref),
            &name,
            &encrypted,
        )
        .and_then(|plain| plain.ok_or_else(|| "SOPS has not encrypted this file".to_owned()))
        .map_err(|reason| invalid(format!("{name}: {reason}")))?;
        lookup_context()?.add_plaintext(&encrypted, &plain);
        results.push(Value::from(if rstrip { plain.expose().trim_end() } else { plain.expose() }));
    }
    Ok(results)
}

pub(super) fn unvault(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let texts = call.texts()?.into_iter();
    texts
        .map(|name| find_and_decode(call.scope, &name, Encoding::default()).map(Value::from))
        .collect()
}

pub(super) fn template(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut syntax = Syntax::default();
    for name in [
        "variable_start_string",
        "variable_end_string",
        "comment_start_string",
        "comment_end_string",
    ] {
        if let Some(value) = call.options.text(name)? {
            syntax.set(name, &value).map_err(|error| invalid(error.message))?;
        }
    }
    if call.options.value("trim_blocks")?.is_some() {
        syntax.trim_blocks = Some(call.options.flag("trim_blocks", true)?);
    }
    for name in ["convert_data", "jinja2_native"] {
        if call.options.value(name)?.is_some() {
            let reason = "has no effect, as in Ansible 2.19: the result is always text";
            lookup_context()?.warn(format!("`{name}` of the `template` lookup {reason}"));
        }
    }
    let mut template_vars = BTreeMap::new();
    for (name, value) in call.options.pairs("template_vars")? {
        template_vars.insert(text_of(&name)?, Var::Plain(to_json(&value)?));
    }
    let mut results = Vec::new();
    for name in call.texts()? {
        let path = require_file(call.scope, "templates", &name)?;
        let file = TemplateFile { name: &name, path: &path, text: &text(call.scope, &path)? };
        let mut scope = call.scope.clone();
        scope.vars.push(template_vars.clone());
        let text = render(scope, file, syntax.clone());
        let located = |error: RenderError| {
            RenderError { message: format!("{name}: {}", error.message), ..error }.into_jinja()
        };
        results.push(Value::from(text.map_err(located)?));
    }
    Ok(results)
}

pub(super) fn fileglob(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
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
