//! The built-in node as a distribution.

mod credentials;
mod encryption;
mod inspect;
mod key_rotation;
mod new_ca;
mod restore;
mod rotation_marker;
mod snapshots;
mod upgrade;
mod verify;

use k3sup_rs_protocol::snapshots::SnapshotFormat;

use super::{Descriptor, Distribution};

/// The built-in node.
pub(super) struct Builtin;

impl super::templates::Templates for Builtin {}

impl Distribution for Builtin {
    fn descriptor(&self) -> &'static Descriptor {
        &DESCRIPTOR
    }
}

static DESCRIPTOR: Descriptor = Descriptor {
    name: "k3sup-rs",
    snapshot_format: SnapshotFormat::Embedded,
    writes_snapshot_metadata: true,
    service_timeout_ms: 180_000,
    data_dir_mode: 0o700,
    store_hash_is_best_effort: false,
    has_kubernetes: false,
    always_encrypts_secrets: true,
    is_this_program: true,
    joins_with_ca_hash: true,
    token_rotation_restarts: false,
    token_check_path: "/v1-k3sup/members",
    server_ca_file: "server/tls/server-ca-bundle.crt",
    database_dir: "server/db",
    raise_quota_hint: "raise the quota: set `etcd-arg: [quota-backend-bytes=BYTES]` in the servers' `config`, \
        and run `k3sup-rs up`",
};
