//! Finds admission webhooks and aggregated APIs that do not respond.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_protocol::health::ObjectFault;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use super::named;
use crate::client::is_outage;
use crate::objects::{ApiService, Pod, Service, Webhook, age};
use crate::{Client, ClusterObjects};

/// The timeout of a dry run, which exceeds a webhook's default timeout of ten seconds.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(12);

/// The time that a new pod gets to pull its image and become ready.
const START_TIME: Duration = Duration::from_secs(300);

/// Returns the fail-closed webhooks that have no pod, or that fail in a dry run.
pub(super) async fn dead_webhooks(
    objects: &ClusterObjects<'_>,
    services: &[Service],
    pods: &[Pod],
) -> Result<Vec<ObjectFault>, ApiError> {
    let closed = objects.webhooks().await?.iter().filter(|(_, webhook)| webhook.is_fail_closed());
    let webhooks: Vec<_> = closed
        .map(|(configuration, webhook)| {
            (configuration.clone(), webhook.name.clone(), missing_backend(webhook, services, pods))
        })
        .collect();
    let needs_call = webhooks.iter().any(|(.., reason)| reason.is_none());
    let errors = if needs_call { dry_runs(objects.client).await } else { Vec::new() };
    let mut faults = Vec::new();
    for (configuration, name, reason) in webhooks {
        // The API server names the webhook only in the text of its error.
        let prefix = format!("failed calling webhook \"{name}\": ");
        let failure =
            errors.iter().find_map(|it| Some(it.message.split_once(&prefix)?.1.to_owned()));
        if let Some(reason) = reason.or(failure) {
            faults.push(ObjectFault::Webhook { configuration, name, reason });
        }
    }
    match errors.into_iter().find(is_outage) {
        Some(error) if faults.is_empty() => Err(error),
        _ => Ok(faults),
    }
}

fn missing_backend(webhook: &Webhook, services: &[Service], pods: &[Pod]) -> Option<String> {
    let name = webhook.client_config.service.as_ref()?.qualified_name();
    let Some(service) = named(services, &name) else {
        return Some(format!("its Service {name} does not exist"));
    };
    let is_served = service.pods(pods)?.into_iter().any(Pod::is_ready);
    (!is_served).then(|| format!("its Service {name} has no ready pod"))
}

/// Has the API server admit common objects without storing them, and returns its errors.
async fn dry_runs(client: &Client) -> Vec<ApiError> {
    let labels = json!({ "app": "k3sup-rs-probe" });
    let metadata = json!({ "generateName": "k3sup-rs-probe-", "labels": labels });
    let spec = json!({ "containers": [{ "name": "probe", "image": "probe.invalid/none:0" }] });
    let pod = json!({ "metadata": metadata, "spec": spec });
    let deployment = json!({ "selector": { "matchLabels": labels }, "template": pod });
    let requests = [
        dry_run(client, "api/v1", "configmaps", json!({ "metadata": metadata })),
        dry_run(client, "api/v1", "secrets", json!({ "metadata": metadata })),
        dry_run(client, "api/v1", "pods", pod),
        dry_run(
            client,
            "apis/apps/v1",
            "deployments",
            json!({ "metadata": metadata, "spec": deployment }),
        ),
    ];
    join_all(requests).await.into_iter().flatten().collect()
}

async fn dry_run(client: &Client, api: &str, resource: &str, object: Json) -> Option<ApiError> {
    let path = format!("/{api}/namespaces/default/{resource}?dryRun=All");
    match tokio::time::timeout(DRY_RUN_TIMEOUT, client.write(ApiVerb::Create, &path, &object)).await
    {
        Ok(result) => result.err(),
        Err(_) => Some(ApiError::other(format!("the admission webhooks for {resource} timed out"))),
    }
}

pub(super) async fn unavailable_apis(
    objects: &ClusterObjects<'_>,
    services: &[Service],
    pods: &[Pod],
) -> Result<Vec<ObjectFault>, ApiError> {
    let apis = objects.api_services().await?;
    Ok(apis.iter().filter_map(|api| unavailable_api(api, services, pods)).collect())
}

fn unavailable_api(api: &ApiService, services: &[Service], pods: &[Pod]) -> Option<ObjectFault> {
    let condition = api.failure()?;
    let service = named(services, &api.spec.service.as_ref()?.qualified_name());
    let has_pods = service.and_then(|it| it.pods(pods)).is_some_and(|it| !it.is_empty());
    Some(ObjectFault::ApiService {
        name: api.metadata.name.clone(),
        reason: condition.message.clone(),
        is_starting: has_pods && age(condition.last_transition_time.as_deref()) < START_TIME,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn a_webhook_needs_its_service_and_a_ready_pod() {
        let name = json!({ "namespace": "shop", "name": "hook" });
        let webhook = parse(json!({ "clientConfig": { "service": name } }));
        let services =
            [parse(json!({ "metadata": name, "spec": { "selector": { "app": "hook" } } }))];
        let reason = |services, name| missing_backend(&webhook, services, &[pod(name, "a", None)]);
        assert_eq!(reason(&services, "hook-1"), None);
        assert_eq!(reason(&services, "web-1").unwrap(), "its Service shop/hook has no ready pod");
        assert_eq!(reason(&[], "hook-1").unwrap(), "its Service shop/hook does not exist");
        let without_selector = [parse(json!({ "metadata": name }))];
        assert_eq!(missing_backend(&webhook, &without_selector, &[]), None);
    }
}
