//! Reads tables in the format of `/etc/fstab`, which `/proc/mounts` shares.

use std::path::{Path, PathBuf};

/// Returns the mount points in `table`.
pub fn mount_points(table: &str) -> Vec<PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .filter_map(|line| Some(line.split_whitespace().nth(1)?.replace("\\040", " ").into()))
        .collect()
}

/// Returns a mount point of `fstab` that would hold `path`, but is not among the `mounts`.
pub fn missing_mount(fstab: &str, mounts: &str, path: &Path) -> Option<PathBuf> {
    mount_points(fstab).into_iter().find(|point| is_missing(point, mounts, path))
}

/// Returns whether a file system at `point` would hold `path`, but is not among the `mounts`.
pub(super) fn is_missing(point: &Path, mounts: &str, path: &Path) -> bool {
    path.starts_with(point) && {
        let mounted = mount_points(mounts);
        let holder = path.ancestors().find(|it| mounted.iter().any(|other| other == it));
        holder.is_some_and(|holder| !holder.starts_with(point))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmounted_entry_that_would_hold_the_path_is_missing() {
        let root = "/dev/a / ext4 rw 0 0\n";
        for (fstab, mounts, expected) in [
            ("LABEL=d /my\\040data ext4 nofail 0 2", root, Some("/my data")),
            ("LABEL=d /my\\040data/ ext4 nofail 0 2", "a / x\nb /my\\040data x", None),
            ("# LABEL=d /my\\040data ext4", root, None),
            ("LABEL=d /my ext4\nLABEL=s none swap\nLABEL=r / ext4", root, None),
            ("nas:/s /my\\040data/db/snapshots nfs", root, None),
            ("LABEL=d /my\\040data ext4", "", None),
        ] {
            let missing = missing_mount(fstab, mounts, Path::new("/my data/db"));
            assert_eq!(missing.as_deref(), expected.map(Path::new), "{fstab}");
        }
    }
}
