//! Caches the hashes of programs and archives between runs. Hashing a program is most of the work
//! in a run that changes nothing, and takes seconds on a single-board computer.
//!
//! A cache entry is valid as long as the boot ID and the file's metadata are unchanged. If an entry
//! is invalid for any reason, the file is hashed again.

use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_protocol::error::HostResult;

use super::inspect::hash_file;
use super::{io_error, make_private_directory, replace_private, unix_ms};

/// The minimum file size for caching. Hashing a smaller file is faster than writing a cache entry.
const BYTES_MIN: u64 = 4 * 1024 * 1024;

/// The extensions of the image archives that K3s imports, which are hundreds of megabytes in size.
const ARCHIVES: [&str; 8] = ["tar", "zst", "tzst", "gz", "tgz", "bz2", "tbz", "lz4"];

/// The minimum file age for caching. A newer file could change again within the same tick of the
/// file system's clock.
const AGE_MIN: Duration = Duration::from_secs(2);

/// An on-disk cache of file hashes. The default value caches nothing.
#[derive(Clone, Debug, Default)]
pub struct HashCache {
    directory: Option<PathBuf>,
    /// The hash of the running program, which cannot be modified while it runs.
    executor_sha256: Option<String>,
}

impl HashCache {
    /// Creates a cache in `directory`, which must be writable only by this user and those who can
    /// become this user.
    pub fn in_directory(directory: Option<PathBuf>) -> Self {
        Self { directory, executor_sha256: None }
    }

    /// Creates the cache for a pushed executor whose hash was verified as `sha256`. Entries are
    /// stored in the executor's directory, which we own and which is removed with it.
    pub(crate) fn for_executor(sha256: &str) -> Self {
        let directory = std::env::current_exe().ok().and_then(|path| Some(path.parent()?.into()));
        Self { directory, executor_sha256: Some(sha256.to_owned()) }
    }

    /// Returns the hex-encoded SHA-256 of a file's content.
    pub fn hash(&self, path: &Path) -> HostResult<String> {
        self.hash_at(path, unix_ms())
    }

    fn hash_at(&self, path: &Path, now_unix_ms: u64) -> HostResult<String> {
        let metadata = fs::metadata(path).map_err(io_error("read", path))?;
        if let Some(cached_hash) = self.cached(path, &metadata) {
            return Ok(cached_hash);
        }
        let sha256 = hash_file(path)?;
        let ctime = Duration::from_secs(metadata.ctime().unsigned_abs());
        if ctime + AGE_MIN < Duration::from_millis(now_unix_ms) {
            self.store(path, &metadata, &sha256);
        }
        Ok(sha256)
    }

    /// Caches the hash of the file at `path`, which has the given `metadata`.
    pub(super) fn store(&self, path: &Path, metadata: &Metadata, sha256: &str) {
        let Some((directory, (entry_path, stamp))) =
            self.directory.as_ref().zip(self.entry_for(path, metadata))
        else {
            return;
        };
        let result = make_private_directory(directory)
            .and_then(|()| replace_private(&entry_path, format!("{stamp}{sha256}").as_bytes()));
        if let Err(error) = result {
            tracing::debug!(%error, "cannot cache a file hash");
        }
    }

    /// Returns the cached hash of `path`, if the entry still matches `metadata`.
    pub fn cached(&self, path: &Path, metadata: &Metadata) -> Option<String> {
        let is_same = |executor_metadata: Metadata| {
            (executor_metadata.dev(), executor_metadata.ino()) == (metadata.dev(), metadata.ino())
        };
        if self.executor_sha256.is_some() && fs::metadata("/proc/self/exe").is_ok_and(is_same) {
            return self.executor_sha256.clone();
        }
        let (entry_path, stamp) = self.entry_for(path, metadata)?;
        let text = fs::read_to_string(entry_path).ok()?;
        let sha256 = text.strip_prefix(&stamp)?;
        hex::decode(sha256).is_ok_and(|bytes| bytes.len() == 32).then(|| sha256.to_owned())
    }

