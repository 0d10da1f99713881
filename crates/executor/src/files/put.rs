//! Writes files atomically: a temporary file next to the destination is filled, given its owner,
//! synced and then renamed into place.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, FileContent, HostError, HostErrorKind};
use time::OffsetDateTime;
use time::macros::format_description;

use super::edit::{ExpectedFile, ExpectedFiles};
use super::upload::{PART_SUFFIX, PartialFile};
use super::{
    HashCache, MODE_BITS, Owner, absolute, apply_mode_and_owner, create_private, io_error, lstat,
    parent, temporary_beside, xattrs,
};
use crate::commands;
use crate::serve::blocking;

/// A path that exists only if SELinux is enabled.
const SELINUX: &str = "/sys/fs/selinux/enforce";

/// The most paths on one command line of `restorecon`.
const LABELS_AT_ONCE: usize = 256;

/// The timeout for a `validate` command, in milliseconds.
const VALIDATE_TIMEOUT_MS: u64 = 60_000;

/// The new content of a file, in a temporary file.
pub(super) struct StagedFile {
    pub(super) path: String,
    temporary: TemporaryFile,
    expected: Option<ExpectedFile>,
    backup: bool,
    overwrite_with: Option<(u32, Owner)>,
    /// The hash of a large file, for the cache.
    sha256: Option<String>,
}

impl StagedFile {
    /// Writes and validates the content of `change`. Also returns the open file, if it has yet to be synced.
    pub(super) async fn write(
        change: Change,
        partial: &mut Option<PartialFile>,
        hashes: &HashCache,
        expected: &mut ExpectedFiles,
    ) -> HostResult<(Self, Option<File>)> {
        let (change, may_overwrite) = match change {
            Change::PutFileOrOverwrite(change) => (*change, true),
            change => (change, false),
        };
        let Change::PutFile { path, content, mode, owner, group, backup, validate } = change else {
            return Err(HostError::other("expected a `PutFile` change"));
        };
        let expected = expected.remove(&path);
        let owner = Owner::resolve(owner.as_deref(), group.as_deref()).await?;
        let sha256 = match &content {
            FileContent::CopyOf { sha256, .. } if validate.is_empty() => {
                Some(sha256.to_lowercase())
            }
            _ => None,
        };
        let mut partial = partial.take_if(|partial| partial.is_for(&path));
        if let Some(partial) = &mut partial {
            partial.wait_for_sync().await?;
        }
        let (file, temporary) = blocking({
            let (path, hashes) = (path.clone(), hashes.clone());
            move || match write(&path, &content, partial, &hashes, mode, owner) {
                Err(error)
                    if may_overwrite && is_unwritable(&error) && Path::new(&path).is_file() =>
                {
                    write_elsewhere(absolute(&path)?, &content, &hashes)
                }
                written => written,
            }
        })
        .await?;
        // A validator may execute the file, which it cannot while that is open for writing.
        let mut file = Some(file);
        if let Some(file) = file.take_if(|_| !validate.is_empty()) {
            let path = path.clone();
            blocking(move || file.sync_all().map_err(io_error("write", path.as_ref()))).await?;
        }
        run_validator(&validate, &temporary.path, &path).await?;
        let overwrite_with = may_overwrite.then_some((mode, owner));
        Ok((Self { path, temporary, expected, backup, overwrite_with, sha256 }, file))
    }

    pub(super) fn is_new(&self) -> bool {
        self.temporary.is_new
    }

    /// Replaces the destination, if it is still as expected. `directories` get those that must be synced.
    pub(super) fn commit(
        self,
        hashes: &HashCache,
        directories: &mut BTreeSet<PathBuf>,
    ) -> HostResult<ChangeResult> {
        let Self { path, temporary, expected, backup, overwrite_with, sha256 } = self;
        let path = absolute(&path)?;
        let replaced = expected.map(|file| file.compare(path, &temporary.path)).transpose()?;
        let written = sha256.and_then(|sha256| Some((temporary.path.metadata().ok()?, sha256)));
        let backup_path = move_into_place(temporary, path, backup, overwrite_with, directories)?;
        if let Some(replaced) = replaced.flatten() {
            replaced.finish(path).map_err(io_error("write", path))?;
        }
        if let Some((metadata, sha256)) = written {
            hashes.store_renamed(path, &metadata, &sha256);
        }
        Ok(backup_path
            .map_or(ChangeResult::Ok, |path| ChangeResult::Kept(path.display().to_string())))
    }
}

