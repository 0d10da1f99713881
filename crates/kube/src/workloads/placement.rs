//! Predicts which pods must leave their nodes after a change of labels and taints.

use std::collections::BTreeSet;

use k3sup_rs_protocol::health::DeletedClaim;
use k3sup_rs_protocol::{ApiError, NodeEffect, NodeMetadata};
use serde::Deserialize as _;
use serde_json::Value as Json;

use super::{deleted_claims, name_of};
use crate::cluster_objects::NODES;
use crate::objects::{Controller, Node, PersistentVolume, Pod, Taint, Toleration, has_labels};
use crate::{Client, ClusterObjects, node_metadata};

/// Returns the effect on each node whose labels or taints differ from those `desired`.
pub(crate) async fn effects(
    client: &Client,
    desired: &[NodeMetadata],
) -> Result<Vec<NodeEffect>, ApiError> {
    let objects = ClusterObjects::new(client);
    let nodes: Vec<Json> = client.list(NODES).await?;
    let (pods, controllers, volumes, claims) = futures::try_join!(
        objects.pods(),
        objects.controllers(),
        objects.volumes(),
        objects.deleted_claims()
    )?;
    let mut pods = pods.to_vec();
    restore_affinities(&mut pods, controllers);
    Ok(predict(&nodes, desired, &pods, volumes, &claims))
}

/// Gives the pods of daemons the affinity of their templates. Their own names only their node.
fn restore_affinities(pods: &mut [Pod], controllers: &[(&str, Controller)]) {
    for pod in pods.iter_mut().filter(|pod| pod.belongs_to_node()) {
        let owner = pod.metadata.controller().map(|it| it.uid.as_str());
        let daemon = controllers.iter().find(|(_, set)| Some(set.metadata.uid.as_str()) == owner);
        pod.spec.affinity =
            daemon.map_or_default(|(_, set)| set.spec.template.spec.affinity.clone());
    }
}

fn predict(
    nodes: &[Json],
    desired: &[NodeMetadata],
    pods: &[Pod],
    volumes: &[PersistentVolume],
    claims: &[DeletedClaim],
) -> Vec<NodeEffect> {
    let parse = |node: &Json| Node::deserialize(node).unwrap_or_default();
    let edited: Vec<Node> =
        nodes.iter().map(|it| parse(&node_metadata::edited(it, desired))).collect();
    let mut effects = Vec::new();
    for (old, new) in nodes.iter().map(parse).zip(&edited) {
        if (&old.metadata.labels, &old.spec.taints) == (&new.metadata.labels, &new.spec.taints) {
            continue;
        }
        let mut effect =
            NodeEffect { previous: node_metadata::reverting(&old, new), ..NodeEffect::default() };
        let local =
            pods.iter().filter(|it| it.spec.node_name == old.metadata.name && it.is_ready());
        // A kubelet checks the selectors of its pods again when it starts.
        let unselected = local.clone().filter(|pod| {
            selects(pod, &old)
                && !selects(pod, new)
                && !edited.iter().any(|node| fits(pod, node, volumes))
        });
        effect.unselected.extend(unselected.filter_map(name_of).map(String::from));
        let irreplaceable = local.clone().filter(|pod| {
            fits(pod, &old, volumes)
                && stays(pod, new)
                && selects(pod, new)
                && !edited.iter().any(|node| fits(pod, node, volumes))
        });
        effect.irreplaceable.extend(irreplaceable.filter_map(name_of).map(String::from));
        for pod in local.filter(|pod| stays(pod, &old) && !stays(pod, new)) {
            let has_place = edited.iter().any(|node| fits(pod, node, volumes))
                && deleted_claims::used_by(claims, pod).is_none();
            match name_of(pod) {
                Some(name) if !has_place => effect.stranded.extend([name.into()]),
                Some(name) if !pod.belongs_to_node() => effect.evicted.extend([name.into()]),
                None if pod.metadata.controller().is_none() => {
                    effect.stranded.insert(pod.metadata.identity("Pod").into());
                }
                _ => {}
            }
        }
        effects.push(effect);
    }
    effects
}

