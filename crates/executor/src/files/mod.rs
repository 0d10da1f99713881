//! File operations: inspecting, writing, linking, moving and removing.
//!
//! All functions in this module block. Paths must be absolute and free of `..`, so that a plan
//! shows exactly which paths are touched.

mod batch;
mod details;
mod edit;
mod flush;
mod hashes;
mod inspect;
mod put;
mod upload;
mod xattrs;

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) use batch::{FileBatch, put, put_edit};
pub(crate) use details::{details, report};
pub(crate) use edit::{ExpectedFile, ExpectedFiles};
pub use flush::Flush;
pub use hashes::HashCache;
pub(crate) use inspect::{
    Digester, digest, free_space, glob, hash_file, list_names, part, read_file, stat,
    stat_with_cache, tail, tree,
};
use k3sup_rs_core::fs::remove_dir_all;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{Change, HostError, HostErrorKind};
use rustix::fs::{AtFlags, CWD, Gid, RenameFlags, Timespec, Timestamps, Uid};
pub use upload::PART_SUFFIX;
pub(crate) use upload::{PartialFile, receive};

use crate::users;

/// The permission bits: `rwx` for user, group and others, plus setuid, setgid and sticky.
const MODE_BITS: u32 = 0o7777;

/// The desired owner and group of a file. `None` leaves the current value unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Owner {
    user: Option<u32>,
    group: Option<u32>,
}

impl Owner {
    /// Resolves user and group names to numeric IDs.
    pub(crate) async fn resolve(user: Option<&str>, group: Option<&str>) -> HostResult<Self> {
        let user = match user {
            Some(name) => Some(users::user_id(name).await?),
            None => None,
        };
        let group = match group {
            Some(name) => Some(users::group_id(name).await?),
            None => None,
        };
        Ok(Self { user, group })
    }

    /// Returns only the IDs that differ from `current`. This avoids a redundant `chown`, which an
    /// unprivileged user may not be allowed to make.
    fn differing_from(self, current: &fs::Metadata) -> Self {
        Self {
            user: self.user.filter(|user| *user != current.uid()),
            group: self.group.filter(|group| *group != current.gid()),
        }
    }

    fn is_empty(self) -> bool {
        self.user.is_none() && self.group.is_none()
    }

    fn ids(self) -> (Option<Uid>, Option<Gid>) {
        (self.user.map(Uid::from_raw), self.group.map(Gid::from_raw))
    }
}

/// Returns `path` if it is absolute and contains neither `..` nor NUL.
pub fn absolute(path: &str) -> HostResult<&Path> {
    let parsed = Path::new(path);
    let is_valid = parsed.is_absolute()
        && !path.contains('\0')
        && !parsed.components().any(|part| part == Component::ParentDir);
    if is_valid {
        return Ok(parsed);
    }
    Err(HostError::other(format!("{path:?} is not an absolute path without `..`")))
}

/// Returns this host's time in milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

fn io_error<'a>(operation: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> HostError + 'a {
    move |error| HostError::io(operation, path.display(), &error)
}

/// Returns the metadata of `path` without following symlinks, or `None` if it does not exist.
fn lstat(path: &Path) -> HostResult<Option<fs::Metadata>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        // `ENOTDIR` also means that the path does not exist: one of its parents is a file.
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(HostError::io("stat", path.display(), &error)),
    }
}

/// Returns the parent directory of `path`.
fn parent(path: &Path) -> HostResult<&Path> {
    path.parent()
        .ok_or_else(|| HostError::other(format!("{} has no parent directory", path.display())))
}

/// Syncs `directory` so that its entries survive a power failure.
fn sync_directory(directory: &Path) -> HostResult<()> {
    let file = File::open(directory).map_err(io_error("open", directory))?;
    flush::sync(&file).map_err(io_error("sync", directory))
}

/// Returns an unused temporary name in the same directory as `path`.
pub(crate) fn temporary_beside(path: &Path) -> HostResult<PathBuf> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("file");
    // A file name is limited to 255 bytes, and the prefix and suffix add 24.
    let short_name: String = name.chars().take(50).collect();
    Ok(parent(path)?.join(format!(".{short_name}.k3sup-{:016x}", rand::random::<u64>())))
}

