//! Finds the pods, workloads and Ingresses that need an object.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::{Desired, items, text, uid};
use crate::discovery::ObjectName;
use crate::{Client, ClusterObjects};

/// Kinds, each with its API.
pub(super) type Kinds = &'static [(&'static str, &'static str)];

/// The kinds that create pods later.
pub(super) const WORKLOADS: Kinds = &[
    ("CronJob", "batch/v1"),
    ("DaemonSet", "apps/v1"),
    ("Deployment", "apps/v1"),
    ("StatefulSet", "apps/v1"),
];

pub(super) const INGRESSES: Kinds = &[("Ingress", "networking.k8s.io/v1")];

/// An object of the cluster, as it will be after the run.
pub(super) struct NextObject {
    /// Its kind and name, as in `Deployment web`.
    pub(super) name: String,
    pub(super) object: Json,
}

/// Returns the objects of `kinds` in `namespace` whose UIDs are not among the `leaving`. For those among the
/// `desired` objects, the manifest counts.
pub(super) async fn next_objects(
    cluster: &ClusterObjects<'_>,
    kinds: Kinds,
    namespace: &str,
    leaving: &BTreeSet<String>,
    desired: &[Desired<'_>],
) -> Result<Vec<NextObject>, ApiError> {
    // Any other manifest only adds fields to its object.
    let is_whole = |object: &Json| pod_spec(object).is_some() || backends(object).next().is_some();
    let mut objects = Vec::new();
    for (kind, api) in kinds {
        let all = cluster.collection(api, kind, namespace).await?;
        for live in all.iter().filter(|live| !leaving.contains(&uid(live))) {
            let name = text(live, "/metadata/name");
            let manifest = desired.iter().find(|it| {
                it.left_alone.is_none()
                    && it.name.qualified().is(kind, namespace, name)
                    && is_whole(&it.object)
            });
            let name = format!("{kind} {name}");
            objects
                .push(NextObject { name, object: manifest.map_or(live, |it| &it.object).clone() });
        }
    }
    Ok(objects)
}

/// Returns the name and the `port` of each Service to which an Ingress leads.
pub(super) fn backends(ingress: &Json) -> impl Iterator<Item = &Json> {
    let paths = items(ingress, "/spec/rules").iter().flat_map(|rule| items(rule, "/http/paths"));
    let backends =
        paths.filter_map(|path| path.get("backend")).chain(ingress.pointer("/spec/defaultBackend"));
    backends.filter_map(|backend| backend.get("service"))
}

/// Returns the specification of the pods that `workload` creates.
pub fn pod_spec(workload: &Json) -> Option<&Json> {
    workload.pointer(template_pointer(workload))
}

/// Returns the containers in the specification of a pod, including its init containers.
pub(super) fn containers(pod: &Json) -> impl Iterator<Item = &Json> {
    items(pod, "/containers").iter().chain(items(pod, "/initContainers"))
}

/// Returns the path of [`pod_spec`].
pub(super) fn template_pointer(workload: &Json) -> &'static str {
    match workload.pointer("/spec/jobTemplate") {
        Some(_) => "/spec/jobTemplate/spec/template/spec",
        None => "/spec/template/spec",
    }
}

/// Finds what still needs the objects that are to be deleted. It lists each kind once per namespace.
pub(super) struct Users<'a> {
    cluster: ClusterObjects<'a>,
    /// The UIDs of the objects that are deleted too.
    leaving: &'a BTreeSet<String>,
    objects: BTreeMap<(Kinds, String), Vec<NextObject>>,
}

impl<'a> Users<'a> {
    pub(super) fn new(client: &'a Client, leaving: &'a BTreeSet<String>) -> Self {
        Self { cluster: ClusterObjects::new(client), leaving, objects: BTreeMap::new() }
    }

    /// Returns a pod that refers to `object`, and has not ended.
    pub(super) async fn pod_that_needs(
        &self,
        object: &ObjectName,
    ) -> Result<Option<String>, ApiError> {
        if fields_for(&object.kind).is_empty() || !object.group().is_empty() {
            return Ok(None);
        }
        let pods = self.cluster.collection("v1", "Pod", &object.namespace).await?;
        let pod = pods.iter().find(|pod| {
            pod.get("spec").is_some_and(|spec| refers_to(spec, object))
                && !self.leaving.contains(&uid(pod))
                && pod.pointer("/metadata/deletionTimestamp").is_none()
                && !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
        });
        Ok(pod.map(|pod| text(pod, "/metadata/name").to_owned()))
    }

    /// Returns a workload whose next pod refers to `object`, or an Ingress that leads to it, as `Kind name`.
    pub(super) async fn object_that_needs(
        &mut self,
        object: &ObjectName,
        desired: &[Desired<'_>],
    ) -> Result<Option<String>, ApiError> {
        let kinds = match (object.group(), object.kind.as_str()) {
            ("", "Service") => INGRESSES,
            ("", kind) if !fields_for(kind).is_empty() => WORKLOADS,
            _ => return Ok(None),
        };
        let users = match self.objects.entry((kinds, object.namespace.clone())) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(
                next_objects(&self.cluster, kinds, &object.namespace, self.leaving, desired)
                    .await?,
            ),
        };
        let needs_it = |user: &&NextObject| {
            pod_spec(&user.object).is_some_and(|spec| refers_to(spec, object))
                || backends(&user.object).any(|backend| text(backend, "/name") == object.name)
        };
        Ok(users.iter().find(needs_it).map(|user| user.name.clone()))
    }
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
