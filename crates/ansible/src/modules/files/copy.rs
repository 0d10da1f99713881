//! The `copy` and `template` modules: create files and directories with a given content.
//!
//! In a built-in playbook, a new file with a secret defaults to mode 0600, and a mode that gives
//! all users access to it is refused.
//!
//! The `true` passed to `path_read`, `path` and `resolve_links` requests the file's SHA-256 hash.
//! The argument of `Mode::apply` tells whether the path is a directory.

use bytes::Bytes;
use k3sup_rs_protocol::{PathKind, Read};
use k3sup_rs_template::plain_text;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::mode::Mode;
use super::paths::{file_name, join, normalize_path, observe_path, trim_trailing_slashes};
use super::remote_copy;
use super::results::{conclude_path, diff_field};
use super::tree::{self, TreeCopyOptions, TreeSource};
use crate::modules::args::{Attributes, file_keys, flag, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

pub(crate) static COPY: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
        "copy",
        file_keys![
            "dest",
            "content",
            "src",
            "remote_src",
            "backup",
            "force",
            "validate",
            "directory_mode",
            "follow",
            "local_follow",
            "checksum",
            "decrypt"
        ],
        &["dest", "content|src"],
        observe,
        plan,
    )
};

/// The `template` module. The runner renders the content and handles the delimiter, whitespace
/// and encoding options.
pub(crate) static TEMPLATE: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
        "template",
        file_keys![
            "src",
            "dest",
            "backup",
            "force",
            "validate",
            "follow",
            "newline_sequence",
            "trim_blocks",
            "lstrip_blocks",
            "variable_start_string",
            "variable_end_string",
            "block_start_string",
            "block_end_string",
            "comment_start_string",
            "comment_end_string",
            "output_encoding"
        ],
        &["src", "dest"],
        observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    dest: String,
    content: Option<Json>,
    src: Option<String>,
    #[serde(default)]
    remote_src: bool,
    #[serde(default)]
    backup: bool,
    force: Option<bool>,
    validate: Option<String>,
    directory_mode: Option<Mode>,
    #[serde(default)]
    follow: bool,
    #[serde(default)]
    local_follow: bool,
    checksum: Option<String>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let src = text(args, &["src"]);
    let mut reads = observe_path(text(args, &["dest"]), |dest| {
        let inside = src.filter(|_| dest.ends_with('/')).map(|src| join(dest, file_name(src)));
        let paths = std::iter::once(trim_trailing_slashes(dest)).chain(inside.as_deref());
        paths.map(|path| path_read(path, true)).collect()
    });
    reads.extend(observe_path(src.filter(|_| flag(args, "remote_src") == Some(true)), |src| {
        vec![path_read(trim_trailing_slashes(src), true)]
    }));
    reads
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let src = args.src.as_deref().filter(|src| !src.is_empty());
    if args.content.is_some() && src.is_some() {
        return Err(PlanError::failed("src and content are mutually exclusive"));
    }
    if args.dest.is_empty() {
        return Err(PlanError::failed("dest is required, but it is empty"));
    }
    let dest = if args.remote_src {
        host_state.expand_path(input, &args.dest)?
    } else {
        host_state.expand_login_path(input, &args.dest)?
    };
    let secret = input.is_secret("content") || input.is_secret("src");
    let content = match (&args.content, src, &input.tree, &input.content, &input.local) {
        (Some(content), ..) => DesiredContent::from_bytes(Bytes::from(plain_text(content)), secret),
        (None, Some(src), ..) if args.remote_src => {
            return plan_remote_copy(input, host_state, &args, src, &dest);
        }
        (None, Some(src), Some(tree), ..) => {
            let source = TreeSource::from_local(tree, false, secret);
            return plan_tree(input, host_state, &args, source, src, &dest);
        }
        (None, _, _, Some(bytes), _) => DesiredContent::from_bytes(bytes.clone(), secret),
        (None, _, _, None, Some(file)) => DesiredContent::Local(file.clone()),
        _ => return Err(PlanError::failed("src (or content) is required")),
    };
    let mode_new = if secret && !input.is_user_playbook() { 0o600 } else { 0o644 };
    plan_file(input, host_state, &args, &dest, src.map(file_name), &content, mode_new)
}

/// Plans the copy of the directory `src` into `dest`.
fn plan_tree(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    source: TreeSource,
    src: &str,
    dest: &str,
) -> Result<ModulePlan, PlanError> {
    if args.checksum.as_ref().is_some_and(|checksum| !checksum.is_empty()) {
        return Err(PlanError::failed(format!(
            "`checksum` needs a file, but {src} is a directory"
        )));
    }
    let options = TreeCopyOptions {
        attributes: Attributes::from_input(input, host_state)?,
        directory_mode: args.directory_mode.clone(),
        keeps_existing: args.force == Some(false),
        backup: args.backup,
        validate: parse_validate_command(args.validate.as_deref())?,
        ..TreeCopyOptions::default()
    };
    // A trailing slash selects the directory's contents instead of the directory itself.
    let name = if src.ends_with('/') { "" } else { file_name(src) };
    let root = normalize_path(join(dest, name));
    let mut plan = if args.remote_src && input.is_user_playbook() {
        remote_copy::plan_directory(input, host_state, options, source, dest, &root)?
    } else {
        tree::plan(input, host_state, &options, &source, &root)?
    };
    plan.set_result("src", src);
    Ok(plan)
}

