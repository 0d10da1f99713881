//! Snapshots of a cluster.

mod settings;

pub use settings::{SnapshotSettings, settings};
