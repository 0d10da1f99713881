//! The observations from which health is judged. Objects are named `namespace/name`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Aspect, HealthProbe, HealthProbeResult, HealthScope, WorkloadState};
use crate::layout::Distribution;
use crate::protocol::ApiError;
use crate::split_brain::best_view;
use crate::view::ClusterView;

/// All observations of a cluster's health.
#[derive(Clone, Debug, Default)]
pub struct HealthFacts {
    /// The extent of the observation.
    pub scope: HealthScope,
    /// The parts that the cluster is configured to have.
    pub settings: HealthSettings,
    /// The servers and agents, in the inventory's order.
    pub hosts: Vec<HostHealthFacts>,
    /// The Kubernetes objects, if they were read.
    pub objects: Option<ClusterObjects>,
    /// The reason that a ready API server did not return the objects.
    pub objects_error: Option<String>,
    /// Whether a node connects to the Services of applications. A closed port takes seconds.
    pub tests_services: bool,
}

impl HealthFacts {
    pub(super) fn store(&self) -> Option<&ClusterView> {
        best_view(self.hosts.iter().filter(|it| it.is_server).filter_map(|it| it.view.as_ref()))
    }

    /// Returns the hosts whose Node is Ready, and whose service is not known to be down.
    pub(super) fn working_hosts(&self) -> impl Iterator<Item = &HostHealthFacts> {
        self.hosts.iter().filter(|host| self.is_working(host))
    }

    pub(super) fn is_working(&self, host: &HostHealthFacts) -> bool {
        let node = self.objects.as_ref().and_then(|objects| objects.node(&host.node_name));
        !host.is_down() && node.is_some_and(|node| node.problem.is_none())
    }

    /// Returns the host of the Node called `node`.
    pub(super) fn host_of(&self, node: &str) -> Option<&HostHealthFacts> {
        self.hosts.iter().find(|host| host.node_name == node)
    }

    /// Returns whether network policies have an effect.
    pub(super) fn enforces_policies(&self) -> bool {
        self.settings.enforces_policies
            || self.settings.has_custom_network
            || self.objects.as_ref().is_some_and(|objects| objects.has_policy_controller)
    }
}

/// The settings that decide what a healthy cluster has.
#[derive(Clone, Debug, Default)]
pub struct HealthSettings {
    /// The distribution.
    pub distribution: Distribution,
    /// The DNS domain of the Services.
    pub domain: String,
    /// Whether `up` applies the manifests of the cluster's DNS.
    pub applies_dns: bool,
    /// Whether the user provides the pod network.
    pub has_custom_network: bool,
    /// The UDP port through which the distribution tunnels the traffic of pods.
    pub overlay_port: Option<u16>,
    /// Whether the distribution enforces network policies itself.
    pub enforces_policies: bool,
    /// Whether a controller runs without leader election, and so leaves its Lease alone.
    pub skips_leader_election: bool,
}

/// The observations of one server or agent.
#[derive(Clone, Debug, Default)]
pub struct HostHealthFacts {
    /// The name in the inventory.
    pub name: String,
    /// The name of its Node.
    pub node_name: String,
    /// Whether it is a server.
    pub is_server: bool,
    /// Whether it is a lab host, which has no network of its own.
    pub is_lab: bool,
    /// Whether it is known to run a kubelet.
    pub has_kubelet: bool,
    /// Whether kube-proxy is disabled on it.
    pub lacks_kube_proxy: bool,
    /// The outcome of contacting it; `None` if that was not tried.
    pub contact: Option<Result<(), String>>,
    /// The cluster as its node sees it, if that responds.
    pub view: Option<ClusterView>,
    /// The readiness of its own API server, if it should have one.
    pub api_server: Option<Result<(), ApiError>>,
    /// The results of [`HealthFacts::probes`].
    pub probes: BTreeMap<HealthProbe, HealthProbeResult>,
}

impl HostHealthFacts {
    /// Returns whether the host's own API server is ready.
    pub fn serves_api(&self) -> bool {
        match &self.api_server {
            // The API server responds, but does not offer its readiness to this client.
            Some(Err(error)) => error.is("NotFound") || error.is("Forbidden"),
            other => other.is_some(),
        }
    }

    /// Returns whether the host, its service or one of its components is known to be down.
    pub(super) fn is_down(&self) -> bool {
        match (&self.contact, &self.view) {
            (None, _) => false,
            (Some(Ok(())), Some(view)) => {
                view.kubernetes.as_ref().is_some_and(|it| it.problem.is_some())
            }
            _ => true,
        }
    }
}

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
    pub(super) pod: String,
    pub(super) node: String,
    pub(super) address: SocketAddr,
    pub(super) target: SocketAddr,
}

impl HostPort {
    /// Describes that `node` forwards `address` to `target` in `pod`, which is `namespace/name`.
    pub fn new(pod: String, node: String, address: SocketAddr, target: SocketAddr) -> Self {
        Self { pod, node, address, target }
    }
}

impl ClusterObjects {
    pub(super) fn node(&self, name: &str) -> Option<&NodeState> {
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
