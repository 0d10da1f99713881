//! Fetches files from hosts to the control node. A file is read in parts and moved into place once
//! it is complete.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use k3sup_rs_ansible::modules::{FetchItem, FetchItemKind, ModulePlan};
use k3sup_rs_ansible::playbook::TaskLocation;
use k3sup_rs_core::limits::HOST_FRAME_BYTES_MAX;
use k3sup_rs_executor::files::Flush;
use k3sup_rs_protocol::{HostError, Read, ReadResult};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json};
use tempfile::{NamedTempFile, TempPath};

use super::checksums::Checksums;
use super::source_files::local_destination;
use crate::context::RunContext;
use crate::hosts::host::HostRun;

/// The maximum size of one read, in bytes.
const PART_BYTES: u32 = 4 * 1024 * 1024;

/// The most files that share a request and a flush. Their first parts fit into one message.
const FILES_AT_ONCE: usize = 512;

/// The fields that a file adds to the task's result, or the reason for its failure.
pub(crate) type Fetched = Result<Map<String, Json>, String>;

/// Copies files from one host.
pub(crate) struct Fetcher<'a, 'c> {
    pub(crate) context: &'a RunContext<'c>,
    pub(crate) host: &'a mut HostRun,
    pub(crate) user: Option<&'a str>,
    /// Whether anybody sees the checksums that only the result needs.
    pub(crate) shows_result: bool,
}

/// A file with its place on the control node.
pub(crate) struct Transfer {
    item: FetchItem,
    destination: PathBuf,
    /// Links below it are not followed. Without it, the user has named the file itself, and a link there is
    /// followed, as in Ansible.
    mirror_root: Option<PathBuf>,
}

impl Transfer {
    pub(crate) fn all_of(plan: &ModulePlan, location: &TaskLocation) -> Vec<Self> {
        let transfer = |item: &FetchItem| Self {
            item: item.clone(),
            destination: local_destination(&item.to, location),
            mirror_root: plan.mirror_root.as_ref().map(|root| local_destination(root, location)),
        };
        plan.fetched.iter().map(transfer).collect()
    }

    /// Returns an empty file, and the path that it will replace.
    fn create_copy(&self) -> std::io::Result<(NamedTempFile, PathBuf)> {
        // A later entry of the same host may have put a link in the way.
        self.remove_links()?;
        let path = match self.mirror_root {
            Some(_) => self.destination.clone(),
            None => link_target(&self.destination)?,
        };
        Ok((temporary_for(&path, self.item.mode)?, path))
    }

    fn install(&self, download: Download) -> std::io::Result<Map<String, Json>> {
        // Another host may have written to the same directory in the meantime.
        self.remove_links()?;
        let written = download.temporary.metadata()?;
        download.temporary.persist(&download.path)?;
        set_mode(&self.destination, self.item.mode)?;
        k3sup_rs_ssh::hashes().store_renamed(
            &download.path,
            &written,
            &download.checksums.sha256(),
        );
        Ok(download.checksums.into_fields(true, &self.destination))
    }

    fn remove_links(&self) -> std::io::Result<()> {
        let Some(root) = &self.mirror_root else { return Ok(()) };
        clear_links(root, &self.destination, matches!(self.item.what, FetchItemKind::Link(_)))
    }

    fn write_error(&self, error: &std::io::Error) -> String {
        format!("cannot write {}: {error}", self.destination.display())
    }
}

/// What is left to do for a file.
enum Step<T> {
    Done(Fetched),
    Next(T),
}

/// A complete file that waits to be moved into place.
struct Download {
    temporary: TempPath,
    path: PathBuf,
    checksums: Checksums,
}

impl Fetcher<'_, '_> {
    pub(crate) async fn fetch_all(
        &mut self,
        files: &[Transfer],
    ) -> Result<Vec<Fetched>, RemoteError> {
        let mut results = Vec::new();
        for files in files.chunks(FILES_AT_ONCE) {
            results.extend(self.fetch_together(files).await?);
        }
        Ok(results)
    }

