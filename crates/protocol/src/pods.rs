//! The questions whether pods can start on a node, and whether its restarted kubelet keeps them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The number of nodes that are probed concurrently.
pub const POD_PROBES_AT_ONCE: usize = 32;

/// The result of the probe on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodProbe {
    /// The kubelet started the pod's sandbox and set up its network.
    Started,
    /// The pod did not start, for this reason.
    Failed(String),
    /// The probe says nothing about the node, for this reason.
    Inconclusive(String),
}

/// The restart of one kubelet, with those of its new limits that differ from the running ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KubeletRestart {
    /// The name of its Node.
    pub node: String,
    /// The number of pods that it runs at most.
    pub max_pods: Option<u32>,
    /// The same for each CPU.
    pub pods_per_core: Option<u32>,
    /// For `cpu` and `memory`, the quantities and percentages that it withholds from pods.
    pub reserved: BTreeMap<String, Vec<String>>,
    /// The signals at which it evicts pods, such as `memory.available`, each with a threshold.
    pub thresholds: Vec<(String, String)>,
    /// The patterns of the unsafe sysctls that it has allowed so far.
    pub former_sysctls: Vec<String>,
    /// The patterns of those that it allows after the restart.
    pub sysctls: Vec<String>,
}

/// A reason for which a restarted kubelet would end running pods.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PodRejection {
    /// The name of the kubelet's Node.
    pub node: String,
    /// The pods and the cause.
    pub problem: String,
    /// The manual step that removes the cause.
    pub step: String,
    /// Whether the workload keeps serving, and its pod is replaced on another node.
    pub is_survivable: bool,
}