/// Creates a new file that only this user can read from the moment it exists.
fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Atomically creates `path` with `content` and mode 0600. Fails if the file already exists.
pub(crate) fn create_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary_beside(path).map_err(io::Error::other)?;
    let result = write_private(&temporary, content).and_then(|()| fs::hard_link(&temporary, path));
    // The temporary name is no longer needed, whether or not linking succeeded.
    let _ = fs::remove_file(&temporary);
    result
}

/// Replaces `path` with a file that has `content` and mode 0600.
pub fn replace_private(path: &Path, content: &[u8]) -> HostResult<()> {
    let temporary = temporary_beside(path)?;
    let result = write_private(&temporary, content).and_then(|()| fs::rename(&temporary, path));
    result.map_err(|error| {
        // Clean up the temporary file, which may never have been created.
        let _ = fs::remove_file(&temporary);
        HostError::io("write", path.display(), &error)
    })
}

fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = create_private(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Creates a directory and any missing parents, each with mode 0700.
pub fn make_private_directory(path: &Path) -> HostResult<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(io_error("create directory", path))
}

/// Creates a directory, or corrects its mode and owner. As in Ansible's `file` module, missing
/// parents are created with the same mode and owner, and existing parents are left unchanged.
pub(crate) fn make_directory(path: &str, mode: u32, owner: Owner) -> HostResult<()> {
    let path = absolute(path)?;
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => {
            return Err(HostError::other(format!(
                "{} exists but is not a directory",
                path.display()
            )));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return make_with_parents(path, mode, owner);
        }
        Err(error) => return Err(HostError::io("create directory", path.display(), &error)),
    }
    apply_mode_and_owner(path, Some(mode), owner)?;
    sync_directory(parent(path).unwrap_or(path))
}

/// Creates `path` and its missing parents. Each has mode 0700, regardless of the umask, until its
/// owner and mode are set.
fn make_with_parents(path: &Path, mode: u32, owner: Owner) -> HostResult<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|part| !part.exists()).collect();
    for directory in missing.into_iter().rev() {
        match DirBuilder::new().mode(0o700).create(directory) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => {}
            Err(error) => {
                return Err(HostError::io("create directory", directory.display(), &error));
            }
        }
        let inherited = match mode & Change::INHERIT_SETGID {
            0 => 0,
            _ => lstat(directory)?.map_or(0, |metadata| metadata.mode() & 0o2000),
        };
        apply_mode_and_owner(directory, Some(mode | inherited), owner)?;
        sync_directory(parent(directory).unwrap_or(directory))?;
    }
    Ok(())
}

/// Sets the mode and owner of an existing path. For a symbolic link, only the owner can be set.
pub(crate) fn set_attributes(path: &str, mode: Option<u32>, owner: Owner) -> HostResult<()> {
    let path = absolute(path)?;
    let Some(metadata) = lstat(path)? else {
        let missing = io::Error::from(io::ErrorKind::NotFound);
        return Err(HostError::io("set the attributes of", path.display(), &missing));
    };
    if metadata.is_symlink() && mode.is_some() {
        let message =
            format!("{} is a symbolic link, which has no mode of its own", path.display());
        return Err(HostError::other(message).hint("specify the link's target instead"));
    }
    apply_mode_and_owner(path, mode, owner)
}

/// Sets the owner and then the mode, because the kernel clears the setuid and setgid bits when the
/// owner changes.
fn apply_mode_and_owner(path: &Path, mode: Option<u32>, owner: Owner) -> HostResult<()> {
    let metadata = fs::symlink_metadata(path).map_err(io_error("stat", path))?;
    let owner = owner.differing_from(&metadata);
    if !owner.is_empty() {
        let (user, group) = owner.ids();
        rustix::fs::chownat(CWD, path, user, group, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| HostError::io("set the owner of", path.display(), &error.into()))?;
    }
    if let Some(mode) = mode
        && (metadata.mode() & MODE_BITS != mode & MODE_BITS || !owner.is_empty())
    {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & MODE_BITS))
            .map_err(io_error("set the mode of", path))?;
    }
    Ok(())
}

