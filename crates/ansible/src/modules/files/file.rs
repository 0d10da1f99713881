//! The `file` module: manages directories, links and attributes, and removes paths.
//!
//! The `false` passed to `path_read`, `path`, `resolve_links` and `tree` means that no content
//! hashes are needed. The argument of `Mode::apply` tells whether the path is a directory.

use std::collections::BTreeMap;

use k3sup_rs_protocol::{Change, FileContent, PathFacts, PathKind, Read};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::file_times::FileTimes;
use super::links::{plan_hard_link, plan_link_owner, plan_symlink, resolve_link_target};
use super::paths::{file_name, join, normalize_path, observe_path, trim_trailing_slashes};
use super::results::{attribute_changes, conclude_path, state_name};
use super::walk::{DEPTH_MAX, Walk};
use crate::modules::args::{Attributes, file_keys, flag, text};
use crate::modules::diff::{Diff, DiffSide};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, path_read,
};

pub(crate) static FILE: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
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
    )
};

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

impl State {
    fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Directory => "directory",
            Self::Absent => "absent",
            Self::Link => "link",
            Self::Hard => "hard",
            Self::Touch => "touch",
        }
    }
}

/// The options for listing a directory with `recurse`.
const RECURSE: Walk = Walk { depth: DEPTH_MAX, follow: true, hash: false };

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    observe_path(text(args, &["path", "dest", "name"]), |path| {
        let path = trim_trailing_slashes(path);
        let tree = (flag(args, "recurse") == Some(true)).then(|| RECURSE.read(path));
        std::iter::once(path_read(path, false)).chain(tree).collect()
    })
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    // An empty variable must not resolve to the root directory.
    match (args.path.is_empty(), args.state) {
        (true, Some(State::Absent)) => return Ok(ModulePlan::default()),
        (true, _) => return Err(PlanError::failed("`path` is empty")),
        (false, _) => {}
    }
    let written = host_state.expand_user(input, &args.path)?;
    let given = trim_trailing_slashes(&host_state.absolute_path(input, &written)?).to_owned();
    let src = args.src.as_deref().filter(|src| !src.is_empty());
    let src = src.map(|src| host_state.expand_user(input, src)).transpose()?;
    let existing = host_state.path(&given, false)?;
    let kind = existing.map(|existing| existing.kind);
    let state = args.state.unwrap_or(match kind {
        _ if args.recurse => State::Directory,
        Some(PathKind::Directory) => State::Directory,
        Some(PathKind::Link) => State::Link,
        _ if state_name(existing) == "hard" => State::Hard,
        _ => State::File,
    });
    if args.recurse && state != State::Directory {
        return Err(PlanError::failed("recurse option requires state to be 'directory'"));
    }
    let is_link = matches!(state, State::Link | State::Hard);
    if src.is_some() && !is_link {
        return Err(PlanError::failed("src option requires state to be 'link' or 'hard'"));
    }
    let follow = args.follow.unwrap_or(true);
    let path = match (state, &src) {
        (State::Hard, Some(src)) if kind == Some(PathKind::Directory) => {
            join(&given, file_name(src))
        }
        (State::File | State::Directory | State::Touch, _) if follow => {
            host_state.resolve_links(&given, false)?.0
        }
        _ => given.clone(),
    };
    let desired = DesiredPath {
        path: &path,
        existing: host_state.path(&path, false)?,
        attributes: Attributes::from_input(input, host_state)?,
        times: FileTimes::from_input(input, host_state, state == State::Touch)?,
        follow,
    };
    let mut plan = match state {
        State::Absent => desired.plan_absent(),
        State::Link => desired.plan_symlink(host_state, src.as_deref(), args.force)?,
        State::Hard => {
            let src = src.as_ref().map(|src| host_state.absolute_path(input, src)).transpose()?;
            desired.plan_hard_link(host_state, src.as_deref(), args.force)?
        }
        State::File | State::Directory | State::Touch => desired.plan_present(state)?,
    };
    if args.recurse && desired.existing.is_some() {
        desired.plan_descendants(host_state, &mut plan)?;
    }
    let shown = if path == given { written } else { path.clone() };
    if input.diff {
        let diff = desired.diff_field(&plan, state, &shown);
        plan.set_result("diff", diff);
    }
    plan.set_result(if is_link || state == State::Touch { "dest" } else { "path" }, shown);
    plan.result.extend(src.map(|src| ("src".to_owned(), src.into())));
    desired.predict_result(&mut plan, state);
    if state != State::Absent {
        plan.report_path(input, host_state, &path);
    }
    Ok(plan)
}

/// A path, its current metadata and its desired attributes.
struct DesiredPath<'a> {
    path: &'a str,
    existing: Option<&'a PathFacts>,
    attributes: Attributes,
    times: FileTimes,
    /// Whether the attributes apply to the targets of links.
    follow: bool,
}

