//! Supplies modules with content from the control node: rendered templates, files, directories and
//! Python modules. A task's `place` is the location where it is defined, against which file names
//! are resolved.

use std::path::Path;

use bytes::Bytes;
use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::modules::{LocalTree, ModuleInput, TreeFile, split_script_line};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::vault::is_encrypted;
use k3sup_rs_template::{Encoding, Syntax, TemplateError, TemplateFile, Vars, file_error};
use serde_json::Value as Json;

use super::local_files::{self, LocalContent};
use super::source_files::playbook_directory;
use super::{kubernetes_core, tree};
use crate::context::RunContext;
use crate::execution::job::ItemOutcome;
use crate::hosts::host::HostRun;
use crate::inspect::is_local_host;

/// The arguments of `template` that configure the template syntax.
const SYNTAX_ARGUMENTS: [&str; 9] = [
    "trim_blocks",
    "lstrip_blocks",
    "newline_sequence",
    "variable_start_string",
    "variable_end_string",
    "block_start_string",
    "block_end_string",
    "comment_start_string",
    "comment_end_string",
];

pub(super) type ContentResult = Result<(), Box<ItemOutcome>>;

pub(super) fn failed_outcome(reason: String) -> Box<ItemOutcome> {
    Box::new(ItemOutcome::failed(reason))
}

/// Adds to `input` the control node content that the module of `step` needs. Also sets `ones_own`
/// (the playbook is user-defined), `is_here` (the host is the control node) and, for such a host,
/// the working directory.
pub(crate) fn content(
    context: &RunContext<'_>,
    host: &HostRun,
    step: &TaskStep,
    vars: &Vars,
    input: &mut ModuleInput,
) -> ContentResult {
    host.name().clone_into(&mut input.host);
    input.ones_own = !context.conventions.has_own_defaults;
    input.is_here = is_local_host(&host.fleet.connection_vars());
    input.is_registered = !context.conventions.has_own_defaults && step.task.register.is_some();
    if !context.conventions.has_own_defaults && input.is_here {
        input.working_directory = playbook_directory(&step.task.place);
    }
    let spec = step.task.module;
    let name = spec.name;
    if !modules::find(name).is_some_and(|built_in| std::ptr::eq(built_in, spec)) {
        return python(context, step, vars, input);
    }
    let text = |key: &str| input.args.get(key).and_then(Json::as_str).map(str::to_owned);
    let bool_arg = |key: &str| {
        let value = input.args.get(key).filter(|value| !value.is_null());
        value.map(|value| match value {
            Json::String(text) => {
                ["yes", "y", "true", "t", "on", "1"].contains(&text.trim().to_lowercase().as_str())
            }
            value => value.as_bool().unwrap_or(value.as_u64() == Some(1)),
        })
    };
    let remote = bool_arg("remote_src").unwrap_or(false);
    let follow = match name {
        "synchronize" => bool_arg("copy_links").unwrap_or(false),
        _ => bool_arg("local_follow").unwrap_or(true),
    };
    let decrypts = name != "synchronize" && bool_arg("decrypt").unwrap_or(true);
    let supply = |input: &mut ModuleInput, src: &str| {
        supply_file_or_tree(context, step, input, src, follow, decrypts.then_some(vars))
    };
    match (name, text("src").filter(|src| !src.is_empty())) {
        ("template", Some(src)) => supply_template(context, step, vars, input, &src),
        ("copy", Some(src)) if !remote => supply(input, &src).and_then(|()| supply_sha1(input)),
        ("unarchive", Some(src))
            if !remote && bool_arg("copy") != Some(false) && !src.contains("://") =>
        {
            supply(input, &src)
        }
        ("uri", Some(src)) if !remote => supply(input, &src),
        ("uri", None) if !remote && text("body_format").as_deref() == Some("form-multipart") => {
            supply_form_files(context, step, input)
        }
        ("synchronize", _)
            if vars.host().is_some_and(|owner| owner != host.name())
                && step.inherited.delegate_to.is_some() =>
        {
            Err(failed_outcome(
                "`synchronize` with `delegate_to` is not supported: it copies only between the \
                 control node and the task's host; run rsync with `command` instead"
                    .to_owned(),
            ))
        }
        ("synchronize", Some(src)) if text("mode").as_deref() != Some("pull") => {
            supply(input, &src)
        }
        ("assemble", Some(src)) if bool_arg("remote_src") == Some(false) => supply(input, &src),
        ("script", _) => {
            let line = text("cmd").or(text("_raw_params")).unwrap_or_default();
            supply(input, &split_script_line(&line).0)
        }
        _ => Ok(()),
    }
}

