//! The conditions on Kubernetes objects that must hold before a node is disrupted.

use k3sup_rs_core::problem::Problem;
use serde::{Deserialize, Serialize};

/// An entry of the variable `maintenance_conditions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectCondition {
    /// The objects' group and version.
    pub api_version: String,
    /// The objects' kind.
    pub kind: String,
    /// Their namespace, unless all namespaces count.
    pub namespace: Option<String>,
    /// The name of the only object that counts.
    pub name: Option<String>,
    /// A label selector.
    pub selector: Option<String>,
    /// A type in `status.conditions` or a field such as `.status.phase`, optionally with `=VALUE`.
    pub condition: String,
}

/// A request to check the inventory's conditions, and those of the replicated storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConditionRequest {
    /// The inventory's conditions.
    pub listed: Vec<ObjectCondition>,
    /// The node that is disrupted next, or `None` to ask about any node.
    pub node: Option<String>,
    /// Whether that node leaves the cluster.
    pub leaves: bool,
    /// The time since the previous node has returned, in milliseconds. An older status is outdated.
    pub status_age_max_ms: Option<u64>,
}

/// The state of one condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionState {
    /// The name under which `maintenance_ignore` lists the whole condition.
    pub name: String,
    /// What must hold.
    pub description: String,
    /// The reasons why it does not. `maintenance_ignore` lists one by its value, which is usually the name of an object.
    pub problems: Vec<Problem>,
}