/// Returns whether `toleration` matches `taint`, without a time limit.
pub(crate) fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    (toleration.effect.is_empty() || toleration.effect == taint.effect)
        && (toleration.key.is_empty() || toleration.key == taint.key)
        && (toleration.operator == "Exists" || toleration.value == taint.value)
        && (taint.effect != "NoExecute" || toleration.seconds.is_none())
}

/// Returns whether a taint that an operator has set keeps new pods like `pod` away from `node`.
/// Kubernetes removes its own taints by itself.
pub(crate) fn is_repelled(pod: &Pod, node: &Node) -> bool {
    node.spec.taints.iter().any(|taint| {
        taint.effect == "NoSchedule"
            && !taint.key.starts_with("node.kubernetes.io/")
            && !pod.spec.tolerations.iter().any(|it| tolerates(it, taint))
    })
}

fn tolerates_all(pod: &Pod, node: &Node, effect: &str) -> bool {
    let mut taints = node.spec.taints.iter().filter(|taint| taint.effect == effect);
    taints.all(|taint| pod.spec.tolerations.iter().any(|it| tolerates(it, taint)))
}

/// Returns whether the selector and the required affinity of `pod` admit `node`.
pub(crate) fn selects(pod: &Pod, node: &Node) -> bool {
    has_labels(&node.metadata.labels, &pod.spec.node_selector)
        && pod.spec.affinity.node_affinity.required.admits(node)
}

/// Returns whether `pod` keeps running on `node`. Only a daemon's selector applies after its start.
fn stays(pod: &Pod, node: &Node) -> bool {
    tolerates_all(pod, node, "NoExecute") && (!pod.belongs_to_node() || selects(pod, node))
}

/// Returns whether `node` may take a copy of `pod` once it is not cordoned.
pub(crate) fn fits_without_cordon(pod: &Pod, node: &Node, volumes: &[PersistentVolume]) -> bool {
    let mut node = node.clone();
    node.spec.taints.retain(|taint| taint.key != "node.kubernetes.io/unschedulable");
    fits(pod, &node, volumes)
}

/// Returns those of `volumes` that are bound to the claims of `pod`.
pub(crate) fn volumes_of<'a>(
    pod: &Pod,
    volumes: &'a [PersistentVolume],
) -> impl Iterator<Item = &'a PersistentVolume> + use<'a> {
    let claims = pod.spec.volumes.iter().map(|it| &it.persistent_volume_claim.claim_name);
    let claims: BTreeSet<String> =
        claims.map(|it| format!("{}/{it}", pod.metadata.namespace)).collect();
    volumes.iter().filter(move |volume| {
        volume.spec.claim_ref.as_ref().is_some_and(|claim| claims.contains(&claim.qualified_name()))
    })
}

/// Returns the paths on its node at which `pod` may have data, directly or through one of `volumes`.
pub(crate) fn host_paths<'a>(pod: &'a Pod, volumes: &'a [PersistentVolume]) -> Vec<&'a str> {
    let direct = pod.spec.volumes.iter().map(|it| &it.host_path);
    let claimed = volumes_of(pod, volumes).map(|it| &it.spec.host_path);
    direct.chain(claimed).filter_map(|it| it.as_ref()?.data()).collect()
}

/// Returns another node that fits `pod`, and a path at which the pod has data on its own node.
pub(crate) fn other_place_for_data<'a>(
    pod: &'a Pod,
    nodes: &'a [Node],
    volumes: &'a [PersistentVolume],
) -> Option<(&'a str, &'a str)> {
    let path = host_paths(pod, volumes).into_iter().next()?;
    let mut others = nodes.iter().filter(|node| node.metadata.name != pod.spec.node_name);
    Some((&others.find(|node| fits_without_cordon(pod, node, volumes))?.metadata.name, path))
}

