//! Plans the changes that make a directory tree match a source tree.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use k3sup_rs_protocol::{Change, PathFacts, PathKind};

use super::content::{self, DesiredContent, DesiredFile};
use super::links::{plan_link_owner, plan_replacing_link};
use super::mode::Mode;
use super::paths::{READ, join};
use super::walk::{DEPTH_MAX, Walk, depth_of};
use crate::modules::args::Attributes;
use crate::modules::types::{
    HostState, LocalContent, LocalTree, ModuleInput, ModulePlan, PlanError,
};

/// Decides by its relative path, and by whether it is a directory, if a path is selected.
pub(crate) type PathFilter<'a> = &'a dyn Fn(&str, bool) -> bool;

/// Options for copying a tree.
#[derive(Default)]
pub(crate) struct TreeCopyOptions<'a> {
    /// The owner and group of all paths, and the mode of files.
    pub(crate) attributes: Attributes,
    /// The mode of directories.
    pub(crate) directory_mode: Option<Mode>,
    /// Whether existing files are left as they are.
    pub(crate) keeps_existing: bool,
    /// Whether the source's modes apply only to the paths that are written.
    pub(crate) keeps_existing_modes: bool,
    pub(crate) backup: bool,
    /// The command that validates each new file, or empty for no validation.
    pub(crate) validate: Vec<String>,
    /// Whether a file or link in the place of a directory is replaced, as rsync does. Otherwise a
    /// link is followed and a file is an error.
    pub(crate) replaces_with_directories: bool,
    /// Selects the paths to delete among those that are not in the source.
    pub(crate) delete: Option<PathFilter<'a>>,
}

/// The tree to copy: relative paths, parents first. The root has an empty path and is optional.
pub(crate) struct TreeSource {
    entries: Vec<(String, SourceEntry)>,
    /// Whether the source's permission bits apply when the options give no mode.
    keeps_modes: bool,
}

/// A path of a [`TreeSource`], with its permission bits.
enum SourceEntry {
    Directory(u32),
    File(u32, DesiredContent),
    Link(String),
}

/// The paths in the destination, by relative path.
type ExistingPaths<'a> = BTreeMap<String, &'a PathFacts>;

impl TreeSource {
    /// Creates a source from a tree on the control node.
    pub(crate) fn from_local(tree: &LocalTree, keeps_modes: bool, secret: bool) -> Self {
        let directories = tree.directories.iter();
        let directories = directories.map(|(name, mode)| (name, SourceEntry::Directory(*mode)));
        let files = tree.files.iter().map(|file| {
            let content = match &file.content {
                LocalContent::Short(bytes) => DesiredContent::from_bytes(bytes.clone(), secret),
                LocalContent::Long(file) => DesiredContent::Local(file.clone()),
            };
            (&file.path, SourceEntry::File(file.mode, content))
        });
        let links = tree.links.iter().map(|(name, to)| (name, SourceEntry::Link(to.clone())));
        let entries = directories.chain(files).chain(links);
        Self { entries: entries.map(|(name, entry)| (name.clone(), entry)).collect(), keeps_modes }
    }

    /// Creates a source from the tree at `root` on the host. With `follow`, links are replaced by
    /// their targets.
    pub(crate) fn on_host(
        host_state: &HostState,
        root: &str,
        follow: bool,
    ) -> Result<Self, PlanError> {
        let mut entries = Vec::new();
        for entry in (Walk { depth: DEPTH_MAX, follow, hash: true }).entries(host_state, root)? {
            let (path, facts) = entry.resolved();
            let source_entry = match (facts.kind, facts.sha256.clone(), &facts.target) {
                (PathKind::Directory, ..) if facts.inode.allowed & READ != 0 => {
                    SourceEntry::Directory(facts.mode)
                }
                (PathKind::File, Some(sha256), _) => {
                    let content = DesiredContent::CopyOf { path: path.to_owned(), sha256 };
                    SourceEntry::File(facts.mode, content)
                }
                (PathKind::Link, _, Some(target)) => SourceEntry::Link(target.clone()),
                (PathKind::Other, ..) => continue,
                _ => return Err(PlanError::failed(format!("Source {path} not readable"))),
            };
            entries.push((entry.name, source_entry));
        }
        Ok(Self { entries, keeps_modes: true })
    }

    /// Returns the permission bits of the root directory.
    pub(crate) fn root_mode(&self) -> u32 {
        match self.entries.first() {
            Some((name, SourceEntry::Directory(mode))) if name.is_empty() => *mode,
            _ => 0o755,
        }
    }

    /// Sets the permission bits of the root directory, if it is part of the source.
    pub(crate) fn set_root_mode(&mut self, bits: u32) {
        if let Some((name, SourceEntry::Directory(mode))) = self.entries.first_mut()
            && name.is_empty()
        {
            *mode = bits;
        }
    }

    /// Retains only the paths that `filter` selects.
    pub(crate) fn retain(&mut self, filter: PathFilter<'_>) {
        self.entries
            .retain(|(name, entry)| filter(name, matches!(entry, SourceEntry::Directory(_))));
    }

    /// Removes the symbolic links.
    pub(crate) fn drop_links(&mut self) {
        self.entries.retain(|(_, entry)| !matches!(entry, SourceEntry::Link(_)));
    }
}

