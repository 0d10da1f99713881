//! The `copy` and `template` modules: create files and directories with a given content.
//!
//! `ones_own` is set for a user-supplied playbook. Without it, a new file with a secret defaults to
//! mode 0600, and a mode that gives all users access to it is refused.
//!
//! The `true` passed to `path_read`, `path` and `resolve_links` requests the file's SHA-256 hash.
//! The argument of `Mode::for_new` tells whether the path is a directory.

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Change, PathKind, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::content::{self, DesiredContent, DesiredFile, parse_validate_command};
use super::mode::Mode;
use super::paths::file_name;
use super::tree::{self, TreeCopyOptions, TreeSource};
use crate::modules::args::{Attributes, file_keys, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};
use crate::template::plain_text;

pub(crate) static COPY: ModuleSpec = module_spec(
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
);

/// The `template` module. The runner renders the content and handles the delimiter and whitespace
/// options.
pub(crate) static TEMPLATE: ModuleSpec = module_spec(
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
);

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
    checksum: Option<String>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let absolute_path = |key: &str| text(args, &[key]).filter(|path| path.starts_with('/'));
    let mut reads = Vec::new();
    if let Some(dest) = absolute_path("dest") {
        reads.push(path_read(dest.trim_end_matches('/'), true));
        if let (true, Some(src)) = (dest.ends_with('/'), text(args, &["src"])) {
            reads.push(path_read(&format!("{dest}{}", file_name(src)), true));
        }
    }
    if let (Some(src), Some(_)) = (absolute_path("src"), args.get("remote_src")) {
        reads.push(path_read(src.trim_end_matches('/'), true));
    }
    reads
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if args.content.is_some() && args.src.is_some() {
        return Err(PlanError::failed("`content` and `src` are mutually exclusive"));
    }
    let dest = host_state.expand_login_path(input, &args.dest)?;
    if args.remote_src {
        return plan_remote_copy(input, host_state, args, &dest);
    }
    if let Some(tree) = &input.tree {
        // A trailing slash selects the directory's contents instead of the directory itself.
        let src = args.src.as_deref().unwrap_or_default();
        let name = if src.ends_with('/') { "" } else { file_name(src) };
        let dest = format!("{}/{name}", dest.trim_end_matches('/'));
        let dest = if dest == "/" { "/" } else { dest.trim_end_matches('/') };
        let options = TreeCopyOptions { directory_mode: args.directory_mode, delete: false };
        return tree::plan(
            input,
            host_state,
            &options,
            &TreeSource::from_local(tree, false),
            dest,
            &|_| false,
        );
    }
    let secret = input.is_secret("content") || input.is_secret("src");
    let src = args.src.clone();
    let name = src.as_deref().map(file_name);
    let content = match (&args.content, &input.content, &input.local) {
        (Some(content), ..) => content_from_bytes(Bytes::from(plain_text(content)), secret),
        (None, Some(bytes), _) => content_from_bytes(bytes.clone(), secret),
        (None, None, Some(file)) => DesiredContent::Local(file.clone()),
        (None, None, None) => {
            return Err(PlanError::failed("either `content` or `src` is required"));
        }
    };
    let mode_new = if secret && !input.ones_own { 0o600 } else { 0o644 };
    plan_file(input, host_state, args, &dest, name, content, mode_new)
}

