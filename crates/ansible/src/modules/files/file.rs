//! The `file` module: manages directories, links and attributes, and removes paths.
//!
//! The `false` passed to `path_read`, `path`, `resolve_links` and `tree` means that no content
//! hashes are needed. The argument of `Mode::for_new` tells whether the path is a directory.

use k3sup_rs_cluster::protocol::{Change, FileContent, PathFacts, PathKind, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::paths::{file_name, normalize_path, observe_path, parent};
use super::times::seconds;
use crate::modules::args::{Attributes, file_keys, text};
use crate::modules::diff::{Diff, DiffSide};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

pub(crate) static FILE: ModuleSpec = module_spec(
    "file",
    file_keys![
        "path",
        "dest",
        "name",
        "state",
        "src",
        "recurse",
        "force",
        "follow",
        "modification_time",
        "modification_time_format",
        "access_time",
        "access_time_format"
    ],
    &["path|dest|name"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "dest", alias = "name")]
    path: String,
    state: Option<State>,
    src: Option<String>,
    #[serde(default)]
    recurse: bool,
    #[serde(default)]
    force: bool,
    follow: Option<bool>,
    modification_time: Option<String>,
    modification_time_format: Option<String>,
    access_time: Option<String>,
    access_time_format: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    File,
    Directory,
    Absent,
    Link,
    Hard,
    Touch,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let path = text(args, &["path", "dest", "name"]);
    observe_path(path, |path| vec![path_read(trim_trailing_slashes(path), false)])
}

/// Returns `path` without trailing slashes.
fn trim_trailing_slashes(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if !path.is_empty() => "/",
        path => path,
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let attributes = Attributes::from_input(input)?;
    // An empty variable must not resolve to the root directory.
    match (args.path.is_empty(), args.state) {
        (true, Some(State::Absent)) => return Ok(ModulePlan::default()),
        (true, _) => return Err(PlanError::failed("`path` is empty")),
        (false, _) => {}
    }
    let mut path = trim_trailing_slashes(&host_state.expand_path(input, &args.path)?).to_owned();
    let mut existing = host_state.path(&path, false)?;
    let state = args.state.unwrap_or(match existing {
        _ if args.recurse => State::Directory,
        Some(existing) if existing.kind == PathKind::Directory => State::Directory,
        Some(existing) if existing.kind == PathKind::Link => State::Link,
        _ => State::File,
    });
    if args.recurse && state != State::Directory {
        return Err(PlanError::failed("`recurse` requires state: directory"));
    }
    if args.src.is_some() && !matches!(state, State::Link | State::Hard) {
        return Err(PlanError::failed("`src` requires state: link or state: hard"));
    }
    let mut plan = ModulePlan::default();
    match state {
        State::Absent => {
            if let Some(existing) = existing {
                plan_remove(&mut plan, &path, existing);
            }
            plan.set_result("path", path);
            plan.set_result("state", "absent");
            return Ok(plan);
        }
        State::Link => plan_symlink(host_state, &mut plan, &args, &path, existing)?,
        State::Hard => plan_hard_link(host_state, input, &mut plan, &args, &path, existing)?,
        State::File | State::Directory | State::Touch => {}
    }
    // Mode and owner apply to the link target, unless `follow` is false.
    if args.follow.unwrap_or(true) && !matches!(state, State::Link | State::Hard) {
        (path, existing) = host_state.resolve_links(&path, false)?;
    }
    match (state, existing) {
        (State::Directory, None) => plan_directory(&mut plan, &attributes, &path),
        (State::Touch, None) => plan_touch(&mut plan, &attributes, &path),
        (State::Directory, Some(existing)) if existing.kind != PathKind::Directory => {
            return Err(PlanError::failed(format!("{path} already exists and is not a directory")));
        }
        (State::File, None) => {
            return Err(PlanError::failed(format!(
                "{path} does not exist; use state: touch to create an empty file, or \
                     `copy` to create one with content"
            )));
        }
        (State::File, Some(existing)) if existing.kind == PathKind::Directory => {
            return Err(PlanError::failed(format!("{path} already exists and is a directory")));
        }
        (State::Link, _) => {
            set_link_attributes(host_state, &mut plan, &args, &attributes, &path, existing)?;
        }
        (_, Some(existing)) => attributes.plan_correction(&mut plan, &path, existing),
        _ => {}
    }
    if args.recurse && existing.is_some() {
        for (descendant, facts) in
            host_state.tree(&path, false)?.iter().filter(|(descendant, _)| *descendant != path)
        {
            attributes.plan_correction(&mut plan, descendant, facts);
        }
    }
    plan_times(&mut plan, &args, state, &path, existing)?;
    plan.set_result(
        if matches!(state, State::Touch | State::Link | State::Hard) { "dest" } else { "path" },
        path,
    );
    set_state_result(&mut plan, &attributes, state, existing);
    Ok(plan)
}