    /// Returns the path of the cache entry for a program or archive, and its stamp: the boot ID and
    /// file metadata that a valid entry starts with. Other files are not cached: a memory-mapped
    /// database can change without its timestamps changing.
    fn entry_for(&self, path: &Path, metadata: &Metadata) -> Option<(PathBuf, String)> {
        let is_archive = path
            .extension()
            .is_some_and(|extension| ARCHIVES.iter().any(|candidate| extension == *candidate));
        if metadata.len() < BYTES_MIN || (metadata.mode() & 0o111 == 0 && !is_archive) {
            return None;
        }
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let name = hex::encode(Sha256::digest(path.canonicalize().ok()?.as_os_str().as_bytes()));
        let entry_path =
            self.directory.as_ref()?.join(format!("k3sup-rs-hash-{}", name.get(..16)?));
        let identity = (metadata.dev(), metadata.ino(), metadata.len());
        let times =
            (metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec());
        Some((entry_path, format!("{} {identity:?} {times:?} ", boot_id.trim_end())))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

    use super::*;

    const LATER: u64 = u64::MAX / 2;

    fn file(dir: &Path, bytes: u64, mode: u32) -> (PathBuf, fs::File) {
        let path = dir.join(format!("{bytes}-{mode:o}"));
        let file = fs::File::create(&path).unwrap();
        file.set_len(bytes).unwrap();
        file.set_permissions(fs::Permissions::from_mode(mode)).unwrap();
        (path, file)
    }

    fn cached_hash(hashes: &HashCache, path: &Path) -> Option<String> {
        hashes.cached(path, &fs::metadata(path).unwrap())
    }

    #[test]
    fn modified_program_is_rehashed_despite_same_mtime() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().join("notes")));
        let (path, program) = file(dir.path(), BYTES_MIN, 0o755);
        let before = hashes.hash_at(&path, LATER).unwrap();
        assert_eq!(cached_hash(&hashes, &path), Some(hash_file(&path).unwrap()));

        let metadata = program.metadata().unwrap();
        let changed = |metadata: &Metadata| (metadata.ctime(), metadata.ctime_nsec());
        while changed(&program.metadata().unwrap()) == changed(&metadata) {
            program.write_all_at(b"x", 7).unwrap();
            program.set_modified(metadata.modified().unwrap()).unwrap();
        }
        assert_eq!(cached_hash(&hashes, &path), None);
        assert_ne!(hashes.hash_at(&path, LATER).unwrap(), before);
    }

    #[test]
    fn an_image_archive_is_hashed_once() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().join("notes")));
        let archive = dir.path().join("images.tar.zst");
        fs::rename(file(dir.path(), BYTES_MIN, 0o644).0, &archive).unwrap();
        let sha256 = hashes.hash_at(&archive, LATER).unwrap();
        assert_eq!(cached_hash(&hashes, &archive), Some(sha256));
    }

    #[test]
    fn corrupt_cache_entry_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().to_owned()));
        let (path, program) = file(dir.path(), BYTES_MIN, 0o755);
        let right = hashes.hash_at(&path, LATER).unwrap();
        let (entry_path, stamp) = hashes.entry_for(&path, &program.metadata().unwrap()).unwrap();
        for damaged in [String::new(), stamp.clone(), format!("{stamp}{}", &right[2..])] {
            fs::write(&entry_path, damaged).unwrap();
            assert_eq!(hashes.hash_at(&path, LATER).unwrap(), right);
        }
    }

    #[test]
    fn new_small_and_non_executable_files_are_not_cached() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().join("notes")));
        let now = unix_ms();
        for (bytes, mode, when) in
            [(BYTES_MIN, 0o755, now), (BYTES_MIN - 1, 0o755, LATER), (BYTES_MIN, 0o644, LATER)]
        {
            let (path, _) = file(dir.path(), bytes, mode);
            assert_eq!(hashes.hash_at(&path, when).unwrap(), hash_file(&path).unwrap());
            assert_eq!(cached_hash(&hashes, &path), None, "{}", path.display());
        }
    }
}
