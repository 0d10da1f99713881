//! Finds the directories of nodes that the manifests use, whose pods may not have started yet.

use std::collections::BTreeSet;

use k3sup_rs_kube::json::items;
use k3sup_rs_kube::manifests::pod_spec;
use k3sup_rs_protocol::Manifest;
use serde_json::Value as Json;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// A directory of a `PersistentVolume` or of a pod's volume.
pub(super) struct HostPath {
    path: String,
    /// The nodes that its object names. Without any, it may be on all.
    nodes: Vec<Json>,
}

/// Returns the directories that `manifests` use.
pub(super) fn of(manifests: &[Manifest]) -> Vec<HostPath> {
    let texts = manifests.iter().map(|it| it.object.0.as_str());
    let texts = texts.filter(|it| it.contains("hostPath") || it.contains("PersistentVolume\""));
    texts.filter_map(|it| serde_json::from_str(it).ok()).flat_map(|it| of_object(&it)).collect()
}

fn of_object(object: &Json) -> Vec<HostPath> {
    let Some(spec) = pod_spec(object).or(object.get("spec")) else { return Vec::new() };
    let terms = items(spec, "/nodeAffinity/required/nodeSelectorTerms");
    let conditions = terms.iter().flat_map(|it| items(it, "/matchExpressions"));
    let is_list_of_names = |it: &&Json| {
        it.get("key").is_some_and(|key| key == HOSTNAME)
            && it.get("operator").is_some_and(|it| it == "In")
    };
    let named = conditions.filter(is_list_of_names).flat_map(|it| items(it, "/values"));
    let selected = spec.get("nodeSelector").and_then(|it| it.get(HOSTNAME));
    let nodes: Vec<Json> = named.chain(selected).chain(spec.get("nodeName")).cloned().collect();
    let volumes = items(spec, "/volumes").iter().chain([spec]);
    let paths = volumes
        .filter_map(|it| it.pointer("/hostPath/path").or(it.pointer("/local/path"))?.as_str());
    paths.map(|path| HostPath { path: path.to_owned(), nodes: nodes.clone() }).collect()
}

/// Returns the `paths` that may be on `node`.
pub(super) fn on<'a>(paths: &'a [HostPath], node: &str) -> BTreeSet<&'a str> {
    let applies = |it: &&HostPath| it.nodes.is_empty() || it.nodes.iter().any(|name| name == node);
    paths.iter().filter(applies).map(|it| it.path.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_is_on_the_nodes_that_its_object_allows() {
        let term =
            json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": "In", "values": ["a"] }] });
        let affinity = json!({ "required": { "nodeSelectorTerms": [term] } });
        let pod = json!({ "nodeSelector": { HOSTNAME: "b" }, "volumes": [{ "hostPath": { "path": "/media" } }] });
        let objects = [
            json!({ "spec": { "local": { "path": "/db" }, "nodeAffinity": affinity } }),
            json!({ "spec": { "hostPath": { "path": "/any" } } }),
            json!({ "spec": { "template": { "spec": pod } } }),
        ];
        let paths: Vec<HostPath> = objects.iter().flat_map(of_object).collect();
        assert_eq!(on(&paths, "a"), ["/any", "/db"].into());
        assert_eq!(on(&paths, "b"), ["/any", "/media"].into());
    }
}
