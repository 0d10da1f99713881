//! Finds the workloads that serve a webhook without which their own pods are not admitted. Once the last
//! ready pod of such a workload is evicted, no pod that the webhook covers is created again.

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;

use crate::objects::{Labels, Object, Pod, Service, Unread, Webhook};
use crate::workloads::name_of;
use crate::{ClusterObjects, escape};

/// A webhook that must respond, with its Service and the labels of that one's namespace.
pub(super) struct ServedWebhook {
    webhook: Webhook,
    service: Service,
    namespace: Labels,
}

/// Reads those that one of `pods` may serve.
pub(super) async fn read(
    objects: &ClusterObjects<'_>,
    pods: &[&Pod],
) -> Result<Vec<ServedWebhook>, ApiError> {
    let mut served = Vec::new();
    if pods.is_empty() {
        return Ok(served);
    }
    for (_, webhook) in objects.webhooks().await? {
        let Some(name) = &webhook.client_config.service else { continue };
        if webhook.is_fail_closed()
            && pods.iter().any(|pod| pod.metadata.namespace == name.namespace)
        {
            let path = format!("/api/v1/namespaces/{}", escape(&name.namespace));
            let namespace: Object<Unread, Unread> = objects.client.get(&path).await?;
            let service =
                objects.client.find(&format!("{path}/services/{}", escape(&name.name))).await?;
            let (webhook, namespace) = (webhook.clone(), namespace.metadata.labels);
            served.extend(service.map(|service| ServedWebhook { webhook, service, namespace }));
        }
    }
    Ok(served)
}

/// Describes `pod`, the last one of its workload, if only it could admit its own replacement.
pub(super) fn deadlock(served: &ServedWebhook, pod: &Pod) -> Option<Problem> {
    let ServedWebhook { webhook, service, namespace } = served;
    let workload =
        name_of(pod).filter(|_| service.selects(pod) && webhook.covers_creation(pod, namespace))?;
    let (webhook, namespace) = (&webhook.name, &pod.metadata.namespace);
    Some(Problem::new(
        format!(
            "{workload} could not replace its only pod, because that pod serves the webhook {webhook} which has to admit the replacement"
        ),
        format!(
            "add a replica to {workload}, or exclude the namespace {namespace} in the `namespaceSelector` of {webhook}"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn only_a_webhook_that_covers_its_own_pod_is_a_deadlock() {
        let rule = |resource, operation| json!([{ "apiGroups": [""], "resources": [resource], "operations": [operation] }]);
        let others = json!({ "matchLabels": { "policy": "on" } });
        for (webhook, app, expected) in [
            (json!({ "rules": rule("pods", "CREATE") }), "policy", true),
            (json!({ "rules": rule("*", "*") }), "policy", true),
            (json!({ "rules": rule("pods", "CREATE") }), "web", false),
            (json!({ "rules": rule("pods", "DELETE") }), "policy", false),
            (json!({ "rules": rule("secrets", "CREATE") }), "policy", false),
            (
                json!({ "rules": rule("pods", "CREATE"), "namespaceSelector": others }),
                "policy",
                false,
            ),
            (json!({ "rules": rule("pods", "CREATE"), "objectSelector": others }), "policy", false),
            (json!({ "rules": rule("pods", "CREATE"), "matchConditions": [{}] }), "policy", false),
        ] {
            let spec = json!({ "selector": { "app": app } });
            let service = parse(json!({ "metadata": { "namespace": "shop" }, "spec": spec }));
            let own = pod("policy-1", "a", Some("ReplicaSet"));
            let found = deadlock(
                &ServedWebhook {
                    webhook: parse(webhook.clone()),
                    service,
                    namespace: Labels::new(),
                },
                &own,
            );
            assert_eq!(found.is_some(), expected, "{webhook} {app}");
        }
    }
}
