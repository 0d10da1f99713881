//! The error type for lab operations.

use std::path::{Path, PathBuf};

/// An error from a lab operation.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// An I/O operation on a lab file or directory failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A key could not be generated or read.
    #[error("{}: {reason}", path.display())]
    Key {
        /// The key file.
        path: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
    /// A host failed to start or stop.
    #[error("lab host {name}: {reason}")]
    Host {
        /// The host's name.
        name: String,
        /// The cause of the failure.
        reason: String,
    },
    /// A unit file is invalid.
    #[error("{}:{line}: {reason}", path.display())]
    Unit {
        /// The unit file.
        path: PathBuf,
        /// The 1-based line number.
        line: usize,
        /// The cause of the failure.
        reason: String,
    },
}

impl LabError {
    /// Returns a function that wraps an I/O error with `path`.
    pub(super) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }

    /// Creates an error for the host `name`.
    pub(super) fn host(name: &str, reason: impl Into<String>) -> Self {
        Self::Host { name: name.to_owned(), reason: reason.into() }
    }
}
