//! Finds the pods that need an object to start their containers again.

use std::collections::BTreeSet;

use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use super::{Desired, text, uid};
use crate::discovery::ObjectName;
use crate::health::list;
use crate::{Client, escape};

/// The workloads that may have no pod at the moment, each with its API.
const IDLE_KINDS: [(&str, &str); 3] =
    [("CronJob", "batch/v1"), ("Deployment", "apps/v1"), ("StatefulSet", "apps/v1")];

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

/// Returns a workload whose next pod refers to `object`, as `Kind name`. For those among the `desired`
/// objects, the manifest counts.
pub(super) async fn workload_that_needs(
    client: &Client,
    object: &ObjectName,
    leaving: &BTreeSet<String>,
    desired: &[Desired<'_>],
) -> Result<Option<String>, ApiError> {
    if fields_for(&object.kind).is_empty() || !object.group().is_empty() {
        return Ok(None);
    }
    for (kind, api) in IDLE_KINDS {
        let (namespace, collection) = (escape(&object.namespace), kind.to_lowercase());
        let path = format!("/apis/{api}/namespaces/{namespace}/{collection}s");
        for live in list::<Json>(client, &path).await? {
            let name = text(&live, "/metadata/name");
            let qualified = format!("{kind} {}/{name}", object.namespace);
            let is_its_manifest =
                |it: &&Desired<'_>| it.left_alone.is_none() && it.name.qualified() == qualified;
            let next = desired.iter().find(is_its_manifest).map_or(&live, |it| &it.object);
            if !leaving.contains(&uid(&live))
                && next.get("spec").is_some_and(|spec| refers_to(spec, object))
            {
                return Ok(Some(format!("{kind} {name}")));
            }
        }
    }
    Ok(None)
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