/// Applies the SELinux policy's labels to new files, which were created with their directory's label.
pub(super) async fn label(paths: Vec<String>) {
    for paths in paths.chunks(LABELS_AT_ONCE).filter(|_| Path::new(SELINUX).exists()) {
        let argv = [&["restorecon".to_owned()], paths].concat();
        let spec = CommandSpec { argv, timeout_ms: VALIDATE_TIMEOUT_MS, ..CommandSpec::default() };
        // If `restorecon` is missing or the policy does not cover a path, the directory's label is
        // good enough.
        let _ = commands::run(&spec).await;
    }
}

/// Runs the `validate` command on the temporary file that will replace `path`.
async fn run_validator(validate: &[String], temporary: &Path, path: &str) -> HostResult<()> {
    if validate.is_empty() {
        return Ok(());
    }
    let name = temporary.to_string_lossy();
    let argv = validate.iter().map(|word| word.replace("%s", &name)).collect();
    let spec = CommandSpec { argv, timeout_ms: VALIDATE_TIMEOUT_MS, ..CommandSpec::default() };
    let output = commands::run(&spec).await?;
    if output.status == 0 && !output.timed_out {
        return Ok(());
    }
    let validator_output =
        [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
    let validator_output =
        validator_output.map(|text| text.trim().replace(&*name, path)).join("\n");
    let reason = if output.timed_out { "timed out" } else { validator_output.trim() };
    let command = validate.join(" ").replace("%s", path);
    Err(HostError::other(format!(
        "failed to validate: `{command}` rejected the new content of {path}: {reason}"
    ))
    .hint("the old file is still in place"))
}

/// A temporary file that is removed on drop unless it was moved into place.
struct TemporaryFile {
    path: PathBuf,
    /// Whether the destination does not exist yet.
    is_new: bool,
    is_persisted: bool,
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_persisted {
            // The write failure has already been reported, so ignore a failure to clean up.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Writes the new content of `path` to a temporary file next to it.
fn write(
    path: &str,
    content: &FileContent,
    partial: Option<PartialFile>,
    hashes: &HashCache,
    mode: u32,
    owner: Owner,
) -> HostResult<(File, TemporaryFile)> {
    let path = absolute(path)?;
    let old_metadata = lstat(path)?;
    if old_metadata.as_ref().is_some_and(fs::Metadata::is_dir) {
        return Err(HostError::other(format!("{} is a directory, not a file", path.display())));
    }
    let directory = parent(path)?;
    if lstat(directory)?.is_none() {
        let missing = io::Error::from(io::ErrorKind::NotFound);
        return Err(HostError::io("write into", directory.display(), &missing)
            .hint("create the directory first"));
    }
    let name = temporary_beside(path)?;
    let (file, mut temporary) = match content {
        FileContent::CopyOf { path: from, sha256 } if is_part_of(from, path) => {
            take_upload(absolute(from)?, sha256, partial, name)?
        }
        _ => {
            let mut file = create_private(&name).map_err(io_error("write", path))?;
            let temporary = TemporaryFile { path: name, is_persisted: false, is_new: false };
            write_content(&mut file, content, hashes, path)?;
            (file, temporary)
        }
    };
    temporary.is_new = old_metadata.is_none();
    set_owner(&file, old_metadata.as_ref(), owner, path)?;
    if old_metadata.is_some_and(|old_metadata| old_metadata.is_file()) {
        xattrs::copy(path, &file, mode)?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode & MODE_BITS))
        .map_err(io_error("set the mode of", path))?;
    Ok((file, temporary))
}

fn is_unwritable(error: &HostError) -> bool {
    matches!(error.kind, HostErrorKind::Permission | HostErrorKind::ReadOnly)
}

/// Writes the new content of `path` to a private file in the directory for temporary files.
fn write_elsewhere(
    path: &Path,
    content: &FileContent,
    hashes: &HashCache,
) -> HostResult<(File, TemporaryFile)> {
    let name = temporary_beside(&std::env::temp_dir().join("content"))?;
    let mut file = create_private(&name).map_err(io_error("write", &name))?;
    let temporary = TemporaryFile { path: name, is_persisted: false, is_new: false };
    write_content(&mut file, content, hashes, path)?;
    Ok((file, temporary))
}

/// Returns whether `from` is the partial file that was uploaded for `path`.
fn is_part_of(from: &str, path: &Path) -> bool {
    path.to_str().and_then(|path| from.strip_prefix(path)) == Some(PART_SUFFIX)
}

/// Renames the uploaded file `from` to the temporary `name` instead of copying it. Verifies that it
/// is the file we wrote, because anyone with write access to the directory could have replaced it.
fn take_upload(
    from: &Path,
    sha256: &str,
    partial: Option<PartialFile>,
    name: PathBuf,
) -> HostResult<(File, TemporaryFile)> {
    fs::rename(from, &name).map_err(io_error("take", from))?;
    let temporary = TemporaryFile { path: name, is_persisted: false, is_new: false };
    let metadata = fs::symlink_metadata(&temporary.path).map_err(io_error("take", from))?;
    let Some((hasher, file)) = partial.and_then(|partial| partial.finish(&metadata)) else {
        let message = format!("{} is not the file that was uploaded", from.display());
        return Err(HostError::other(message).hint("run the command again to restart the upload"));
    };
    verify_checksum(hasher, sha256, from)?;
    Ok((file, temporary))
}

/// Renames the finished file into place and returns the path of the backup, if one was made. If
/// that is impossible, `overwrite_with` allows writing into the old file, with this mode and owner.
fn move_into_place(
    mut temporary: TemporaryFile,
    path: &Path,
    backup: bool,
    overwrite_with: Option<(u32, Owner)>,
    directories: &mut BTreeSet<PathBuf>,
) -> HostResult<Option<PathBuf>> {
    let is_file = lstat(path)?.is_some_and(|old_metadata| old_metadata.is_file());
    let mut backup_path = match (backup && is_file).then(|| make_backup(path, true)) {
        // A mount point cannot be linked.
        Some(Err(_)) if overwrite_with.is_some() => Some(make_backup(path, false)?),
        backup_path => backup_path.transpose()?,
    };
    match (fs::rename(&temporary.path, path), overwrite_with) {
        (Ok(()), _) => {
            temporary.is_persisted = true;
            directories.insert(parent(path)?.to_owned());
        }
        (Err(_), Some((mode, owner))) if is_file => {
            // A backup that is a hard link would be overwritten too.
            if let Some(link) = &backup_path {
                fs::remove_file(link).map_err(io_error("back up", path))?;
                backup_path = Some(make_backup(path, false)?);
            }
            apply_mode_and_owner(path, Some(mode), owner)?;
            let overwrite = |mut new: File| copy_and_sync(&mut new, &mut File::create(path)?);
            File::open(&temporary.path).and_then(overwrite).map_err(io_error("write", path))?;
        }
        (Err(error), _) if error.kind() == io::ErrorKind::ResourceBusy => {
            return Err(HostError::io("replace", path.display(), &error)
                .hint("it is a mount point; set `unsafe_writes: true` to overwrite it in place"));
        }
        (Err(error), _) => return Err(HostError::io("write", path.display(), &error)),
    }
    Ok(backup_path)
}

fn copy_and_sync(from: &mut File, to: &mut File) -> io::Result<()> {
    io::copy(from, to)?;
    to.sync_all()
}

fn write_content(
    file: &mut File,
    content: &FileContent,
    hashes: &HashCache,
    path: &Path,
) -> HostResult<()> {
    match content {
        FileContent::Bytes(bytes) => file.write_all(bytes).map_err(io_error("write", path)),
        FileContent::Secret(text) => {
            file.write_all(text.0.expose().as_bytes()).map_err(io_error("write", path))
        }
        FileContent::Local { path: from, .. } => {
            Err(HostError::other(format!("{from} is on the control node and was not uploaded")))
        }
        FileContent::CopyOf { path: from, sha256 } => {
            copy(file, absolute(from)?, sha256, hashes, path)
        }
    }
}

fn copy(
    to: &mut File,
    from: &Path,
    sha256: &str,
    hashes: &HashCache,
    path: &Path,
) -> HostResult<()> {
    let mut source = File::open(from).map_err(io_error("copy from", from))?;
    let has_cached_hash = |source: &File| {
        let cached_hash =
            source.metadata().ok().and_then(|metadata| hashes.cached(from, &metadata));
        cached_hash.is_some_and(|cached_hash| cached_hash.eq_ignore_ascii_case(sha256))
    };
    if has_cached_hash(&source) {
        io::copy(&mut source, to).map_err(io_error("write", path))?;
        if has_cached_hash(&source) {
            return Ok(());
        }
        return Err(HostError::other(format!(
            "{} changed while it was being copied",
            from.display()
        ))
        .hint("run the command again to retry the copy"));
    }
    let mut hasher = Sha256::default();
    for_each_chunk(&mut source, from, |bytes| {
        hasher.update(bytes);
        to.write_all(bytes).map_err(io_error("write", path))
    })?;
    verify_checksum(hasher, sha256, from)
}

fn for_each_chunk(
    source: &mut File,
    from: &Path,
    mut on_chunk: impl FnMut(&[u8]) -> HostResult<()>,
) -> HostResult<()> {
    let mut chunk = vec![0; 256 * 1024];
    loop {
        let length = source.read(&mut chunk).map_err(io_error("copy from", from))?;
        let Some(bytes @ [_, ..]) = chunk.get(..length) else { return Ok(()) };
        on_chunk(bytes)?;
    }
}

fn verify_checksum(hasher: Sha256, sha256: &str, from: &Path) -> HostResult<()> {
    let actual = hex::encode(hasher.finalize());
    if actual.eq_ignore_ascii_case(sha256) {
        return Ok(());
    }
    let from = from.display();
    Err(HostError::other(format!(
        "checksum mismatch for {from}: its SHA-256 is {actual}, expected {sha256}"
    ))
    .hint("run the command again to restart the upload"))
}

/// Sets the requested owner, falling back to the owner of the file being replaced. As in Ansible, a
/// user who may replace that file but not give files away becomes the owner.
fn set_owner(
    file: &File,
    old_metadata: Option<&fs::Metadata>,
    requested: Owner,
    path: &Path,
) -> HostResult<()> {
    let current = file.metadata().map_err(io_error("stat", path))?;
    let chown = |owner: Owner| match owner.differing_from(&current).ids() {
        (None, None) => Ok(()),
        (user, group) => rustix::fs::fchown(file, user, group),
    };
    let user = requested.user.or(old_metadata.map(fs::Metadata::uid));
    let group = requested.group.or(old_metadata.map(fs::Metadata::gid));
    let mut result = chown(Owner { user, group });
    for fallback in [Owner { group, ..requested }, requested] {
        if result == Err(rustix::io::Errno::PERM) {
            result = chown(fallback);
        }
    }
    result.map_err(|error| HostError::io("set the owner of", path.display(), &error.into()))
}

/// Backs up the old file under a timestamped name in the same directory. The original path never
/// disappears: the backup is a hard link with `as_link`, and otherwise a private copy.
fn make_backup(path: &Path, as_link: bool) -> HostResult<PathBuf> {
    let format = format_description!("[year]-[month]-[day]T[hour][minute][second]Z");
    let date = OffsetDateTime::now_utc().format(&format).unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for attempt in 0..100 {
        let suffix = if attempt == 0 { String::new() } else { format!(".{attempt}") };
        let backup_path = path.with_file_name(format!("{name}.{date}{suffix}~"));
        let result = if as_link {
            fs::hard_link(path, &backup_path)
        } else {
            File::open(path)
                .and_then(|mut old| copy_and_sync(&mut old, &mut create_private(&backup_path)?))
        };
        match result {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => return other.map(|()| backup_path).map_err(io_error("back up", path)),
        }
    }
    Err(HostError::other(format!("too many backups of {} already exist", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsafe_writes_overwrite_a_file_that_cannot_be_replaced() {
        // A rename between two file systems fails, as one over a mount point does.
        let (here, other) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let path = here.path().join("hosts");
        fs::write(&path, "the old content").unwrap();
        let inode = fs::metadata(&path).unwrap().ino();
        let temporary = || {
            let path = other.path().join("new");
            fs::write(&path, "new").unwrap();
            TemporaryFile { path, is_new: false, is_persisted: false }
        };
        assert!(move_into_place(temporary(), &path, false, None, &mut BTreeSet::new()).is_err());
        let backup = move_into_place(
            temporary(),
            &path,
            true,
            Some((0o640, Owner::default())),
            &mut BTreeSet::new(),
        );
        assert_eq!(fs::read_to_string(backup.unwrap().unwrap()).unwrap(), "the old content");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.ino(), metadata.mode() & MODE_BITS), (inode, 0o640));
    }
}
