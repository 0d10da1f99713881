//! The checkpoint stores the applied state on disk, so that a restart need not read the last
//! snapshot and the whole log after it.
//!
//! It is **never the only copy of any data**. On any problem (an error, a backend panic, a wrong
//! checksum or count) it is renamed, and the state is rebuilt from the snapshot file and the log.
//! The backend therefore need not be reliable enough for a log.
//!
//! A record is an opaque key and value. Most records are stored in blocks in an append-only file;
//! an index locates the blocks and holds the remaining records. Every index entry and block has a
//! checksum. The directory record counts entries and records and holds the sum of the checksums, so
//! a missing or stale entry is detected on load. A batch of changes and its log index are written
//! in one transaction.
//!
//! [`Checkpointer`] owns a thread, so nothing here runs on the request path. Only `tree` knows that
//! the index is sled. Suggested reading order: `digest`, `block`, `blocks`, `edit` (the changes
//! made by a batch), `tree`, `disk`, `manager`, `thread`.

mod block;
mod blocks;
mod digest;
mod disk;
mod edit;
mod manager;
#[cfg(test)]
mod tests;
mod thread;
mod tree;

use bytes::Bytes;
pub use thread::{Batches, CheckpointCallback, Checkpointer};

/// The log position that a checkpoint covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointMark {
    /// Index of the last applied entry.
    pub index: u64,
    /// The term of the last applied entry.
    pub term: u64,
    /// Opaque metadata that the state machine stores with the mark.
    pub beside: Bytes,
}

/// A record that is written (`Some`) or deleted (`None`), by its key.
pub type Change = (Vec<u8>, Option<Bytes>);

/// A batch of changes to the state.
#[derive(Clone, Debug, Default)]
pub struct CheckpointBatch {
    /// Whether to clear the checkpoint first. Set on the first batch of a full state.
    pub reset: bool,
    /// The changes. If a key is changed more than once, the last change wins.
    pub changes: Vec<Change>,
    /// The log position at which this batch completes the state. `None` means that more batches
    /// follow; the checkpoint is unusable until one carries a mark.
    pub mark: Option<CheckpointMark>,
}

/// The result of loading the checkpoint at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointLoad {
    /// All records were delivered, and they form the state at this mark.
    State(CheckpointMark),
    /// There is no usable checkpoint. Build the state from the last snapshot and the log, and
    /// **discard any delivered records**. The next batch must be a reset.
    Nothing {
        /// The reason, if a checkpoint existed but was unusable.
        reason: Option<String>,
    },
}

/// The size of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointSize {
    /// The total size of the stored keys and values.
    pub live_bytes: u64,
    /// The total size of the files.
    pub disk_bytes: u64,
    /// Number of records.
    pub records: u64,
}

/// A failure to read or write the checkpoint. The checkpoint is set aside, and the member keeps
/// running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The checkpoint is corrupt.
    #[error("the checkpoint is damaged: {0}")]
    Damaged(String),
    /// The backend failed.
    #[error("the checkpoint's storage backend failed: {0}")]
    Backend(String),
    /// An I/O error.
    #[error("checkpoint I/O failed: {0}")]
    Io(String),
    /// An earlier failure made the checkpoint unusable, so the next batch must be a reset.
    #[error("the checkpoint must be rewritten from the full state")]
    NeedsReset,
    /// The checkpoint was closed.
    #[error("the checkpoint is closed")]
    Closed,
    /// The source of the batches failed, so the written data is not a full state.
    #[error("the checkpoint is incomplete: {0}")]
    Interrupted(String),
}

fn damaged(reason: &str) -> CheckpointError {
    CheckpointError::Damaged(reason.to_owned())
}

impl From<std::io::Error> for CheckpointError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error.to_string())
    }
}

/// An open storage backend. Any method may fail or panic; the caller handles both.
trait Backend: Send {
    /// Passes all records to `on_record`. Returns `None` if the backend holds no complete state.
    fn load(
        &mut self,
        on_record: &mut dyn FnMut(&[u8], Bytes),
    ) -> Result<Option<CheckpointMark>, CheckpointError>;

    /// Writes the changes and the mark in one transaction. Not durable before [`Backend::flush`].
    fn commit(
        &mut self,
        changes: &[Change],
        mark: Option<&CheckpointMark>,
    ) -> Result<(), CheckpointError>;

    /// Writes committed data to the operating system. The caller syncs the files.
    fn flush(&mut self) -> Result<(), CheckpointError>;

    /// Returns the number of records and the total size of their keys and values.
    fn live_totals(&self) -> (u64, u64);
}
