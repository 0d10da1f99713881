//! The probe that shows whether pods can start on a K3s node.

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
