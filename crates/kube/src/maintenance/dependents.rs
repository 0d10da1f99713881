//! Names what depends on a node itself, and so cannot move with its pods.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::observed::ReadError;

use super::planning::Surroundings;
use crate::ClusterObjects;
use crate::node_metadata::owned_labels;
use crate::objects::{Labels, Node, Pod, Service};
use crate::workloads::name_of;
use crate::workloads::placement::selects;

/// Describes the Services that clients reach at an address of the node `name`.
pub(super) async fn services(
    objects: &ClusterObjects<'_>,
    surroundings: &Surroundings,
    name: &str,
) -> Result<Vec<String>, ReadError> {
    let Some(node) = surroundings.node(name) else { return Ok(Vec::new()) };
    let (services, pods) = (objects.services().await?, surroundings.moving_pods(name));
    let external = services.iter().filter_map(|service| describe_service(service, node));
    let local = services.iter().filter_map(|service| describe_local_service(service, node, &pods));
    Ok(external.chain(local).collect())
}

fn describe_service(service: &Service, node: &Node) -> Option<String> {
    let address = service
        .spec
        .external_ips
        .iter()
        .find(|address| node.addresses().any(|own| own == *address))?;
    Some(format!(
        "the Service {} does not answer at {address} without {}; give it another address in `externalIPs`",
        service.metadata.qualified_name(),
        node.metadata.name,
    ))
}

/// Describes a Service that answers on `node` only through the `moving` pods. A load balancer's address that
/// is not the node's own follows them.
fn describe_local_service(service: &Service, node: &Node, moving: &[&Pod]) -> Option<String> {
    let is_local = service.spec.external_traffic_policy == "Local"
        && node.addresses().any(|address| service.uses_node_address(address));
    (is_local && moving.iter().any(|pod| service.selects(pod))).then(|| {
        format!(
            "the Service {} has `externalTrafficPolicy: Local`, so it stops answering at the address of {} when its pods move away",
            service.metadata.qualified_name(),
            node.metadata.name,
        )
    })
}

impl Surroundings {
    /// Returns the ready pods that a drain of `node` may send to another node for good.
    fn moving_pods(&self, node: &str) -> Vec<&Pod> {
        let mut workloads = self.workloads();
        workloads.retain(|it| self.obstacle(node).is_none() && !self.places(node, it).is_empty());
        let moves = |pod: &&Pod| pod.is_ready() && workloads.iter().any(|it| it.owns(pod));
        self.pods.iter().filter(moves).collect()
    }

    /// Describes the ports of `node` that close when their pods move away.
    pub(super) fn moving_host_ports(&self, node: &str) -> BTreeSet<String> {
        let describe = |pod: &Pod| {
            let port = pod.host_port()?;
            Some(format!(
                "{} stops answering on port {port} of {node} when its pod moves away",
                name_of(pod)?
            ))
        };
        self.moving_pods(node).into_iter().filter_map(describe).collect()
    }

    /// Returns the labels of the node `name` without which a workload selects no node, by the workload.
    /// Those from the inventory are left out, because a new node gets them again.
    pub(super) fn needed_labels(&self, name: &str) -> BTreeMap<String, Labels> {
        let own = self.node(name);
        let describe = |pod: &Pod| {
            let mut selected = self.nodes.iter().filter(|it| selects(pod, it));
            let is_confined = selected.all(|it| it.metadata.name == name);
            let labels = selected_labels(pod, own.filter(|it| is_confined && selects(pod, it))?);
            Some((name_of(pod).filter(|_| !labels.is_empty())?.into(), labels))
        };
        self.pods.iter().filter_map(describe).collect()
    }
}

