//! Finds the workloads that serve a webhook without which their own pods are not admitted. Once the last
//! ready pod of such a workload is evicted, no pod that the webhook covers is created again.

use k3sup_rs_cluster::protocol::{ApiError, DrainObstacle};

use crate::health::extensions::webhooks;
use crate::objects::{Labels, Object, Pod, Service, Unread, Webhook};
use crate::workloads::name_of;
use crate::{Client, escape};

/// Describes those of the `last_pods` of workloads that only they themselves could admit again.
pub(super) async fn deadlocks(
    client: &Client,
    last_pods: &[&Pod],
) -> Result<Vec<DrainObstacle>, ApiError> {
    let mut deadlocks = Vec::new();
    if last_pods.is_empty() {
        return Ok(deadlocks);
    }
    for (_, webhook) in webhooks(client).await? {
        let Some(service) = &webhook.client_config.service else { continue };
        let mut pods = last_pods.to_vec();
        pods.retain(|it| it.metadata.namespace == service.namespace);
        if pods.is_empty() || !webhook.is_fail_closed() {
            continue;
        }
        let path = format!("/api/v1/namespaces/{}", escape(&service.namespace));
        let namespace: Object<Unread, Unread> = client.get(&path).await?;
        let service = client.find(&format!("{path}/services/{}", escape(&service.name))).await?;
        let (service, labels) = (service.unwrap_or_default(), &namespace.metadata.labels);
        deadlocks.extend(pods.iter().filter_map(|pod| describe(&webhook, &service, labels, pod)));
    }
    Ok(deadlocks)
}

fn describe(
    webhook: &Webhook,
    service: &Service,
    namespace: &Labels,
    pod: &Pod,
) -> Option<DrainObstacle> {
    let workload =
        name_of(pod).filter(|_| service.selects(pod) && webhook.covers_creation(pod, namespace))?;
    let (webhook, namespace) = (&webhook.name, &pod.metadata.namespace);
    Some(DrainObstacle::new(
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
            let found = describe(&parse(webhook.clone()), &service, &Labels::new(), &own);
            assert_eq!(found.is_some(), expected, "{webhook} {app}");
        }
    }
}
