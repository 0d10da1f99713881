//! Snapshots of a host's file system, and the differences between them.
//!
//! The files are read from outside the host, so its own mounts, such as /run and /tmp, are not
//! included.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::machines::Machine;

/// The paths that a running host changes on its own, with the reason.
const VOLATILE_PATHS: [(&str, &str); 4] = [
    ("var/log", "the journal and login records"),
    ("var/lib/systemd", "clock, random seed, when timers ran"),
    ("var/tmp", "services' private directories, which change with each boot"),
    ("var/lib/haproxy/dev/log", "where the unit of HAProxy's package mounts the log's socket"),
];

/// The metadata and content of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    /// The file type and mode, as in an inode.
    mode: u32,
    owner: (u32, u32),
    /// The size of a regular file, or 0 for other types.
    size: u64,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    /// The hash of a file that the host wrote.
    Hash(String),
    /// The file is unchanged from the base image.
    Untouched,
    /// The target of a symbolic link.
    Link(PathBuf),
    None,
}

/// All of a host's files.
pub struct Tree(BTreeMap<PathBuf, Entry>);

impl Tree {
    /// Takes a snapshot of a host's files.
    pub fn of(machine: &Machine) -> Self {
        let mut entries = BTreeMap::new();
        walk(machine, Path::new(""), &mut entries);
        Self(entries)
    }

    /// Returns one line for each difference from `later`, a snapshot of the same machine.
    pub fn differences(&self, later: &Self, machine: &Machine) -> Vec<String> {
        let paths: BTreeSet<_> = self.0.keys().chain(later.0.keys()).collect();
        let differ = paths.into_iter().filter_map(|path| {
            let (before, after) = (self.0.get(path), later.0.get(path));
            let same = match (before, after) {
                (Some(before), Some(after)) => before.same(after, &machine.tree.join(path)),
                _ => false,
            };
            (!same).then(|| format!("/{}: {before:?} -> {after:?}", path.display()))
        });
        differ.collect()
    }

    /// Returns the world-readable files that the host wrote.
    pub fn open_to_all(&self) -> impl Iterator<Item = &Path> {
        let written = |entry: &Entry| matches!(entry.content, Content::Hash(_));
        let open =
            self.0.iter().filter(move |(_, entry)| written(entry) && entry.mode & 0o004 != 0);
        open.map(|(path, _)| path.as_path())
    }

    /// Returns the files that the host wrote whose names end with `end`.
    pub fn ending(&self, end: &str) -> impl Iterator<Item = &Path> {
        let files = self.0.iter().filter(|(_, entry)| matches!(entry.content, Content::Hash(_)));
        files
            .map(|(path, _)| path.as_path())
            .filter(move |path| path.to_string_lossy().ends_with(end))
    }
}

impl Entry {
    fn of(machine: &Machine, path: &Path) -> Option<Self> {
        let full = machine.root.join(path);
        // The file may have been deleted in the meantime.
        let meta = fs::symlink_metadata(&full).ok()?;
        let kind = meta.file_type();
        let content = if kind.is_symlink() {
            Content::Link(fs::read_link(&full).ok()?)
        } else if !kind.is_file() {
            Content::None
        } else if fs::symlink_metadata(machine.written.join(path)).is_ok() {
            Content::Hash(hash(&full)?)
        } else {
            Content::Untouched
        };
        let size = if kind.is_file() { meta.len() } else { 0 };
        Some(Self { mode: meta.mode(), owner: (meta.uid(), meta.gid()), size, content })
    }

    /// Compares two entries. A file that was rewritten with its original content counts as equal.
    fn same(&self, later: &Self, original: &Path) -> bool {
        let known = |entry: &Self| match &entry.content {
            Content::Untouched => hash(original).map_or(Content::None, Content::Hash),
            other => other.clone(),
        };
        let rest = |entry: &Self| (entry.mode, entry.owner, entry.size);
        let same = self.content == later.content || known(self) == known(later);
        same && rest(self) == rest(later)
    }
}

fn hash(path: &Path) -> Option<String> {
    Some(hex::encode(Sha256::digest(fs::read(path).ok()?)))
}

fn walk(machine: &Machine, directory: &Path, entries: &mut BTreeMap<PathBuf, Entry>) {
    for found in fs::read_dir(machine.root.join(directory)).into_iter().flatten().flatten() {
        let path = directory.join(found.file_name());
        if VOLATILE_PATHS.iter().any(|(own, _)| path == Path::new(own)) {
            continue;
        }
        if let Some(entry) = Entry::of(machine, &path) {
            entries.insert(path.clone(), entry);
        }
        if found.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(machine, &path, entries);
        }
    }
}
