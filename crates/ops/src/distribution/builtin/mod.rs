//! The built-in node as a distribution.

mod credentials;
mod inspect;
mod snapshots;
mod templates;
mod upgrade;
mod verify;

use super::{Descriptor, Distribution};

/// The built-in node.
pub(super) struct Builtin;

impl Distribution for Builtin {
    fn descriptor(&self) -> &'static Descriptor {
        &DESCRIPTOR
    }
}

static DESCRIPTOR: Descriptor = Descriptor {
    name: "k3sup-rs",
    has_kubernetes: false,
    joins_with_ca_hash: true,
    token_rotation_restarts: false,
    database_dir: "server/db",
    raise_quota_hint: "raise the quota: set `etcd-arg: [quota-backend-bytes=BYTES]` in the servers' `config`, \
        and run `k3sup-rs up`",
};
