//! Remembers which large files on the control node have passed a check.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::ReleaseDownloader;

/// The size from which the result of a check is cached.
const CACHED_BYTES_MIN: u64 = 1 << 20;

/// Runs `check`, unless the unchanged file at `path` has met the same `expectation` since the boot.
pub fn check_once<E>(
    path: &Path,
    expectation: impl Hash,
    check: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let Some((marker, stamp)) = marker(path, expectation) else { return check() };
    if !fs::read_to_string(&marker).is_ok_and(|it| it == stamp) {
        check()?;
        // Without the marker, the next run checks again.
        let directory = k3sup_rs_core::fs::parent(&marker);
        let _ = fs::create_dir_all(directory).and_then(|()| fs::write(&marker, stamp));
    }
    Ok(())
}

/// Returns the path of the marker, and its valid content.
fn marker(path: &Path, expectation: impl Hash) -> Option<(PathBuf, String)> {
    let metadata = path.metadata().ok().filter(|it| it.len() >= CACHED_BYTES_MIN)?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    let version = (boot, metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec());
    Some((
        ReleaseDownloader::cache_dir("checked").ok()?.join(digest(path)),
        digest((version, expectation)),
    ))
}

fn digest(value: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
