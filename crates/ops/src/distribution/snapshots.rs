//! The snapshot operations that differ between distributions.

use k3sup_rs_protocol::Change;
use k3sup_rs_safeguards::NodeLocation;

use crate::snapshot::SettingError;

/// Validates snapshot settings, and builds the requests that manage snapshots on a server.
pub(crate) trait Snapshots {
    /// Checks that the servers accept `schedule`.
    fn check_schedule(&self, schedule: &str) -> Result<(), SettingError>;

    /// Checks that the servers accept the S3 `endpoint`.
    fn check_s3_endpoint(&self, _endpoint: &str) -> Result<(), SettingError> {
        Ok(())
    }

    /// Returns the directory with the metadata of verified snapshots. `root` is the directory that
    /// acts as `/` on a lab host (a host simulated on the control node).
    fn snapshot_metadata_dir(&self, location: &NodeLocation, root: &str) -> String;

    /// Returns the changes that save a snapshot whose name starts with `base`. They delete no other
    /// snapshot, and save locally even if S3 is unreachable.
    fn save_snapshot_request(&self, location: &NodeLocation, base: &str) -> Vec<Change>;

    /// Returns the change that removes the snapshot `name` from the node's own records, if it has any.
    fn forget_snapshot_request(&self, _location: &NodeLocation, _name: &str) -> Option<Change> {
        None
    }
}
