//! Plans the changes that make a directory tree match a source tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Change, FileContent, PathFacts, PathKind, Read, ReadResult};
use sha2::{Digest as _, Sha256};

use super::mode::Mode;
use crate::modules::args::Attributes;
use crate::modules::types::{
    HostState, LocalContent, LocalTree, ModuleInput, ModulePlan, PlanError, unexpected_response,
};

/// The maximum directory depth that is read.
pub(crate) const DEPTH_MAX: u32 = 64;

/// Options for copying a tree.
#[derive(Default)]
pub(crate) struct TreeCopyOptions {
    /// The mode of created directories. Defaults to the source's mode, then 0755.
    pub(crate) directory_mode: Option<Mode>,
    /// Whether to delete paths that are not in the source.
    pub(crate) delete: bool,
}

/// The tree to copy.
pub(crate) struct TreeSource {
    /// The relative directory paths, parents first, with the modes to preserve.
    directories: Vec<(String, Option<u32>)>,
    files: Vec<TreeSourceFile>,
    links: Vec<(String, String)>,
}

struct TreeSourceFile {
    path: String,
    mode: u32,
    /// Whether to preserve the source's mode when no mode is specified.
    keeps_mode: bool,
    sha256: String,
    content: FileContent,
}

impl TreeSource {
    /// Creates a source from a tree on the control node. With `keeps_mode`, its permission bits are
    /// preserved.
    pub(crate) fn from_local(tree: &LocalTree, keeps_mode: bool) -> Self {
        let file = |file: &crate::modules::types::TreeFile| {
            let (sha256, content) = match &file.content {
                LocalContent::Short(bytes) => {
                    (hex::encode(Sha256::digest(bytes)), FileContent::Bytes(Bytes::clone(bytes)))
                }
                LocalContent::Long(local_file) => {
                    let (path, sha256, size) =
                        (local_file.path.clone(), local_file.sha256.clone(), local_file.size);
                    (sha256.clone(), FileContent::Local { path, sha256, size })
                }
            };
            TreeSourceFile { path: file.path.clone(), mode: file.mode, keeps_mode, sha256, content }
        };
        let directory = |(path, mode): &(String, u32)| (path.clone(), keeps_mode.then_some(*mode));
        Self {
            directories: tree.directories.iter().map(directory).collect(),
            files: tree.files.iter().map(file).collect(),
            links: tree.links.clone(),
        }
    }

    /// Retains only the paths for which `predicate` returns true.
    pub(crate) fn retain(&mut self, predicate: impl Fn(&str) -> bool) {
        self.directories.retain(|(path, _)| predicate(path));
        self.files.retain(|file| predicate(&file.path));
        self.links.retain(|(path, _)| predicate(path));
    }

    /// Creates a source from the tree at `root` on the host.
    pub(crate) fn on_host(host_state: &HostState, root: &str) -> Result<Self, PlanError> {
        let mut source = Self { directories: Vec::new(), files: Vec::new(), links: Vec::new() };
        for (path, facts) in host_state.tree(root, true)? {
            let Some(name) = path.strip_prefix(root).map(|name| name.trim_start_matches('/'))
            else {
                continue;
            };
            let (name, path) = (name.to_owned(), path.clone());
            match (facts.kind, &facts.sha256, &facts.target) {
                (PathKind::Directory, ..) => source.directories.push((name, Some(facts.mode))),
                (PathKind::File, Some(sha256), _) => source.files.push(TreeSourceFile {
                    path: name,
                    mode: facts.mode,
                    keeps_mode: true,
                    sha256: sha256.clone(),
                    content: FileContent::CopyOf { path, sha256: sha256.clone() },
                }),
                (PathKind::Link, _, Some(target)) => source.links.push((name, target.clone())),
                _ => {}
            }
        }
        Ok(source)
    }
}

impl HostState {
    /// Returns `root` and everything below it, or nothing if it does not exist. With `hash`, the
    /// metadata of regular files includes their SHA-256 hash.
    pub(crate) fn tree(&self, root: &str, hash: bool) -> Result<&[(String, PathFacts)], PlanError> {
        let read = Read::Tree { path: root.to_owned(), depth: DEPTH_MAX, follow: false, hash };
        match self.get(&read)? {
            ReadResult::Tree(entries) => Ok(entries.as_deref().unwrap_or_default()),
            other => Err(unexpected_response(other)),
        }
    }
}

