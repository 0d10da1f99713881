//! Plain facts about a distribution.

use k3sup_rs_protocol::snapshots::SnapshotFormat;

/// The names, limits and capabilities of a distribution.
#[derive(Debug)]
pub struct Descriptor {
    /// The name in messages.
    pub name: &'static str,
    /// The format of the snapshots that the servers save.
    pub snapshot_format: SnapshotFormat,
    /// Whether a server verifies a snapshot that it saves, and records the result.
    pub writes_snapshot_metadata: bool,
    /// The time that a server's service may take to start or stop, in milliseconds.
    pub service_timeout_ms: u64,
    /// The permissions of the data directory.
    pub data_dir_mode: u32,
    /// Whether the members' hashes may differ briefly, because each compacts at its own time, or be
    /// unavailable in a healthy cluster.
    pub store_hash_is_best_effort: bool,
    /// Whether every cluster serves the Kubernetes API, whatever its inventory says.
    pub has_kubernetes: bool,
    /// Whether its API servers encrypt Secrets without any setting.
    pub always_encrypts_secrets: bool,
    /// Whether the node is this program.
    pub(crate) is_this_program: bool,
    /// Whether a node joins only with a token that contains the hash of the cluster's CA.
    pub(crate) joins_with_ca_hash: bool,
    /// Whether rotating the token restarts all nodes.
    pub(crate) token_rotation_restarts: bool,
    /// A path of the supervisor that needs the servers' token, and returns no secret.
    pub(crate) token_check_path: &'static str,
    /// The file that verifies a server's certificate, relative to the data directory.
    pub(crate) server_ca_file: &'static str,
    /// The directory of the store's database, relative to the data directory.
    pub(crate) database_dir: &'static str,
    /// The advice for raising the store's quota.
    pub(crate) raise_quota_hint: &'static str,
}
