//! The requests, events and results of restores and recoveries.

use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreStep};

use crate::snapshot::KeySource;

/// A request to restore a cluster from a snapshot.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreRequest {
    /// The name of a snapshot on a server or in S3, the path of a snapshot or bundle on the control
    /// node, `s3://BUCKET/FOLDER/NAME`, or `latest`.
    pub snapshot: String,
    /// The server to restore first. By default, the one that has the snapshot, or the first one.
    pub first_server: Option<String>,
    /// Unreachable servers to continue without.
    pub leave_out: Vec<String>,
    /// The key that decrypts a bundle.
    pub key: KeySource,
}

impl RestoreRequest {
    /// Returns a request to restore `snapshot` on all servers.
    pub fn new(snapshot: impl Into<String>) -> Self {
        Self {
            snapshot: snapshot.into(),
            first_server: None,
            leave_out: Vec::new(),
            key: KeySource::Ask,
        }
    }
}

/// A request to rebuild a cluster that has lost its quorum.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecoverRequest {
    /// The server whose data is kept. By default, the one with the most recent log.
    pub from: Option<String>,
    /// Unreachable servers to continue without.
    pub leave_out: Vec<String>,
}

/// The progress of a restore, rollback or recovery.
#[derive(Clone, Copy, Debug)]
pub enum RestoreEvent<'a> {
    /// All checks passed. Nothing has been changed yet.
    Plan {
        /// The restore that is planned.
        intent: &'a RestoreIntent,
        /// The remaining steps, in order.
        steps: &'a [RestoreStep],
        /// Facts to consider before confirming.
        notes: &'a [String],
    },
    /// A step starts.
    Step {
        /// The restore that the step belongs to.
        intent: &'a RestoreIntent,
        /// The step.
        step: &'a RestoreStep,
    },
    /// A finding before or after the steps.
    Notice {
        /// A stable name for programs, such as `safety`, `agreed` or `unreachable`.
        kind: &'static str,
        /// The human-readable text.
        message: &'a str,
    },
}

/// The result of a restore, rollback or recovery that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// No restore was unfinished, and no server has data of a replaced cluster.
    NothingToResume,
    /// No step was left to do.
    AlreadyDone,
    /// Steps are left, and check mode stopped after reporting them.
    Planned,
    /// All steps were executed.
    Done {
        /// The kind of operation that finished.
        operation: FenceOperation,
        /// The directory, below each server's data directory, to which old data was moved.
        backup_directory: Option<String>,
    },
}
