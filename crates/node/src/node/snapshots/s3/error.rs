//! Why S3 did not do it, in words that lead somewhere.

use std::io;

/// Why S3 did not do it.
#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    /// The settings cannot be used.
    #[error("S3: {0}")]
    Settings(String),
    /// The keys were refused.
    #[error("S3 refuses the keys for {place}: {reason}")]
    Denied {
        /// Bucket and folder.
        place: String,
        /// In the service's words.
        reason: String,
    },
    /// There is no such bucket or object.
    #[error("S3 has no {what} in {place}")]
    Missing {
        /// What was asked for.
        what: String,
        /// Bucket and folder.
        place: String,
    },
    /// It took too long.
    #[error("S3 did not {action} in {seconds} s (etcd-s3-timeout)")]
    Timeout {
        /// What was under way.
        action: &'static str,
        /// The limit.
        seconds: u64,
    },
    /// Anything else.
    #[error("S3 cannot {action} in {place}: {reason}")]
    Failed {
        /// What was tried.
        action: &'static str,
        /// Bucket and folder.
        place: String,
        /// Why not.
        reason: String,
    },
    /// The file here cannot be read or written.
    #[error("{0}")]
    File(#[from] io::Error),
}

impl S3Error {
    /// What `error` means for `action` on `what` in `place`.
    pub(super) fn of(
        action: &'static str,
        what: &str,
        place: String,
        error: &object_store::Error,
    ) -> Self {
        let reason = k3sup_rs_core::error::chain(error);
        // A refused list comes without a kind of its own: only its text says so.
        let says = |codes: &[&str]| codes.iter().any(|code| reason.contains(code));
        let is_denied = matches!(
            error,
            object_store::Error::PermissionDenied { .. }
                | object_store::Error::Unauthenticated { .. }
        );
        let is_missing = matches!(error, object_store::Error::NotFound { .. });
        if is_denied || says(&["403 Forbidden", "401 Unauthorized"]) {
            Self::Denied { place, reason }
        } else if is_missing || says(&["<Code>NoSuchBucket</Code>"]) {
            Self::Missing { what: what.to_owned(), place }
        } else {
            Self::Failed { action, place, reason }
        }
    }
}
