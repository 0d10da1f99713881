//! Checks that `CoreDNS` would start with the user's additions to its Corefile, which it imports from an optional
//! `ConfigMap`. K3s calls that `coredns-custom`.
//!
//! A running `CoreDNS` keeps its configuration if it cannot load a new one, so a mistake shows only in its next pod. The
//! probe is a copy of that pod without its labels, so it gets no queries. A probe that is not admitted shows no problem.

use std::time::{Duration, Instant};

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;
use serde_json::{Map, Value as Json, json};

use crate::client::retry;
use crate::discovery::{object_path, pods_path};
use crate::json::{items, text};
use crate::objects::{Pod, Unread};
use crate::workloads::name_of;
use crate::{Client, pod_probe};

const NAMESPACE: &str = "kube-system";

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";

/// The time after which a probe that has not ended counts as working.
const START_TIME: Duration = Duration::from_secs(30);

/// The fields of the pod on which its start depends.
const FIELDS: [&str; 5] =
    ["containers", "dnsPolicy", "securityContext", "serviceAccountName", "volumes"];

/// Returns whether `pod` is a ready pod of `CoreDNS`.
pub(crate) fn serves_dns(pod: &Pod) -> bool {
    pod.is_ready() && name_of(pod).is_some_and(|it| it.is("Deployment", NAMESPACE, "coredns"))
}

/// Returns its Deployment, which is null if there is none.
async fn deployment(client: &Client) -> Result<Json, ApiError> {
    Ok(retry(|| client.find(DEPLOYMENT)).await?.unwrap_or_default())
}

/// Describes why the successor of `pod` would not start with the current additions.
pub(crate) async fn obstacle(client: &Client, pod: &Pod) -> Result<Option<Problem>, ApiError> {
    let deployment = deployment(client).await?;
    let Some(name) = additions(&deployment) else { return Ok(None) };
    let path = object_path("v1", "ConfigMap", NAMESPACE, name);
    if retry(|| client.find::<Unread>(&path)).await?.is_none() {
        return Ok(None);
    }
    Ok(failure(client, pod, &deployment, None).await?.map(|error| {
        Problem::new(
            format!("the next pod of Deployment {NAMESPACE}/coredns would not start ({error})"),
            format!("correct the cause, which is probably in the ConfigMap {NAMESPACE}/{name}"),
        )
    }))
}

/// Returns the error of `CoreDNS` if `object` changes the `live` additions to ones with which it would not start.
pub(crate) async fn rejection(
    client: &Client,
    live: &Json,
    object: &Json,
) -> Result<Option<String>, ApiError> {
    let is_candidate = text(object, "/kind") == "ConfigMap"
        && text(object, "/metadata/namespace") == NAMESPACE
        && live.get("data") != object.get("data");
    let files = object.get("data").and_then(Json::as_object).filter(|_| is_candidate);
    let Some(files) = files else { return Ok(None) };
    let deployment = deployment(client).await?;
    if additions(&deployment) != Some(text(object, "/metadata/name")) {
        return Ok(None);
    }
    match client.list(&pods_path(NAMESPACE)).await?.into_iter().find(serves_dns) {
        Some(pod) => failure(client, &pod, &deployment, Some(files)).await,
        None => Ok(None),
    }
}

/// Returns whether `CoreDNS` runs without the `ConfigMap` called `name`.
pub(crate) async fn ignores(client: &Client, name: &str) -> Result<bool, ApiError> {
    Ok(client.find(DEPLOYMENT).await?.is_some_and(|deployment: Json| {
        let mut volumes = items(&deployment, "/spec/template/spec/volumes").iter();
        volumes.all(|volume| text(volume, "/configMap/name") != name)
    }))
}

fn is_optional(volume: &Json) -> bool {
    volume.pointer("/configMap/optional") == Some(&Json::Bool(true))
}

/// Returns the name of the `ConfigMap` with the additions.
fn additions(deployment: &Json) -> Option<&str> {
    let mut volumes = items(deployment, "/spec/template/spec/volumes").iter();
    volumes.find(|it| is_optional(it)).map(|it| text(it, "/configMap/name"))
}

