//! The fence: a file in a server's data directory that marks a restore, recovery or rollback as in
//! progress. Performs no I/O.
//!
//! While the fence is closed, the node refuses to start, so neither a reboot nor a manual start can
//! bring back a server with old data mid-operation. All unrelated commands refuse to run while a
//! fence exists. The fence also holds the state from which the next run resumes an interrupted one.

use k3sup_rs_core::advice::Remedy;
use serde::{Deserialize, Serialize};

/// The operation that a fence belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FenceOperation {
    /// The cluster is restored from a snapshot.
    #[default]
    Restore,
    /// A lost quorum is recovered from the data of one server.
    Recover,
    /// The data that a restore moved aside is put back.
    Rollback,
    /// The node detected that another cluster has replaced its own.
    Superseded,
}

/// Whether the node may start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FenceStage {
    /// The node must not start.
    #[default]
    Closed,
    /// The node may start because its data is ready. Other servers are not done yet.
    Open,
    /// The fence is being closed or opened. On a K3s server this involves more than one file.
    Changing,
}

/// The fence of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The ID of the restore, `<unix seconds>-<random>`, which is the same on all servers.
    pub restore_id: String,
    /// The operation that set the fence.
    #[serde(default)]
    pub operation: FenceOperation,
    /// Whether the node may start.
    pub stage: FenceStage,
    /// A human-readable reason.
    pub reason: String,
    /// The time at which the fence was set, in seconds since the Unix epoch.
    pub since_unix_s: u64,
    /// The user, machine and process that set the fence, or the node itself.
    pub by: String,
    /// The server that is restored, which the others join.
    #[serde(default)]
    pub first: String,
    /// The snapshot to restore from, as the user specified it.
    #[serde(default)]
    pub snapshot: String,
    /// The snapshot file on the first server.
    #[serde(default)]
    pub path: String,
    /// The servers that take part.
    #[serde(default)]
    pub servers: Vec<String>,
    /// For a rollback: the hex ID of the cluster that is rolled back.
    #[serde(default)]
    pub cluster: String,
    /// The hex IDs of the clusters whose members must not come back.
    #[serde(default)]
    pub supersedes: Vec<String>,
    /// Set on the first server once all servers have been brought up. Only then does every server's
    /// configuration describe how to rejoin, even if the server was already running.
    #[serde(default)]
    pub joined: bool,
    /// For K3s: the servers' previous member names. A reset never changes the cluster ID of a K3s
    /// store, but always changes the member name.
    #[serde(default)]
    pub past: Vec<String>,
    /// For K3s: the version that the servers ran before, to which the old data belongs.
    #[serde(default)]
    pub k3s: Option<String>,
    /// The short hash of the restored cluster's token, which lets a resumed restore find that
    /// token.
    #[serde(default)]
    pub token_hash: Option<String>,
    /// The short hash of the cluster's previous token, which lets a rollback find that token.
    #[serde(default)]
    pub past_token_hash: Option<String>,
}

impl Fence {
    /// Returns the timestamp part of the restore ID, which appears in the names of backup
    /// directories.
    pub fn stamp(&self) -> &str {
        restore_stamp(&self.restore_id)
    }

    /// Returns the commands to run on the control node to resolve the fence.
    pub fn advice(&self) -> String {
        self.remedy().into()
    }

    /// Returns the steps that remove the fence.
    pub fn remedy(&self) -> Remedy {
        let (resume, rollback) =
            (Remedy::run("restore --resume"), Remedy::run("restore --rollback"));
        match self.operation {
            FenceOperation::Superseded => resume.which(
                "moves the server's old data aside as a backup and joins it to the \
                 restored cluster",
            ),
            FenceOperation::Rollback => rollback.which("continues the rollback"),
            FenceOperation::Restore | FenceOperation::Recover => resume
                .which("continues the operation")
                .or(rollback.which("returns to the previous state").when("it was a mistake")),
        }
    }

    /// Returns whether the node must not start.
    pub fn is_closed(&self) -> bool {
        self.stage == FenceStage::Closed
    }

    /// Returns whether the node may start.
    pub fn is_open(&self) -> bool {
        self.stage == FenceStage::Open
    }
}

/// The path of the fence file, relative to the data directory.
pub const FENCE_PATH: &str = "server/fence.json";

/// The path of the marker that a reset leaves on a K3s server, relative to the data directory. The
/// marker is inside the new store, so it moves with the store.
pub const K3S_RESET_MARKER_PATH: &str = "server/db/etcd/k3sup-reset.json";

/// The content of [`K3S_RESET_MARKER_PATH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sMark {
    /// The ID of the restore or recovery.
    pub restore_id: String,
}

/// The path of the record of the last restore, relative to the data directory. The file holds the
/// final state of the fence.
pub const LAST_RESTORE_PATH: &str = "server/restored.json";

/// Returns the name under `server/db` to which a store's old directory is moved.
pub fn backup_dir_name(stamp: &str) -> String {
    format!("etcd-old-{stamp}")
}

/// Returns the timestamp that starts the ID of a restore, and ends the names of its backup directories.
pub fn restore_stamp(restore_id: &str) -> &str {
    restore_id.split('-').next().unwrap_or_default()
}
