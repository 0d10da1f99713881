//! The state of what `up` has created or edited, until that serves its new revision.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{NodeState, WorkloadState};

/// The applications of a cluster, and the Nodes on which they run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applications {
    /// The Nodes.
    pub nodes: Vec<NodeState>,
    /// All workloads and Services.
    pub workloads: Vec<WorkloadState>,
    /// The rollouts that the cluster records as pending.
    pub rollouts: Vec<Rollout>,
    /// The warning for each workload whose pods have missed an edit of a `ConfigMap` or Secret.
    pub outdated: BTreeMap<String, String>,
    /// The pods that have an address from their Node's former network, by that Node.
    pub stale_pods: BTreeMap<String, Vec<StalePod>>,
}

/// A pod that has an address from its Node's former network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalePod {
    /// The pod, as `namespace/name`.
    pub name: String,
    /// Its workload, as `Kind namespace/name`.
    pub workload: String,
}

/// The rollout of one object. Objects are named `Kind namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The object or the Helm release of the inventory. A release has a rollout for each workload.
    pub entry: String,
    /// The Helm release that the entry is a part of, if the entry is a Service.
    #[serde(default)]
    pub release: Option<String>,
    /// The object.
    pub object: String,
    /// The workloads whose pods it selects, if it is a Service.
    pub backends: Vec<String>,
    /// Its state.
    pub state: RolloutState,
    /// The number of its updated pods, plus that of its ready ones.
    pub progress: usize,
    /// The time for which all its ready pods have been ready; `None` if it has none.
    pub ready_for: Option<Duration>,
    /// Whether one of its containers has crashed recently.
    pub has_crashed: bool,
    /// The path in the API of the last lines that such a container has printed.
    #[serde(default)]
    pub crash_log: Option<String>,
    /// Whether it has failed, or one of its containers has crashed or cannot start.
    pub has_failure: bool,
    /// Whether its controller has not seen its latest edit.
    #[serde(default)]
    pub is_unobserved: bool,
    /// Whether it is a port that cannot be tested yet, because none of its Service's pods is ready.
    #[serde(default)]
    pub is_untested: bool,
    /// Whether a run waits for it, but succeeds without it.
    pub is_optional: bool,
    /// A pod of an outdated revision that Kubernetes would never replace.
    pub stuck_pod: Option<String>,
    /// The ports of a Service, and whether its pods declare only other ports.
    pub ports: BTreeMap<SocketAddr, bool>,
}

/// The state of a [`Rollout`]. A text describes the problem, and begins with the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutState {
    /// The object serves, is not meant to, or is gone.
    #[default]
    Complete,
    /// Nothing is outdated or has failed, but pods are missing.
    Degraded(String),
    /// The new revision does not serve yet.
    Pending(String),
    /// Waiting cannot help.
    Failed(String),
}