pub(super) fn supply_template(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    input: &mut ModuleInput,
    src: &str,
) -> ContentResult {
    let location = &step.task.place;
    let mut template_file = context.library.template_at(src, location).map_err(failed_outcome)?;
    if is_encrypted(template_file.file.text.as_bytes()) {
        let plain = decrypt(vars, input, src, &template_file.file.text)?;
        template_file.file.text = String::from_utf8(plain)
            .map_err(|_| failed_outcome(format!("the template {src} is not UTF-8")))?;
    }
    let syntax = syntax(&input.args)
        .map_err(|error| Box::new(ItemOutcome::from_template_error(&error, &step.task.mark)))?;
    // Built-in templates are written for their exact output and need no Ansible-specific handling.
    let rendered = if context.conventions.has_own_defaults {
        context.engine.render_as(&template_file.file.text, vars, syntax)
    } else {
        let path = std::path::absolute(&template_file.file.name).unwrap_or_default();
        let file = TemplateFile {
            name: src,
            path: &path.to_string_lossy(),
            text: &template_file.file.text,
        };
        let managed = context.options.plays.managed.as_deref();
        let managed = managed.filter(|_| vars.get("ansible_managed").is_none());
        let template_vars =
            crate::variables::template_vars::template_vars(&path, input.args.get("dest"), managed);
        context.engine.render_file(file, &vars.clone().with(template_vars), syntax)
    };
    let rendered = rendered.map_err(|error| {
        let error = file_error(error, input.secrets.contains("content"));
        let line = error.line.map_or_default(|line| format!(":{line}"));
        let message = format!("{}{line}: {error}", template_file.file.name);
        Box::new(ItemOutcome::from_template_error(
            &TemplateError { message, ..error },
            &step.task.mark,
        ))
    })?;
    if rendered.secret {
        input.secrets.insert("content".to_owned());
    }
    input.local_mode = tree::file_mode(Path::new(&template_file.file.name));
    let encoding = input.args.get("output_encoding").and_then(Json::as_str);
    input.content = Some(match encoding.filter(|name| !name.is_empty()) {
        None => Bytes::from(rendered.text),
        Some(name) => Encoding::from_name(name)
            .and_then(|encoding| encoding.encode(&rendered.text))
            .map_err(|error| failed_outcome(format!("argument `output_encoding`: {error}")))?
            .into(),
    });
    Ok(())
}

/// Decrypts `encrypted`, the text of the file `name`, and marks the task's content as secret.
pub(super) fn decrypt(
    vars: &Vars,
    input: &mut ModuleInput,
    name: &str,
    encrypted: &str,
) -> Result<Vec<u8>, Box<ItemOutcome>> {
    input.secrets.insert("content".to_owned());
    let control_node = vars.outside().ok_or_else(|| "no vault password was given".to_owned());
    let plain = control_node.and_then(|control_node| control_node.open_vault_bytes(encrypted));
    plain.map_err(|error| failed_outcome(format!("cannot decrypt {name}: {error}")))
}

/// Supplies the checksum of a large file, if the task has a use for it.
fn supply_sha1(input: &mut ModuleInput) -> ContentResult {
    let is_used = input.is_registered || input.args.contains_key("checksum");
    if let Some(file) = input.local.as_ref().filter(|_| is_used) {
        let read_error = |error| failed_outcome(format!("cannot read {}: {error}", file.path));
        input.local_sha1 = Some(local_files::sha1(file).map_err(read_error)?);
    }
    Ok(())
}

