//! Caches compressed executors on the control node between runs, because compressing one takes
//! longer than most runs.
//!
//! Each file is named after the SHA-256 of the binary and starts with the SHA-256 of its remaining
//! content, which detects corruption. If an entry is invalid for any reason, the binary is
//! compressed again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use etcetera::BaseStrategy as _;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_executor::files::{make_private_directory, replace_private};

/// The number of cache entries to keep: enough for this program, other architectures and recent
/// versions.
const ENTRIES_MAX: usize = 6;

/// The length of a SHA-256 digest in bytes.
const HASH_BYTES: usize = 32;

/// Returns `~/.cache/k3sup-rs/packed`, or `None` if there is no home directory.
pub(super) fn directory() -> Option<PathBuf> {
    let base = etcetera::choose_base_strategy().ok()?;
    Some(base.cache_dir().join("k3sup-rs/packed"))
}

fn entry_path(directory: &Path, sha256: &str) -> PathBuf {
    directory.join(format!("{sha256}.gz"))
}

/// Returns the cached data for the binary with the hex hash `sha256`, or `None` if it is missing or
/// corrupt.
pub(super) fn find(directory: &Path, sha256: &str) -> Option<Bytes> {
    let mut bytes = Bytes::from(fs::read(entry_path(directory, sha256)).ok()?);
    if bytes.len() < HASH_BYTES {
        return None;
    }
    let hash = bytes.split_to(HASH_BYTES);
    (Sha256::digest(&bytes)[..] == hash[..]).then_some(bytes)
}

/// Stores an entry atomically with mode 0600, and prunes all but the newest entries. If the write
/// fails, for example on a full disk, nothing is cached.
pub(super) fn store(directory: &Path, sha256: &str, compressed: &[u8]) {
    let content = [&Sha256::digest(compressed)[..], compressed].concat();
    let stored = make_private_directory(directory)
        .and_then(|()| replace_private(&entry_path(directory, sha256), &content));
    if let Err(error) = stored {
        tracing::debug!(%error, "cannot cache the compressed executor");
        return;
    }
    prune(directory);
}

fn prune(directory: &Path) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    let with_mtime = |entry: fs::DirEntry| {
        let date = entry.metadata().and_then(|metadata| metadata.modified());
        (date.unwrap_or(SystemTime::UNIX_EPOCH), entry.path())
    };
    let mut files: Vec<_> = entries.flatten().map(with_mtime).collect();
    files.sort();
    let surplus = files.len().saturating_sub(ENTRIES_MAX);
    for (_, path) in files.into_iter().take(surplus) {
        // Another run may have removed it already.
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn entry_is_private_and_found_unless_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("packed");
        assert_eq!(find(&dir, "ab"), None);
        store(&dir, "ab", b"content");
        assert_eq!(find(&dir, "ab").unwrap(), "content");
        assert_eq!(find(&dir, "cd"), None);
        let path = entry_path(&dir, "ab");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!((mode(&dir), mode(&path)), (0o700, 0o600));
        let good = fs::read(&path).unwrap();
        for damaged in [&b""[..], &good[..HASH_BYTES], &good[..good.len() - 1]] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(find(&dir, "ab"), None);
        }
        store(&dir, "ab", b"content");
        assert_eq!(find(&dir, "ab").unwrap(), "content");
    }

    #[test]
    fn only_the_newest_stay() {
        let dir = tempfile::tempdir().unwrap();
        for number in 0..ENTRIES_MAX + 3 {
            store(dir.path(), &number.to_string(), b"x");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), ENTRIES_MAX);
    }
}
