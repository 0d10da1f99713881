//! The cluster state as reported by a node. `status`, `nodes` and every safety check are based on
//! it.
//!
//! The node's supervisor serves it as JSON at `/v1-k3sup/status`, where the executor reads it. The
//! two may have different versions: missing fields are treated as unknown, and unknown fields are
//! ignored.

pub use k3sup_rs_core::pki::inspect::CertificateView;
use serde::{Deserialize, Serialize};

use super::snapshots::ServerSnapshotStatus;

/// The member information in a data directory, read without a running node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskView {
    /// The cluster ID in hex.
    pub cluster_id: String,
    /// The member ID in hex.
    pub member_id: String,
    /// Member name (`<node>-<8 hex>`).
    pub member_name: String,
    /// Whether the member was removed from its cluster (K3s's tombstone).
    pub removed: bool,
    /// The SHA-256 of the cluster's CA, as in the token, if the CA is on disk.
    pub ca_hash: Option<String>,
    /// The kind of datastore.
    pub datastore: Datastore,
    /// The restore or reset that created this member.
    #[serde(default)]
    pub restore_id: Option<String>,
    /// The hex IDs of the clusters that this cluster superseded.
    #[serde(default)]
    pub supersedes: Vec<String>,
}

/// The kind of datastore that holds a server's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Datastore {
    /// A member of the replicated store.
    #[default]
    Etcd,
    /// K3s's single-server database, which `cluster-init` migrates into a replicated store.
    Sqlite,
    /// The datastore of K3s before 1.19, which cannot be migrated to etcd.
    Dqlite,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterView {
    /// The cluster ID in hex.
    pub cluster_id: String,
    /// The responding member's ID in hex; empty on an agent.
    pub member_id: String,
    /// The responding node's name.
    pub node_name: String,
    /// Whether the responding node is ready: a voter that sees a leader and has caught up, or an
    /// agent that is registered and can reach a server.
    pub ready: bool,
    /// The reason that the node is not ready.
    pub not_ready_reason: Option<String>,
    /// Current term.
    pub term: u64,
    /// The leader's ID in hex, if a leader is known and a quorum still acknowledges it.
    pub leader_id: Option<String>,
    /// The SHA-256 of the cluster's CA, as in the token.
    pub ca_hash: String,
    /// The members.
    pub members: Vec<MemberView>,
    /// The nodes.
    pub nodes: Vec<NodeView>,
    /// The store's revision.
    pub revision: i64,
    /// This member's certificates.
    pub certificates: Vec<CertificateView>,
    /// Descriptions of the active alarms.
    pub alarms: Vec<String>,
    /// The snapshot status of each server that reported one.
    #[serde(default)]
    pub snapshots: Vec<ServerSnapshotStatus>,
    /// The Kubernetes components of the responding node, if it is a built-in node that runs any.
    pub kubernetes: Option<KubernetesView>,
}

/// The Kubernetes components of one built-in node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KubernetesView {
    /// The version of the components; empty until the node has read it.
    pub version: String,
    /// The first component that is not healthy, and why.
    pub problem: Option<String>,
    /// The network of the pods; empty on an agent.
    pub cluster_cidr: String,
    /// The network of the Services; empty on an agent.
    pub service_cidr: String,
    /// The state of each component. A node of an earlier release reports none.
    pub components: Vec<ComponentView>,
    /// Faults that do not keep the node from running pods, each with advice.
    pub warnings: Vec<String>,
}

impl KubernetesView {
    /// Returns the first component that is not healthy and has crashed repeatedly.
    pub fn crash_loop(&self) -> Option<&ComponentView> {
        self.components.iter().find(|it| it.crashes >= 2 && it.problem.is_some())
    }
}

/// The names that a built-in node puts, with a colon, before its components' log messages.
pub const LOG_COMPONENTS: [&str; 9] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
    "containerd",
    "pod-network",
    "images",
    "addons",
];

/// One Kubernetes component of a built-in node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComponentView {
    /// The component's name, such as `kubelet`.
    pub name: String,
    /// The reason that the component is not healthy.
    pub problem: Option<String>,
    /// The number of exits since the component last stayed healthy. Exits during an outage of the
    /// store or the API server that it needs are not counted.
    pub crashes: u32,
    /// The status and the component's own error message at the last of these exits.
    pub last_error: Option<String>,
}

/// A member of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberView {
    /// The member ID in hex.
    pub id: String,
    /// The member name (`<node>-<8 hex>`); empty until the member has started.
    pub name: String,
    /// Peer URLs.
    pub peer_urls: Vec<String>,
    /// Client URLs.
    pub client_urls: Vec<String>,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Whether the member responds to the node that produced this view, and is not cut off from
    /// the leader.
    pub healthy: bool,
    /// The number of log entries that the member is behind the leader, if known.
    pub lag: Option<u64>,
    /// The size of the member's store in bytes, if known.
    pub db_bytes: Option<u64>,
    /// The version of the member's binary, if known.
    pub version: Option<String>,
    /// etcd's ID of a K3s member in hex, when known. For K3s, `id` holds the member's name.
    pub etcd_id: Option<String>,
}

impl MemberView {
    /// Returns the ID that `etcdctl` knows the member by, if it is known.
    pub fn hex_id(&self) -> Option<&str> {
        let is_hex = self.id.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.etcd_id.as_deref().or(is_hex.then_some(&self.id))
    }
}

/// A node, as `kubectl get nodes` would list it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeView {
    /// Name.
    pub name: String,
    /// `control-plane,etcd`, or empty for an agent.
    pub roles: Vec<String>,
    /// Whether the node sent a heartbeat recently.
    pub ready: bool,
    /// The version of the node's binary.
    pub version: String,
    /// The node's address in the cluster.
    pub internal_ip: String,
    /// The registration time, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The time of the last heartbeat, in seconds since the Unix epoch.
    pub heartbeat_unix_s: u64,
    /// `/etc/os-release`'s pretty name.
    pub os_image: String,
    /// Kernel release.
    pub kernel: String,
    /// Labels.
    pub labels: std::collections::BTreeMap<String, String>,
    /// Taints as `key=value:effect`.
    pub taints: Vec<String>,
}
