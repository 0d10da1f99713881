//! Lets the nodes read what their add-ons need.

use k3sup_rs_kube::Client;
use k3sup_rs_protocol::ApiError;
use serde_json::json;

use crate::apply;

const NAME: &str = "k3sup-rs:addons";

const GROUP: &str = "rbac.authorization.k8s.io";

/// Creates or corrects the role of the nodes. A policy may select any pod, so they read all.
pub async fn grant(client: &Client) -> Result<(), ApiError> {
    let (version, metadata) = (format!("{GROUP}/v1"), json!({ "name": NAME }));
    let follow = ["list", "watch"];
    let rules = json!([
        { "apiGroups": [""], "resources": ["namespaces", "pods"], "verbs": follow },
        { "apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": follow },
        { "apiGroups": [""], "resources": ["persistentvolumes"], "verbs": ["get"] },
    ]);
    let role = json!({ "apiVersion": version, "kind": "ClusterRole", "metadata": metadata, "rules": rules });
    let binding = json!({
        "apiVersion": version,
        "kind": "ClusterRoleBinding",
        "metadata": metadata,
        "roleRef": { "apiGroup": GROUP, "kind": "ClusterRole", "name": NAME },
        "subjects": [{ "apiGroup": GROUP, "kind": "Group", "name": "system:nodes" }],
    });
    apply(client, &format!("/apis/{version}/clusterroles"), &role).await?;
    apply(client, &format!("/apis/{version}/clusterrolebindings"), &binding).await
}