/// Creates a symbolic link, atomically replacing an existing link. Any other kind of file at `path`
/// is left untouched.
pub(crate) fn link(path: &str, target: &str) -> HostResult<()> {
    let path = absolute(path)?;
    if lstat(path)?.is_some_and(|metadata| !metadata.is_symlink()) {
        let message = format!("{} exists but is not a symbolic link", path.display());
        return Err(HostError::other(message).hint("move or remove it first"));
    }
    let temporary = temporary_beside(path)?;
    std::os::unix::fs::symlink(target, &temporary).map_err(io_error("create link", path))?;
    fs::rename(&temporary, path).map_err(|error| {
        // Clean up the temporary link.
        let _ = fs::remove_file(&temporary);
        HostError::io("create link", path.display(), &error)
    })?;
    sync_directory(parent(path)?)
}

/// Creates `path` as a hard link to `target`, replacing an existing file or link.
pub(crate) fn hard_link(path: &str, target: &str) -> HostResult<()> {
    let (path, target) = (absolute(path)?, absolute(target)?);
    if lstat(path)?.is_some_and(|metadata| metadata.is_dir()) {
        return Err(HostError::other(format!("{} is a directory", path.display())));
    }
    let temporary = temporary_beside(path)?;
    fs::hard_link(target, &temporary).map_err(io_error("create link", path))?;
    fs::rename(&temporary, path).map_err(|error| {
        // Clean up the temporary link.
        let _ = fs::remove_file(&temporary);
        HostError::io("create link", path.display(), &error)
    })?;
    // If both names already refer to the same file, the rename leaves the temporary name in place.
    let _ = fs::remove_file(&temporary);
    sync_directory(parent(path)?)
}

/// Sets a file's access and modification times, in seconds since the Unix epoch. 0 means the
/// current time.
pub(crate) fn set_times(
    path: &str,
    accessed: Option<u64>,
    modified: Option<u64>,
) -> HostResult<()> {
    let path = absolute(path)?;
    let time = |seconds: Option<u64>| match seconds {
        None => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
        Some(0) => Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW },
        Some(seconds) => Timespec { tv_sec: seconds.try_into().unwrap_or(i64::MAX), tv_nsec: 0 },
    };
    let times = Timestamps { last_access: time(accessed), last_modification: time(modified) };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::empty())
        .map_err(|error| HostError::io("set the times of", path.display(), &error.into()))
}

/// Removes a file, a link or a directory tree without mounts. A missing path is not an error.
pub(crate) fn remove(path: &str) -> HostResult<()> {
    let path = absolute(path)?;
    // Protect `/` and its direct children, so that a wrong variable cannot delete a system
    // directory.
    if path.components().count() < 3 {
        let message = format!(
            "refusing to remove {}: `/` and the paths directly under it belong to the system",
            path.display()
        );
        return Err(HostError::other(message));
    }
    let Some(metadata) = lstat(path)? else { return Ok(()) };
    let result = if metadata.is_dir() { remove_dir_all(path) } else { fs::remove_file(path) };
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(HostError::io("remove", path.display(), &error))
        }
        _ => sync_directory(parent(path)?),
    }
}

/// Removes `path` if it is an empty directory and not a mount point.
pub(crate) fn remove_empty_directory(path: &str) -> HostResult<()> {
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound, ResourceBusy};
    let Err(error) = fs::remove_dir(absolute(path)?) else { return Ok(()) };
    match error.kind() {
        NotFound | DirectoryNotEmpty | NotADirectory | ResourceBusy => Ok(()),
        _ => Err(HostError::io("remove", path, &error)),
    }
}

/// Renames a path within a file system. Never replaces an existing `to`.
pub fn rename(from: &str, to: &str) -> HostResult<()> {
    let (from, to) = (absolute(from)?, absolute(to)?);
    let already_exists = || {
        HostError::other(format!("cannot move {}: {} already exists", from.display(), to.display()))
    };
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => {}
        Err(rustix::io::Errno::EXIST) => return Err(already_exists()),
        // The file system does not support the flag.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
            if lstat(to)?.is_some() {
                return Err(already_exists());
            }
            fs::rename(from, to).map_err(io_error("move", from))?;
        }
        Err(error) => {
            let move_error = HostError::io("move", from.display(), &error.into());
            let to_parent = parent(to)?;
            if move_error.kind == HostErrorKind::NotFound && !to_parent.exists() {
                return Err(HostError::io("move into", to_parent.display(), &error.into()));
            }
            return Err(move_error);
        }
    }
    sync_directory(parent(from)?)?;
    sync_directory(parent(to)?)
}
