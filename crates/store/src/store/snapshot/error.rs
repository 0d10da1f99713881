//! Errors from reading or writing snapshot files.

use std::io;
use std::path::PathBuf;

/// A failure to read or write a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// An I/O error.
    #[error("cannot {action} snapshot {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The path already exists. A snapshot never replaces another file.
    #[error("snapshot {} exists already: choose another name or remove it", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The file does not start with a snapshot header.
    #[error("{} is not a snapshot of k3sup-rs: {reason}", path.display())]
    NotASnapshot {
        /// The file.
        path: PathBuf,
        /// The reason why the file was rejected.
        reason: &'static str,
    },
    /// Written by a newer version of the program.
    #[error(
        "snapshot {} has format {found}, this version reads up to {known}: use the version that \
         wrote it, or a newer one", path.display()
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The format version of the file.
        found: u32,
        /// The newest supported format version.
        known: u32,
    },
    /// The file is corrupt.
    #[error("snapshot {} is damaged: {reason}; use another snapshot", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// A record or the membership exceeds the size limit.
    #[error("cannot write the snapshot: {what} has {bytes} bytes, the limit is {limit}")]
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// The size of the item in bytes.
        bytes: usize,
        /// The size limit in bytes.
        limit: usize,
    },
}

impl SnapshotError {
    /// Wraps an operating-system error.
    pub(super) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// Creates an error for a corrupt file.
    pub(super) fn damaged(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), reason: reason.into() }
    }
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::Io { source, .. } => source.kind(),
            SnapshotError::Exists { .. } => io::ErrorKind::AlreadyExists,
            SnapshotError::TooLarge { .. } => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}