/// Returns the error in the `log` of `CoreDNS`. Its notes go to another stream, so they may follow the error.
fn error_in(log: &str) -> &str {
    let is_note =
        |line: &str| ["[INFO]", "[WARNING]", "maxprocs:"].iter().any(|it| line.starts_with(it));
    log.lines().rfind(|line| !is_note(line)).unwrap_or("no output")
}

/// Returns the error of the probe beside `pod`, if it fails.
async fn failure(
    client: &Client,
    pod: &Pod,
    deployment: &Json,
    files: Option<&Map<String, Json>>,
) -> Result<Option<String>, ApiError> {
    let Some(probe) = manifest(&pod.spec.node_name, deployment, files) else { return Ok(None) };
    let started_at = Instant::now();
    let judge = |pod: &Pod| match pod.failure().filter(|it| it.reason == "Error") {
        Some(exit) => Some(Some(error_in(&exit.message).to_owned())),
        None => (pod.is_ready() || pod.has_finished() || started_at.elapsed() >= START_TIME)
            .then_some(None),
    };
    Ok(pod_probe::observe(client, NAMESPACE, &probe, judge).await?.flatten())
}

/// Returns the probe. It gets the `files` that replace the additions from its own annotations, so it needs no other object.
fn manifest(node: &str, deployment: &Json, files: Option<&Map<String, Json>>) -> Option<Json> {
    let mut probe = pod_probe::manifest("k3sup-rs-probe-coredns", node, START_TIME);
    let spec = probe.get_mut("spec")?.as_object_mut()?;
    spec.remove("automountServiceAccountToken");
    for field in FIELDS {
        let value = deployment.pointer("/spec/template/spec")?.get(field);
        spec.insert(field.to_owned(), value.cloned().unwrap_or_default());
    }
    let container = probe.pointer_mut("/spec/containers/0")?.as_object_mut()?;
    container.insert("terminationMessagePolicy".to_owned(), json!("FallbackToLogsOnError"));
    let Some(files) = files else { return Some(probe) };
    let (mut annotations, mut items) = (Map::new(), Vec::new());
    for (index, (name, content)) in files.iter().enumerate() {
        let key = format!("k3sup-rs/file-{index}");
        let field = format!("metadata.annotations['{key}']");
        items.push(json!({ "path": name, "fieldRef": { "fieldPath": field } }));
        annotations.insert(key, content.clone());
    }
    let volumes = probe.pointer_mut("/spec/volumes")?.as_array_mut()?;
    let volume = volumes.iter_mut().find(|it| is_optional(it))?;
    *volume = json!({ "name": text(volume, "/name"), "downwardAPI": { "items": items } });
    let metadata = probe.get_mut("metadata")?.as_object_mut()?;
    metadata.insert("annotations".to_owned(), annotations.into());
    Some(probe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_does_not_hide_the_error() {
        assert_eq!(
            error_in("plugin/hosts: used twice\n[WARNING] No files\n"),
            "plugin/hosts: used twice"
        );
    }

    #[test]
    fn the_probe_gets_no_queries_and_has_the_new_files_in_place_of_the_additions() {
        let main = json!({ "name": "main", "configMap": { "name": "coredns" } });
        let custom = json!({ "name": "custom", "configMap": { "name": "more", "optional": true } });
        let deployment = json!({ "spec": { "template": {
            "metadata": { "labels": { "k8s-app": "kube-dns" } },
            "spec": { "containers": [{}], "volumes": [main, custom] },
        } } });
        assert_eq!(additions(&deployment), Some("more"));
        let files = json!({ "nas.override": "log" });
        let probe = manifest("a", &deployment, files.as_object()).unwrap();
        assert!(probe["metadata"]["labels"]["k8s-app"].is_null());
        assert_eq!(probe["metadata"]["annotations"], json!({ "k3sup-rs/file-0": "log" }));
        let field = json!({ "fieldPath": "metadata.annotations['k3sup-rs/file-0']" });
        let items = json!([{ "path": "nas.override", "fieldRef": field }]);
        let replaced = json!({ "name": "custom", "downwardAPI": { "items": items } });
        assert_eq!(probe["spec"]["volumes"], json!([main, replaced]));
    }
}
