//! Fetches files from hosts to the control node. A file is read in parts and moved into place once
//! it is complete.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_ansible::modules::{FetchItem, FetchItemKind};
use k3sup_rs_ansible::playbook::TaskLocation;
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json, json};
use sha1::Digest as _;
use tempfile::NamedTempFile;

use super::source_files::local_destination;
use crate::context::RunContext;
use crate::hosts::host::HostRun;

/// The maximum size of one read, in bytes.
const PART_BYTES: u32 = 4 * 1024 * 1024;

/// Copies `file` to the control node and returns the task's result fields, or the reason for the
/// failure. Links below `mirror_root` are not followed. Without one, the user has named the
/// file itself, and a link there is followed, as in Ansible.
pub(crate) async fn fetch(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    file: &FetchItem,
    mirror_root: Option<&str>,
    location: &TaskLocation,
) -> Result<Result<Map<String, Json>, String>, RemoteError> {
    let destination = local_destination(&file.to, location);
    let write_error =
        |error: std::io::Error| format!("cannot write {}: {error}", destination.display());
    let root = mirror_root.map(|root| local_destination(root, location));
    let is_link = matches!(file.what, FetchItemKind::Link(_));
    let remove_links =
        || root.as_ref().map_or(Ok(()), |root| clear_links(root, &destination, is_link));
    if let Err(error) = remove_links() {
        return Ok(Err(write_error(error)));
    }
    let sha256 = match &file.what {
        FetchItemKind::File(sha256) | FetchItemKind::UnverifiedFile(sha256) => sha256,
        FetchItemKind::Directory => {
            let result = ensure_directory(&destination, file.mode).map_err(write_error);
            return Ok(
                result.map(|changed| Map::from_iter([("changed".to_owned(), changed.into())]))
            );
        }
        FetchItemKind::Link(target) => {
            let result = ensure_symlink(&destination, target).map_err(write_error);
            return Ok(
                result.map(|changed| Map::from_iter([("changed".to_owned(), changed.into())]))
            );
        }
    };
    if destination.is_dir() {
        return Ok(Err(format!(
            "dest is an existing directory, use a trailing slash to fetch into {}",
            destination.display()
        )));
    }
    let existing = Checksums::of_file(&destination).ok();
    if let Some(checksums) = existing.filter(|checksums| checksums.has_sha256(sha256)) {
        let changed = set_mode(&destination, file.mode).map_err(write_error);
        return Ok(changed.map(|changed| checksums.into_fields(changed, &destination)));
    }
    let path = if root.is_some() { Ok(destination.clone()) } else { link_target(&destination) };
    let (mut copy, path) = match path.and_then(|path| Ok((temporary_for(&path, file.mode)?, path)))
    {
        Ok(both) => both,
        Err(error) => return Ok(Err(write_error(error))),
    };
    let mut checksums = Checksums::default();
    loop {
        let offset = checksums.bytes;
        let read = Read::FilePart { path: file.from.clone(), offset, bytes_max: PART_BYTES };
        let part = match host.read_uncached(context, user, read).await? {
            Ok(ReadResult::File(Some(part))) if part.is_empty() => break,
            Ok(ReadResult::File(Some(part))) => part,
            Ok(_) => return Ok(Err(format!("{} no longer exists", file.from))),
            Err(error) => return Ok(Err(error.message)),
        };
        checksums.add(&part);
        if let Err(error) = copy.write_all(&part) {
            return Ok(Err(write_error(error)));
        }
    }
    if matches!(file.what, FetchItemKind::File(_)) && !checksums.has_sha256(sha256) {
        return Ok(Err(format!(
            "{} changed while it was being read; set `validate_checksum: false` to accept that",
            file.from
        )));
    }
    // Another host may have written to the same directory in the meantime.
    let written = remove_links()
        .and_then(|()| copy.as_file().sync_all())
        .and_then(|()| copy.persist(path).map_err(|error| error.error))
        .and_then(|_| set_mode(&destination, file.mode));
    Ok(written.map(|_| checksums.into_fields(true, &destination)).map_err(write_error))
}

/// The checksums of the bytes that have been read.
#[derive(Default)]
struct Checksums {
    bytes: u64,
    sha256: sha2::Sha256,
    sha1: sha1::Sha1,
    md5: md5::Md5,
}

impl Checksums {
    fn of_file(path: &Path) -> std::io::Result<Self> {
        let mut reader = BufReader::with_capacity(1 << 18, fs::File::open(path)?);
        let mut checksums = Self::default();
        while let part @ [_, ..] = reader.fill_buf()? {
            checksums.add(part);
            let length = part.len();
            reader.consume(length);
        }
        Ok(checksums)
    }

    fn add(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.sha256.update(part);
        self.sha1.update(part);
        self.md5.update(part);
    }

    fn has_sha256(&self, expected: &str) -> bool {
        hex::encode(self.sha256.clone().finalize()) == expected
    }

