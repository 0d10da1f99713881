//! Describes one node, and the reads that observe it.

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::{Facts, KubernetesApi, MeasureRequest, MetricsSource, Read};
use k3sup_rs_template::{Engine, Vars};

/// The inventory variables and facts that determine where a node listens and what it is called.
#[derive(Clone, Copy)]
pub struct NodeInputs<'a> {
    /// Evaluates the variables.
    pub engine: &'a Engine,
    /// The host's variables.
    pub vars: &'a Vars,
    /// The host's facts.
    pub facts: &'a Facts,
    /// The host's name in the inventory.
    pub name: &'a str,
    /// The host's role.
    pub role: Role,
    /// The node's address in the cluster.
    pub node_ip: &'a str,
    /// The node's paths.
    pub layout: &'a Layout,
}

/// A node's part in a Kubernetes cluster.
#[derive(Clone, Debug)]
pub struct KubernetesNode {
    /// The API, on a server.
    pub api: Option<KubernetesApi>,
    /// Whether the node runs pods.
    pub has_kubelet: bool,
}

/// Builds the executor's reads that observe one node.
pub trait NodeReads {
    /// Reads which cluster the data directory belongs to.
    fn disk(&self) -> Read;

    /// Reads the position of the last entry in the Raft log.
    fn log_end(&self) -> Read;

    /// Reads the cluster's state as this node sees it.
    fn cluster(&self) -> Read;

    /// Reads which release is installed, if [`crate::Provisioner::check_release`] needs that.
    fn installed_release(&self) -> Option<Read>;

    /// Reads whether a running server's cluster has the token with this password. The result is
    /// the short hash of the cluster's token, or the response to a request that uses the password.
    fn token_check(&self, _password: &Secret) -> Option<Read> {
        None
    }

    /// Waits until the node is ready.
    fn ready(&self, timeout_ms: u64) -> Read;

    /// Returns the endpoint of the store's metrics. `is_lab` is set for a host simulated by
    /// `k3sup-rs lab`, which uses `node_ip` as its loopback address.
    fn metrics(&self, node_ip: &str, is_lab: bool) -> MetricsSource;

    /// Reads the lines of the service's log that may explain a failure.
    fn service_log(&self) -> MeasureRequest;

    /// Reads the age of the newest snapshots, unless [`Self::cluster`] reports it.
    fn snapshots(&self) -> Option<MeasureRequest>;

    /// Returns whether the node can run a kubelet, whose requirements depend on its version.
    fn includes_kubernetes(&self) -> bool;
}
