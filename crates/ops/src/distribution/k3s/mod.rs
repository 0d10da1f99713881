//! K3s as a distribution.

mod credentials;
mod encryption;
mod inspect;
mod restore;
mod snapshots;
mod templates;
mod upgrade;
mod verify;

use k3sup_rs_protocol::snapshots::SnapshotFormat;

use super::{Descriptor, Distribution};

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
    // Other users need to read the agent's files in this directory.
    data_dir_mode: 0o755,
    store_hash_is_best_effort: true,
    has_kubernetes: true,
    always_encrypts_secrets: false,
    is_this_program: false,
    joins_with_ca_hash: false,
    token_rotation_restarts: true,
    token_check_path: "/v1-k3s/encrypt/status",
    server_ca_file: "server/tls/server-ca.crt",
    database_dir: "server/db/etcd/member",
    // `up` cannot do this: it restarts one server at a time and waits for readiness, which a full
    // store prevents.
    raise_quota_hint: "raise the quota: add `etcd-arg+: [quota-backend-bytes=BYTES]` in a file in config.yaml.d \
        on every server, and restart K3s on all of them (K3s 1.21 has no such setting)",
};
