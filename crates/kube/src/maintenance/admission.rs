//! Asks the API server whether it would admit the pods that replace evicted ones.
//!
//! Running pods outlive a dead webhook, a stricter Pod Security level, or a deleted service account or key.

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

/// The API server's words for a webhook that does not respond. It has no reason code for that.
const DEAD_WEBHOOK: &str = "failed calling webhook";

/// Describes those of `workloads` that could not create a pod now.
pub(super) async fn rejections(client: &Client, workloads: &[Workload]) -> Vec<String> {
    let rejections = workloads.iter().map(|it| rejection(client, it));
    join_all(rejections).await.into_iter().flatten().collect()
}

/// Like [`rejections`], for those that remain unable to.
pub(super) async fn lasting_rejections(client: &Client, workloads: &[Workload]) -> Vec<String> {
    let deadline = Instant::now() + RECOVERY_TIME;
    loop {
        let rejections = rejections(client, workloads).await;
        let may_recover = rejections.iter().all(|it| it.contains(DEAD_WEBHOOK));
        if rejections.is_empty() || !may_recover || Instant::now() >= deadline {
            return rejections;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn rejection(client: &Client, workload: &Workload) -> Option<String> {
    let pod = new_pod(&client.get(&workload.template_path()?).await.ok()?)?;
    let path = format!("/api/v1/namespaces/{}/pods?dryRun=All", escape(&workload.namespace));
    let reason = match client.write(ApiVerb::Create, &path, &pod).await.err().filter(is_lasting) {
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
    has(DEAD_WEBHOOK) || (error.is("Forbidden") && !may_differ.into_iter().any(has))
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