/// Returns the template syntax that the task specifies.
pub(crate) fn syntax(args: &serde_json::Map<String, Json>) -> Result<Syntax, TemplateError> {
    let mut syntax = Syntax::default();
    for name in SYNTAX_ARGUMENTS {
        match args.get(name) {
            Some(Json::String(text)) => syntax.set(name, text)?,
            None | Some(Json::Null) => {}
            Some(other) => syntax.set(name, &other.to_string())?,
        }
    }
    Ok(syntax)
}

/// Supplies the file `src`, or the directory with all of its content. With `follow`, symlinks are
/// replaced by their targets. Encrypted files are decrypted if `vault_vars` gives access to the
/// passwords.
fn supply_file_or_tree(
    context: &RunContext<'_>,
    step: &TaskStep,
    input: &mut ModuleInput,
    src: &str,
    follow: bool,
    vault_vars: Option<&Vars>,
) -> ContentResult {
    let decrypt_file = |input: &mut ModuleInput,
                        name: &str,
                        content: &mut modules::LocalContent| {
        let Some(vars) = vault_vars else { return ContentResult::Ok(()) };
        let read_error = |error| failed_outcome(format!("cannot read {name}: {error}"));
        if let Some(encrypted) = local_files::encrypted_text(content).map_err(read_error)? {
            *content = modules::LocalContent::Short(decrypt(vars, input, name, &encrypted)?.into());
        }
        Ok(())
    };
    let location = &step.task.place;
    let path = context.library.path_at("files", src.trim_end_matches('/'), location);
    if let Some(path) = path.as_ref().filter(|path| path.is_dir()) {
        let mut local_tree = tree::read(&context.library, path, follow).map_err(failed_outcome)?;
        for file in &mut local_tree.files {
            decrypt_file(input, &file.path, &mut file.content)?;
        }
        input.tree = Some(local_tree);
        return Ok(());
    }
    input.local_mode = path.as_deref().and_then(tree::file_mode);
    let mut content = context.library.file_at(src, location).map_err(failed_outcome)?.into();
    decrypt_file(input, src, &mut content)?;
    match content {
        modules::LocalContent::Short(bytes) => input.content = Some(bytes),
        modules::LocalContent::Long(file) => input.local = Some(file),
    }
    Ok(())
}

/// Supplies the files that the fields of a form refer to.
fn supply_form_files(
    context: &RunContext<'_>,
    step: &TaskStep,
    input: &mut ModuleInput,
) -> ContentResult {
    let mut tree = LocalTree::default();
    let fields = input.args.get("body").and_then(Json::as_object);
    for field in fields.into_iter().flat_map(serde_json::Map::values) {
        let name = field.get("filename").and_then(Json::as_str);
        let Some(name) = name.filter(|_| field.get("content").is_none()) else { continue };
        let content =
            match context.library.file_at(name, &step.task.place).map_err(failed_outcome)? {
                LocalContent::Short(bytes) => bytes,
                LocalContent::Long(file) => std::fs::read(&file.path)
                    .map_err(|error| failed_outcome(format!("{name}: {error}")))?,
            };
        let content = modules::LocalContent::Short(Bytes::from(content));
        tree.files.push(TreeFile { path: name.to_owned(), mode: 0, content });
    }
    input.tree = Some(tree);
    Ok(())
}

/// Supplies a module that is not built in.
fn python(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    input: &mut ModuleInput,
) -> ContentResult {
    let collections = context.library.collection_paths(&step.task.place);
    let python = context.library.python();
    let module = python.module(step.task.module.name, &collections);
    if input.python.insert(module.map_err(failed_outcome)?).package == kubernetes_core::PACKAGE {
        kubernetes_core::prepare(context, step, vars, input)?;
    }
    let interpreter = context.engine.render("{{ ansible_python_interpreter | default('') }}", vars);
    let interpreter = interpreter
        .map_err(|error| failed_outcome(format!("`ansible_python_interpreter`: {error}")))?;
    input.interpreter = Some(interpreter.text)
        .filter(|interpreter| !interpreter.is_empty())
        .or_else(|| context.options.plays.config.text("INTERPRETER_PYTHON"));
    Ok(())
}
