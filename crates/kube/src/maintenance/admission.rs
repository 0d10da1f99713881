//! Asks the API server whether it would admit the pods that replace evicted ones.
//!
//! Running pods outlive a dead webhook, a stricter Pod Security level, or a deleted service account or key.
//! Such a fault only becomes an outage when a drain evicts them.

use std::time::{Duration, Instant};

use futures::future::join_all;
use k3sup_rs_cluster::protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use super::recovery::Workload;
use crate::client::POLL_INTERVAL;
use crate::json::{items, text};
use crate::{Client, escape};

/// The time that a webhook gets to come back, for example after the drain of another node.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

/// Describes those of `workloads` that could not create a pod now.
pub(super) async fn rejections(client: &Client, workloads: &[Workload]) -> Vec<String> {
    describe(client, workloads, is_lasting).await
}

/// Like [`rejections`], without the webhooks that are down and may come back.
pub(super) async fn prohibitions(client: &Client, workloads: &[Workload]) -> Vec<String> {
    describe(client, workloads, |error| error.is("Forbidden") && is_lasting(error)).await
}

async fn describe(
    client: &Client,
    workloads: &[Workload],
    counts: fn(&ApiError) -> bool,
) -> Vec<String> {
    let rejections = workloads.iter().map(|it| rejection(client, it, counts));
    join_all(rejections).await.into_iter().flatten().collect()
}

/// Fails if one of `workloads` remains unable to create a pod.
pub(super) async fn require(client: &Client, workloads: &[Workload]) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY_TIME;
    loop {
        let rejections = rejections(client, workloads).await;
        if rejections.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(rejections.join("; "));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn rejection(
    client: &Client,
    workload: &Workload,
    counts: fn(&ApiError) -> bool,
) -> Option<String> {
    let (controller, namespace) = (workload.controller(), escape(&workload.namespace));
    // An operator's template need not be the pod that it creates.
    let resource = match (controller.api_version.as_str(), controller.kind.as_str()) {
        ("apps/v1", "ReplicaSet") => "replicasets",
        ("apps/v1", "StatefulSet") => "statefulsets",
        _ => return None,
    };
    let path =
        format!("/apis/apps/v1/namespaces/{namespace}/{resource}/{}", escape(&controller.name));
    let pod = new_pod(&client.get(&path).await.ok()?)?;
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let reason = match client.write(ApiVerb::Create, &path, &pod).await.err().filter(counts) {
        Some(error) => error.message,
        None => super::references::missing(client, &workload.namespace, pod.get("spec")?).await?,
    };
    Some(format!("{} could not replace an evicted pod: {reason}", workload.name))
}

/// Returns the pod that `controller` would create, unless it wants none.
fn new_pod(controller: &Json) -> Option<Json> {
    if controller.pointer("/spec/replicas") == Some(&json!(0)) {
        return None;
    }
    let template = controller.pointer("/spec/template")?;
    let claims = items(controller, "/spec/volumeClaimTemplates").iter().map(|claim| {
        let name = text(claim, "/metadata/name");
        json!({ "name": name, "persistentVolumeClaim": { "claimName": name } })
    });
    let volumes = items(template, "/spec/volumes").iter().cloned().chain(claims).collect();
    let mut spec = template.get("spec")?.as_object()?.clone();
    spec.insert("volumes".to_owned(), volumes);
    let name = text(controller, "/metadata/name");
    let owner = json!({
        "apiVersion": "apps/v1",
        "kind": text(controller, "/kind"),
        "name": name,
        "uid": text(controller, "/metadata/uid"),
        "controller": true,
    });
    let metadata = json!({
        "generateName": format!("{name}-"),
        "labels": template.pointer("/metadata/labels"),
        "annotations": template.pointer("/metadata/annotations"),
        "ownerReferences": [owner],
    });
    Some(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
}

/// Returns whether the controller would get the same error after the eviction. The evicted pod
/// frees its quota, and a policy may treat the controller differently from this client.
fn is_lasting(error: &ApiError) -> bool {
    let has = |part: &str| error.message.contains(part);
    let may_differ = ["exceeded quota", "denied the request", "denied request", "cannot create"];
    has("failed calling webhook") || (error.is("Forbidden") && !may_differ.into_iter().any(has))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_of_a_stateful_set_has_its_claims() {
        let set = |replicas| {
            let template = json!({ "spec": { "volumes": [{ "name": "own" }] } });
            let claims = json!([{ "metadata": { "name": "data" } }]);
            json!({ "spec": { "replicas": replicas, "template": template, "volumeClaimTemplates": claims } })
        };
        let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
        assert_eq!(new_pod(&set(1)).unwrap()["spec"]["volumes"], json!([{ "name": "own" }, claim]));
        assert_eq!(new_pod(&set(0)), None);
    }

    #[test]
    fn only_an_error_that_outlasts_the_eviction_counts() {
        for (reason, message, expected) in [
            ("InternalError", r#"failed calling webhook "a": no endpoints available"#, true),
            ("Forbidden", r#"violates PodSecurity "restricted:latest""#, true),
            ("Forbidden", r#"serviceaccount "web" not found"#, true),
            ("Forbidden", "exceeded quota: pods, requested: pods=1", false),
            ("Forbidden", r#"admission webhook "a" denied the request: no"#, false),
            ("InternalError", "etcdserver: leader changed", false),
        ] {
            let error = ApiError { reason: Some(reason.to_owned()), message: message.to_owned() };
            assert_eq!(is_lasting(&error), expected, "{message}");
        }
    }
}
