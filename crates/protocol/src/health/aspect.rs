//! The parts of a cluster's health.

use serde::{Deserialize, Serialize};

/// A part of a cluster's health. Each depends on those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Aspect {
    /// The control node reaches the host.
    Reach,
    /// The store accepts writes.
    Store,
    /// The node's service responds and is ready.
    Service,
    /// The programs that a built-in node supervises are healthy.
    Components,
    /// The server's own API server is ready.
    ApiServer,
    /// A controller manager and a scheduler are active.
    Controllers,
    /// The Node exists, is Ready and accepts pods.
    Node,
    /// The API servers reach the kubelet.
    Kubelet,
    /// Nothing on the node keeps pods from starting.
    Pods,
    /// The node reaches the address of a Service.
    ServiceRules,
    /// Traffic passes between the node's pods and other nodes.
    PodNetwork,
    /// The cluster's DNS resolves Services.
    Dns,
    /// Admission webhooks and aggregated APIs respond.
    Extensions,
    /// Something provides volumes for the claims.
    Claims,
    /// Something provides addresses for `LoadBalancer` Services.
    LoadBalancers,
    /// Something enforces network policies.
    NetworkPolicies,
    /// The cluster's DNS resolves the outside names that its host resolves.
    UpstreamDns,
    /// Each workload has a ready pod.
    Workloads,
    /// The node forwards the host ports of its pods.
    HostPorts,
    /// The endpoints of each Service are its ready pods.
    Endpoints,
}

impl Aspect {
    /// Returns the name, as printed.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Reach => "reach",
            Self::Store => "store",
            Self::Service => "service",
            Self::Components => "components",
            Self::ApiServer => "api-server",
            Self::Controllers => "controllers",
            Self::Node => "node",
            Self::Kubelet => "kubelet",
            Self::Pods => "pods",
            Self::ServiceRules => "service-rules",
            Self::PodNetwork => "pod-network",
            Self::Dns => "dns",
            Self::Extensions => "extensions",
            Self::Claims => "claims",
            Self::LoadBalancers => "load-balancers",
            Self::NetworkPolicies => "network-policies",
            Self::UpstreamDns => "upstream-dns",
            Self::Workloads => "workloads",
            Self::HostPorts => "host-ports",
            Self::Endpoints => "endpoints",
        }
    }
}
