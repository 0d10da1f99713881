//! A server's snapshots: saving, inspection, retention and deletion.
//!
//! [`inspect`] examines files, including those of another distribution, without a running node.
//! [`manager`] takes and prunes snapshots, [`mod@s3`] stores copies, `uploads` uploads them,
//! `schedule` triggers scheduled snapshots, and [`api`] exposes the operations through the
//! supervisor.

pub mod api;
pub mod bundle;
pub mod inspect;
pub mod load;
pub mod manager;
pub(crate) mod metrics;
pub mod s3;
pub(crate) mod schedule;
mod take;
#[cfg(test)]
mod tests;
mod uploads;

use std::io::Read as _;
use std::path::Path;

use k3sup_rs_protocol::snapshots::SnapshotView;

/// The maximum size of a snapshot's metadata file, in bytes.
const METADATA_BYTES_MAX: u64 = 64 * 1024;

/// Reads the recorded metadata of a snapshot from its metadata file. Returns `None` if the file is
/// missing or unreadable.
pub fn read_recorded_metadata(path: &Path) -> Option<SnapshotView> {
    let mut text = Vec::new();
    std::fs::File::open(path).ok()?.take(METADATA_BYTES_MAX).read_to_end(&mut text).ok()?;
    serde_json::from_slice(&text).ok()
}
