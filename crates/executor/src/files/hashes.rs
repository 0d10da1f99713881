//! Hashes of programs and archives, remembered from run to run. To hash a program is most of the work of a run that
//! changes nothing, and takes seconds on a small board.
//!
//! A note holds as long as the boot and all that the file system says of the file are the same. It is a
//! cache: whatever is wrong with it, the file is hashed again.

use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::look::hash_file;
use super::{failed, make_private_directory, replace_private, unix_ms};
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_cluster::protocol::error::HostResult;

/// Smaller files are hashed sooner than a note is written.
const BYTES_MIN: u64 = 4 * 1024 * 1024;

/// Extensions of the image archives that K3s imports, which have hundreds of megabytes.
const ARCHIVES: [&str; 8] = ["tar", "zst", "tzst", "gz", "tgz", "bz2", "tbz", "lz4"];

/// A file that changed so lately may change again within the same tick of its file system's clock.
const AGE_MIN: Duration = Duration::from_secs(2);

/// Where hashes are remembered; by default nowhere.
#[derive(Clone, Debug, Default)]
pub struct Hashes {
    directory: Option<PathBuf>,
    /// That of the program that runs here, which nobody can write to while it does.
    own: Option<String>,
}

impl Hashes {
    /// Notes are kept in `directory`, which only this user may write to, or who can become this user.
    pub fn kept_in(directory: Option<PathBuf>) -> Self {
        Self { directory, own: None }
    }

    /// Those of an executor that was pushed and found to have this hash: its directory is ours, and goes
    /// with it.
    pub(crate) fn of_executor(sha256: &str) -> Self {
        let directory = std::env::current_exe().ok().and_then(|path| Some(path.parent()?.into()));
        Self { directory, own: Some(sha256.to_owned()) }
    }

    /// SHA-256 of a file's content, hex.
    pub fn of(&self, path: &Path) -> HostResult<String> {
        self.of_when(path, unix_ms())
    }

    fn of_when(&self, path: &Path, now_unix_ms: u64) -> HostResult<String> {
        let found = fs::metadata(path).map_err(failed("read", path))?;
        if let Some(known) = self.known(path, &found) {
            return Ok(known);
        }
        let sha256 = hash_file(path)?;
        let changed = Duration::from_secs(found.ctime().unsigned_abs());
        if changed + AGE_MIN < Duration::from_millis(now_unix_ms) {
            self.remember(path, &found, &sha256);
        }
        Ok(sha256)
    }

    /// Notes the hash of the file that was `found` at `path`.
    pub(super) fn remember(&self, path: &Path, found: &Metadata, sha256: &str) {
        let Some((directory, (note, stamp))) = self.directory.as_ref().zip(self.note(path, found))
        else {
            return;
        };
        let kept = make_private_directory(directory)
            .and_then(|()| replace_private(&note, format!("{stamp}{sha256}").as_bytes()));
        if let Err(error) = kept {
            tracing::debug!(%error, "a hash is not remembered");
        }
    }

    /// What is remembered of `path`, if that is still the file that was `found`.
    pub fn known(&self, path: &Path, found: &Metadata) -> Option<String> {
        let is_same = |own: Metadata| (own.dev(), own.ino()) == (found.dev(), found.ino());
        if self.own.is_some() && fs::metadata("/proc/self/exe").is_ok_and(is_same) {
            return self.own.clone();
        }
        let (note, stamp) = self.note(path, found)?;
        let text = fs::read_to_string(note).ok()?;
        let sha256 = text.strip_prefix(&stamp)?;
        hex::decode(sha256).is_ok_and(|bytes| bytes.len() == 32).then(|| sha256.to_owned())
    }

    /// Where the note of a program or an archive is, and how it begins. Other files have none: a
    /// database that is written through a mapping changes while its times do not.
    fn note(&self, path: &Path, found: &Metadata) -> Option<(PathBuf, String)> {
        let is_archive = path.extension().is_some_and(|end| ARCHIVES.iter().any(|it| end == *it));
        if found.len() < BYTES_MIN || (found.mode() & 0o111 == 0 && !is_archive) {
            return None;
        }
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let name = hex::encode(Sha256::digest(path.canonicalize().ok()?.as_os_str().as_bytes()));
        let note = self.directory.as_ref()?.join(format!("k3sup-rs-hash-{}", name.get(..16)?));
        let place = (found.dev(), found.ino(), found.len());
        let times = (found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec());
        Some((note, format!("{} {place:?} {times:?} ", boot.trim_end())))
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

    fn known(hashes: &Hashes, path: &Path) -> Option<String> {
        hashes.known(path, &fs::metadata(path).unwrap())
    }

    #[test]
    fn a_program_is_hashed_again_when_it_was_written_to_whatever_its_date_says() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = Hashes::kept_in(Some(dir.path().join("notes")));
        let (path, program) = file(dir.path(), BYTES_MIN, 0o755);
        let before = hashes.of_when(&path, LATER).unwrap();
        assert_eq!(known(&hashes, &path), Some(hash_file(&path).unwrap()));

        let found = program.metadata().unwrap();
        let changed = |found: &Metadata| (found.ctime(), found.ctime_nsec());
        while changed(&program.metadata().unwrap()) == changed(&found) {
            program.write_all_at(b"x", 7).unwrap();
            program.set_modified(found.modified().unwrap()).unwrap();
        }
        assert_eq!(known(&hashes, &path), None);
        assert_ne!(hashes.of_when(&path, LATER).unwrap(), before);
    }

    #[test]
    fn an_image_archive_is_hashed_once() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = Hashes::kept_in(Some(dir.path().join("notes")));
        let archive = dir.path().join("images.tar.zst");
        fs::rename(file(dir.path(), BYTES_MIN, 0o644).0, &archive).unwrap();
        let sha256 = hashes.of_when(&archive, LATER).unwrap();
        assert_eq!(known(&hashes, &archive), Some(sha256));
    }

    #[test]
    fn a_damaged_note_counts_for_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = Hashes::kept_in(Some(dir.path().to_owned()));
        let (path, program) = file(dir.path(), BYTES_MIN, 0o755);
        let right = hashes.of_when(&path, LATER).unwrap();
        let (note, stamp) = hashes.note(&path, &program.metadata().unwrap()).unwrap();
        for damaged in [String::new(), stamp.clone(), format!("{stamp}{}", &right[2..])] {
            fs::write(&note, damaged).unwrap();
            assert_eq!(hashes.of_when(&path, LATER).unwrap(), right);
        }
    }

    #[test]
    fn nothing_is_remembered_of_what_is_new_or_small_or_no_program() {
        let dir = tempfile::tempdir().unwrap();
        let hashes = Hashes::kept_in(Some(dir.path().join("notes")));
        let now = unix_ms();
        for (bytes, mode, when) in
            [(BYTES_MIN, 0o755, now), (BYTES_MIN - 1, 0o755, LATER), (BYTES_MIN, 0o644, LATER)]
        {
            let (path, _) = file(dir.path(), bytes, mode);
            assert_eq!(hashes.of_when(&path, when).unwrap(), hash_file(&path).unwrap());
            assert_eq!(known(&hashes, &path), None, "{}", path.display());
        }
    }
}
