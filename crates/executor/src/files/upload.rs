//! Receives a large file in parts. The parts are appended to a file next to the destination and
//! hashed on arrival, so the file never has to be read back.

use std::fs::{File, Metadata};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_cluster::protocol::HostError;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_core::digest::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::JoinHandle;

use super::{absolute, create_private, failed};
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
    syncing: Option<JoinHandle<()>>,
}

impl PartialFile {
    /// Returns the partial file `path`, ready for appending at `offset`: a new file if `offset` is
    /// 0, otherwise `before`.
    pub(crate) async fn open_at(
        before: Option<Self>,
        path: String,
        offset: u64,
    ) -> HostResult<Self> {
        if offset == 0 {
            return blocking(move || Self::create(&path)).await;
        }
        match before {
            Some(partial) if partial.path == Path::new(&path) && partial.length == offset => {
                Ok(partial)
            }
            _ => Err(HostError::other(format!(
                "cannot continue the upload of {path} at offset {offset}"
            ))
            .hint("run again to restart the upload")),
        }
    }

    fn create(path: &str) -> HostResult<Self> {
        super::remove(path)?;
        let path = absolute(path)?.to_owned();
        let file = create_private(&path).map_err(failed("write", &path))?;
        Ok(Self { path, file, length: 0, hasher: Sha256::default(), syncing: None })
    }

    /// Returns whether `destination` is the path that this file is being uploaded for.
    pub(super) fn is_for(&self, destination: &str) -> bool {
        self.path.to_str().and_then(|path| path.strip_suffix(PART_SUFFIX)) == Some(destination)
    }

    fn add(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.file.write_all(bytes).map_err(failed("write", &self.path))?;
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Starts syncing the file to disk in the background, unless a sync is already in progress.
    fn start_sync(&mut self) {
        if self.syncing.as_ref().is_some_and(|under_way| !under_way.is_finished()) {
            return;
        }
        let Ok(file) = self.file.try_clone() else { return };
        // A failure here recurs, and is reported, when the file is moved into place.
        self.syncing = Some(tokio::task::spawn_blocking(move || drop(file.sync_data())));
    }

    /// Returns the hash of the written data and the open file, provided that `metadata` describes
    /// this same file and it has no other hard link.
    pub(super) fn finish(self, metadata: &Metadata) -> Option<(Sha256, File)> {
        let own = self.file.metadata().ok()?;
        let same = own.dev() == metadata.dev() && own.ino() == metadata.ino() && own.nlink() == 1;
        (same && own.len() == self.length).then_some((self.hasher, self.file))
    }
}

/// Reads `length` bytes from `input` and appends them to the file. All bytes are consumed even if
/// the file could not be opened or the disk is full, because the next message follows them.
pub(crate) async fn receive<R: AsyncRead + Unpin>(
    opened: HostResult<PartialFile>,
    input: &mut R,
    length: u32,
) -> HostResult<PartialFile> {
    let mut left = usize::try_from(length).unwrap_or(usize::MAX);
    let mut state = opened;
    let mut spare = Vec::new();
    let mut writing: Option<JoinHandle<(HostResult<PartialFile>, Vec<u8>)>> = None;
    loop {
        let mut chunk = std::mem::take(&mut spare);
        chunk.resize(left.min(CHUNK_BYTES), 0);
        let read = input.read_exact(&mut chunk).await;
        if let Some(writing) = writing.take() {
            (state, spare) = flatten_join_result(writing.await);
        }
        read.map_err(|error| HostError::io("receive", "a part of a file", &error))?;
        left -= chunk.len();
        writing = Some(tokio::task::spawn_blocking(move || {
            let added = state.and_then(|mut partial| partial.add(&chunk).map(|()| partial));
            (added, chunk)
        }));
        state = Err(HostError::other("a part is being written"));
        if left == 0 {
            break;
        }
    }
    if let Some(writing) = writing {
        (state, _) = flatten_join_result(writing.await);
    }
    state.map(|mut partial| {
        partial.start_sync();
        partial
    })
}

fn flatten_join_result<E: std::fmt::Display>(
    ended: Result<(HostResult<PartialFile>, Vec<u8>), E>,
) -> (HostResult<PartialFile>, Vec<u8>) {
    ended.unwrap_or_else(|error| {
        (Err(HostError::other(format!("the executor failed: {error}"))), Vec::new())
    })
}