impl DesiredPath<'_> {
    /// Plans the attributes and timestamps of the existing `path`.
    fn correct(&self, plan: &mut ModulePlan, path: &str, facts: &PathFacts) {
        self.attributes.plan_correction(plan, path, facts);
        // The timestamps of a link itself cannot be set.
        if facts.kind != PathKind::Link {
            self.times.plan(plan, path, Some(facts));
        }
    }

    fn plan_absent(&self) -> ModulePlan {
        let (path, mut plan) = (self.path, ModulePlan::default());
        if let Some(existing) = self.existing {
            let before = DiffSide::Note(format!("{:?}", existing.kind).to_lowercase());
            plan.diffs.push(Diff { path: path.to_owned(), before, after: DiffSide::Absent });
            plan.change(Change::Remove { path: path.to_owned() }, format!("{path} exists"));
        }
        plan
    }

    fn plan_present(&self, state: State) -> Result<ModulePlan, PlanError> {
        let (path, attributes, mut plan) = (self.path, &self.attributes, ModulePlan::default());
        let (creation, what) = match (state, self.existing) {
            (State::Directory, None) => (attributes.make_directory(path), "directory"),
            (State::Touch, None) => {
                let change = Change::PutFile {
                    path: path.to_owned(),
                    content: FileContent::Bytes(bytes::Bytes::new()),
                    mode: attributes.new_file_mode(0o644),
                    owner: attributes.owner(),
                    group: attributes.group(),
                    backup: false,
                    validate: Vec::new(),
                };
                (change, "empty file")
            }
            (_, None) => {
                return Err(PlanError::failed(format!(
                    "file ({path}) is absent, cannot continue; use `state: touch` to create an \
                     empty file, or `copy` to create one with content"
                )));
            }
            (State::Directory, Some(existing)) if existing.kind != PathKind::Directory => {
                let current = state_name(self.existing);
                return Err(PlanError::failed(format!("{path} already exists as a {current}")));
            }
            (State::File, Some(existing)) if existing.kind == PathKind::Directory => {
                let reason = format!("file ({path}) is directory, cannot continue");
                return Err(PlanError::failed(reason));
            }
            (_, Some(existing)) => {
                self.correct(&mut plan, path, existing);
                return Ok(plan);
            }
        };
        let after = DiffSide::Note(what.to_owned());
        plan.diffs.push(Diff { path: path.to_owned(), before: DiffSide::Absent, after });
        plan.change(creation, format!("{path} does not exist"));
        self.times.plan(&mut plan, path, None);
        Ok(plan)
    }

    fn plan_descendants(
        &self,
        host_state: &HostState,
        plan: &mut ModulePlan,
    ) -> Result<(), PlanError> {
        let entries = Walk { follow: self.follow, ..RECURSE }.entries(host_state, self.path)?;
        // Links may lead to one path several times.
        let paths: BTreeMap<&str, &PathFacts> = entries
            .iter()
            .flat_map(|entry| [(entry.path, entry.facts), entry.resolved()])
            .collect();
        for (path, facts) in paths.into_iter().filter(|(path, _)| *path != self.path) {
            self.correct(plan, path, facts);
        }
        Ok(())
    }

    fn plan_symlink(
        &self,
        host_state: &HostState,
        src: Option<&str>,
        force: bool,
    ) -> Result<ModulePlan, PlanError> {
        let Some(target) = src.or(self.existing.and_then(|link| link.target.as_deref())) else {
            return Err(PlanError::failed("src is required for creating new symlinks"));
        };
        let mut plan = ModulePlan::default();
        plan_symlink(host_state, &mut plan, self.path, target, force)?;
        let Attributes { mode, owner, group, .. } = &self.attributes;
        if !self.follow {
            plan_link_owner(&mut plan, &self.attributes, self.path, target, self.existing);
        } else if mode.is_some() || owner.is_some() || group.is_some() || self.times.is_set() {
            let target = normalize_path(resolve_link_target(self.path, target));
            match host_state.resolve_links(&target, false)? {
                (target, Some(facts)) => self.correct(&mut plan, &target, facts),
                (target, None) => plan.warn(format!(
                    "cannot set the attributes of {target}, which does not exist; set \
                     `follow: false` to set those of the link"
                )),
            }
        }
        Ok(plan)
    }

    fn plan_hard_link(
        &self,
        host_state: &HostState,
        src: Option<&str>,
        force: bool,
    ) -> Result<ModulePlan, PlanError> {
        let is_linked = state_name(self.existing) == "hard";
        let Some(src) = src.or(is_linked.then_some(self.path)) else {
            return Err(PlanError::failed("src is required for creating new hardlinks"));
        };
        let (target, file) = if self.follow {
            host_state.resolve_links(src, false)?
        } else {
            (src.to_owned(), host_state.path(src, false)?)
        };
        let file = file.ok_or_else(|| PlanError::failed(format!("src does not exist: {src}")))?;
        let mut plan = ModulePlan::default();
        plan_hard_link(host_state, &mut plan, self.path, (&target, file), force)?;
        self.correct(&mut plan, self.path, file);
        Ok(plan)
    }

    /// Returns the result's `diff` field, in which the path is named `shown`.
    fn diff_field(&self, plan: &ModulePlan, state: State, shown: &str) -> Json {
        let mut sides = attribute_changes(plan, self.path, self.existing);
        let states = [state_name(self.existing), state.name()];
        for (side, name) in sides.iter_mut().zip(states) {
            side.insert("path".to_owned(), shown.into());
            if state_name(self.existing) != state.name() {
                side.insert("state".to_owned(), name.into());
            }
        }
        let [before, after] = sides;
        json!({ "before": before, "after": after })
    }

    /// Adds the result fields that are known before the changes, which is all that check mode has.
    fn predict_result(&self, plan: &mut ModulePlan, state: State) {
        plan.set_result("state", if state == State::Touch { "file" } else { state.name() });
        if state == State::Absent {
            return;
        }
        let is_directory = state == State::Directory;
        let mode = match (&self.attributes.mode, self.existing) {
            (Some(mode), Some(existing)) => mode.apply(existing.mode, is_directory),
            (None, Some(existing)) => existing.mode,
            (_, None) if is_directory => self.attributes.new_directory_mode(),
            (_, None) => self.attributes.new_file_mode(0o644),
        };
        plan.set_result("mode", format!("0{mode:03o}"));
        if let Some(owner) = self.attributes.owner().or(self.existing.map(|it| it.owner.clone())) {
            plan.set_result("owner", owner);
        }
        if let Some(group) = self.attributes.group().or(self.existing.map(|it| it.group.clone())) {
            plan.set_result("group", group);
        }
    }
}