    /// Returns the fields of the task's result.
    fn into_fields(self, changed: bool, destination: &Path) -> Map<String, Json> {
        let checksum = hex::encode(self.sha1.finalize());
        let fields = json!({
            "changed": changed,
            "dest": destination.to_string_lossy(),
            "checksum": checksum,
            "remote_checksum": checksum,
            "md5sum": hex::encode(self.md5.finalize()),
            "remote_md5sum": null,
        });
        fields.as_object().cloned().unwrap_or_default()
    }
}

/// Follows the links at `path`. The file that they lead to need not exist.
fn link_target(path: &Path) -> std::io::Result<PathBuf> {
    match fs::metadata(path) {
        // Renaming would replace a device, such as `/dev/null`.
        Ok(target) if !target.is_file() => Err(std::io::Error::other("it is not a regular file")),
        // This includes a loop of links.
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ if path.is_symlink() => link_target(&path.with_file_name(fs::read_link(path)?)),
        _ => Ok(path.to_owned()),
    }
}

/// Ensures that writing `path` follows no link below `root`. A link in a parent directory is an
/// error. A link at `path` itself is removed, as rsync does, unless a link belongs there.
fn clear_links(root: &Path, path: &Path, is_link: bool) -> std::io::Result<()> {
    // Drop `.` components and a trailing slash, which would make a link resolve to its target.
    let path: PathBuf = path.components().collect();
    let is_below = |path: &&Path| path.starts_with(root) && *path != root;
    if let Some(symlink) =
        path.ancestors().skip(1).take_while(is_below).find(|ancestor| ancestor.is_symlink())
    {
        return Err(std::io::Error::other(format!(
            "the destination is unsafe: {} is a symbolic link",
            symlink.display()
        )));
    }
    if !is_link && is_below(&path.as_path()) && path.is_symlink() {
        fs::remove_file(&path)?;
    }
    Ok(())
}

/// Ensures that `path` has the permission bits `mode`. Returns whether they changed.
fn set_mode(path: &Path, mode: Option<u32>) -> std::io::Result<bool> {
    let Some(mode) = mode else { return Ok(false) };
    if fs::metadata(path)?.permissions().mode() & 0o7777 == mode {
        return Ok(false);
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map(|()| true)
}

fn ensure_directory(path: &Path, mode: Option<u32>) -> std::io::Result<bool> {
    let existed = path.is_dir();
    fs::create_dir_all(path)?;
    Ok(set_mode(path, mode)? || !existed)
}

fn ensure_symlink(path: &Path, target: &str) -> std::io::Result<bool> {
    if fs::read_link(path).is_ok_and(|existing| existing == Path::new(target)) {
        return Ok(false);
    }
    if path.is_symlink() || path.exists() {
        fs::remove_file(path)?;
    }
    std::os::unix::fs::symlink(target, path).map(|()| true)
}

/// Creates the file that will replace `path`, and its parent directories. Without a `mode`, an existing
/// file keeps its own.
fn temporary_for(path: &Path, mode: Option<u32>) -> std::io::Result<NamedTempFile> {
    let parent = path.parent().map_or_else(|| PathBuf::from("."), Path::to_owned);
    fs::create_dir_all(&parent)?;
    let mode = mode.or_else(|| Some(fs::metadata(path).ok()?.permissions().mode()));
    // The umask restricts these permissions.
    let permissions = fs::Permissions::from_mode(mode.unwrap_or(0o666) & 0o777);
    let file = tempfile::Builder::new().permissions(permissions.clone()).tempfile_in(&parent)?;
    if mode.is_some() {
        file.as_file().set_permissions(permissions)?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_below_the_root_are_refused() {
        let ensure_directory = tempfile::tempdir().unwrap();
        let (real, root) =
            (ensure_directory.path().join("real"), ensure_directory.path().join("root"));
        fs::create_dir(&real).unwrap();
        ensure_symlink(&root, "real").unwrap();
        ensure_symlink(&root.join("link"), "..").unwrap();
        let error = clear_links(&root, &root.join("link/a/b"), false).unwrap_err();
        assert!(error.to_string().ends_with("link is a symbolic link"), "{error}");
        clear_links(&root, &root, false).unwrap();
        clear_links(&root, &root.join("link"), true).unwrap();
        assert!(root.is_symlink() && root.join("link").is_symlink());
        clear_links(&root, &root.join("link/."), false).unwrap();
        assert!(!root.join("link").is_symlink());
    }

    #[test]
    fn links_are_followed_only_to_regular_files() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        for (link, target) in [("a", "b"), ("b", "new"), ("loop", "loop"), ("special", "socket")] {
            ensure_symlink(&path(link), target).unwrap();
        }
        assert_eq!(link_target(&path("a")).unwrap(), path("new"));
        assert!(link_target(&path("loop")).is_err() && link_target(&path("special")).is_err());
    }
}
