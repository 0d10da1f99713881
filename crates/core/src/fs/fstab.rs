//! Reads `/etc/fstab`.

use std::path::{Path, PathBuf};

use super::mounts::Mounts;
use crate::observed::{Observed, ReadError};

/// Returns the mount points in `table`.
pub(super) fn mount_points(table: &str) -> Vec<PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .filter_map(|line| Some(line.split_whitespace().nth(1)?.replace("\\040", " ").into()))
        .collect()
}

/// Returns a mount point of `fstab` that would hold `path`, but is not among the `mounts`.
pub fn missing_mount(
    fstab: &str,
    mounts: &Observed<Mounts>,
    path: &Path,
) -> Result<Option<PathBuf>, ReadError> {
    for point in mount_points(fstab) {
        if mounts.lacks(&point, path)? {
            return Ok(Some(point));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unmounted_entry_that_would_hold_the_path_is_missing() {
        let path = Path::new("/my data/db");
        let root = "/dev/a / ext4 rw 0 0\n";
        for (fstab, mounts, expected) in [
            ("LABEL=d /my\\040data ext4 nofail 0 2", root, Some("/my data")),
            ("LABEL=d /my\\040data/ ext4 nofail 0 2", "a / x\nb /my\\040data x", None),
            ("# LABEL=d /my\\040data ext4", root, None),
            ("LABEL=d /my ext4\nLABEL=s none swap\nLABEL=r / ext4", root, None),
            ("nas:/s /my\\040data/db/snapshots nfs", root, None),
            ("LABEL=r / ext4\nLABEL=o /other ext4", "", None),
        ] {
            let missing = missing_mount(fstab, &Mounts::parse(mounts.as_bytes()), path).unwrap();
            assert_eq!(missing.as_deref(), expected.map(Path::new), "{fstab}");
        }
        missing_mount("LABEL=d /my\\040data ext4", &Mounts::parse(b""), path).unwrap_err();
    }
}
