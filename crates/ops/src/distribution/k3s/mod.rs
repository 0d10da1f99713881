//! K3s as a distribution.

mod restore;
mod snapshots;

use super::{Descriptor, Distribution};
use crate::cluster::snapshots::SnapshotFormat;

/// K3s.
pub(super) struct K3s;

impl Distribution for K3s {
    fn descriptor(&self) -> &'static Descriptor {
        &DESCRIPTOR
    }
}

static DESCRIPTOR: Descriptor = Descriptor {
    name: "K3s",
    snapshot_format: SnapshotFormat::Etcd,
    writes_snapshot_metadata: false,
    // Longer than the API server takes to start on a slow machine.
    service_timeout_ms: 600_000,
    // Other users read what the agent keeps there.
    data_dir_mode: 0o755,
    store_hash_is_best_effort: true,
    has_kubernetes: true,
};
