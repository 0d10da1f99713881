//! Predicts what the loss of each node would interrupt.

use std::collections::BTreeSet;

use k3sup_rs_cluster::checks::workloads::{NodeLoss, WorkloadFacts};
use k3sup_rs_protocol::ApiError;

use crate::controller_probe::is_test_pod;
use crate::objects::{Node, PersistentVolume, Pod, Service};
use crate::{Client, ClusterObjects};

/// The Service of the cluster's DNS, as K3s, kubeadm and the built-in node name it.
pub(crate) const DNS_SERVICE: &str = "kube-system/kube-dns";

/// Returns what depends on each node, and the Services whose pods have their data on their only node.
pub async fn survey_with_data(client: &Client) -> Result<(WorkloadFacts, Vec<String>), ApiError> {
    let objects = ClusterObjects::new(client);
    Ok(analyze(
        objects.nodes().await?,
        objects.pods().await?,
        objects.services().await?,
        objects.volumes().await?,
    ))
}

fn analyze(
    nodes: &[Node],
    pods: &[Pod],
    services: &[Service],
    volumes: &[PersistentVolume],
) -> (WorkloadFacts, Vec<String>) {
    let tied_claims: Vec<(&str, String)> =
        volumes.iter().filter_map(|volume| tied_claim(volume, nodes)).collect();
    let (mut facts, mut stateful) = (WorkloadFacts::default(), Vec::new());
    let mut single_node_services = Vec::new();
    for service in services.iter().filter(|service| !service.spec.selector.is_empty()) {
        let serves = |pod: &&Pod| pod.is_ready() && service.selects(pod);
        let hosts: BTreeSet<&str> =
            pods.iter().filter(serves).map(|pod| pod.spec.node_name.as_str()).collect();
        let name = service.metadata.qualified_name();
        if name == DNS_SERVICE {
            facts.dns_nodes = Some(hosts.into_iter().map(str::to_owned).collect());
        } else if let (Some(node), 1) = (hosts.first(), hosts.len()) {
            if pods.iter().filter(serves).any(|pod| has_local_data(pod, &tied_claims)) {
                stateful.push(name.clone());
            }
            single_node_services.push((*node, name));
        }
    }
    for node in nodes {
        let name = node.metadata.name.as_str();
        let on_node = |pairs: &[(&str, String)]| {
            pairs.iter().filter(|(node, _)| *node == name).map(|(_, it)| it.clone()).collect()
        };
        let is_lost = |pod: &&Pod| {
            pod.spec.node_name == name
                && pod.metadata.controller().is_none()
                && !pod.has_finished()
                && !pod.belongs_to_node()
                && !is_test_pod(pod)
        };
        facts.nodes.push(NodeLoss {
            node: name.to_owned(),
            problem: node.problem().map(str::to_owned),
            services: on_node(&single_node_services),
            claims: on_node(&tied_claims),
            unmanaged_pods: pods
                .iter()
                .filter(is_lost)
                .map(|pod| pod.metadata.qualified_name())
                .collect(),
        });
    }
    (facts, stateful)
}

fn has_local_data(pod: &Pod, tied_claims: &[(&str, String)]) -> bool {
    pod.spec.volumes.iter().any(|volume| {
        let claim =
            format!("{}/{}", pod.metadata.namespace, volume.persistent_volume_claim.claim_name);
        volume.host_path.as_ref().is_some_and(|it| it.data().is_some())
            || tied_claims.iter().any(|(_, tied)| *tied == claim)
    })
}

/// Returns the only node from which a claimed volume can be used, and the claim.
fn tied_claim<'a>(volume: &PersistentVolume, nodes: &'a [Node]) -> Option<(&'a str, String)> {
    let terms = &volume.spec.node_affinity.required.node_selector_terms;
    let mut matching = nodes.iter().filter(|node| terms.iter().any(|term| term.matches_node(node)));
    let node = matching.next().filter(|_| matching.next().is_none())?;
    Some((&node.metadata.name, volume.spec.claim_ref.as_ref()?.qualified_name()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn only_what_depends_on_one_node_is_listed() {
        let service = |app: &str| {
            parse(
                json!({ "metadata": { "name": app, "namespace": "shop" }, "spec": { "selector": { "app": app } } }),
            )
        };
        let volume = |claim: &str, hosts: &[&str]| {
            let term = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": hosts }] });
            parse(json!({ "spec": {
                "claimRef": { "namespace": "shop", "name": claim },
                "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
            } }))
        };
        let replica = |name, node| pod(name, node, Some("ReplicaSet"));
        let mut db = replica("db-1", "b");
        db.spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "local" } }]));
        let pods = [
            db,
            replica("web-1", "a"),
            replica("web-2", "b"),
            replica("api-1", "a"),
            replica("api-2", "a"),
            pod("debug", "b", None),
            pod("k3sup-rs-probe-b", "b", None),
        ];
        let services = [service("web"), service("api"), service("idle"), service("db")];
        let volumes = [volume("local", &["b"]), volume("shared", &["a", "b"])];
        let (facts, stateful) = analyze(&[node("a"), node("b")], &pods, &services, &volumes);
        assert_eq!(stateful, ["shop/db"]);
        let [a, b] = facts.nodes.as_slice() else { panic!("{facts:?}") };
        assert_eq!(
            (a.services.join(","), a.claims.len(), a.unmanaged_pods.len()),
            ("shop/api".to_owned(), 0, 0)
        );
        assert!(
            b.services == ["shop/db"]
                && b.claims == ["shop/local"]
                && b.unmanaged_pods == ["shop/debug"],
            "{b:?}"
        );
    }
}
