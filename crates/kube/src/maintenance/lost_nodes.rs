//! Moves pods off the nodes that the operator has declared lost, which Kubernetes does only after five minutes.

use k3sup_rs_protocol::ApiError;

use super::planning::pods_on;
use crate::Client;
use crate::client::retry;
use crate::cluster_objects::NODES;
use crate::objects::{HostPath, Node, Pod, PodVolume, Taint};
use crate::workloads::placement::tolerates;

/// Deletes the stateless pods of the Nodes that have one of `names_and_addresses`, and returns their names.
///
/// Returns `None`, and deletes nothing, while such a Node has pods and still counts as ready: it may be
/// alive, and the scheduler could put the replacements on it.
pub async fn vacate_lost_nodes(
    client: &Client,
    names_and_addresses: &[String],
) -> Result<Option<Vec<String>>, ApiError> {
    let mut pods = Vec::new();
    for node in retry(|| client.list::<Node>(NODES)).await? {
        let name = &node.metadata.name;
        if names_and_addresses.iter().any(|it| it == name || node.internal_ip() == Some(it)) {
            let on_node = retry(|| pods_on(client, name, "")).await?;
            if node.problem().is_none() && !on_node.is_empty() {
                return Ok(None);
            }
            pods.extend(on_node.into_iter().filter(is_movable));
        }
    }
    for path in pods.iter().map(Pod::path) {
        retry(|| client.delete(&path)).await?;
    }
    Ok(Some(pods.iter().map(|pod| pod.metadata.qualified_name()).collect()))
}

/// Returns whether Kubernetes would replace `pod` elsewhere in the end, and it leaves no files behind.
fn is_movable(pod: &Pod) -> bool {
    let has_files = |volume: &PodVolume| {
        !volume.persistent_volume_claim.claim_name.is_empty()
            || volume.host_path.as_ref().and_then(HostPath::data).is_some()
            || volume.empty_dir.is_some()
            || volume.ephemeral.is_some()
    };
    let unreachable = Taint {
        key: "node.kubernetes.io/unreachable".to_owned(),
        effect: "NoExecute".to_owned(),
        ..Taint::default()
    };
    pod.metadata.controller().is_some_and(|owner| owner.kind == "ReplicaSet")
        && !pod.spec.volumes.iter().any(has_files)
        && !pod.spec.tolerations.iter().any(|it| tolerates(it, &unreachable))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_replica_without_files_that_kubernetes_would_evict_is_moved() {
        let unreachable = "node.kubernetes.io/unreachable";
        for (kind, spec, expected) in [
            ("ReplicaSet", json!({ "volumes": [{ "configMap": {} }] }), true),
            (
                "ReplicaSet",
                json!({ "tolerations": [{ "key": unreachable, "tolerationSeconds": 300 }] }),
                true,
            ),
            ("ReplicaSet", json!({ "tolerations": [{ "operator": "Exists" }] }), false),
            (
                "ReplicaSet",
                json!({ "volumes": [{ "persistentVolumeClaim": { "claimName": "a" } }] }),
                false,
            ),
            ("ReplicaSet", json!({ "volumes": [{ "hostPath": { "path": "/srv" } }] }), false),
            ("ReplicaSet", json!({ "volumes": [{ "emptyDir": {} }] }), false),
            ("StatefulSet", json!({}), false),
        ] {
            let metadata = json!({ "ownerReferences": [{ "kind": kind, "controller": true }] });
            let pod =
                serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
            assert_eq!(is_movable(&pod), expected, "{kind} {spec}");
        }
    }
}
