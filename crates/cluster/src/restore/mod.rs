//! Plans the steps of a restore, recovery or rollback from the observed state of the hosts.
//! Performs no I/O.
//!
//! A fence is a file in a server's data directory that records the operation in progress and, while
//! closed, keeps the node from starting.
//!
//! All state is on the hosts, so an interrupted run resumes by inspecting them again. Three rules
//! make this safe:
//!
//! - **Nothing is changed until every participating server is fenced and stopped**: from then on,
//!   no server can come back with old data, whoever starts it.
//! - **One server is reset, and all others join it without data.** Their data is moved aside before
//!   any server of the new cluster runs.
//! - **Old data is moved, never deleted**, so that a rollback remains possible.

mod k3s;
pub(crate) mod old_cluster;
mod steps;
#[cfg(test)]
mod tests;

pub use k3s::cluster_of_k3s;
pub use k3sup_rs_core::member::LogEnd;
use k3sup_rs_protocol::view::DiskView;
pub use old_cluster::{OLD_CLUSTER_PATH, OldCluster, RollbackObstacle};
use serde::{Deserialize, Serialize};
pub use steps::{next, next_batch};

use super::fence::{Fence, FenceOperation, FenceStage};

/// The observed state of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreServerState {
    /// The server name.
    pub name: String,
    /// Whether the server was reachable. If not, the remaining fields are empty.
    pub reachable: bool,
    /// The server's fence.
    pub fence: Option<Fence>,
    /// The state of the data directory.
    pub disk: Option<DiskView>,
    /// Whether the service is running.
    pub running: bool,
    /// Whether the node is ready.
    pub ready: bool,
    /// Whether the data that this restore moved aside exists.
    pub aside: bool,
}

impl RestoreServerState {
    /// Returns the ID of the cluster that the server's data belongs to.
    pub fn cluster(&self) -> Option<&str> {
        self.disk.as_ref().map(|disk| disk.cluster_id.as_str()).filter(|id| !id.is_empty())
    }
}

/// The restore, recovery or rollback to perform.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreIntent {
    /// The operation's ID; see [`Fence::restore_id`].
    pub id: String,
    /// The kind of operation.
    pub operation: FenceOperation,
    /// The server that is reset.
    pub first: String,
    /// The new cluster, if it already exists. For a rollback, the cluster to roll back.
    pub cluster: Option<String>,
    /// The participating servers, in inventory order.
    pub servers: Vec<String>,
}

impl RestoreIntent {
    /// Returns whether this resets no server, and only rejoins those that came back with old data.
    pub fn only_rejoins(&self) -> bool {
        self.operation == FenceOperation::Restore && !self.servers.contains(&self.first)
    }
}

/// One step on one server, or on all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "step", content = "server")]
pub enum RestoreStep {
    /// Close the server's fence.
    Fence(String),
    /// Stop the server's node.
    Stop(String),
    /// Make the server the only member of a new cluster, keeping a backup of its old data.
    Reset(String),
    /// Move the server's old data aside.
    SetAside(String),
    /// Move the restored data aside, and put the previous data back.
    BringBack(String),
    /// Open the server's fence so that the node may start.
    Open(String),
    /// Start the server's node and wait until it is ready.
    Start(String),
    /// Start all remaining nodes: servers join one at a time, then agents reconnect.
    Join,
    /// Remove the server's fence.
    Finish(String),
}

impl RestoreStep {
    /// Returns the server that the step applies to, or `None` for all servers.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Fence(server)
            | Self::Stop(server)
            | Self::Reset(server)
            | Self::SetAside(server)
            | Self::BringBack(server)
            | Self::Open(server)
            | Self::Start(server)
            | Self::Finish(server) => Some(server),
            Self::Join => None,
        }
    }

    /// Describes the step for the user.
    pub fn describe(&self, intent: &RestoreIntent) -> String {
        match self {
            Self::Fence(server) => {
                format!("{server}: fence it, so that it cannot restart on its own")
            }
            Self::Stop(server) => format!("{server}: stop the node"),
            Self::Reset(server) if intent.operation == FenceOperation::Recover => {
                format!("{server}: make it the only member of a new cluster, with its own data")
            }
            Self::Reset(server) => {
                format!(
                    "{server}: make it the only member of a new cluster, with the snapshot's data"
                )
            }
            Self::SetAside(server) => format!("{server}: move the old data aside (kept)"),
            Self::BringBack(server) => format!("{server}: put the old data back"),
            Self::Open(server) => format!("{server}: open the fence"),
            Self::Start(server) => format!("{server}: start the node, wait until it is ready"),
            Self::Join => {
                "all: start the remaining nodes, servers one at a time, then agents".to_owned()
            }
            Self::Finish(server) => format!("{server}: remove the fence"),
        }
    }
}