/// Plans the changes that make `dest` match `source`.
pub(crate) fn plan(
    input: &ModuleInput,
    host_state: &HostState,
    options: &TreeCopyOptions<'_>,
    source: &TreeSource,
    dest: &str,
) -> Result<ModulePlan, PlanError> {
    let existing_paths = existing_paths(host_state, options, source, dest)?;
    let mut plan = ModulePlan::default();
    let has_root = source.entries.first().is_some_and(|(name, _)| name.is_empty());
    // An existing root that is not part of the source, such as `/etc`, keeps its attributes.
    if !has_root && !existing_paths.contains_key("") {
        plan_directory(&mut plan, options, dest, None, None)?;
    }
    let mut missing = Vec::new();
    for (name, entry) in &source.entries {
        let (path, existing) = (join(dest, name), existing_paths.get(name).copied());
        match entry {
            SourceEntry::Directory(mode) => {
                let is_kept = options.keeps_existing_modes && existing.is_some();
                let mode = (source.keeps_modes && !is_kept).then_some(*mode);
                plan_directory(&mut plan, options, &path, mode, existing)?;
            }
            SourceEntry::File(mode, content) => {
                let mut attributes = options.attributes.clone();
                let is_kept = options.keeps_existing_modes && content.is_in(existing);
                let by_default = source.keeps_modes && !is_kept;
                if attributes.mode.as_ref().map_or(by_default, |it| *it == Mode::Preserve) {
                    attributes.mode = Some(Mode::Bits(*mode));
                }
                let desired = DesiredFile {
                    path,
                    content: content.clone(),
                    attributes,
                    mode_new: 0o644,
                    backup: options.backup,
                    force: !options.keeps_existing,
                    validate: options.validate.clone(),
                };
                match content::plan_over(input, host_state, desired, existing) {
                    Err(PlanError::Missing(reads)) => missing.extend(reads),
                    file_plan => plan.merge(file_plan?),
                }
            }
            SourceEntry::Link(_) if options.keeps_existing && existing.is_some() => {}
            SourceEntry::Link(target) => {
                plan_replacing_link(host_state, &mut plan, &path, target, existing)?;
                plan_link_owner(&mut plan, &options.attributes, &path, target, existing);
            }
        }
    }
    if !missing.is_empty() {
        return Err(PlanError::Missing(missing));
    }
    if let Some(is_deletable) = options.delete {
        plan_deletions(&mut plan, source, dest, &existing_paths, is_deletable);
    }
    plan.set_result("dest", format!("{}/", dest.trim_end_matches('/')));
    Ok(plan)
}

/// Lists `dest` as deep as it matters, including linked directories that the source writes into.
fn existing_paths<'a>(
    host_state: &'a HostState,
    options: &TreeCopyOptions<'_>,
    source: &TreeSource,
    dest: &str,
) -> Result<ExistingPaths<'a>, PlanError> {
    let source_depth = source.entries.iter().map(|(name, _)| depth_of(name)).max().unwrap_or(0);
    let depth = if options.delete.is_some() { DEPTH_MAX } else { source_depth };
    let list = |name: &str| -> Result<ExistingPaths<'a>, PlanError> {
        let walk = Walk { depth: depth.saturating_sub(depth_of(name)), follow: false, hash: true };
        let entries = walk.entries(host_state, &join(dest, name))?;
        let relative = |below: &str| join(name, below).trim_start_matches('/').to_owned();
        Ok(entries.iter().map(|entry| (relative(&entry.name), entry.facts)).collect())
    };
    let mut paths = list("")?;
    for (name, entry) in &source.entries {
        let is_link = paths.get(name).is_some_and(|facts| facts.kind == PathKind::Link);
        if is_link
            && matches!(entry, SourceEntry::Directory(_))
            && !options.replaces_with_directories
        {
            paths.extend(list(name)?);
        }
    }
    Ok(paths)
}

fn plan_directory(
    plan: &mut ModulePlan,
    options: &TreeCopyOptions<'_>,
    path: &str,
    source_mode: Option<u32>,
    existing: Option<&PathFacts>,
) -> Result<(), PlanError> {
    let mode = options.directory_mode.clone().or(source_mode.map(Mode::Bits));
    let attributes = Attributes { mode, ..options.attributes.clone() };
    match existing {
        Some(facts) if facts.kind == PathKind::Directory => {
            attributes.plan_correction(plan, path, facts);
            return Ok(());
        }
        Some(_) if options.replaces_with_directories => {
            plan.changes.push(Change::Remove { path: path.to_owned() });
        }
        Some(_) => return Err(PlanError::failed(format!("{path} exists and is not a directory"))),
        None => {}
    }
    plan.change(attributes.make_directory(path), format!("{path} does not exist"));
    Ok(())
}

/// Removes the paths in `dest` that are not in `source`. A directory is removed as a whole, unless
/// something in it must be kept.
fn plan_deletions(
    plan: &mut ModulePlan,
    source: &TreeSource,
    dest: &str,
    existing_paths: &ExistingPaths<'_>,
    is_deletable: PathFilter<'_>,
) {
    let protected = (existing_paths.iter())
        .filter(|(name, facts)| !is_deletable(name, facts.kind == PathKind::Directory))
        .map(|(name, _)| name);
    let kept = source.entries.iter().map(|(name, _)| name).chain(protected);
    let kept: BTreeSet<&Path> = kept.flat_map(|name| Path::new(name).ancestors()).collect();
    for name in existing_paths.keys().map(Path::new) {
        let is_topmost = |parent: &Path| parent.is_empty() || kept.contains(parent);
        if !kept.contains(name) && name.parent().is_some_and(is_topmost) {
            let path = join(dest, &name.to_string_lossy());
            let reason = format!("{path} is not in the source");
            plan.change(Change::Remove { path }, reason);
        }
    }
}