/// Adds the result fields that Ansible reports for the final state.
fn set_state_result(
    plan: &mut ModulePlan,
    attributes: &Attributes,
    state: State,
    existing: Option<&PathFacts>,
) {
    let is_directory = state == State::Directory;
    let mode = match (&attributes.mode, existing) {
        (Some(mode), Some(existing)) => mode.apply(existing.mode, is_directory),
        (Some(mode), None) => mode.for_new(is_directory),
        (None, Some(existing)) => existing.mode,
        (None, None) if is_directory => 0o755,
        (None, None) => 0o644,
    };
    plan.set_result("mode", format!("{mode:04o}"));
    plan.set_result(
        "state",
        match state {
            State::Directory => "directory",
            State::Link => "link",
            State::Hard => "hard",
            _ => "file",
        },
    );
    if let Some(owner) = attributes.owner().or(existing.map(|existing| existing.owner.clone())) {
        plan.set_result("owner", owner);
    }
    if let Some(group) = attributes.group().or(existing.map(|existing| existing.group.clone())) {
        plan.set_result("group", group);
    }
}

fn plan_remove(plan: &mut ModulePlan, path: &str, existing: &PathFacts) {
    let kind = format!("{:?}", existing.kind).to_lowercase();
    plan.diffs.push(Diff {
        path: path.to_owned(),
        before: DiffSide::Note(kind),
        after: DiffSide::Absent,
    });
    plan.change(Change::Remove { path: path.to_owned() }, format!("{path} exists"));
}

fn plan_directory(plan: &mut ModulePlan, attributes: &Attributes, path: &str) {
    let change = Change::MakeDirectory {
        path: path.to_owned(),
        mode: attributes.mode.as_ref().map_or(0o755, |mode| mode.for_new(true)),
        owner: attributes.owner(),
        group: attributes.group(),
    };
    plan.diffs.push(creation_diff(path, "directory"));
    plan.change(change, format!("{path} does not exist"));
}

fn plan_touch(plan: &mut ModulePlan, attributes: &Attributes, path: &str) {
    let change = Change::PutFile {
        path: path.to_owned(),
        content: FileContent::Bytes(bytes::Bytes::new()),
        mode: attributes.mode.as_ref().map_or(0o644, |mode| mode.for_new(false)),
        owner: attributes.owner(),
        group: attributes.group(),
        backup: false,
        validate: Vec::new(),
    };
    plan.diffs.push(creation_diff(path, "empty file"));
    plan.change(change, format!("{path} does not exist"));
}

fn plan_symlink(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    path: &str,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let Some(target) = &args.src else {
        if existing.is_some_and(|existing| existing.kind == PathKind::Link) {
            return Ok(());
        }
        return Err(PlanError::failed("a link requires `src`, its target"));
    };
    plan.set_result("src", target.as_str());
    let reason = match existing {
        Some(existing) if existing.target.as_ref() == Some(target) => return Ok(()),
        None => format!("{path} does not exist"),
        Some(existing) if existing.kind != PathKind::Link => {
            if !args.force {
                let why =
                    format!("{path} exists and is not a link; set `force: true` to replace it");
                return Err(PlanError::failed(why));
            }
            if existing.kind == PathKind::Directory && host_state.tree(path, false)?.len() > 1 {
                return Err(PlanError::failed(format!(
                    "cannot replace {path} with a link: it is a non-empty directory"
                )));
            }
            plan.changes.push(Change::Remove { path: path.to_owned() });
            format!("{path} is not a link")
        }
        Some(existing) => format!(
            "{path} points to {}, should point to {target}",
            existing.target.as_deref().unwrap_or("nothing")
        ),
    };
    if !args.force {
        let target_path = resolve_link_target(path, target);
        if !target.contains("..") && host_state.path(&target_path, false)?.is_none() {
            let why = format!(
                "{target_path} does not exist; set `force: true` to create the link anyway"
            );
            return Err(PlanError::failed(why));
        }
    }
    plan.change(Change::Link { path: path.to_owned(), target: target.clone() }, reason);
    Ok(())
}

