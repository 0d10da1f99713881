//! Removes directory trees without crossing mount points.
//!
//! Scripts that must work on a host without this program use `templates/remove-tree.sh.j2`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::ignore_not_found;
use super::local_mounts::MOUNT_TABLE;

/// Removes a directory and its contents if it exists. The targets of symbolic links stay.
///
/// # Errors
/// Fails, and removes nothing, if something is mounted on `path` or below it, or if that cannot
/// be determined.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    // Unlike device numbers, this table also shows bind mounts of the same file system.
    let table = cfg!(target_os = "linux").then_some(Path::new(MOUNT_TABLE));
    ignore_not_found(remove_unless_mounted(path, table))
}

fn remove_unless_mounted(path: &Path, table: Option<&Path>) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        // The paths in the table contain no links.
        let resolved = fs::canonicalize(path)?;
        let point = match table {
            Some(table) => mount_points(table)?.into_iter().find(|it| it.starts_with(&resolved)),
            None => mount_point_by_device(&resolved)?,
        };
        if let Some(point) = point {
            let message = format!("{} is a mount point; unmount it first", point.display());
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        }
    }
    fs::remove_dir_all(path)
}

/// Returns a directory at or below `root` that is on another device than the parent of `root`.
fn mount_point_by_device(root: &Path) -> io::Result<Option<PathBuf>> {
    let device = fs::metadata(root.join(".."))?.dev();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        if fs::symlink_metadata(&directory)?.dev() != device {
            return Ok(Some(directory));
        }
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    Ok(None)
}

fn mount_points(table: &Path) -> io::Result<Vec<PathBuf>> {
    let unreadable = |reason: &dyn std::fmt::Display| {
        io::Error::other(format!("cannot look for mount points in {}: {reason}", table.display()))
    };
    let text = fs::read(table).map_err(|error| unreadable(&error))?;
    let lines = text.trim_ascii_end().split(|byte| *byte == b'\n');
    let points = lines.map(|line| unescape(line.split(|byte| *byte == b' ').nth(1)?));
    points.collect::<Option<_>>().ok_or_else(|| unreadable(&"it is not a mount table"))
}

/// Decodes the octal escapes that the kernel writes for white space and backslashes.
fn unescape(field: &[u8]) -> Option<PathBuf> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        path.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        path.extend(rest);
    }
    Some(OsString::from_vec(path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tree_that_is_known_to_have_no_mounts_is_removed() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().canonicalize().unwrap();
        let (table, volume) = (home.join("mounts"), home.join("data/a b\\1/volume"));
        fs::create_dir_all(&volume).unwrap();
        fs::create_dir(home.join("data/a")).unwrap();
        std::os::unix::fs::symlink("data", home.join("link")).unwrap();
        let remove = |path: &str| remove_unless_mounted(&home.join(path), Some(&table));

        assert_eq!(remove("data").unwrap_err().kind(), io::ErrorKind::Other);
        fs::write(&table, "").unwrap();
        assert_eq!(remove("data").unwrap_err().kind(), io::ErrorKind::Other);

        let point = format!("{}/data/a\\040b\\1341/volume", home.display());
        fs::write(&table, format!("sda / ext4 rw 0 0\nsda {point} ext4 rw 0 0\n")).unwrap();
        for path in ["data", "link/", "link/a b\\1", "link/a b\\1/volume"] {
            assert_eq!(remove(path).unwrap_err().kind(), io::ErrorKind::ResourceBusy, "{path}");
        }
        remove("link/a").unwrap();
        remove("link").unwrap();
        assert!(volume.exists() && !home.join("data/a").exists() && !home.join("link").exists());
    }

    #[test]
    fn a_system_without_a_mount_table_compares_devices() {
        let home = tempfile::tempdir().unwrap();
        let tree = home.path().join("tree");
        fs::create_dir_all(tree.join("a/b")).unwrap();
        std::os::unix::fs::symlink(home.path(), tree.join("a/link")).unwrap();
        remove_unless_mounted(&tree, None).unwrap();
        assert!(home.path().exists() && !tree.exists());
        assert_eq!(mount_point_by_device(Path::new("/dev")).unwrap(), Some("/dev".into()));
    }
}