/// Plans a single file at `dest`, or inside `dest` if that is a directory.
fn plan_file(
    input: &ModuleInput,
    host_state: &HostState,
    args: Args,
    dest: &str,
    name: Option<&str>,
    content: DesiredContent,
    mode_new: u32,
) -> Result<ModulePlan, PlanError> {
    let mut attributes = Attributes::from_input(input)?;
    if attributes.mode == Some(Mode::Preserve) {
        attributes.mode = Some(Mode::Bits(input.local_mode.unwrap_or(mode_new)));
    }
    let trimmed = dest.trim_end_matches('/');
    let (resolved, existing) = host_state.resolve_links(trimmed, true)?;
    let is_directory = existing.is_some_and(|existing| existing.kind == PathKind::Directory);
    let path = match name {
        Some(name) if is_directory || dest.ends_with('/') => format!("{trimmed}/{name}"),
        None if is_directory || dest.ends_with('/') => {
            let reason = format!("{dest} is a directory: `content` requires a file path");
            return Err(PlanError::failed(reason));
        }
        _ if args.follow => resolved,
        _ => trimmed.to_owned(),
    };
    let wanted = DesiredFile {
        path,
        content,
        attributes,
        mode_new,
        backup: args.backup,
        force: args.force.unwrap_or(true),
        validate: parse_validate_command(args.validate.as_deref())?,
    };
    let world_accessible =
        wanted.attributes.mode.as_ref().is_some_and(|mode| mode.for_new(false) & 0o007 != 0);
    if matches!(wanted.content, DesiredContent::Secret(_)) && !input.ones_own && world_accessible {
        return Err(PlanError::failed(format!(
            "{} would contain a secret and be accessible to all users: its mode must end in 0",
            wanted.path
        )));
    }
    let mut plan = content::plan(input, host_state, wanted)?;
    if let (Some(wanted), Some(existing)) = (&args.checksum, plan.result.get("checksum"))
        && existing.as_str() != Some(wanted)
    {
        return Err(PlanError::failed(format!(
            "the checksum of the content is {existing}, not {wanted}"
        )));
    }
    if dest.ends_with('/') && !is_directory {
        let create_directory = Change::MakeDirectory {
            path: trimmed.to_owned(),
            mode: args.directory_mode.map_or(0o755, |mode| mode.for_new(true)),
            owner: None,
            group: None,
        };
        plan.changes.insert(0, create_directory);
    }
    if let Some(src) = args.src {
        plan.set_result("src", src);
    }
    Ok(plan)
}

/// Plans a copy whose source is already on the host (`remote_src`).
fn plan_remote_copy(
    input: &ModuleInput,
    host_state: &HostState,
    args: Args,
    dest: &str,
) -> Result<ModulePlan, PlanError> {
    let Some(src) = &args.src else {
        return Err(PlanError::failed("`remote_src` needs `src`"));
    };
    let src = host_state.expand_login_path(input, src)?;
    let (resolved_src, source_facts) = host_state.resolve_links(src.trim_end_matches('/'), true)?;
    let Some(source_facts) = source_facts else {
        return Err(PlanError::failed(format!("{src} does not exist on the host")));
    };
    if source_facts.kind == PathKind::Directory {
        let dest_exists = host_state.path(dest.trim_end_matches('/'), true)?.is_some();
        let into_subdirectory = !src.ends_with('/') && (dest_exists || dest.ends_with('/'));
        let name = if into_subdirectory { file_name(&src) } else { "" };
        let dest = format!("{}/{name}", dest.trim_end_matches('/'));
        let source = TreeSource::on_host(host_state, &resolved_src)?;
        let options = TreeCopyOptions { directory_mode: args.directory_mode, delete: false };
        return tree::plan(
            input,
            host_state,
            &options,
            &source,
            dest.trim_end_matches('/'),
            &|_| false,
        );
    }
    let Some(sha256) = source_facts.sha256.clone() else {
        return Err(PlanError::failed(format!("{src} is not a file")));
    };
    let mode = source_facts.mode;
    let input = ModuleInput { local_mode: Some(mode), ..input.clone() };
    let content = DesiredContent::CopyOf { path: resolved_src, sha256 };
    plan_file(&input, host_state, args, dest, Some(file_name(&src)), content, mode)
}

fn content_from_bytes(bytes: Bytes, secret: bool) -> DesiredContent {
    if secret { DesiredContent::Secret(bytes) } else { DesiredContent::Bytes(bytes) }
}
