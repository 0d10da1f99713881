//! Helpers for paths, and for private files that must survive a power cut.
//!
//! Directories are created with mode 0700 and files with mode 0600.

pub mod fstab;
pub mod local_mounts;
pub mod mounts;
mod tree;

use std::ffi::OsStr;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub use tree::remove_dir_all;

/// Creates `dir` and its missing parents with mode 0700. Existing directories keep their mode. New
/// directories are synced, because even a synced file is lost in a power cut if its parent
/// directory is.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.is_empty() && !dir.is_dir();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for new_dir in missing {
        match sync_dir(parent(new_dir)) {
            // A parent that this user cannot read was not created here.
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Expands a leading `~/` in `path` to the current user's home directory.
pub fn expand_home(path: &str) -> PathBuf {
    let in_home = path.strip_prefix("~/").zip(std::env::home_dir());
    in_home.map_or_else(|| PathBuf::from(path), |(rest, home)| home.join(rest))
}

/// Creates a file that must not exist yet, 0600, for reading and writing. A symbolic link at
/// `path` counts as existing (`O_EXCL`), so it is never followed.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Makes creations, renames and removals in `dir` durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Returns the directory that contains `path`, or `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.is_empty() => dir,
        _ => Path::new("."),
    }
}

/// Atomically replaces `path` with `content`, with mode 0600. After a power cut the file holds
/// either the old or the new content, and it is durable on return.
///
/// Only one writer per file is allowed at a time. The temporary file is always named `.NAME.new`,
/// so the next write cleans up after a killed process.
pub fn write_atomic(path: &Path, content: &[u8]) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default();
    let temp_path =
        path.with_file_name([OsStr::new("."), name, OsStr::new(".new")].join(OsStr::new("")));
    remove_file(&temp_path)?;
    let mut file = create_private_file(&temp_path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| std::fs::rename(&temp_path, path)) {
        // Free the space, since the disk may be full.
        let _ = std::fs::remove_file(&temp_path);
        return Err(error);
    }
    sync_dir(parent(path))
}

/// Removes a file if it exists.
pub fn remove_file(path: &Path) -> io::Result<()> {
    ignore_not_found(std::fs::remove_file(path))
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn created_files_and_directories_are_private() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("a/b");
        create_private_dir(&dir).unwrap();
        assert_eq!((mode(&home.path().join("a")), mode(&dir)), (0o700, 0o700));
        create_private_file(&dir.join("f")).unwrap();
        write_atomic(&dir.join("g"), b"one").unwrap();
        write_atomic(&dir.join("g"), b"two").unwrap();
        assert_eq!((mode(&dir.join("f")), mode(&dir.join("g"))), (0o600, 0o600));
        assert_eq!(std::fs::read(dir.join("g")).unwrap(), b"two");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 2);
    }

    #[test]
    fn stale_temporary_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("note");
        std::fs::write(dir.path().join(".note.new"), "half of someth").unwrap();
        write_atomic(&file, b"all").unwrap();
        assert_eq!(std::fs::read(&file).unwrap(), b"all");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_rename_removes_the_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("note")).unwrap();
        write_atomic(&dir.path().join("note"), b"all").unwrap_err();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_link_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        let link = home.path().join("link");
        std::os::unix::fs::symlink(home.path().join("victim"), &link).unwrap();
        assert_eq!(create_private_file(&link).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert!(!home.path().join("victim").exists());
    }
}
