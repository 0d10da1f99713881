//! Decides whether each server bootstraps or joins, based on disks and live members. Performs no
//! I/O.
//!
//! The decision never depends on a host's position in a list: `cluster-init` is used only when
//! every server could be inspected and none has a datastore. Otherwise, servers with data start,
//! and servers without data join a live member. If a server lost its disk, its previous member is
//! removed first.

mod decide;
mod external;
#[cfg(test)]
mod simulation;
pub(crate) mod split;
#[cfg(test)]
mod tests;

pub use external::decide_external;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::view::{ClusterView, DiskView};
use serde::{Deserialize, Serialize};
pub use split::{decide, decide_keeping_sqlite};

use crate::safety::SafetyRule;

/// The observed state of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The server's inventory name.
    pub name: String,
    /// The node name, if it differs from the inventory name.
    pub node: Option<String>,
    /// Whether the server was reachable. If not, the remaining fields are empty.
    pub reachable: bool,
    /// The state of the data directory; `None` if there is no data.
    pub disk: Option<DiskView>,
    /// The view reported by the running node; `None` if no node responds.
    pub view: Option<ClusterView>,
    /// Whether the server runs only the API and is not a member of the store.
    pub storeless: bool,
}

impl Observation {
    /// Returns the node name.
    fn node(&self) -> &str {
        self.node.as_deref().unwrap_or(&self.name)
    }
}

/// The action that a server must take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// The server is already a running member.
    None,
    /// The server has the cluster's data and is started.
    Start,
    /// The server initializes the cluster.
    Init,
    /// The server initializes the cluster and migrates its SQLite data into the store.
    Migrate,
    /// The server has no data and joins.
    Join,
    /// The server's data belongs to a removed member: the data is moved aside, then the server
    /// joins.
    Rejoin,
    /// The server is unreachable and is left unchanged.
    Absent,
}

/// One server's action, and the server that it joins through.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The server.
    pub server: String,
    /// The action to take.
    pub action: Action,
    /// For [`Action::Join`] and [`Action::Rejoin`]: the server to join through.
    pub via: Option<String>,
    /// The hex IDs of this server's previous members, which are removed first.
    pub remove: Vec<String>,
}

/// The ordered steps for all servers: those with data start concurrently, then the others join one
/// at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootstrapPlan {
    /// The cluster ID in hex; `None` before the cluster is initialized.
    pub cluster_id: Option<String>,
    /// The steps.
    pub steps: Vec<Step>,
    /// Findings that do not stop the run.
    pub warnings: Vec<Problem<SafetyRule>>,
}

impl BootstrapPlan {
    /// Returns the step for a server.
    pub fn step(&self, server: &str) -> Option<&Step> {
        self.steps.iter().find(|step| step.server == server)
    }

    /// Returns whether there is nothing to do.
    pub fn is_settled(&self) -> bool {
        self.steps.iter().all(|step| step.action == Action::None && step.remove.is_empty())
    }
}
