//! Removes directory trees without crossing mount points.
//!
//! Scripts that must work on a host without this program use `templates/remove-tree.sh.j2`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::ignore_not_found;
use super::mounts::Mounts;
use crate::observed::Observed;

/// Removes a directory and its contents if it exists. The targets of symbolic links stay.
///
/// # Errors
/// Fails, and removes nothing, if something is mounted on `path` or below it, or if that cannot
/// be determined.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    // Unlike device numbers, this table also shows bind mounts of the same file system.
    let table = cfg!(target_os = "linux").then_some(Mounts::of_this_host);
    ignore_not_found(remove_unless_mounted(path, table))
}

fn remove_unless_mounted(
    path: &Path,
    table: Option<impl FnOnce() -> Observed<Mounts>>,
) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        // The paths in the table contain no links.
        let resolved = fs::canonicalize(path)?;
        let point = match table {
            Some(table) => {
                let mounts = table().into_known().map_err(io::Error::other)?;
                mounts.points_within(&resolved).next().map(Path::to_owned)
            }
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
        let mounts = || Mounts::parse(&fs::read(&table).unwrap_or_default());
        let remove = |path: &str| remove_unless_mounted(&home.join(path), Some(mounts));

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
        remove_unless_mounted(&tree, None::<fn() -> _>).unwrap();
        assert!(home.path().exists() && !tree.exists());
        assert_eq!(mount_point_by_device(Path::new("/dev")).unwrap(), Some("/dev".into()));
    }
}