/// Returns the labels that `pod` cannot do without on `node`, apart from the kubelet's and the inventory's.
fn selected_labels(pod: &Pod, node: &Node) -> Labels {
    let (mut reduced, mut needed) = (node.clone(), Labels::new());
    for (key, value) in &node.metadata.labels {
        if key.starts_with("kubernetes.io/") || owned_labels(node).any(|it| it == key) {
            continue;
        }
        reduced.metadata.labels.remove(key);
        if !selects(pod, &reduced) {
            reduced.metadata.labels.insert(key.clone(), value.clone());
            needed.insert(key.clone(), value.clone());
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse, pod};

    fn around(pod: Pod, nodes: Vec<Node>) -> Surroundings {
        Surroundings {
            nodes,
            pods: vec![pod.clone()],
            neighbours: vec![pod],
            ..Surroundings::default()
        }
    }

    #[test]
    fn a_service_depends_only_on_the_node_whose_address_it_has() {
        let service = parse(json!({ "spec": { "externalIPs": ["192.0.2.2"] } }));
        let node = |address| parse(json!({ "status": { "addresses": [{ "address": address }] } }));
        assert!(describe_service(&service, &node("192.0.2.2")).unwrap().contains("at 192.0.2.2"));
        assert_eq!(describe_service(&service, &node("192.0.2.3")), None);
    }

    #[test]
    fn a_local_service_depends_on_the_node_unless_its_address_follows_the_pods() {
        let node = parse(json!({ "status": { "addresses": [{ "address": "192.0.2.2" }] } }));
        let web = pod("web-1", "a", Some("ReplicaSet"));
        for (kind, policy, app, address, expected) in [
            ("NodePort", "Local", "web", "", true),
            ("NodePort", "Cluster", "web", "", false),
            ("NodePort", "Local", "db", "", false),
            ("LoadBalancer", "Local", "web", "192.0.2.2", true),
            ("LoadBalancer", "Local", "web", "192.0.2.200", false),
        ] {
            let service = json!({
                "metadata": { "namespace": "shop" },
                "spec": { "type": kind, "externalTrafficPolicy": policy, "selector": { "app": app } },
                "status": { "loadBalancer": { "ingress": [{ "ip": address }] } },
            });
            let warning = describe_local_service(&parse(service.clone()), &node, &[&web]);
            assert_eq!(warning.is_some(), expected, "{service}");
        }
    }

    #[test]
    fn a_host_port_is_lost_only_if_its_pod_can_move() {
        for (selector, expected) in [(json!({}), 1), (json!({ "kubernetes.io/hostname": "a" }), 0)]
        {
            let mut web = pod("web-1", "a", Some("ReplicaSet"));
            web.spec.containers = parse(json!([{ "ports": [{ "hostPort": 8080 }] }]));
            web.spec.node_selector = parse(selector);
            let all = around(web, vec![node("a"), node("b")]);
            assert_eq!(all.moving_host_ports("a").len(), expected);
        }
    }

    #[test]
    fn a_label_is_needed_only_if_neither_another_node_nor_the_inventory_has_it() {
        let term = json!({ "matchExpressions": [{ "key": "disk", "operator": "Exists" }] });
        let affinity = json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
        let needed = json!({ "StatefulSet shop/db": { "disk": "ssd" } });
        for (spec, labelled, owned, expected) in [
            (json!({ "nodeSelector": { "disk": "ssd" } }), 1, "", needed.clone()),
            (json!({ "affinity": affinity }), 1, "rack", needed),
            (json!({ "affinity": affinity }), 1, "disk,rack", json!({})),
            (json!({ "affinity": affinity }), 2, "", json!({})),
        ] {
            let (mut db, mut nodes) =
                (pod("db-0", "a", Some("StatefulSet")), vec![node("a"), node("b")]);
            db.spec = parse(spec);
            for node in nodes.iter_mut().take(labelled) {
                node.metadata.labels = parse(json!({ "disk": "ssd", "rack": "1" }));
                node.metadata.annotations = parse(json!({ "k3sup-rs/labels": owned }));
            }
            assert_eq!(json!(around(db, nodes).needed_labels("a")), expected, "{owned}");
        }
    }
}
