//! Errors of the write-ahead log.

use std::io;
use std::path::PathBuf;

/// An error of the write-ahead log. After [`WalError::Failed`], the member must stop.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O error while opening the log.
    #[error("write-ahead log: cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The data on disk is corrupt in a way that a power cut cannot explain.
    #[error(
        "write-ahead log: {} is damaged at byte {offset}: {reason}; the data on this etcd \
             member can no longer be trusted: remove it from the cluster and let it join again \
             with an empty data directory", file.display()
    )]
    Damaged {
        /// The segment, or the directory when a segment is missing.
        file: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// Written by a newer version of the program.
    #[error(
        "write-ahead log: {} has format {found}, this version reads up to {known}: run the version \
         that wrote it, or a newer one", file.display()
    )]
    NewerFormat {
        /// The segment.
        file: PathBuf,
        /// The format version of the segment.
        found: u32,
        /// The newest supported format version.
        known: u32,
    },
    /// Another process has the log open.
    #[error("write-ahead log: {} is in use by another process", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The entries are not contiguous with the log. Nothing was appended.
    #[error("write-ahead log: the next entry must have index {expected}, not {got}")]
    Gap {
        /// The expected index.
        expected: u64,
        /// The index that was given.
        got: u64,
    },
    /// The requested range is not in the log.
    #[error(
        "write-ahead log: entries {from}..{to} were requested, but the log holds {first}..{next}"
    )]
    OutOfRange {
        /// The start of the requested range.
        from: u64,
        /// The exclusive end of the requested range.
        to: u64,
        /// First entry held.
        first: u64,
        /// Index after the last entry held.
        next: u64,
    },
    /// The entry exceeds the size limit. Nothing was appended.
    #[error("write-ahead log: entry {index} has {bytes} bytes, the limit is {limit}")]
    TooLarge {
        /// The index of the entry.
        index: u64,
        /// The size of the entry in bytes.
        bytes: usize,
        /// The size limit in bytes.
        limit: usize,
    },
    /// An earlier write or fsync failed. It is never retried, because the kernel may have dropped
    /// the unwritten data; only a restart reveals what is on disk.
    #[error("write-ahead log: stopped after an earlier error: {reason}")]
    Failed {
        /// The earlier error.
        reason: String,
        /// The kind of the earlier error, for example [`io::ErrorKind::StorageFull`].
        kind: io::ErrorKind,
    },
    /// The log was closed.
    #[error("write-ahead log: already closed")]
    Closed,
}

impl WalError {
    /// Wraps an operating-system error.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}

impl From<WalError> for io::Error {
    fn from(error: WalError) -> Self {
        let kind = match &error {
            WalError::Io { source, .. } => source.kind(),
            WalError::Failed { kind, .. } => *kind,
            WalError::Damaged { .. } | WalError::NewerFormat { .. } => io::ErrorKind::InvalidData,
            WalError::Gap { .. } | WalError::OutOfRange { .. } | WalError::TooLarge { .. } => {
                io::ErrorKind::InvalidInput
            }
            WalError::InUse { .. } => io::ErrorKind::ResourceBusy,
            WalError::Closed => io::ErrorKind::BrokenPipe,
        };
        Self::new(kind, error)
    }
}
