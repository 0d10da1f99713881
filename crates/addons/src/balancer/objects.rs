//! The fields of Services and their endpoints that decide their addresses, and the status that records the decision.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use k3sup_rs_kube::objects::{ADDRESS_CONDITION, SHARED_ADDRESS};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::events::now;
use crate::nodes::annotate;
use crate::policy::Protocol;

/// The annotation from which a Service gets its address back if it is restored without its status.
const REMEMBERED: &str = "k3sup-rs/address";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Port {
    pub(super) port: u16,
    #[serde(default)]
    pub(super) protocol: Protocol,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.port, format!("{:?}", self.protocol).to_uppercase())
    }
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub(super) metadata: Metadata,
    pub(super) spec: Spec,
    status: Status,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) uid: String,
    pub(super) creation_timestamp: String,
    annotations: Annotations,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Annotations {
    #[serde(rename = "k3sup-rs/address")]
    remembered: String,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spec {
    #[serde(rename = "type")]
    kind: String,
    load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    pub(super) requested: String,
    #[serde(rename = "externalIPs")]
    pub(super) external_ips: Vec<String>,
    external_traffic_policy: String,
    ports: Vec<ServicePort>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    protocol: Protocol,
    port: u16,
    node_port: Option<u16>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    load_balancer: LoadBalancer,
    conditions: Vec<Condition>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: String,
    ports: BTreeSet<Port>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    reason: String,
    message: String,
}

impl Service {
    /// Returns whether it asks the cluster's default load balancer for an address.
    pub(super) fn wants_address(&self) -> bool {
        self.spec.kind == "LoadBalancer" && self.spec.load_balancer_class.is_none()
    }

    /// Returns whether only the nodes with its pods may take its traffic.
    pub(super) fn is_local(&self) -> bool {
        self.spec.external_traffic_policy == "Local"
    }

    pub(super) fn ports(&self) -> BTreeSet<Port> {
        self.spec.ports.iter().map(|it| Port { port: it.port, protocol: it.protocol }).collect()
    }

    pub(super) fn node_ports(&self) -> impl Iterator<Item = Port> {
        self.spec
            .ports
            .iter()
            .filter_map(|it| Some(Port { port: it.node_port?, protocol: it.protocol }))
    }

    pub(super) fn addresses(&self) -> Vec<Ipv4Addr> {
        self.ingress().iter().filter_map(|ingress| ingress.ip.parse().ok()).collect()
    }

    pub(super) fn remembered_address(&self) -> Option<Ipv4Addr> {
        self.metadata.annotations.remembered.parse().ok()
    }

    /// Returns whether it has been given all its ports, at some address.
    pub(super) fn is_settled(&self) -> bool {
        self.ingress().first().is_some_and(|ingress| ingress.ports.is_superset(&self.ports()))
    }

    /// Returns whether something else has given it an address. The message of the condition lists this add-on's.
    pub(super) fn has_foreign_address(&self) -> bool {
        !self.ingress().is_empty()
            && self.condition().is_none_or(|condition| condition.message != list(&self.addresses()))
    }

    fn ingress(&self) -> &[Ingress] {
        &self.status.load_balancer.ingress
    }

    fn condition(&self) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.kind == ADDRESS_CONDITION)
    }
}

fn list(addresses: &[Ipv4Addr]) -> String {
    Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ")
}

/// The decision about a Service.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It has these ports at the addresses of nodes, or at the virtual IP.
    Shared(Vec<Ipv4Addr>, BTreeSet<Port>),
    /// It has these ports at an address of the pool.
    Own(Ipv4Addr, BTreeSet<Port>),
    Refused(String),
    /// It is none of this add-on's business.
    Withdrawn,
}

impl Outcome {
    /// Returns the reason and the message of the condition.
    pub(super) fn condition(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Shared(addresses, _) => Some((SHARED_ADDRESS, list(addresses))),
            Self::Own(address, _) => Some(("OwnAddress", address.to_string())),
            Self::Refused(reason) => Some(("NoAddress", reason.clone())),
            Self::Withdrawn => None,
        }
    }

    fn ingress(&self) -> Vec<Ingress> {
        let (addresses, ports) = match self {
            Self::Shared(addresses, ports) => (addresses.as_slice(), ports),
            Self::Own(address, ports) => (std::slice::from_ref(address), ports),
            Self::Refused(_) | Self::Withdrawn => return Vec::new(),
        };
        addresses.iter().map(|it| Ingress { ip: it.to_string(), ports: ports.clone() }).collect()
    }

    pub(super) fn is_recorded_in(&self, service: &Service) -> bool {
        let recorded = service.condition().map(|it| (it.reason.as_str(), it.message.clone()));
        recorded == self.condition()
            && (*self == Self::Withdrawn || service.ingress() == self.ingress())
            && !matches!(self, Self::Own(address, _) if service.remembered_address() != Some(*address))
    }

    /// Edits the current `object`, which another load balancer may have served meanwhile.
    pub(super) fn write_to(&self, object: &mut Json) {
        let service = Service::deserialize(&*object).unwrap_or_default();
        if self.is_recorded_in(&service) {
            return;
        }
        if let Self::Own(address, _) = self {
            annotate(object, REMEMBERED, Some(&address.to_string()));
        }
        let mut conditions = k3sup_rs_kube::json::items(object, "/status/conditions").to_vec();
        conditions.retain(|condition| condition["type"] != ADDRESS_CONDITION);
        let Some(status) = object.get_mut("status").and_then(Json::as_object_mut) else { return };
        let is_left_alone =
            service.has_foreign_address() && matches!(self, Self::Shared(..) | Self::Withdrawn);
        if !is_left_alone {
            let ingress =
                self.ingress().into_iter().map(|it| json!({ "ip": it.ip, "ports": it.ports }));
            let ingress = Vec::from_iter(ingress);
            conditions.extend(self.condition().map(|(reason, message)| {
                json!({
                    "type": ADDRESS_CONDITION,
                    "status": if ingress.is_empty() { "False" } else { "True" },
                    "reason": reason,
                    "message": message,
                    "lastTransitionTime": now(),
                })
            }));
            status.insert("loadBalancer".to_owned(), json!({ "ingress": ingress }));
        }
        status.insert("conditions".to_owned(), conditions.into());
    }
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct EndpointSlice {
    metadata: SliceMetadata,
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct SliceMetadata {
    labels: SliceLabels,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct SliceLabels {
    #[serde(rename = "kubernetes.io/service-name")]
    service: String,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Endpoint {
    node_name: String,
    conditions: EndpointConditions,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct EndpointConditions {
    ready: Option<bool>,
}

impl EndpointSlice {
    pub(super) fn service(&self) -> &str {
        &self.metadata.labels.service
    }

    /// Returns the nodes with a ready pod.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &str> {
        let ready = self.endpoints.iter().flatten().filter(|it| it.conditions.ready != Some(false));
        ready.map(|endpoint| endpoint.node_name.as_str())
    }
}
