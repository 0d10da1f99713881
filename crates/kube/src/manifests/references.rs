//! Finds the pods that need an object to start their containers again.

use std::collections::BTreeSet;

use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use super::{Desired, text, uid};
use crate::discovery::{ObjectName, collection_path};
use crate::health::list;
use crate::{Client, escape};

/// The kinds that create pods later, each with its API.
const WORKLOAD_KINDS: [(&str, &str); 4] = [
    ("CronJob", "batch/v1"),
    ("DaemonSet", "apps/v1"),
    ("Deployment", "apps/v1"),
    ("StatefulSet", "apps/v1"),
];

/// A workload of the cluster, as it will be after the run.
pub(super) struct NextWorkload {
    /// Its kind and name, as in `Deployment web`.
    pub(super) name: String,
    pub(super) object: Json,
}

/// Returns the workloads of `namespace` whose UIDs are not among the `leaving`. For those among the `desired`
/// objects, the manifest counts.
pub(super) async fn next_workloads(
    client: &Client,
    namespace: &str,
    leaving: &BTreeSet<String>,
    desired: &[Desired<'_>],
) -> Result<Vec<NextWorkload>, ApiError> {
    let mut workloads = Vec::new();
    for (kind, api) in WORKLOAD_KINDS {
        let mut all: Vec<Json> = list(client, &collection_path(api, kind, namespace)).await?;
        all.retain(|live| !leaving.contains(&uid(live)));
        for live in all {
            let name = text(&live, "/metadata/name");
            let qualified = format!("{kind} {namespace}/{name}");
            // A manifest without a pod only adds fields to the object.
            let manifest = desired.iter().find(|it| {
                it.left_alone.is_none()
                    && it.name.qualified() == qualified
                    && pod_spec(&it.object).is_some()
            });
            let name = format!("{kind} {name}");
            workloads
                .push(NextWorkload { name, object: manifest.map_or(live, |it| it.object.clone()) });
        }
    }
    Ok(workloads)
}

/// Returns the specification of the pods that `workload` creates.
pub fn pod_spec(workload: &Json) -> Option<&Json> {
    let spec = workload.pointer("/spec/jobTemplate").unwrap_or(workload);
    spec.pointer("/spec/template/spec")
}

/// Returns a pod that refers to `object`, unless it has ended or its UID is among the `leaving`.
pub(super) async fn pod_that_needs(
    client: &Client,
    object: &ObjectName,
    leaving: &BTreeSet<String>,
) -> Result<Option<String>, ApiError> {
    if fields_for(&object.kind).is_empty() || !object.group().is_empty() {
        return Ok(None);
    }
    let path = format!("/api/v1/namespaces/{}/pods", escape(&object.namespace));
    let pods: Vec<Json> = client.list(&path).await?;
    let pod = pods.iter().find(|pod| {
        !leaving.contains(&uid(pod))
            && pod.pointer("/metadata/deletionTimestamp").is_none()
            && !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
            && pod.get("spec").is_some_and(|spec| refers_to(spec, object))
    });
    Ok(pod.map(|pod| text(pod, "/metadata/name").to_owned()))
}

/// Returns a workload whose next pod refers to `object`, as `Kind name`.
pub(super) async fn workload_that_needs(
    client: &Client,
    object: &ObjectName,
    leaving: &BTreeSet<String>,
    desired: &[Desired<'_>],
) -> Result<Option<String>, ApiError> {
    if fields_for(&object.kind).is_empty() || !object.group().is_empty() {
        return Ok(None);
    }
    let workloads = next_workloads(client, &object.namespace, leaving, desired).await?;
    let needs_it =
        |it: &NextWorkload| pod_spec(&it.object).is_some_and(|spec| refers_to(spec, object));
    Ok(workloads.into_iter().find(needs_it).map(|it| it.name))
}

/// Returns the fields, at any depth of a pod's specification, that name an object of `kind`.
pub(crate) fn fields_for(kind: &str) -> &'static [&'static str] {
    match kind {
        "ConfigMap" => &["configMap", "configMapKeyRef", "configMapRef"],
        "Secret" => &["imagePullSecrets", "secret", "secretKeyRef", "secretName", "secretRef"],
        "ServiceAccount" => &["serviceAccountName"],
        _ => &[],
    }
}

fn refers_to(spec: &Json, object: &ObjectName) -> bool {
    match spec {
        Json::Object(fields) => fields.iter().any(|(field, value)| {
            (fields_for(&object.kind).contains(&field.as_str()) && names(value, &object.name))
                || refers_to(value, object)
        }),
        Json::Array(items) => items.iter().any(|item| refers_to(item, object)),
        _ => false,
    }
}

/// Returns whether a reference, or a list of them, has `name`.
fn names(reference: &Json, name: &str) -> bool {
    match reference {
        Json::Array(items) => items.iter().any(|item| names(item, name)),
        _ => reference.get("name").unwrap_or(reference) == name,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn references_are_found_by_kind_and_name() {
        let variable = json!({ "name": "a", "valueFrom": { "secretKeyRef": { "name": "b" } } });
        let projected = json!({ "sources": [{ "configMap": { "name": "e" } }] });
        let spec = json!({
            "containers": [{ "env": [variable], "envFrom": [{ "configMapRef": { "name": "c" } }] }],
            "volumes": [{ "secret": { "secretName": "d" } }, { "projected": projected }],
            "imagePullSecrets": [{ "name": "f" }],
            "serviceAccountName": "g",
        });
        let found = |kind: &str| -> String {
            let object = |name: char| ObjectName {
                kind: kind.to_owned(),
                name: name.to_string(),
                ..ObjectName::default()
            };
            ('a'..='g').filter(|name| refers_to(&spec, &object(*name))).collect()
        };
        assert_eq!(["ConfigMap", "Secret", "ServiceAccount"].map(found), ["ce", "bdf", "g"]);
    }
}
