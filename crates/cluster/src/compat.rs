//! The former names of public methods.

use crate::checks::{NetworkTopology, RequiredPort};
use crate::layout::Role;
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

impl NetworkTopology {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `required_ports`")]
    pub fn needs(self, from: Role, to: Role, supervisor: u16) -> Vec<RequiredPort> {
        self.required_ports(from, to, supervisor)
    }
}