    async fn fetch_together(&mut self, files: &[Transfer]) -> Result<Vec<Fetched>, RemoteError> {
        let steps: Vec<Step<()>> = files.iter().map(|file| self.settle(file)).collect();
        let needed = || files.iter().zip(&steps).filter(|(_, step)| matches!(step, Step::Next(())));
        let share = HOST_FRAME_BYTES_MAX / 2 / needed().count().max(1);
        let bytes_max = u32::try_from(share).map_or(PART_BYTES, |share| share.min(PART_BYTES));
        let reads = needed().map(|(file, _)| Read::FilePart {
            path: file.item.from.clone(),
            offset: 0,
            bytes_max,
        });
        let mut first_parts = self
            .host
            .read_all_uncached(self.context, self.user, reads.collect())
            .await?
            .into_iter();
        let (mut flush, mut downloads) = (Flush::default(), Vec::new());
        for (file, step) in files.iter().zip(steps) {
            downloads.push(match step {
                Step::Done(result) => Step::Done(result),
                Step::Next(()) => {
                    let first = part_of(file, first_parts.next());
                    let download = self.download(file, first, bytes_max, &mut flush).await?;
                    download.map_or_else(|reason| Step::Done(Err(reason)), Step::Next)
                }
            });
        }
        let flushed = flush.finish();
        let finish = |(file, step): (&Transfer, Step<Download>)| match (step, &flushed) {
            (Step::Done(result), _) => result,
            (Step::Next(download), Ok(())) => {
                file.install(download).map_err(|error| file.write_error(&error))
            }
            (Step::Next(_), Err(error)) => Err(file.write_error(error)),
        };
        Ok(files.iter().zip(downloads).map(finish).collect())
    }

    /// Deals with `file`, unless its content must be read.
    fn settle(&self, file: &Transfer) -> Step<()> {
        let destination = &file.destination;
        let changed = |changed: bool| Map::from_iter([("changed".to_owned(), changed.into())]);
        let result = match (file.remove_links(), &file.item.what) {
            (Err(error), _) => Err(error),
            (_, FetchItemKind::Directory) => {
                ensure_directory(destination, file.item.mode).map(changed)
            }
            (_, FetchItemKind::Link(target)) => ensure_symlink(destination, target).map(changed),
            _ if destination.is_dir() => {
                return Step::Done(Err(format!(
                    "dest is an existing directory, use a trailing slash to fetch into {}",
                    destination.display()
                )));
            }
            (_, FetchItemKind::File(sha256) | FetchItemKind::UnverifiedFile(sha256)) => {
                let Some(checksums) =
                    Checksums::of_equal_file(destination, sha256, self.shows_result)
                else {
                    return Step::Next(());
                };
                set_mode(destination, file.item.mode)
                    .map(|changed| checksums.into_fields(changed, destination))
            }
        };
        Step::Done(result.map_err(|error| file.write_error(&error)))
    }

    /// Writes `file` beside its destination. Its `first` part is the last if it has fewer than `bytes_max`.
    async fn download(
        &mut self,
        file: &Transfer,
        first: Result<Bytes, String>,
        mut bytes_max: u32,
        flush: &mut Flush,
    ) -> Result<Result<Download, String>, RemoteError> {
        let (mut part, (mut copy, path)) = match (first, file.create_copy()) {
            (Ok(part), Ok(copy)) => (part, copy),
            (Err(reason), _) => return Ok(Err(reason)),
            (_, Err(error)) => return Ok(Err(file.write_error(&error))),
        };
        let mut checksums = Checksums::new(self.shows_result);
        loop {
            let offset = checksums.bytes + part.len() as u64;
            let is_last = part.len() < std::mem::replace(&mut bytes_max, PART_BYTES) as usize;
            let store = move || {
                checksums.add(&part);
                copy.write_all(&part).map(|()| (copy, checksums))
            };
            let (stored, next) = if is_last {
                (store(), None)
            } else {
                let read = Read::FilePart { path: file.item.from.clone(), offset, bytes_max };
                let stored = tokio::task::spawn_blocking(store);
                let next = self.host.read_uncached(self.context, self.user, read).await?;
                (
                    stored.await.unwrap_or_else(|error| Err(error.into())),
                    Some(part_of(file, Some(next))),
                )
            };
            (copy, checksums) = match stored {
                Ok(stored) => stored,
                Err(error) => return Ok(Err(file.write_error(&error))),
            };
            match next {
                Some(Ok(next)) => part = next,
                Some(Err(reason)) => return Ok(Err(reason)),
                None => break,
            }
        }
        if matches!(&file.item.what, FetchItemKind::File(sha256) if checksums.sha256() != *sha256) {
            return Ok(Err(format!(
                "{} changed while it was being read; set `validate_checksum: false` to accept that",
                file.item.from
            )));
        }
        let (copy, temporary) = copy.into_parts();
        let download = flush.add(copy).map(|()| Download { temporary, path, checksums });
        Ok(download.map_err(|error| file.write_error(&error)))
    }
}

fn part_of(
    file: &Transfer,
    answer: Option<Result<ReadResult, HostError>>,
) -> Result<Bytes, String> {
    match answer {
        Some(Ok(ReadResult::File(Some(part)))) => Ok(part),
        Some(Err(error)) => Err(error.message),
        _ => Err(format!("{} no longer exists", file.item.from)),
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
