//! Plans the changes that make a directory tree match a source tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use k3sup_rs_cluster::protocol::{Change, FileContent, Observed, PathFacts, PathKind, Read};
use sha2::{Digest as _, Sha256};

use super::args::Attributes;
use super::mode::Mode;
use super::types::{Input, LocalContent, LocalTree, ModulePlan, PlanError, World, odd};

/// The maximum directory depth that is read.
pub(super) const DEPTH_MAX: u32 = 64;

/// Options for copying a tree.
#[derive(Default)]
pub(super) struct Tree {
    /// The mode of created directories. Defaults to the source's mode, then 0755.
    pub(super) directory_mode: Option<Mode>,
    /// Whether to delete paths that are not in the source.
    pub(super) delete: bool,
}

/// The tree to copy.
pub(super) struct Source {
    /// The relative directory paths, parents first, with the modes to preserve.
    directories: Vec<(String, Option<u32>)>,
    files: Vec<File>,
    links: Vec<(String, String)>,
}

struct File {
    path: String,
    mode: u32,
    /// Whether to preserve the source's mode when no mode is specified.
    keeps_mode: bool,
    sha256: String,
    content: FileContent,
}

impl Source {
    /// Creates a source from a tree on the control node. With `keeps_mode`, its permission bits are
    /// preserved.
    pub(super) fn of(tree: &LocalTree, keeps_mode: bool) -> Self {
        let file = |file: &super::types::TreeFile| {
            let (sha256, content) = match &file.content {
                LocalContent::Short(bytes) => {
                    (hex::encode(Sha256::digest(bytes)), FileContent::Bytes(Bytes::clone(bytes)))
                }
                LocalContent::Long(long) => {
                    let (path, sha256, size) = (long.path.clone(), long.sha256.clone(), long.size);
                    (sha256.clone(), FileContent::Local { path, sha256, size })
                }
            };
            File { path: file.path.clone(), mode: file.mode, keeps_mode, sha256, content }
        };
        let directory = |(path, mode): &(String, u32)| (path.clone(), keeps_mode.then_some(*mode));
        Self {
            directories: tree.directories.iter().map(directory).collect(),
            files: tree.files.iter().map(file).collect(),
            links: tree.links.clone(),
        }
    }

