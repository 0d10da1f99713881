//! Assigns the replacements of the pods that a stop has deleted to the nodes of their predecessors.
//!
//! The scheduler would place them in another order, and so might give one pod the only room that another can use, or a
//! node that lacks its image.

use std::collections::BTreeMap;

use futures::future::join_all;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::json;

use super::Record;
use crate::health::heartbeats::{Silence, silent_nodes};
use crate::objects::{Node, PersistentVolume, Pod};
use crate::workloads::placement::{fits_without_cordon, volumes_of};
use crate::{Client, ClusterObjects};

const BINDINGS_AT_ONCE: usize = 16;

/// Counts the `pods` that run on `node`, by the UID of their controller.
pub(super) fn count_pods(pods: &[Pod], node: &Node) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let local = pods.iter().filter(|pod| pod.is_live() && pod.spec.node_name == node.metadata.name);
    for owner in local.filter_map(|pod| pod.metadata.controller()) {
        *counts.entry(owner.uid.clone()).or_default() += 1;
    }
    counts
}

/// Returns whether `pod` needs more of a scheduler than a node: a new volume, a device, or that of another vendor.
fn needs_the_scheduler(pod: &Pod, volumes: &[PersistentVolume]) -> bool {
    let claims =
        pod.spec.volumes.iter().filter(|it| !it.persistent_volume_claim.claim_name.is_empty());
    volumes_of(pod, volumes).count() < claims.count()
        || pod.spec.volumes.iter().any(|it| it.ephemeral.is_some())
        || !pod.spec.resource_claims.is_empty()
        || !["", "default-scheduler"].contains(&pod.spec.scheduler_name.as_str())
}

/// Returns the `nodes` whose kubelets are not `late`. They may still be becoming Ready, so Kubernetes' own taints are left out.
fn running(nodes: &[Node], late: &[String]) -> Vec<Node> {
    let mut nodes = nodes.to_vec();
    nodes.retain(|node| !late.contains(&node.metadata.name));
    for node in &mut nodes {
        node.spec.taints.retain(|taint| !taint.key.starts_with("node.kubernetes.io/"));
    }
    nodes
}

/// Returns the unscheduled `pods` that take the vacant places on the `nodes` that a stop has cordoned. Several servers
/// that do this at once come to the same result.
fn assign<'a>(
    nodes: &'a [Node],
    pods: &'a [Pod],
    volumes: &[PersistentVolume],
) -> Vec<(&'a Pod, &'a Node)> {
    let is_waiting = |pod: &&Pod| {
        pod.is_live() && pod.spec.node_name.is_empty() && !needs_the_scheduler(pod, volumes)
    };
    let mut waiting: Vec<&Pod> = pods.iter().filter(is_waiting).collect();
    let mut assignments = Vec::new();
    for node in nodes {
        let Some(record) = Record::of(node).filter(|it| it.is_stopped && it.cordoned) else {
            continue;
        };
        let mut counts = count_pods(pods, node);
        waiting.retain(|pod| {
            let Some(owner) = pod.metadata.controller() else { return false };
            let count = counts.entry(owner.uid.clone()).or_default();
            let is_vacant = record.pods.get(&owner.uid).is_some_and(|before| *before > *count);
            let is_assigned = is_vacant && fits_without_cordon(pod, node, volumes);
            if is_assigned {
                *count += 1;
                assignments.push((*pod, node));
            }
            !is_assigned
        });
    }
    assignments
}

/// Binds the replacements, which must precede the end of the cordons. The scheduler places the others.
pub(super) async fn return_pods(client: &Client, nodes: &[Node]) -> Result<(), ApiError> {
    let (objects, late) = (ClusterObjects::new(client), silent_nodes(client, Silence::Late).await?);
    let (pods, volumes) = futures::try_join!(objects.pods(), objects.volumes())?;
    for batch in assign(&running(nodes, &late), pods, volumes).chunks(BINDINGS_AT_ONCE) {
        // Another server may have bound the pod already.
        drop(join_all(batch.iter().map(|(pod, node)| bind(client, pod, node))).await);
    }
    Ok(())
}

async fn bind(client: &Client, pod: &Pod, node: &Node) -> Result<(), ApiError> {
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": { "name": pod.metadata.name, "uid": pod.metadata.uid },
        "target": { "kind": "Node", "name": node.metadata.name },
    });
    client.write(ApiVerb::Create, &format!("{}/binding", pod.path()), &binding).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn each_node_gets_back_as_many_pods_of_a_controller_as_it_had() {
        let stored = include_str!("fixtures/stop.json").trim_end();
        let mut nodes = ["a", "b", "late"].map(node);
        nodes[1].spec.taints =
            parse(json!([{ "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" }]));
        for node in &mut nodes {
            node.metadata
                .annotations
                .insert(super::super::ANNOTATION.to_owned(), stored.to_owned());
        }
        assert_eq!(json!(Record::of(&nodes[0])).to_string(), stored);
        let mut pods = ["web-1", "web-2", "web-3", "web-4", "web-5", "web-6", "new-1"]
            .map(|name| pod(name, "", Some("ReplicaSet")));
        "a".clone_into(&mut pods[0].spec.node_name);
        pods[1].spec.volumes = parse(json!([{ "ephemeral": {} }]));
        pods[2].spec.node_selector = parse(json!({ "kubernetes.io/hostname": "b" }));
        let nodes = running(&nodes, &["late".to_owned()]);
        let assignments = assign(&nodes, &pods, &[]).into_iter();
        let names =
            assignments.map(|(pod, node)| format!("{} {}", pod.metadata.name, node.metadata.name));
        assert_eq!(names.collect::<Vec<_>>(), ["web-4 a", "web-3 b", "web-5 b"]);
    }
}
