//! Receives a large file in parts. The parts are appended to a file next to the destination and
//! hashed on arrival, so the file never has to be read back.

use std::fs::{File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::JoinHandle;

use super::{absolute, create_private, io_error};
use crate::serve::blocking;

/// The suffix added to the destination path to name a partial file.
pub const PART_SUFFIX: &str = ".k3sup-part";

/// The number of bytes that are written and hashed while the next chunk is received.
const CHUNK_BYTES: usize = 512 * 1024;

/// A partially received file.
pub(crate) struct PartialFile {
    path: PathBuf,
    file: File,
    length: u64,
    hasher: Sha256,
    /// A background sync of the data received so far, which keeps the final sync short.
    sync_task: Option<JoinHandle<io::Result<()>>>,
}

impl PartialFile {
    /// Returns the partial file `path`, ready for appending at `offset`: a new file if `offset` is
    /// 0, otherwise `previous`.
    pub(crate) async fn open_at(
        previous: Option<Self>,
        path: String,
        offset: u64,
    ) -> HostResult<Self> {
        if offset == 0 {
            return blocking(move || Self::create(&path)).await;
        }
        match previous {
            Some(partial) if partial.path == Path::new(&path) && partial.length == offset => {
                Ok(partial)
            }
            _ => Err(HostError::other(format!(
                "cannot continue the upload of {path} at offset {offset}"
            ))
            .hint("run the command again to restart the upload")),
        }
    }

    fn create(path: &str) -> HostResult<Self> {
        super::remove(path)?;
        let path = absolute(path)?.to_owned();
        let file = create_private(&path).map_err(io_error("write", &path))?;
        Ok(Self { path, file, length: 0, hasher: Sha256::default(), sync_task: None })
    }

    /// Returns whether `destination` is the path that this file is being uploaded for.
    pub(super) fn is_for(&self, destination: &str) -> bool {
        self.path.to_str().and_then(|path| path.strip_suffix(PART_SUFFIX)) == Some(destination)
    }

    fn append(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.file.write_all(bytes).map_err(io_error("write", &self.path))?;
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Starts syncing the file to disk in the background, unless a sync is already in progress.
    async fn start_sync(&mut self) -> HostResult<()> {
        if self.sync_task.as_ref().is_some_and(|sync_task| !sync_task.is_finished()) {
            return Ok(());
        }
        self.wait_for_sync().await?;
        let file = self.file.try_clone().map_err(io_error("sync", &self.path))?;
        self.sync_task = Some(tokio::task::spawn_blocking(move || file.sync_data()));
        Ok(())
    }

    /// Returns the result of the background sync. Linux reports a write-back error only once for an
    /// open file and its clones, so a later sync would succeed although data was lost.
    pub(super) async fn wait_for_sync(&mut self) -> HostResult<()> {
        let Some(sync_task) = self.sync_task.take() else { return Ok(()) };
        let result = sync_task.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        result.map_err(io_error("sync", &self.path))
    }

    /// Returns the hash of the written data and the open file, provided that `metadata` describes
    /// this same file and it has no other hard link.
    pub(super) fn finish(self, metadata: &Metadata) -> Option<(Sha256, File)> {
        let file_metadata = self.file.metadata().ok()?;
        let is_same_file = file_metadata.dev() == metadata.dev()
            && file_metadata.ino() == metadata.ino()
            && file_metadata.nlink() == 1;
        (is_same_file && file_metadata.len() == self.length).then_some((self.hasher, self.file))
    }
}

/// Reads `length` bytes from `input` and appends them to the file. All bytes are consumed even if
/// the file could not be opened or the disk is full, because the next message follows them.
pub(crate) async fn receive<R: AsyncRead + Unpin>(
    opened: HostResult<PartialFile>,
    input: &mut R,
    length: u32,
) -> HostResult<PartialFile> {
    let mut remaining = usize::try_from(length).unwrap_or(usize::MAX);
    let mut state = opened;
    let mut spare_buffer = Vec::new();
    let mut write_task: Option<JoinHandle<(HostResult<PartialFile>, Vec<u8>)>> = None;
    loop {
        let mut chunk = std::mem::take(&mut spare_buffer);
        chunk.resize(remaining.min(CHUNK_BYTES), 0);
        let read = input.read_exact(&mut chunk).await;
        if let Some(write_task) = write_task.take() {
            (state, spare_buffer) = flatten_join_result(write_task.await);
        }
        read.map_err(|error| HostError::io("receive", "a part of a file", &error))?;
        remaining -= chunk.len();
        write_task = Some(tokio::task::spawn_blocking(move || {
            let result = state.and_then(|mut partial| partial.append(&chunk).map(|()| partial));
            (result, chunk)
        }));
        state = Err(HostError::other("a part of the uploaded file is still being written"));
        if remaining == 0 {
            break;
        }
    }
    if let Some(write_task) = write_task {
        (state, _) = flatten_join_result(write_task.await);
    }
    let mut partial = state?;
    partial.start_sync().await?;
    Ok(partial)
}

fn flatten_join_result<E: std::fmt::Display>(
    join_result: Result<(HostResult<PartialFile>, Vec<u8>), E>,
) -> (HostResult<PartialFile>, Vec<u8>) {
    join_result.unwrap_or_else(|error| {
        (Err(HostError::other(format!("the executor failed: {error}"))), Vec::new())
    })
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{Change, FileContent};
    use sha2::Digest as _;

    use super::*;
    use crate::files::{HashCache, put};

    async fn upload_with_failed_sync(path: &str) -> PartialFile {
        let mut partial = PartialFile::create(path).unwrap();
        partial.append(b"new").unwrap();
        let sync_task = tokio::spawn(async { Err(rustix::io::Errno::IO.into()) });
        while !sync_task.is_finished() {
            tokio::task::yield_now().await;
        }
        PartialFile { sync_task: Some(sync_task), ..partial }
    }

    #[tokio::test]
    async fn a_failed_background_sync_fails_the_upload() {
        let directory = tempfile::tempdir().unwrap();
        let path = format!("{}/file", directory.path().display());
        let part = format!("{path}{PART_SUFFIX}");
        std::fs::write(&path, "old").unwrap();

        let partial = upload_with_failed_sync(&part).await;
        assert!(receive(Ok(partial), &mut &b"more"[..], 4).await.is_err());

        let mut partial = Some(upload_with_failed_sync(&part).await);
        let sha256 = hex::encode(sha2::Sha256::digest(b"new"));
        let change = Change::PutFile {
            path: path.clone(),
            content: FileContent::CopyOf { path: part, sha256 },
            mode: 0o600,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        };
        let error = put(change, &mut partial, &HashCache::default()).await.unwrap_err();
        assert!(error.message.contains("sync"), "{error}");
        assert_eq!(std::fs::read_to_string(path).unwrap(), "old");
    }
}