/// The reason that the operation cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreBlocker {
    /// A participating server is unreachable.
    #[error("{} cannot be reached", .0.join(", "))]
    Unreachable(Vec<String>),
    /// A server is fenced by another restore.
    #[error("{server} is fenced by another run ({id})")]
    OtherFence {
        /// The fenced server.
        server: String,
        /// The ID of the other restore.
        id: String,
    },
}

/// Returns the work left by an interrupted run or by a server that came back after the restore.
/// `timestamp` is used to build an ID if the operation has none yet.
pub fn find_unfinished_intent(
    states: &[RestoreServerState],
    timestamp: &str,
) -> Option<RestoreIntent> {
    let is_operator_fence = |fence: &&Fence| fence.operation != FenceOperation::Superseded;
    let fences = states.iter().filter_map(|host| host.fence.as_ref());
    if let Some(fence) = fences
        .filter(is_operator_fence)
        .max_by_key(|fence| (fence.since_unix_s, fence.operation == FenceOperation::Rollback))
    {
        let rolled_back_cluster = (!fence.cluster.is_empty()).then(|| fence.cluster.clone());
        return Some(RestoreIntent {
            id: fence.restore_id.clone(),
            operation: fence.operation,
            first: fence.first.clone(),
            cluster: rolled_back_cluster,
            servers: fence.servers.clone(),
        });
    }
    rejoin_superseded_servers(states, timestamp)
}

/// Plans the rejoin of servers whose data belongs to a superseded cluster.
fn rejoin_superseded_servers(
    states: &[RestoreServerState],
    timestamp: &str,
) -> Option<RestoreIntent> {
    let superseded_ids: Vec<&str> = states
        .iter()
        .filter_map(|host| host.disk.as_ref())
        .flat_map(|disk| disk.supersedes.iter().map(String::as_str))
        .collect();
    let current_server = states.iter().find(|host| {
        host.fence.is_none()
            && host.ready
            && host.cluster().is_some_and(|id| !superseded_ids.contains(&id))
    })?;
    let needs_rejoin = |host: &&RestoreServerState| {
        let superseded = host.fence.is_some();
        superseded || host.cluster().is_some_and(|id| superseded_ids.contains(&id))
    };
    let servers: Vec<String> =
        states.iter().filter(needs_rejoin).map(|host| host.name.clone()).collect();
    if servers.is_empty() {
        return None;
    }
    Some(RestoreIntent {
        id: format!("{timestamp}-late"),
        operation: FenceOperation::Restore,
        first: current_server.name.clone(),
        cluster: current_server.cluster().map(str::to_owned),
        servers,
    })
}

/// Returns the rollback of a complete or partial restore.
pub fn rollback_intent(intent: RestoreIntent, states: &[RestoreServerState]) -> RestoreIntent {
    let cluster =
        intent.cluster.or_else(|| steps::created_cluster(&intent.id, &intent.first, states));
    RestoreIntent { operation: FenceOperation::Rollback, cluster, ..intent }
}

/// Builds the fence for an intent.
pub fn fence_of(intent: &RestoreIntent, stage: FenceStage, previous: &Fence) -> Fence {
    let cluster =
        if intent.operation == FenceOperation::Rollback { intent.cluster.clone() } else { None };
    Fence {
        restore_id: intent.id.clone(),
        operation: intent.operation,
        stage,
        first: intent.first.clone(),
        servers: intent.servers.clone(),
        cluster: cluster.unwrap_or_default(),
        ..previous.clone()
    }
}
