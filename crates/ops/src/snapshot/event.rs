//! The progress of snapshot operations.

use super::{PushOutcome, StoredSnapshot};

/// The progress of a snapshot operation. Partial results are reported even if it then fails.
#[derive(Clone, Copy, Debug)]
pub enum SnapshotEvent<'a> {
    /// Saving has ended, possibly with fewer snapshots than requested.
    Saved {
        /// The snapshots that were saved and verified.
        snapshots: &'a [StoredSnapshot],
        /// One message for each error.
        problems: &'a [String],
    },
    /// A server has the snapshot that was pushed.
    Pushed(&'a PushOutcome),
    /// Snapshots were selected for removal. Nothing has been removed yet.
    RemovalPlanned {
        /// The selected snapshots.
        snapshots: &'a [StoredSnapshot],
        /// The operation runs in check mode and stops here.
        check: bool,
    },
    /// One snapshot was removed.
    Removed(&'a StoredSnapshot),
    /// Removal has ended.
    RemovalFinished {
        /// The snapshots that were removed.
        removed: &'a [StoredSnapshot],
        /// One message for each error.
        problems: &'a [String],
    },
}
