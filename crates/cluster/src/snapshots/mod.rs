//! Snapshot naming, retention, schedules and S3 locations.
//!
//! Pure: no files, no clock, no network.

pub mod endpoint;
mod name;
mod retention;
pub mod schedule;

pub use name::{
    CHANGE_SAFETY_BASE, SAFETY_BASE, SnapshotName, check_base, check_file_name, is_safety_snapshot,
};
pub use retention::{expired, expired_snapshots};

/// The number of snapshots named [`CHANGE_SAFETY_BASE`] that each server keeps.
pub const CHANGE_SAFETY_RETENTION: usize = 3;