/// Returns whether `node` may take a copy of `pod`, if it has room.
fn fits(pod: &Pod, node: &Node, volumes: &[PersistentVolume]) -> bool {
    stays(pod, node)
        && selects(pod, node)
        && (pod.belongs_to_node() || tolerates_all(pod, node, "NoSchedule"))
        && volumes_of(pod, volumes).all(|volume| volume.spec.node_affinity.required.admits(node))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn a_label_that_a_pod_selects_must_remain_on_some_node() {
        let nodes = [("a", "ssd"), ("b", "hdd")].map(|(name, disk)| {
            json!({ "metadata": { "name": name, "labels": { "disk": disk } }, "spec": {} })
        });
        let mut pods = [pod("db-1", "a", Some("Set"))];
        pods[0].spec.node_selector = parse(json!({ "disk": "ssd" }));
        for (other, expected) in [("hdd", 1), ("ssd", 0)] {
            let desired = [("a", "nvme"), ("b", other)].map(|(name, disk)| {
                parse(json!({ "name": name, "labels": { "disk": disk }, "taints": [] }))
            });
            assert_eq!(predict(&nodes, &desired, &pods, &[], &[])[0].unselected.len(), expected);
        }
    }

    #[test]
    fn a_daemon_needs_a_node_that_its_template_admits() {
        let nodes = ["a", "b"].map(|name| json!({ "metadata": { "name": name }, "spec": {} }));
        let term = json!({ "matchExpressions": [{ "key": "quiet", "operator": "DoesNotExist" }] });
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } });
        let template = json!({ "spec": { "affinity": { "nodeAffinity": required } } });
        let mut pods = [pod("log-1", "a", Some("DaemonSet"))];
        restore_affinities(
            &mut pods,
            &[(
                "DaemonSet",
                parse(json!({ "metadata": { "uid": "log" }, "spec": { "template": template } })),
            )],
        );
        let desired = ["a", "b"]
            .map(|name| parse(json!({ "name": name, "labels": { "quiet": "1" }, "taints": [] })));
        assert!(predict(&nodes, &desired[..1], &pods, &[], &[])[0].stranded.is_empty());
        assert!(
            predict(&nodes, &desired, &pods, &[], &[])[0].stranded.contains("DaemonSet shop/log")
        );
    }

    #[test]
    fn an_evicted_pod_needs_a_node_that_it_tolerates_and_that_has_its_volumes() {
        let nodes = ["a", "b"].map(|name| json!({ "metadata": { "name": name }, "spec": {} }));
        let mut pods = ["web-1", "db-1", "dns-1"].map(|name| pod(name, "a", Some("Set")));
        pods[1].spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "db" } }]));
        pods[2].spec.tolerations = parse(json!([{ "key": "x", "operator": "Exists" }]));
        let term = json!({ "matchFields": [{ "operator": "In", "values": ["a"] }] });
        let volumes = [parse(json!({ "spec": {
            "claimRef": { "namespace": "shop", "name": "db" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
        } }))];
        for (taints, expected) in [
            (["x=1:NoSchedule", "x=1:NoSchedule"], json!([[], []])),
            (["x=1:NoExecute", "x:PreferNoSchedule"], json!([["Set shop/web"], ["Set shop/db"]])),
            (["x=1:NoExecute", "x:NoSchedule"], json!([[], ["Set shop/db", "Set shop/web"]])),
        ] {
            let desired = [("a", taints[0]), ("b", taints[1])].map(|(name, taint)| {
                parse(json!({ "name": name, "labels": {}, "taints": [taint] }))
            });
            let effect = &predict(&nodes, &desired, &pods, &volumes, &[])[0];
            assert_eq!(json!([effect.evicted, effect.stranded]), expected, "{taints:?}");
            assert_eq!(effect.irreplaceable.contains("Set shop/db"), effect.stranded.is_empty());
            assert!(effect.previous.taints.is_empty());
        }
    }
}
