//! A volume's directory: its file system, its entries, and the exchange of its files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::fs::local_mounts::{self, without_links};
use k3sup_rs_core::fs::mounts::Mounts;
use k3sup_rs_core::fs::{create_private_dir, parent, remove_dir_all, sync_dir};

use crate::{Backup, Config, Result, at, attributes};

/// The start of the names that a restore creates. They are inside a volume that is a mount point.
pub(crate) const OWN_PREFIX: &str = ".k3sup-";

/// The file in the staging directory that exists while entries are being moved.
const MOVING: &str = "moving";

/// A directory, which may not exist.
pub(crate) struct Directory {
    /// The path without links. restic would save a link instead of its target.
    pub(crate) path: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// A directory on the same file system, in which a restore collects the files.
    pub(crate) staging: PathBuf,
    /// The files in it that the inventory writes.
    pub(crate) placeholders: Vec<PathBuf>,
}

impl Directory {
    pub(crate) fn resolve(config: &Config, path: &str) -> Result<Self> {
        let given = Path::new(path);
        if !given.is_absolute() || given.components().any(|it| it == Component::ParentDir) {
            return Err(format!("{path} is not a plain absolute path"));
        }
        let resolved = without_links(given).map_err(at(given))?;
        // A path whose links cannot be followed is still protected as it is given.
        let mut protected = config
            .protected
            .iter()
            .map(|path| without_links(path).unwrap_or_else(|_| path.clone()));
        if let Some(other) =
            protected.find(|it| it.starts_with(&resolved) || resolved.starts_with(it))
        {
            return Err(format!(
                "{path} overlaps {}, which belongs to the host; annotate the claim with k3sup-rs/backup=false",
                other.display()
            ));
        }
        if resolved.exists() && !resolved.is_dir() {
            return Err(format!(
                "{path} is not a directory; annotate the claim with k3sup-rs/backup=false"
            ));
        }
        let mounts = Mounts::of_this_host().into_known().map_err(|error| error.to_string())?;
        let mount_point =
            mounts.holding(&resolved).map_or(Path::new("/"), |mount| &mount.point).to_owned();
        // A Btrfs subvolume is in no mount table.
        let is_boundary = mount_point == resolved
            || device(&resolved).is_some_and(|it| Some(it) != device(parent(&resolved)));
        let digest = hex::encode(Sha256::digest(
            format!("{} {}", config.node, resolved.display()).as_bytes(),
        ));
        let home = if is_boundary { &resolved } else { parent(first_missing(&resolved)) };
        let staging = home.join(format!("{OWN_PREFIX}restore-{digest:.16}"));
        let written = config.inventory_files.iter().filter_map(|it| without_links(it).ok());
        let placeholders = written.filter(|it| it.starts_with(&resolved)).collect();
        Ok(Self { path: resolved, mount_point, staging, placeholders })
    }

    /// Returns the mount point in the form of [`crate::Backup::mount`].
    pub(crate) fn mount_tag(&self) -> String {
        mount_tag(&self.mount_point)
    }

    /// Returns the mount points inside the directory that are mounted.
    pub(crate) fn inner_mounts(&self) -> io::Result<Vec<PathBuf>> {
        let mounts = Mounts::of_this_host().into_known().map_err(io::Error::other)?;
        let inner = mounts.points_within(&self.path).filter(|point| *point != self.path);
        Ok(inner.map(Path::to_owned).collect())
    }

    /// Returns a declared mount point above or inside the directory that is not mounted.
    pub(crate) fn missing_mount(&self) -> Result<Option<PathBuf>> {
        let points = local_mounts::declared().into_iter().map(|it| it.point);
        let mut paths =
            [self.path.clone()].into_iter().chain(points.filter(|it| it.starts_with(&self.path)));
        let missing = paths.find_map(|path| local_mounts::missing_above(&path).transpose());
        Ok(missing.transpose().map_err(|error| error.to_string())?.map(|mount| mount.point))
    }

    /// Records that the directory has only a part of its files, until [`Self::finish_moving`].
    pub(crate) fn start_moving(&self) -> io::Result<()> {
        File::create(self.staging.join(MOVING))?;
        sync_dir(&self.staging)
    }

    pub(crate) fn finish_moving(&self) -> io::Result<()> {
        for path in self.inner_mounts()?.iter().chain([&self.path]) {
            rustix::fs::syncfs(File::open(path)?)?;
        }
        fs::remove_file(self.staging.join(MOVING))?;
        sync_dir(&self.staging)
    }

    /// Returns whether it holds anything but empty directories, which the kubelet creates for `subPath`.
    pub(crate) fn has_files(&self) -> Result<bool> {
        Ok(self.count_files(&[], 1)? > 0)
    }

    /// Returns whether it holds a file of the application.
    pub(crate) fn has_data(&self) -> Result<bool> {
        Ok(self.count_files(&self.placeholders, 1)? > 0)
    }

    /// Returns whether `backup` holds a file of the application.
    pub(crate) fn has_data_in(&self, backup: &Backup) -> bool {
        backup.files > self.placeholders.len() as u64
    }

