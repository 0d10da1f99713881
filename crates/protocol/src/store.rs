//! Maintenance of the etcd member that runs on a host: K3s's, or the built-in node's.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The parameters with which the executor connects to the member on its own host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoreEndpoint {
    /// The node's data directory, which has the client certificate.
    pub data_dir: String,
    /// Whether the member belongs to K3s, which keeps its certificates and metrics elsewhere.
    pub is_k3s: bool,
    /// The addresses at which the member may listen, formatted for use in a URL.
    pub addresses: Vec<String>,
    /// The time to keep retrying while the member is unavailable, in milliseconds. The etcd of a
    /// crash-looping K3s is up only briefly.
    pub retry_ms: u64,
}

/// One step of a member's maintenance. Each is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreMaintenance {
    /// Drop the history before a revision, and wait until this member has freed its space.
    Compact {
        /// The oldest revision that stays readable.
        revision: i64,
    },
    /// Rewrite this member's database without its free space, and wait until it serves again.
    Defragment,
    /// Clear the NOSPACE alarms of all members, and check that a write succeeds.
    ClearAlarms,
}

/// The state of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStatus {
    /// The member's ID.
    pub id: u64,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// Whether the member is a learner, which accepts no maintenance requests.
    pub is_learner: bool,
    /// The newest revision that the member has applied.
    pub revision: i64,
    /// The size of the member's database, which counts against the quota.
    pub size_bytes: u64,
    /// The part of that size which is not free space.
    pub in_use_bytes: u64,
    /// The member's quota, if it reports one.
    pub quota_bytes: Option<u64>,
    /// Whether any member has raised the NOSPACE alarm.
    pub is_full: bool,
    /// Whether any member has raised the CORRUPT alarm.
    pub is_corrupt: bool,
    /// The IDs and names of the voting members; empty on a learner.
    pub voters: Vec<(u64, String)>,
}

/// Consecutive keys of a store.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorePage {
    /// The revision at which the keys were read.
    pub revision: i64,
    /// The keys with their values.
    pub pairs: Vec<(bytes::Bytes, bytes::Bytes)>,
    /// Whether more keys follow.
    pub has_more: bool,
}

impl std::fmt::Debug for StorePage {
    /// Leaves out the values, which may be Secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys at revision {}", self.pairs.len(), self.revision)
    }
}

/// The start of every value that an API server has encrypted (Kubernetes
/// `staging/src/k8s.io/apiserver/pkg/server/options/encryptionconfig/config.go`).
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";

/// The Secrets in a datastore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSecrets {
    /// The number of encrypted ones.
    pub encrypted: usize,
    /// The others, as `namespace/name`.
    pub plain: BTreeSet<String>,
    /// Whether the datastore is the cluster's own, whose history `defrag` can erase.
    pub is_in_own_store: bool,
}

impl StoredSecrets {
    /// The prefix of their keys.
    pub const PREFIX: &str = "/registry/secrets/";

    /// Counts the Secret with this key and stored value.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if value.starts_with(ENCRYPTED_PREFIX) {
            self.encrypted += 1;
        } else {
            let name = key.trim_prefix(Self::PREFIX.as_bytes());
            self.plain.insert(String::from_utf8_lossy(name).into_owned());
        }
    }
}
