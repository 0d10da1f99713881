//! The Nodes, and the annotations through which the leader and each node exchange messages.
//!
//! A message states all that its sender wants or knows, so either side can restart at any time.

use std::net::Ipv4Addr;

use k3sup_rs_kube::mirror::{Key, Mirror};
use k3sup_rs_kube::objects::Labels;
use k3sup_rs_kube::{Client, escape};
use k3sup_rs_protocol::ApiError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::managed;

/// The path of the Nodes.
pub const NODES: &str = "/api/v1/nodes";

/// The content of an annotation. The default value is written as no annotation.
pub(crate) trait Message: Serialize + DeserializeOwned + Default + PartialEq + Sync {
    const ANNOTATION: &str;
}

/// What the node's controllers need of a Node. Heartbeats do not change it.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Node {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Metadata {
    labels: Labels,
    annotations: Labels,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Spec {
    unschedulable: bool,
    #[serde(rename = "podCIDR")]
    pod_cidr: String,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Status {
    addresses: Vec<Entry>,
    conditions: Vec<Entry>,
}

/// An address or a condition.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(rename = "type")]
    kind: String,
    #[serde(rename = "address", alias = "status")]
    value: String,
}

impl Node {
    /// Returns the network of its pods, once it has one.
    pub fn pod_network(&self) -> Option<ipnet::Ipv4Net> {
        self.spec.pod_cidr.parse().ok()
    }

    /// Returns its address within the cluster.
    pub fn address(&self) -> Option<Ipv4Addr> {
        let mut internal = self.status.addresses.iter().filter(|entry| entry.kind == "InternalIP");
        internal.find_map(|entry| entry.value.parse().ok())
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|entry| entry.kind == "Ready" && entry.value == "True")
    }

    pub(crate) fn is_cordoned(&self) -> bool {
        self.spec.unschedulable
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.metadata.labels.get(key).map(String::as_str)
    }

    pub(crate) fn message<M: Message>(&self) -> M {
        let text = self.metadata.annotations.get(M::ANNOTATION);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Gives this Node, which is called `name`, the `message`, unless it has it.
    pub(crate) async fn post<M: Message>(
        &self,
        client: &Client,
        name: &str,
        message: &M,
    ) -> Result<(), ApiError> {
        if self.message::<M>() == *message {
            return Ok(());
        }
        let text = (*message != M::default()).then(|| json!(message).to_string());
        let path = managed(&format!("{NODES}/{}", escape(name)));
        client.update(&path, |node| annotate(node, M::ANNOTATION, text.as_deref())).await
    }
}

/// Sets or removes an annotation of any object.
pub(crate) fn annotate(object: &mut serde_json::Value, key: &str, value: Option<&str>) {
    let Some(metadata) = object.get_mut("metadata").and_then(|it| it.as_object_mut()) else {
        return;
    };
    let annotations = metadata.entry("annotations").or_insert_with(|| json!({})).as_object_mut();
    match (annotations, value) {
        (Some(annotations), Some(value)) => drop(annotations.insert(key.to_owned(), value.into())),
        (Some(annotations), None) => drop(annotations.remove(key)),
        (None, _) => {}
    }
}

/// The Node of this host.
pub(crate) struct OwnNode<'a> {
    key: Key,
    client: &'a Client,
    mirror: Mirror<'a, Node>,
}

impl<'a> OwnNode<'a> {
    pub(crate) fn new(client: &'a Client, name: &str) -> Self {
        let path = format!("{NODES}?fieldSelector=metadata.name%3D{}", escape(name));
        Self { key: Key::global(name), client, mirror: Mirror::new(client, &path) }
    }

    pub(crate) fn get(&self) -> Option<&Node> {
        self.mirror.objects()?.get(&self.key)
    }

    pub(crate) async fn changed(&mut self) {
        self.mirror.changed().await;
    }

    /// Posts `message`. Without an API, that waits for the next change, which its return is.
    pub(crate) async fn post<M: Message>(&mut self, message: &M) -> Result<(), ApiError> {
        let node = self.get().filter(|_| self.mirror.error().is_none());
        let Some(node) = node else { return Ok(()) };
        node.post(self.client, &self.key.name, message).await
    }
}