/// Plans a single file at `dest`, or inside `dest` if that is a directory.
fn plan_file(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    dest: &str,
    name: Option<&str>,
    content: &DesiredContent,
    mode_new: u32,
) -> Result<ModulePlan, PlanError> {
    let mut attributes = Attributes::from_input(input, host_state)?;
    if attributes.mode == Some(Mode::Preserve) {
        attributes.mode = Some(Mode::Bits(input.local_mode.unwrap_or(mode_new)));
    }
    let trimmed = trim_trailing_slashes(dest);
    let (_, existing) = host_state.resolve_links(trimmed, true)?;
    let is_directory = existing.is_some_and(|existing| existing.kind == PathKind::Directory);
    let path = match name {
        _ if !is_directory && !dest.ends_with('/') => trimmed.to_owned(),
        // The node would not find its file, although the task has succeeded.
        Some(name)
            if name.strip_suffix(".j2").is_some()
                && !dest.ends_with('/')
                && !input.is_user_playbook() =>
        {
            return Err(PlanError::failed(format!(
                "{dest} must be a file, but is a directory: remove it"
            )));
        }
        Some(name) => join(trimmed, name),
        None => {
            let reason = format!("can not use content with a dir as dest: {dest}");
            return Err(PlanError::failed(reason));
        }
    };
    let path = if args.follow { host_state.resolve_links(&path, true)?.0 } else { path };
    let world_accessible =
        attributes.mode.as_ref().is_some_and(|mode| mode.apply(0o644, false) & 0o007 != 0);
    if matches!(content, DesiredContent::Secret(_)) && !input.is_user_playbook() && world_accessible
    {
        return Err(PlanError::failed(format!(
            "{path} would contain a secret and be accessible to all users: its mode must end in 0"
        )));
    }
    let directory = Attributes { mode: args.directory_mode.clone(), ..attributes.clone() };
    let force = args.force.unwrap_or(true);
    if matches!(content, DesiredContent::CopyOf { .. }) && input.is_user_playbook() {
        let existing = host_state.path(&path, true)?;
        if existing.is_none() || (force && !content.is_in(existing)) {
            attributes =
                remote_copy::file_attributes(input, host_state, attributes, &path, mode_new)?;
        }
    }
    let wanted = DesiredFile {
        path: path.clone(),
        content: content.clone(),
        attributes,
        mode_new,
        backup: args.backup,
        force,
        validate: parse_validate_command(args.validate.as_deref())?,
    };
    let mut plan = content::plan(input, host_state, wanted)?;
    set_checksums(input, host_state, &mut plan, args, content)?;
    if dest.ends_with('/') && !is_directory {
        plan.changes.insert(0, directory.make_directory(trimmed));
    }
    if let Some(src) = &args.src {
        plan.set_result("src", src.as_str());
    }
    plan.set_result("diff", plan.diffs.iter().map(diff_field).collect::<Vec<_>>());
    plan.report_path(input, host_state, &path);
    Ok(plan)
}

/// Completes the result's `checksum` and `md5sum`, and verifies the argument `checksum`.
fn set_checksums(
    input: &ModuleInput,
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    content: &DesiredContent,
) -> Result<(), PlanError> {
    let expected = args.checksum.as_deref().filter(|checksum| !checksum.is_empty());
    match content {
        DesiredContent::CopyOf { path, .. } if input.is_registered || expected.is_some() => {
            plan.set_result("checksum", host_state.digest(path, "sha1")?);
        }
        DesiredContent::Local(_) if input.local_sha1.is_some() => {
            plan.set_result("checksum", input.local_sha1.clone());
        }
        _ => {}
    }
    if let (Some(expected), Some(actual)) = (expected, text(&plan.result, &["checksum"]))
        && !actual.eq_ignore_ascii_case(expected)
    {
        return Err(PlanError::failed(format!(
            "Copied file does not match the expected checksum: its SHA-1 is {actual}, not {expected}"
        )));
    }
    // As in Ansible, only a task that changes the file reports it.
    if input.is_registered && !plan.changes.is_empty() {
        plan.set_result("md5sum", content.md5(host_state)?);
    }
    Ok(())
}

/// Plans a copy whose source is already on the host (`remote_src`).
fn plan_remote_copy(
    input: &ModuleInput,
    host_state: &HostState,
    args: &Args,
    src: &str,
    dest: &str,
) -> Result<ModulePlan, PlanError> {
    let src = host_state.expand_path(input, src)?;
    let (path, facts) = host_state.resolve_links(trim_trailing_slashes(&src), true)?;
    let Some(facts) = facts else {
        return Err(PlanError::failed(format!("Source {src} not found on the host")));
    };
    match (facts.kind, facts.sha256.clone()) {
        (PathKind::Directory, _) => {
            let source = TreeSource::on_host(host_state, &path, args.local_follow)?;
            plan_tree(input, host_state, args, source, &src, dest)
        }
        (_, Some(sha256)) => {
            let input = ModuleInput { local_mode: Some(facts.mode), ..input.clone() };
            let content = DesiredContent::CopyOf { path, sha256 };
            plan_file(&input, host_state, args, dest, Some(file_name(&src)), &content, facts.mode)
        }
        (PathKind::File, None) => Err(PlanError::failed(format!("Source {src} not readable"))),
        _ => Err(PlanError::failed(format!("Cannot copy invalid source '{src}': not a file"))),
    }
}
