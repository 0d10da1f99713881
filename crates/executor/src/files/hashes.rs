//! Caches the hashes of large files between runs. Hashing them is most of the work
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

use super::inspect::{hash_file, open};
use super::{io_error, make_private_directory, replace_private, unix_ms};

/// The minimum file size for caching. Hashing a smaller file is faster than writing a cache entry.
const BYTES_MIN: u64 = 4 * 1024 * 1024;

/// The extensions of the image archives that K3s imports, which are hundreds of megabytes in size.
const ARCHIVES: [&str; 8] = ["tar", "zst", "tzst", "gz", "tgz", "bz2", "tbz", "lz4"];

/// ext4, XFS and Btrfs in statfs(2). They update a file's times at the first write to a mapped page
/// after its flush.
const EXACT_FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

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
        let ctime = Duration::from_secs(metadata.ctime().unsigned_abs());
        // Without the flush, a mapped page that is already dirty could change unnoticed.
        let is_settled = ctime + AGE_MIN < Duration::from_millis(now_unix_ms)
            && self.entry_for(path, &metadata).is_some()
            && open(path).and_then(|file| file.sync_data()).is_ok();
        let sha256 = hash_file(path)?;
        if is_settled {
            self.store(path, &metadata, &sha256);
        }
        Ok(sha256)
    }

    /// Caches the hash of a file that has been flushed and renamed to `path`. It had the metadata `written`
    /// under its private name.
    pub fn store_renamed(&self, path: &Path, written: &Metadata, sha256: &str) {
        let content = |it: &Metadata| (it.ino(), it.len(), it.mtime(), it.mtime_nsec());
        // With whole-second timestamps, a change by the next task could go undetected.
        if let Ok(metadata) = fs::metadata(path)
            && content(&metadata) == content(written)
            && metadata.ctime_nsec() != 0
        {
            self.store(path, &metadata, sha256);
        }
    }

    fn store(&self, path: &Path, metadata: &Metadata, sha256: &str) {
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

    /// Returns the path of a file's cache entry, and its stamp: the boot ID and file metadata that a
    /// valid entry starts with.
    fn entry_for(&self, path: &Path, metadata: &Metadata) -> Option<(PathBuf, String)> {
        if metadata.len() < BYTES_MIN || !times_show_changes(path, metadata) {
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

/// Returns whether the file's times change with its content. On most file systems, a write through a
/// memory mapping may leave them alone, but programs and archives are not written in that way.
fn times_show_changes(path: &Path, metadata: &Metadata) -> bool {
    let is_archive = path.extension().is_some_and(|it| ARCHIVES.iter().any(|name| it == *name));
    let kind = || u32::try_from(rustix::fs::statfs(path).ok()?.f_type).ok();
    metadata.mode() & 0o111 != 0
        || is_archive
        || kind().is_some_and(|kind| EXACT_FILE_SYSTEMS.contains(&kind))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
    use std::process::{Command, Stdio};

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
    #[ignore = "needs Python 3, and /var/tmp on ext4, XFS or Btrfs"]
    fn a_second_write_to_a_mapped_page_is_noticed() {
        const WRITER: &str = "import mmap, os, sys
pages = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
while byte := os.read(0, 1): pages[:1] = byte; os.write(1, byte)";
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().join("notes")));
        let (path, _) = file(dir.path(), BYTES_MIN, 0o644);
        let mut command = Command::new("python3");
        command.args(["-c", WRITER]).arg(&path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut writer = command.spawn().unwrap();
        for byte in [b"a", b"b"] {
            writer.stdin.as_mut().unwrap().write_all(byte).unwrap();
            writer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            // This stands in for `AGE_MIN`.
            std::thread::sleep(Duration::from_millis(50));
            let right = hash_file(&path).unwrap();
            assert_eq!(hashes.hash_at(&path, LATER).unwrap(), right);
            assert_eq!(cached_hash(&hashes, &path), Some(right));
        }
        writer.wait().unwrap();
    }

    #[test]
    fn a_file_that_is_edited_right_after_its_rename_is_not_cached() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = HashCache::in_directory(Some(dir.path().join("notes")));
        let (path, program) = file(dir.path(), BYTES_MIN, 0o755);
        program.set_modified(std::time::UNIX_EPOCH).unwrap();
        let (written, sha256) = (program.metadata().unwrap(), hash_file(&path).unwrap());
        program.write_all_at(b"x", 7).unwrap();
        hashes.store_renamed(&path, &written, &sha256);
        assert_eq!(cached_hash(&hashes, &path), None);
    }

    #[test]
    fn new_files_small_files_and_data_in_memory_are_not_cached() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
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
