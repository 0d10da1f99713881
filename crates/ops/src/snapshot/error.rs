//! The error of saving, reading or removing one snapshot.

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_node::node::snapshots::s3::S3Error;

use crate::client::ClientError;

/// A failure in one location. The message does not name the location.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error("{}", .0.cause)]
    Host(#[from] ClientError),
    #[error("{}", chain(.0))]
    S3(#[from] S3Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("S3 is not configured")]
    NoBucket,
    #[error("the node is installed, but {data_dir} has none of its data")]
    NoData { data_dir: String },
    #[error("the server is not connected")]
    NotConnected,
    #[error("the snapshot's name {reason}")]
    InvalidName { reason: &'static str },
    #[error("the file was deleted or truncated during the download")]
    Truncated,
    #[error("{name} was reported as saved, but the file does not exist")]
    MissingAfterSave { name: String },
    #[error("{name} was saved but is damaged: {problem}")]
    DamagedAfterSave { name: String, problem: String },
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        let message = error.to_string();
        match error {
            SnapshotError::Host(error) => error.cause.to_failure(message),
            SnapshotError::NoData { .. } => Self::new(ExitCode::HostFailed, message).hint(
                "mount its disk if that is not mounted; `k3sup-rs doctor` has further advice",
            ),
            _ => Self::new(ExitCode::HostFailed, message),
        }
    }
}