    /// Counts the files other than `ignored`, and stops at `limit`.
    pub(crate) fn count_files(&self, ignored: &[PathBuf], limit: u64) -> Result<u64> {
        let (mut pending, mut count) = (entries(&self.path).map_err(at(&self.path))?, 0);
        while count < limit
            && let Some(path) = pending.pop()
        {
            if path.symlink_metadata().is_ok_and(|it| it.is_dir()) {
                pending.extend(entries(&path).map_err(at(&path))?);
            } else if !ignored.contains(&path) {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Returns whether an interrupted restore has left a part of the files.
    pub(crate) fn is_half_restored(&self) -> bool {
        self.staging.join(MOVING).exists()
    }

    /// Returns an empty directory for restic's output.
    pub(crate) fn start_staging(&self) -> io::Result<PathBuf> {
        self.discard_staged()?;
        create_private_dir(&self.staging)?;
        Ok(self.staging.join("files"))
    }

    /// Deletes restic's output, but not the record of an interrupted exchange.
    pub(crate) fn discard_staged(&self) -> io::Result<()> {
        if self.staging.is_symlink() {
            return fs::remove_file(&self.staging);
        }
        let path =
            if self.is_half_restored() { &self.staging.join("files") } else { &self.staging };
        if path.exists() { remove_dir_all(path) } else { Ok(()) }
    }

    /// Gives the directory the entries and the metadata of the directory `source` in the restored
    /// `tree`. Missing parents come from there too. Returns the place of its former entries.
    ///
    /// An existing directory is not replaced, because it may be a mount point or be mounted in a pod.
    pub(crate) fn take(&self, tree: &Path, source: &Path) -> io::Result<Option<PathBuf>> {
        let staged = &staged(tree, source)?;
        rustix::fs::syncfs(File::open(staged)?)?;
        if !self.path.exists() {
            let (from, to) = if parent(source) == parent(&self.path) && !parent(source).exists() {
                fs::rename(staged, below(tree, &self.path))?;
                sync_dir(parent(staged))?;
                let top = first_missing(&self.path);
                (below(tree, top), top)
            } else {
                create_parent(&self.path)?;
                (staged.clone(), self.path.as_path())
            };
            fs::rename(from, to)?;
            return sync_dir(parent(to)).map(|()| None);
        }
        let (former, modified) = (entries(&self.path)?, staged.metadata()?.modified()?);
        let aside = (!former.is_empty()).then(|| self.create_aside()).transpose()?;
        self.start_moving()?;
        if let Some(aside) = &aside {
            move_into(&former, aside)?;
        }
        move_into(&entries(staged)?, &self.path)?;
        attributes::copy(staged, &self.path)?;
        File::open(&self.path)?.set_modified(modified)?;
        self.finish_moving().map(|()| aside)
    }

    /// Empties a directory that has mount points inside, and returns the place of its former files. Those
    /// of each inner file system stay on it, and that place has a link to them.
    pub(crate) fn move_aside_across_mounts(&self) -> io::Result<PathBuf> {
        let aside = self.create_aside()?;
        move_around_mounts(&self.path, &aside, &self.inner_mounts()?).map(|()| aside)
    }

    fn create_aside(&self) -> io::Result<PathBuf> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let prefix = if self.staging.starts_with(&self.path) {
            OWN_PREFIX
        } else {
            &format!("{name:.200}.")
        };
        let path = self.staging.with_file_name(aside_name(prefix));
        create_private_dir(&path).map(|()| path)
    }
}

fn aside_name(prefix: &str) -> String {
    let time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    format!("{prefix}before-restore-{time}")
}

/// Moves the entries of `directory` into `aside`, except for the `mounts` and their parents.
fn move_around_mounts(directory: &Path, aside: &Path, mounts: &[PathBuf]) -> io::Result<()> {
    let (fixed, movable): (Vec<_>, Vec<_>) = entries(directory)?
        .into_iter()
        .partition(|entry| mounts.iter().any(|mount| mount.starts_with(entry)));
    move_into(&movable, aside)?;
    for entry in fixed.iter().filter(|it| it.is_dir()) {
        let mut place = aside.join(entry.file_name().unwrap_or_default());
        if mounts.contains(entry) {
            let link = std::mem::replace(&mut place, entry.join(aside_name(OWN_PREFIX)));
            std::os::unix::fs::symlink(&place, link)?;
        }
        create_private_dir(&place)?;
        move_around_mounts(entry, &place, mounts)?;
    }
    Ok(())
}

/// Creates the parent of a volume. Provisioners make volumes writable for everybody, so it is private.
pub(crate) fn create_parent(path: &Path) -> io::Result<()> {
    let home = parent(path);
    if home.exists() {
        return Ok(());
    }
    fs::create_dir_all(parent(home))?;
    create_private_dir(home)
}

/// Returns the topmost of the missing parents of `path`, or else `path`.
fn first_missing(path: &Path) -> &Path {
    path.ancestors().take_while(|it| !it.exists()).last().unwrap_or(path)
}

/// Returns the place of the directory `source` in a restored `tree`.
pub(crate) fn staged(tree: &Path, source: &Path) -> io::Result<PathBuf> {
    let path = below(tree, source);
    // A link in the backup must not lead out of the tree.
    if !path.is_dir() || path.canonicalize()? != path {
        return Err(io::Error::other(format!("the backup has no directory {}", source.display())));
    }
    Ok(path)
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.trim_prefix("/"))
}

pub(crate) fn mount_tag(path: &Path) -> String {
    k3sup_rs_kube::escape(&path.to_string_lossy()).replace("%2F", "/")
}

pub(crate) fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|it| it.dev())
}

/// Returns the application's entries of `directory`.
pub(crate) fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let all = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?.collect::<io::Result<Vec<_>>>()?,
    };
    let is_own = |name: &str| name == "lost+found" || name.starts_with(OWN_PREFIX);
    Ok(all
        .iter()
        .filter(|it| !is_own(&it.file_name().to_string_lossy()))
        .map(fs::DirEntry::path)
        .collect())
}

fn move_into(paths: &[PathBuf], directory: &Path) -> io::Result<()> {
    for path in paths {
        fs::rename(path, directory.join(path.file_name().unwrap_or_default()))?;
    }
    sync_dir(directory)
}