    /// Retains only the paths for which `keeps` returns true.
    pub(super) fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.directories.retain(|(path, _)| keeps(path));
        self.files.retain(|file| keeps(&file.path));
        self.links.retain(|(path, _)| keeps(path));
    }

    /// Creates a source from the tree at `root` on the host.
    pub(super) fn on_host(world: &World, root: &str) -> Result<Self, PlanError> {
        let mut source = Self { directories: Vec::new(), files: Vec::new(), links: Vec::new() };
        for (path, facts) in world.tree(root, true)? {
            let Some(name) = path.strip_prefix(root).map(|name| name.trim_start_matches('/'))
            else {
                continue;
            };
            let (name, path) = (name.to_owned(), path.clone());
            match (facts.kind, &facts.sha256, &facts.target) {
                (PathKind::Directory, ..) => source.directories.push((name, Some(facts.mode))),
                (PathKind::File, Some(sha256), _) => source.files.push(File {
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

impl World {
    /// Returns `root` and everything below it, or nothing if it does not exist.
    pub(super) fn tree(&self, root: &str, hash: bool) -> Result<&[(String, PathFacts)], PlanError> {
        let read = Read::Tree { path: root.to_owned(), depth: DEPTH_MAX, follow: false, hash };
        match self.get(&read)? {
            Observed::Tree(found) => Ok(found.as_deref().unwrap_or_default()),
            other => Err(odd(other)),
        }
    }
}

/// Plans the changes that make `dest` match `source`. Paths that `spared` selects are never
/// removed.
pub(super) fn plan(
    input: &Input,
    world: &World,
    args: &Tree,
    source: &Source,
    dest: &str,
    spared: &dyn Fn(&str) -> bool,
) -> Result<ModulePlan, PlanError> {
    let attributes = Attributes::of(input)?;
    let found: BTreeMap<&str, &PathFacts> =
        world.tree(dest, true)?.iter().map(|(path, facts)| (path.as_str(), facts)).collect();
    let at = |name: &str| match name {
        "" => dest.to_owned(),
        name => format!("{}/{name}", dest.trim_end_matches('/')),
    };
    let mut plan = ModulePlan::default();
    let root = (String::new(), None);
    let has_root = source.directories.iter().any(|(name, _)| name.is_empty());
    for (name, mode) in (!has_root).then_some(&root).into_iter().chain(&source.directories) {
        let path = at(name);
        let owners = Attributes { mode: args.directory_mode.clone(), ..attributes.clone() };
        match found.get(path.as_str()) {
            Some(facts) if facts.kind == PathKind::Directory => {
                owners.correct(&mut plan, &path, facts);
            }
            Some(_) => {
                return Err(PlanError::failed(format!("{path} exists and is not a directory")));
            }
            None => {
                let mode = args.directory_mode.as_ref().map(|mode| mode.fresh(true)).or(*mode);
                let make = Change::MakeDirectory {
                    path: path.clone(),
                    mode: mode.unwrap_or(0o755),
                    owner: owners.owner(),
                    group: owners.group(),
                };
                plan.change(make, format!("{path} does not exist"));
            }
        }
    }
    for file in &source.files {
        let path = at(&file.path);
        let there = found.get(path.as_str()).copied();
        let mut own = attributes.clone();
        if own.mode == Some(Mode::Preserve) || (own.mode.is_none() && file.keeps_mode) {
            own.mode = Some(Mode::Bits(file.mode));
        }
        if let Some(there) = there
            && there.sha256.as_ref() == Some(&file.sha256)
        {
            own.correct(&mut plan, &path, there);
            continue;
        }
        let mode = match (&own.mode, there) {
            (Some(mode), Some(there)) => mode.apply(there.mode, false),
            (Some(mode), None) => mode.fresh(false),
            (None, Some(there)) if there.kind == PathKind::File => there.mode,
            (None, _) => 0o644,
        };
        let reason = match there {
            Some(_) => format!("the content of {path} differs"),
            None => format!("{path} does not exist"),
        };
        let put = Change::PutFile {
            path,
            content: file.content.clone(),
            mode,
            owner: own.owner(),
            group: own.group(),
            backup: false,
            validate: Vec::new(),
        };
        plan.change(put, reason);
    }
    for (name, target) in &source.links {
        let path = at(name);
        if found.get(path.as_str()).is_none_or(|there| there.target.as_ref() != Some(target)) {
            let reason = format!("{path} does not point to {target}");
            plan.change(Change::Link { path, target: target.clone() }, reason);
        }
    }
    if args.delete {
        remove(&mut plan, source, dest, found.keys().copied(), spared);
    }
    plan.say("dest", format!("{}/", dest.trim_end_matches('/')));
    Ok(plan)
}

/// Removes the paths in `dest` that are not in `source`. Directories are removed recursively.
fn remove<'a>(
    plan: &mut ModulePlan,
    source: &Source,
    dest: &str,
    found: impl Iterator<Item = &'a str>,
    spared: &dyn Fn(&str) -> bool,
) {
    let wanted: BTreeSet<&str> = source
        .directories
        .iter()
        .map(|(path, _)| path.as_str())
        .chain(source.files.iter().map(|file| file.path.as_str()))
        .chain(source.links.iter().map(|(path, _)| path.as_str()))
        .collect();
    let mut gone: Vec<&str> = Vec::new();
    for path in found {
        let Some(name) = path.strip_prefix(dest).and_then(|name| name.strip_prefix('/')) else {
            continue;
        };
        let is_below =
            |gone: &&str| path.strip_prefix(*gone).is_some_and(|rest| rest.starts_with('/'));
        if !wanted.contains(name) && !spared(name) && !gone.iter().any(is_below) {
            gone.push(path);
            plan.change(
                Change::Remove { path: path.to_owned() },
                format!("{path} is not in the source"),
            );
        }
    }
}
