//! Private files: created with mode 0600 in 0700 directories and replaced atomically. Looser modes
//! are tightened.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Permission bits of a private file.
pub(crate) const FILE_MODE: u32 = 0o600;

/// Permission bits of a private directory.
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// Creates `path` and any missing parents with mode 0700. The mode of an existing `path` is
/// tightened; existing parents are left unchanged.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.is_empty() && !path.is_dir();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    with_path(path, DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path))?;
    // Sync the parents, so that the new directories survive a power loss.
    for parent in missing.into_iter().filter_map(Path::parent) {
        let parent = if parent.is_empty() { Path::new(".") } else { parent };
        // A parent that this user cannot read was not created here.
        if let Ok(directory) = File::open(parent) {
            with_path(parent, directory.sync_all())?;
        }
    }
    restrict_permissions(path, DIRECTORY_MODE)
}

/// Restricts the permissions of `path` to `mode` if group or others have more. Fails if that is not
/// possible, for example because another user owns the file: a key that others can read must not be
/// used.
pub fn restrict_permissions(path: &Path, mode: u32) -> io::Result<()> {
    let current_mode = with_path(path, fs::metadata(path))?.mode() & 0o777;
    let excess_bits = current_mode & !mode & 0o077;
    if excess_bits == 0 {
        return Ok(());
    }
    with_path(path, fs::set_permissions(path, Permissions::from_mode(current_mode & mode)))
}

/// Writes a file atomically: temporary file with `mode` in the same directory, fsync, rename, fsync
/// of the directory. A file that is already up to date is not rewritten, so that a node can start
/// on a full disk.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if is_up_to_date(path, content, mode) {
        return Ok(());
    }
    let parent = crate::fs::parent(path);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = parent.join(format!(".{name}.{}.tmp", std::process::id()));
    // Remove a leftover from a crashed process with the same PID.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return with_path(&temporary, Err(error));
        }
        _ => {}
    }
    let written = (|| {
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        // The umask may have narrowed the mode. Some file systems refuse any change of it.
        if file.metadata()?.mode() & mode != mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(parent)?.sync_all()
    })();
    if written.is_err() {
        // Report the original error, not a cleanup failure.
        let _ = fs::remove_file(&temporary);
    }
    with_path(path, written)
}

fn is_up_to_date(path: &Path, content: &[u8], mode: u32) -> bool {
    let metadata_matches = |existing: &fs::Metadata| {
        existing.is_file()
            && existing.len() == content.len() as u64
            && existing.permissions().mode() & 0o7777 == mode
    };
    fs::symlink_metadata(path).is_ok_and(|existing| metadata_matches(&existing))
        && fs::read(path).is_ok_and(|existing| existing == content)
}

/// Calls [`write()`] with mode 0600.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    write(path, content, FILE_MODE)
}

/// Tightens a private file's mode and reads it. Returns `None` if the file does not exist.
pub fn read_private(path: &Path) -> io::Result<Option<String>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => with_path(path, other.map(drop))?,
    }
    restrict_permissions(path, FILE_MODE)?;
    with_path(path, fs::read_to_string(path)).map(Some)
}

/// Prefixes an error with the path.
fn with_path<T>(path: &Path, result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}