/// Sets the mode and owner of the future target of the link at `path`, or of the link itself if
/// `follow` is false.
fn set_link_attributes(
    host_state: &HostState,
    plan: &mut ModulePlan,
    args: &Args,
    attributes: &Attributes,
    path: &str,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let (owner, group) = (attributes.owner(), attributes.group());
    if attributes.mode.is_none() && owner.is_none() && group.is_none() {
        return Ok(());
    }
    if args.follow.unwrap_or(true) {
        let target_path = args
            .src
            .as_ref()
            .map_or_else(|| path.to_owned(), |target| resolve_link_target(path, target));
        if let (target_path, Some(facts)) =
            host_state.resolve_links(&normalize_path(target_path), false)?
        {
            attributes.plan_correction(plan, &target_path, facts);
        }
    } else if let Some(existing) = existing.filter(|_| plan.changes.is_empty()) {
        attributes.plan_correction(plan, path, existing);
    } else {
        plan.changes.push(Change::SetAttributes {
            path: path.to_owned(),
            mode: None,
            owner,
            group,
        });
    }
    Ok(())
}

/// Resolves `target` relative to a link at `path`.
fn resolve_link_target(path: &str, target: &str) -> String {
    if target.starts_with('/') {
        target.to_owned()
    } else {
        format!("{}/{target}", parent(path).trim_end_matches('/'))
    }
}

fn plan_hard_link(
    host_state: &HostState,
    input: &ModuleInput,
    plan: &mut ModulePlan,
    args: &Args,
    path: &str,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let Some(target) = &args.src else {
        return Err(PlanError::failed("a hard link requires `src`, the file to link to"));
    };
    let target = host_state.expand_path(input, target)?;
    let Some(file) = host_state.path(&target, false)? else {
        return Err(PlanError::failed(format!("{target} does not exist")));
    };
    plan.set_result("src", target.as_str());
    let reason = match existing {
        None => format!("{path} does not exist"),
        Some(existing)
            if (existing.inode.number, existing.inode.device)
                == (file.inode.number, file.inode.device) =>
        {
            return Ok(());
        }
        Some(existing) if existing.kind != PathKind::Link && !args.force => {
            let why = format!(
                "{path} already exists and is a different file from `src`; set `force: true` \
                 to replace it"
            );
            return Err(PlanError::failed(why));
        }
        Some(_) => format!("{path} is not the same file as {}", file_name(&target)),
    };
    plan.change(Change::HardLink { path: path.to_owned(), target }, reason);
    Ok(())
}

/// Plans the requested access and modification times. For `touch`, they default to the current
/// time, which is encoded as 0.
fn plan_times(
    plan: &mut ModulePlan,
    args: &Args,
    state: State,
    path: &str,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let wanted = |text: &Option<String>, format: &Option<String>| match text.as_deref() {
        None if state == State::Touch && existing.is_some() => Ok(Some(0)),
        None | Some("preserve") => Ok(None),
        Some("now") => Ok(Some(0)),
        Some(text) => {
            let format = format.as_deref().unwrap_or("%Y%m%d%H%M.%S");
            seconds(text, format).map(Some).map_err(PlanError::Failed)
        }
    };
    let modified = wanted(&args.modification_time, &args.modification_time_format)?;
    let accessed = wanted(&args.access_time, &args.access_time_format)?;
    let time_matches = |wanted: Option<u64>, current_ns: i64| {
        wanted.is_none_or(|wanted| {
            wanted != 0 && i64::try_from(wanted) == Ok(current_ns / 1_000_000_000)
        })
    };
    let is_unchanged = existing.map_or(modified.is_none() && accessed.is_none(), |existing| {
        time_matches(modified, existing.inode.modified_ns)
            && time_matches(accessed, existing.inode.accessed_ns)
    });
    if !is_unchanged {
        let change = Change::SetTimes { path: path.to_owned(), accessed, modified };
        plan.change(change, format!("the timestamps of {path} differ"));
    }
    Ok(())
}

fn creation_diff(path: &str, after: &str) -> Diff {
    Diff {
        path: path.to_owned(),
        before: DiffSide::Absent,
        after: DiffSide::Note(after.to_owned()),
    }
}
