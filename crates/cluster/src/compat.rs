//! The former names of public methods.

use crate::restore::{RestoreIntent, RestoreStep};
use crate::snapshots::SnapshotView;

impl RestoreStep {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `describe`")]
    pub fn words(&self, intent: &RestoreIntent) -> String {
        self.describe(intent)
    }
}

impl SnapshotView {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `matches_record`")]
    pub fn is_still(&self, recorded: &Self) -> bool {
        self.matches_record(recorded)
    }
}
