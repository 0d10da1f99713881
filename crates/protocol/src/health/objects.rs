//! The Kubernetes objects from which health is judged. Objects are named `namespace/name`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Aspect, WorkloadState};

/// A Node, as Kubernetes reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// The name.
    pub name: String,
    /// The reason that it is not Ready.
    pub problem: Option<String>,
    /// The kubelet's version.
    pub version: String,
    /// Whether it is cordoned.
    pub is_cordoned: bool,
    /// Whether `stop` has set that cordon.
    #[serde(default)]
    pub is_cordoned_by_stop: bool,
    /// The adverse conditions that it has, such as `DiskPressure`.
    pub pressures: Vec<String>,
    /// Its internal address.
    pub address: String,
    /// The network of its pods, if flannel has set it up.
    #[serde(default)]
    pub flannel_network: String,
    /// The time of its registration, if it has a `flannel_network`.
    #[serde(default)]
    pub registered_at: Option<String>,
    /// What a built-in node does about network policies.
    #[serde(default)]
    pub policies: PolicyEnforcement,
}

/// Whether a built-in node enforces network policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PolicyEnforcement {
    /// It is not meant to.
    #[default]
    Off,
    /// It does, or would if there were any.
    Enforced,
    /// It cannot, for this reason.
    Failed(String),
}

impl PolicyEnforcement {
    /// The annotation in which a Node has this as JSON.
    pub const ANNOTATION: &str = "k3sup-rs/network-policies";

    /// The advice for a node that has [failed](Self::Failed).
    pub const REMEDY: &str = "give that host the package nftables and a kernel with nf_tables";
}

/// A summary of the Kubernetes objects that show a cluster's health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterObjects {
    /// The Nodes.
    pub nodes: Vec<NodeState>,
    /// The components whose leader Lease is no longer renewed.
    pub idle_controllers: Vec<String>,
    /// The components that lack the permissions for their work.
    #[serde(default)]
    pub denied_controllers: Vec<String>,
    /// The address of the Service `default/kubernetes`.
    pub api_service: Option<SocketAddr>,
    /// The endpoints of that Service.
    pub api_endpoints: Vec<SocketAddr>,
    /// The cluster's DNS, if its objects were read.
    pub dns: Option<DnsState>,
    /// For each Node, the addresses of a few ready pods in namespaces without network policies.
    pub pod_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The network policies.
    pub network_policies: Vec<String>,
    /// Whether a known implementation of network policies runs as pods.
    pub has_policy_controller: bool,
    /// The applications, if they were read.
    pub workloads: Option<Vec<WorkloadState>>,
    /// The objects that do not work.
    pub faults: Vec<ObjectFault>,
    /// The aspects whose objects could not be read, with the reason.
    pub unread: BTreeMap<Aspect, String>,
    /// The host ports of the ready pods.
    #[serde(default)]
    pub host_ports: Vec<HostPort>,
    /// The Nodes whose kubelets have stopped renewing their Leases.
    #[serde(default)]
    pub silent_nodes: Vec<String>,
    /// For each Node, the pods that have an address from its former network.
    #[serde(default)]
    pub stale_pods: BTreeMap<String, Vec<super::rollouts::StalePod>>,
}

/// A TCP port that a node forwards to one of its pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPort {
    /// The pod, as `namespace/name`.
    pub pod: String,
    /// Its Node.
    pub node: String,
    /// The address on the node.
    pub address: SocketAddr,
    /// The address in the pod.
    pub target: SocketAddr,
}

impl HostPort {
    /// Describes that `node` forwards `address` to `target` in `pod`, which is `namespace/name`.
    pub fn new(pod: String, node: String, address: SocketAddr, target: SocketAddr) -> Self {
        Self { pod, node, address, target }
    }
}

impl ClusterObjects {
    /// Returns the Node called `name`.
    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

/// The objects of the cluster's DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsState {
    /// Whether K3s deploys it.
    pub is_addon: bool,
    /// The address of its Service.
    pub service: Option<SocketAddr>,
    /// The desired replicas of the Deployment `kube-system/coredns`, if that exists.
    pub replicas: Option<u32>,
    /// The pods that its Service selects.
    pub pods: Vec<DnsPod>,
    /// The newest Service that it must know by now, as `name.namespace`, with its address.
    pub newest_service: Option<(String, IpAddr)>,
}

/// A pod of the cluster's DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsPod {
    /// The name in `kube-system`.
    pub name: String,
    /// Its Node; empty until it is scheduled.
    pub node: String,
    /// The address on which it answers queries.
    pub address: Option<SocketAddr>,
    /// The reason that it is not ready.
    pub problem: Option<String>,
}

/// An object that does not work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectFault {
    /// A pod cannot start because of its node.
    PodStart {
        /// The Node.
        node: String,
        /// The pod.
        pod: String,
        /// The part of the node that fails.
        cause: StartFailureCause,
        /// The kubelet's message.
        message: String,
    },
    /// An admission webhook cannot be called, and its failure rejects requests.
    Webhook {
        /// Its configuration, as `resource/name`.
        configuration: String,
        /// Its name.
        name: String,
        /// The reason.
        reason: String,
    },
    /// An aggregated API is unavailable.
    ApiService {
        /// The name of the `APIService`.
        name: String,
        /// The reason.
        reason: String,
        /// Whether it has pods, which may still be starting.
        is_starting: bool,
    },
    /// Nothing provides a volume for this claim.
    Claim(String),
    /// Nothing has given this `LoadBalancer` Service an address.
    LoadBalancer(String),
    /// The built-in node gives a Service no address.
    RefusedAddress {
        /// The Service.
        service: String,
        /// The cause, and the remedy.
        reason: String,
    },
    /// The endpoints of this Service differ from its ready pods.
    Endpoints(String),
    /// A claim lacks the volume that an earlier claim of its name has left.
    ReleasedVolume {
        /// The claim.
        claim: String,
        /// The volume's name.
        volume: String,
    },
    /// A claim that pods use is being deleted.
    DeletedClaim(super::claims::DeletedClaim),
    /// A claim names a volume that is bound to another.
    TakenVolume(super::claims::TakenVolume),
    /// A Service also selects the pods of a workload that does not serve it.
    RefusedShare(super::shares::RefusedShare),
}

/// The part of a node that keeps a pod from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartFailureCause {
    /// The kernel lacks the memory cgroup.
    MemoryCgroup,
    /// A disk is full.
    DiskSpace,
    /// The image of the sandbox is missing.
    PauseImage,
    /// The CNI plugin fails.
    Network,
    /// The container runtime fails.
    Runtime,
    /// All addresses of the node's pod network are reserved.
    Addresses,
    /// The pods' bridge has an address of another network.
    StaleBridge,
    /// A limit on open files, inotify watches or processes is reached.
    KernelLimit,
    /// The host's resolver configuration is missing.
    ResolverFile,
}