/// Plans the changes that make `dest` match `source`. Paths that `is_protected` selects are never
/// removed.
pub(crate) fn plan(
    input: &ModuleInput,
    host_state: &HostState,
    options: &TreeCopyOptions,
    source: &TreeSource,
    dest: &str,
    is_protected: &dyn Fn(&str) -> bool,
) -> Result<ModulePlan, PlanError> {
    let attributes = Attributes::from_input(input)?;
    let existing_paths: BTreeMap<&str, &PathFacts> =
        host_state.tree(dest, true)?.iter().map(|(path, facts)| (path.as_str(), facts)).collect();
    let dest_path = |name: &str| match name {
        "" => dest.to_owned(),
        name => format!("{}/{name}", dest.trim_end_matches('/')),
    };
    let mut plan = ModulePlan::default();
    let root = (String::new(), None);
    let has_root = source.directories.iter().any(|(name, _)| name.is_empty());
    for (name, mode) in (!has_root).then_some(&root).into_iter().chain(&source.directories) {
        let path = dest_path(name);
        let directory_attributes =
            Attributes { mode: options.directory_mode.clone(), ..attributes.clone() };
        match existing_paths.get(path.as_str()) {
            Some(facts) if facts.kind == PathKind::Directory => {
                directory_attributes.plan_correction(&mut plan, &path, facts);
            }
            Some(_) => {
                return Err(PlanError::failed(format!("{path} exists and is not a directory")));
            }
            None => {
                let mode = options.directory_mode.as_ref().map(|mode| mode.for_new(true)).or(*mode);
                let create_directory = Change::MakeDirectory {
                    path: path.clone(),
                    mode: mode.unwrap_or(0o755),
                    owner: directory_attributes.owner(),
                    group: directory_attributes.group(),
                };
                plan.change(create_directory, format!("{path} does not exist"));
            }
        }
    }
    for file in &source.files {
        let path = dest_path(&file.path);
        let existing = existing_paths.get(path.as_str()).copied();
        let mut file_attributes = attributes.clone();
        if file_attributes.mode == Some(Mode::Preserve)
            || (file_attributes.mode.is_none() && file.keeps_mode)
        {
            file_attributes.mode = Some(Mode::Bits(file.mode));
        }
        if let Some(existing) = existing
            && existing.sha256.as_ref() == Some(&file.sha256)
        {
            file_attributes.plan_correction(&mut plan, &path, existing);
            continue;
        }
        let mode = match (&file_attributes.mode, existing) {
            (Some(mode), Some(existing)) => mode.apply(existing.mode, false),
            (Some(mode), None) => mode.for_new(false),
            (None, Some(existing)) if existing.kind == PathKind::File => existing.mode,
            (None, _) => 0o644,
        };
        let reason = match existing {
            Some(_) => format!("the content of {path} differs"),
            None => format!("{path} does not exist"),
        };
        let put_file = Change::PutFile {
            path,
            content: file.content.clone(),
            mode,
            owner: file_attributes.owner(),
            group: file_attributes.group(),
            backup: false,
            validate: Vec::new(),
        };
        plan.change(put_file, reason);
    }
    for (name, target) in &source.links {
        let path = dest_path(name);
        if existing_paths
            .get(path.as_str())
            .is_none_or(|existing| existing.target.as_ref() != Some(target))
        {
            let reason = format!("{path} does not point to {target}");
            plan.change(Change::Link { path, target: target.clone() }, reason);
        }
    }
    if options.delete {
        plan_deletions(&mut plan, source, dest, existing_paths.keys().copied(), is_protected);
    }
    plan.set_result("dest", format!("{}/", dest.trim_end_matches('/')));
    Ok(plan)
}

/// Removes the paths in `dest` that are not in `source`. Directories are removed recursively.
fn plan_deletions<'a>(
    plan: &mut ModulePlan,
    source: &TreeSource,
    dest: &str,
    existing_paths: impl Iterator<Item = &'a str>,
    is_protected: &dyn Fn(&str) -> bool,
) {
    let source_paths: BTreeSet<&str> = source
        .directories
        .iter()
        .map(|(path, _)| path.as_str())
        .chain(source.files.iter().map(|file| file.path.as_str()))
        .chain(source.links.iter().map(|(path, _)| path.as_str()))
        .collect();
    let mut removed: Vec<&str> = Vec::new();
    for path in existing_paths {
        let Some(name) = path.strip_prefix(dest).and_then(|name| name.strip_prefix('/')) else {
            continue;
        };
        let is_below =
            |removed: &&str| path.strip_prefix(*removed).is_some_and(|rest| rest.starts_with('/'));
        if !source_paths.contains(name) && !is_protected(name) && !removed.iter().any(is_below) {
            removed.push(path);
            plan.change(
                Change::Remove { path: path.to_owned() },
                format!("{path} is not in the source"),
            );
        }
    }
}
