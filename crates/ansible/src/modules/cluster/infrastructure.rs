//! Tells the objects that nodes may need to join and become Ready from applications.
//!
//! The scheduler never moves a pod, so an application that starts before the other nodes have joined
//! has all its replicas on the first server.

use k3sup_rs_protocol::ManifestSet;
use serde_json::Value as Json;

const SYSTEM_NAMESPACE: &str = "kube-system";

/// Leaves the applications out of `set`.
pub(super) fn retain(set: &mut ManifestSet) {
    let install_once = std::mem::take(&mut set.install_once);
    for (index, manifest) in std::mem::take(&mut set.manifests).into_iter().enumerate() {
        if !is_application(&serde_json::from_str(&manifest.object.0).unwrap_or_default()) {
            set.install_once.extend(install_once.contains(&index).then_some(set.manifests.len()));
            set.manifests.push(manifest);
        }
    }
    set.helm = None;
}

fn is_application(object: &Json) -> bool {
    let text = |pointer| object.pointer(pointer).and_then(Json::as_str);
    let is_on = |pointer| object.pointer(pointer).is_some_and(|it| it == true);
    let namespace = text("/metadata/namespace");
    match text("/kind").unwrap_or_default() {
        "Deployment"
        | "StatefulSet"
        | "ReplicaSet"
        | "ReplicationController"
        | "Job"
        | "CronJob"
        | "Pod" => namespace != Some(SYSTEM_NAMESPACE) && !is_on("/spec/template/spec/hostNetwork"),
        "HelmChart" => {
            text("/spec/targetNamespace").or(namespace) != Some(SYSTEM_NAMESPACE)
                && !is_on("/spec/bootstrap")
        }
        // Without their pods, these would make requests fail.
        "APIService" | "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{ApiBody, Manifest};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_nodes_may_need_is_applied_early() {
        let objects = [
            ("web", "Deployment", "shop", json!({})),
            ("cni", "DaemonSet", "kube-flannel", json!({})),
            ("cloud", "Deployment", "kube-system", json!({})),
            (
                "operator",
                "Deployment",
                "tigera",
                json!({"template": {"spec": {"hostNetwork": true}}}),
            ),
            ("blog", "HelmChart", "kube-system", json!({"targetNamespace": "blog"})),
            (
                "cilium",
                "HelmChart",
                "kube-system",
                json!({"targetNamespace": "cni", "bootstrap": true}),
            ),
        ];
        let manifests = objects.map(|(origin, kind, namespace, spec)| {
            let object = json!({"kind": kind, "metadata": {"namespace": namespace}, "spec": spec});
            Manifest {
                origin: origin.to_owned(),
                object: ApiBody(object.to_string()),
                is_secret: false,
            }
        });
        let mut set =
            ManifestSet { install_once: [0, 5].into(), ..ManifestSet::new(manifests.into()) };
        retain(&mut set);
        let kept: Vec<_> = set.manifests.iter().map(|it| it.origin.as_str()).collect();
        assert_eq!(kept, ["cni", "cloud", "operator", "cilium"]);
        assert_eq!(set.install_once, [3].into());
    }
}
