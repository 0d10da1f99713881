//! S3 errors with actionable messages.

use std::io;

/// The failure of an S3 operation.
#[derive(Debug, thiserror::Error)]
pub enum S3Error {
    /// The settings are invalid.
    #[error("S3: {0}")]
    Settings(String),
    /// The credentials were rejected.
    #[error("S3 refuses the keys for {place}: {reason}")]
    Denied {
        /// Bucket and folder.
        place: String,
        /// The service's message.
        reason: String,
    },
    /// There is no such bucket or object.
    #[error("S3 has no {what} in {place}")]
    Missing {
        /// The missing bucket or object.
        what: String,
        /// Bucket and folder.
        place: String,
    },
    /// The operation timed out.
    #[error("S3 did not {action} in {seconds} s (etcd-s3-timeout)")]
    Timeout {
        /// The operation that timed out.
        action: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
    /// Anything else.
    #[error("S3 cannot {action} in {place}: {reason}")]
    Failed {
        /// The operation that failed.
        action: &'static str,
        /// Bucket and folder.
        place: String,
        /// The reason for the failure.
        reason: String,
    },
    /// The local file cannot be read or written.
    #[error("{0}")]
    File(#[from] io::Error),
}

impl S3Error {
    /// Classifies an error from performing `action` on a bucket or object in `location`.
    pub(super) fn classify(
        action: &'static str,
        subject: &str,
        location: String,
        error: &object_store::Error,
    ) -> Self {
        let reason = k3sup_rs_core::error::chain(error);
        // A denied list request has no specific error kind, so match on its text.
        let mentions = |codes: &[&str]| codes.iter().any(|code| reason.contains(code));
        let is_denied = matches!(
            error,
            object_store::Error::PermissionDenied { .. }
                | object_store::Error::Unauthenticated { .. }
        );
        let is_missing = matches!(error, object_store::Error::NotFound { .. });
        if is_denied || mentions(&["403 Forbidden", "401 Unauthorized"]) {
            Self::Denied { place: location, reason: summary_of_xml(&reason).unwrap_or(reason) }
        } else if is_missing || mentions(&["<Code>NoSuchBucket</Code>"]) {
            Self::Missing { what: subject.to_owned(), place: location }
        } else {
            Self::Failed { action, place: location, reason }
        }
    }
}

/// Returns the code and the message of the error document in `text`.
fn summary_of_xml(text: &str) -> Option<String> {
    let element = |tag: &str| text.split_once(tag)?.1.split('<').next();
    Some(format!("{} ({})", element("<Message>")?, element("<Code>")?))
}
