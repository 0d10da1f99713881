//! Converts operating system errors into a [`HostError`] with a kind, a message that names the
//! path, and a hint.

use std::io;

use rustix::io::Errno;

use crate::{HostError, HostErrorKind};

/// The result type of all host operations.
pub type HostResult<T> = Result<T, HostError>;

impl HostError {
    /// Creates an error without a hint.
    pub fn new(kind: HostErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: None }
    }

    /// Creates an error without a specific kind.
    pub fn other(message: impl Into<String>) -> Self {
        Self::new(HostErrorKind::Other, message)
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Wraps an I/O `error` from `operation` (for example `write`) on `path`.
    pub fn io(operation: &str, path: impl std::fmt::Display, error: &io::Error) -> Self {
        let (kind, reason, hint) = classify_io_error(error);
        let reason = reason.map_or_else(|| error.to_string(), str::to_owned);
        Self {
            kind,
            message: format!("cannot {operation} {path}: {reason}"),
            hint: hint.map(str::to_owned),
        }
    }
}

/// Returns the kind, reason and hint for an operating system error.
fn classify_io_error(
    error: &io::Error,
) -> (HostErrorKind, Option<&'static str>, Option<&'static str>) {
    match error.kind() {
        io::ErrorKind::NotFound => (HostErrorKind::NotFound, Some("it does not exist"), None),
        io::ErrorKind::PermissionDenied => (
            HostErrorKind::Permission,
            Some("permission denied"),
            Some("log in as a user with sufficient permissions, or set become: true"),
        ),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => (
            HostErrorKind::DiskFull,
            Some("no space left"),
            Some("free up space (or inodes) on that file system, then run again"),
        ),
        io::ErrorKind::ReadOnlyFilesystem => (
            HostErrorKind::ReadOnly,
            Some("the file system is read-only"),
            Some(
                "check the kernel log for the cause, remount the file system read-write, then \
                 run again",
            ),
        ),
        io::ErrorKind::TimedOut => (HostErrorKind::Timeout, Some("the operation timed out"), None),
        io::ErrorKind::NotADirectory => {
            (HostErrorKind::Other, Some("a part of the path is not a directory"), None)
        }
        io::ErrorKind::IsADirectory => (HostErrorKind::Other, Some("it is a directory"), None),
        _ if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => {
            (HostErrorKind::Other, Some("its symbolic links form a loop"), None)
        }
        _ => (HostErrorKind::Other, None, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_follow_the_errno() {
        let kind =
            |errno: i32| HostError::io("write", "/x", &io::Error::from_raw_os_error(errno)).kind;
        assert_eq!(kind(28), HostErrorKind::DiskFull); // ENOSPC
        assert_eq!(kind(30), HostErrorKind::ReadOnly); // EROFS
        assert_eq!(kind(13), HostErrorKind::Permission); // EACCES
        assert_eq!(kind(2), HostErrorKind::NotFound); // ENOENT
        let error = HostError::io("write", "/x", &io::Error::from_raw_os_error(28));
        assert_eq!(error.message, "cannot write /x: no space left");
        assert!(error.hint.is_some());
    }
}
