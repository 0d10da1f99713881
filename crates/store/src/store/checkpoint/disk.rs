//! File system operations on the checkpoint directory: syncing, permissions, setting it aside and
//! replacing it. Independent of the backend.

use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::{parent, remove_dir_all, sync_dir};
use rustix::fs::{CWD, RenameFlags};
use time::OffsetDateTime;
use time::macros::format_description;

/// Makes all files of a directory durable.
#[derive(Default)]
pub(super) struct Syncer {
    seen: HashSet<PathBuf>,
}

impl Syncer {
    /// Syncs all files in `dir`, new files in its subdirectories (the backend writes those only
    /// once), and every directory that has a new file. New files are made private.
    pub(super) fn sync(&mut self, dir: &Path) -> io::Result<()> {
        self.sync_dir(dir, true)
    }

    fn sync_dir(&mut self, dir: &Path, is_top_level: bool) -> io::Result<()> {
        let mut new_names = false;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let path = entry.path();
            let is_new = !self.seen.contains(&path);
            // The backend may remove its own files concurrently.
            let Some(kind) = none_if_not_found(entry.file_type())? else { continue };
            if kind.is_dir() {
                fs::set_permissions(&path, Permissions::from_mode(0o700))?;
                self.sync_dir(&path, false)?;
            } else if is_top_level || is_new {
                let Some(file) = none_if_not_found(File::open(&path))? else { continue };
                if is_new {
                    file.set_permissions(Permissions::from_mode(0o600))?;
                }
                file.sync_data()?;
            }
            if is_new {
                new_names = true;
                self.seen.insert(path);
            }
        }
        if new_names { sync_dir(dir) } else { Ok(()) }
    }
}

fn none_if_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the total size of all files below `dir`.
pub(super) fn size(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Some(metadata) = none_if_not_found(entry.metadata())? else { continue };
        bytes += if metadata.is_dir() { size(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

/// Returns the directory's path with `suffix` appended.
pub(super) fn with_suffix(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Renames the directory with a timestamp, so that an operator can inspect it. Only the newest such
/// directory is retained.
pub(super) fn set_aside(dir: &Path, now: OffsetDateTime) -> io::Result<Option<PathBuf>> {
    if !dir.try_exists()? {
        return Ok(None);
    }
    let parent_dir = parent(dir);
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let damaged_prefix = format!("{name}.damaged-");
    for entry in fs::read_dir(parent_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(&damaged_prefix) {
            remove_dir_all(&entry.path())?;
        }
    }
    let date = now
        .format(format_description!("[year][month][day]T[hour][minute][second]Z"))
        .map_err(io::Error::other)?;
    let damaged_dir = with_suffix(dir, &format!(".damaged-{date}"));
    fs::rename(dir, &damaged_dir)?;
    sync_dir(parent_dir)?;
    Ok(Some(damaged_dir))
}

/// Replaces `dir` with the directory `new` and removes the old contents.
pub(super) fn exchange(new: &Path, dir: &Path) -> io::Result<()> {
    match rustix::fs::renameat_with(CWD, new, CWD, dir, RenameFlags::EXCHANGE) {
        Ok(()) => {}
        // Not all file systems support the exchange. A power cut between these steps loses only the
        // checkpoint, which can be rebuilt.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
            remove_dir_all(dir)?;
            fs::rename(new, dir)?;
        }
        Err(error) => return Err(error.into()),
    }
    sync_dir(parent(dir))?;
    remove_dir_all(new)
}
