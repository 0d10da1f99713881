//! The metadata of snapshots.

mod status;

use serde::{Deserialize, Serialize};
pub use status::ServerSnapshotStatus;

/// The time by which a snapshot may be ahead of the clock and still count as taken in the past.
pub const CLOCK_TOLERANCE_S: u64 = 3600;

/// The format of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotFormat {
    /// The format of the built-in store.
    #[default]
    Embedded,
    /// An etcd database, as saved by etcd, by K3s, or by `etcdctl snapshot save` against any
    /// member.
    Etcd,
}

/// The known metadata of a snapshot file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotView {
    /// The file name.
    pub name: String,
    /// The location: `file:///…` on its host, or `s3://bucket/key`.
    pub location: String,
    /// The node that took the snapshot, if known.
    pub node: String,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// The SHA-256 of the whole file in hex, as `sha256sum` prints it; `None` if the file was not
    /// read.
    pub sha256: Option<String>,
    /// The snapshot format.
    pub format: SnapshotFormat,
    /// Whether this is an etcd database without a trailing hash, such as a copy from a data
    /// directory. Corruption may go undetected.
    pub unhashed: bool,
    /// The cluster ID in hex; empty if the file does not record it (etcd snapshots do not).
    pub cluster_id: String,
    /// The store revision; 0 if the file does not record it.
    pub revision: i64,
    /// The creation time, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The salted hash of the cluster's server secret, which the node compares with that of a
    /// token; `None` if the file does not record it.
    pub token_hash: Option<String>,
    /// For a K3s etcd snapshot: the first twelve hash digits of each token that encrypts its
    /// bootstrap data.
    pub bootstrap_keys: Vec<String>,
    /// For a K3s etcd snapshot: the newest K3s version that its nodes ran.
    pub k3s: Option<String>,
    /// The number of live keys; `None` if the file was not read completely.
    pub keys: Option<u64>,
    /// Whether the snapshot is in a zip archive.
    pub compressed: bool,
    /// The time of the last successful full verification, in seconds since the Unix epoch.
    pub verified_unix_s: Option<u64>,
    /// The reason that the snapshot must not be used; `None` if no problem is known.
    pub problem: Option<String>,
}

impl SnapshotView {
    /// Returns whether the metadata recorded at creation or last verification still applies to this
    /// file, judging by name and size.
    pub fn matches_record(&self, recorded: &Self) -> bool {
        self.name == recorded.name && self.bytes == recorded.bytes && self.bytes > 0
    }

    /// Fills in missing fields from the recorded metadata.
    pub fn complete(&mut self, recorded: Self) {
        if self.cluster_id.is_empty() {
            self.cluster_id = recorded.cluster_id;
            self.format = recorded.format;
        }
        if self.revision == 0 {
            self.revision = recorded.revision;
        }
        if self.node.is_empty() {
            self.node = recorded.node;
        }
        if recorded.created_unix_s > 0 {
            self.created_unix_s = recorded.created_unix_s;
        }
        self.sha256 = self.sha256.take().or(recorded.sha256);
        self.token_hash = self.token_hash.take().or(recorded.token_hash);
        if self.bootstrap_keys.is_empty() {
            self.bootstrap_keys = recorded.bootstrap_keys;
        }
        self.k3s = self.k3s.take().or(recorded.k3s);
        self.keys = self.keys.or(recorded.keys);
        self.verified_unix_s = self.verified_unix_s.or(recorded.verified_unix_s);
        self.problem = self.problem.take().or(recorded.problem);
    }

    /// Returns whether the snapshot only seems newer than `other` because a clock was ahead: it is
    /// dated in the future, although `other` has a later revision of the same cluster.
    pub fn is_misdated(&self, other: &Self, now: std::time::SystemTime) -> bool {
        let now = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        self.created_unix_s > now.as_secs().saturating_add(CLOCK_TOLERANCE_S)
            && self.cluster_id == other.cluster_id
            && (1..other.revision).contains(&self.revision)
    }
}
