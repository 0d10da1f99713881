//! Services and their endpoints.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::controllers::InvolvedObject;
use super::{Address, Condition, Labels, Metadata, Object, Pod, condition, has_labels};

/// The condition in which the built-in node says which addresses a Service has, or why it has none.
pub const ADDRESS_CONDITION: &str = "k3sup-rs/LoadBalancer";

/// The reason of that condition if the addresses are those of nodes, or the virtual IP.
pub const SHARED_ADDRESS: &str = "SharedAddress";

pub(crate) type Service = Object<ServiceSpec, ServiceStatus>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServiceSpec {
    #[serde(rename = "type")]
    kind: String,
    pub(crate) selector: Labels,
    #[serde(rename = "clusterIP")]
    pub(crate) cluster_ip: String,
    #[serde(rename = "externalIPs")]
    pub(crate) external_ips: Vec<String>,
    pub(crate) load_balancer_class: Option<String>,
    ip_families: Vec<String>,
    pub(crate) ports: Vec<ServicePort>,
    pub(crate) publish_not_ready_addresses: bool,
    pub(crate) internal_traffic_policy: String,
    pub(crate) external_traffic_policy: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServicePort {
    pub(crate) name: String,
    pub(crate) protocol: String,
    pub(crate) port: u16,
    pub(crate) node_port: Option<u16>,
    pub(crate) target_port: Option<TargetPort>,
}

impl ServicePort {
    /// Returns the address to which this port leads in `pod`.
    pub(crate) fn target(&self, pod: &Pod) -> Option<SocketAddr> {
        let mut declared = pod.spec.containers.iter().flat_map(|it| &it.ports);
        let port = match &self.target_port {
            Some(TargetPort::Name(name)) => declared.find(|it| it.name == *name)?.container_port,
            Some(TargetPort::Number(number)) => *number,
            None => self.port,
        };
        Some(SocketAddr::new(pod.status.pod_ip.parse().ok()?, port))
    }
}

/// The port of a pod.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum TargetPort {
    Number(u16),
    Name(String),
}

/// Writes it as JSON, which is the form in stored records.
impl fmt::Display for TargetPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Name(name) => write!(f, "\"{name}\""),
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServiceStatus {
    load_balancer: LoadBalancerStatus,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LoadBalancerStatus {
    ingress: Vec<Address>,
}

impl Service {
    /// Returns those of `pods` that it selects, or `None` if it has no selector.
    pub(crate) fn pods<'a>(&self, pods: &'a [Pod]) -> Option<Vec<&'a Pod>> {
        (!self.spec.selector.is_empty())
            .then(|| pods.iter().filter(|it| self.selects(it)).collect())
    }

    pub(crate) fn selects(&self, pod: &Pod) -> bool {
        !self.spec.selector.is_empty()
            && pod.metadata.namespace == self.metadata.namespace
            && has_labels(&pod.metadata.labels, &self.spec.selector)
    }

    pub(crate) fn is_load_balancer(&self) -> bool {
        self.spec.kind == "LoadBalancer"
    }

    pub(crate) fn is_external_name(&self) -> bool {
        self.spec.kind == "ExternalName"
    }

    /// Returns whether its ready endpoints are those of its pods that are ready.
    pub(crate) fn follows_readiness(&self) -> bool {
        !self.is_external_name()
            && !self.spec.publish_not_ready_addresses
            && self.metadata.deletion_timestamp.is_none()
    }

    /// Returns whether `address` can be one of its endpoints.
    pub(crate) fn has_family_of(&self, address: IpAddr) -> bool {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        self.spec.ip_families.is_empty() || self.spec.ip_families.iter().any(|it| it == family)
    }

    /// Returns its address for `port`, unless it is headless.
    pub(crate) fn address(&self, port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.spec.cluster_ip.parse().ok()?, port))
    }

    /// Returns whether clients reach it at `address`, which is that of a node.
    pub(crate) fn uses_node_address(&self, address: &str) -> bool {
        self.spec.kind == "NodePort"
            || self.status.load_balancer.ingress.iter().any(|ingress| ingress.ip == address)
    }

    /// Returns why the built-in node gives it no external address.
    pub(crate) fn address_problem(&self) -> Option<&str> {
        let refusal = condition(&self.status.conditions, ADDRESS_CONDITION);
        refusal.filter(|refusal| refusal.status == "False").map(|refusal| refusal.message.as_str())
    }

    /// Returns whether it asks for an external address, and has none.
    pub(crate) fn awaits_load_balancer(&self) -> bool {
        self.is_load_balancer()
            && self.status.load_balancer.ingress.is_empty()
            && self.spec.external_ips.is_empty()
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Endpoints {
    subsets: Vec<EndpointSubset>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EndpointSubset {
    addresses: Vec<Address>,
    ports: Vec<ServicePort>,
}

impl Endpoints {
    /// Returns the ready endpoints, each with its first port.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.subsets.iter().flat_map(|subset| {
            let endpoint = |it: &Address| {
                Some(SocketAddr::new(it.ip.parse().ok()?, subset.ports.first()?.port))
            };
            subset.addresses.iter().filter_map(endpoint)
        })
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EndpointSlice {
    pub(crate) metadata: Metadata,
    /// It is `null` in the slice of a Service without pods.
    endpoints: Option<Vec<Endpoint>>,
    pub(crate) ports: Option<Vec<ServicePort>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Endpoint {
    addresses: Vec<String>,
    conditions: EndpointConditions,
    pub(crate) target_ref: InvolvedObject,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct EndpointConditions {
    ready: Option<bool>,
}

impl EndpointSlice {
    /// Returns the endpoints that get traffic.
    pub(crate) fn ready(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().flatten().filter(|it| it.conditions.ready != Some(false))
    }
}

impl Endpoint {
    /// Returns whether it is a current address of `pod`.
    pub(crate) fn leads_to(&self, pod: &Pod) -> bool {
        let address = self.addresses.first().and_then(|it| it.parse().ok());
        self.target_ref.uid == pod.metadata.uid && pod.addresses().any(|it| Some(it) == address)
    }
}
