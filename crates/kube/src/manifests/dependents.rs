//! Finds the objects that the garbage collector or Helm deletes together with another.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k3sup_rs_protocol::ApiError;
use serde::Deserialize;
use serde_json::Value as Json;

use super::listing::{CONCURRENCY, LISTS_AT_ONCE};
use super::{charts, items, text};
use crate::discovery::{ObjectName, resources, version_path};
use crate::{Client, escape};

pub(super) const HELM_RELEASE: &str = "meta.helm.sh/release-name";
pub(super) const HELM_POLICY: &str = "helm.sh/resource-policy";

/// The parts of an object's metadata that decide whether it may be deleted.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    name: String,
    namespace: String,
    pub(super) uid: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) owner_references: Vec<Json>,
    managed_fields: Vec<Json>,
}

impl Metadata {
    fn annotation(&self, key: &str) -> &str {
        self.annotations.get(key).map_or("", String::as_str)
    }

    /// `helm uninstall` keeps an object only if the chart says so. It ignores an annotation that
    /// somebody has added in the cluster.
    fn is_kept_by_its_chart(&self) -> bool {
        let field = "/fieldsV1/f:metadata/f:annotations/f:helm.sh~1resource-policy";
        let mut writers = self.managed_fields.iter().filter(|it| it.pointer(field).is_some());
        self.annotation(HELM_POLICY) == "keep"
            && writers.any(|entry| text(entry, "/manager").starts_with("helm"))
    }
}

/// An object of any kind, without its contents.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PartialObject {
    pub(super) kind: String,
    pub(super) metadata: Metadata,
}

impl PartialObject {
    pub(super) fn name(&self) -> ObjectName {
        ObjectName {
            kind: self.kind.clone(),
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
            ..ObjectName::default()
        }
    }
}

/// Returns the objects that have an owner or a Helm release, wherever `owners` can have dependents.
pub(super) async fn list_owned(
    client: &Client,
    owners: &[&Json],
) -> Result<Vec<PartialObject>, ApiError> {
    let namespaces: BTreeSet<&str> = owners
        .iter()
        .map(|owner| if charts::is_chart(owner) { "" } else { text(owner, "/metadata/namespace") })
        .collect();
    let scope = match namespaces.first() {
        None => return Ok(Vec::new()),
        Some(only) if namespaces.len() == 1 && !only.is_empty() => {
            format!("/namespaces/{}", escape(only))
        }
        Some(_) => String::new(),
    };
    let groups: Json = client.get("/apis").await?;
    let mut versions = vec![("", "v1")];
    for group in items(&groups, "/groups") {
        for version in items(group, "/versions") {
            versions.push((text(group, "/name"), text(version, "/groupVersion")));
        }
    }
    // These APIs store nothing, and are unavailable whenever their pod is.
    versions.retain(|(group, _)| !group.ends_with("metrics.k8s.io"));
    let reads: Vec<_> = versions.iter().map(|(_, version)| resources(client, version)).collect();
    let served: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
    let (mut lists, mut listed) = (Vec::new(), BTreeSet::new());
    for ((group, version), resources) in versions.into_iter().zip(served) {
        let failed = move |error: ApiError| ApiError::other(format!("{version}: {error}"));
        for resource in resources.map_err(failed)? {
            let supports = |verb: &str| resource.verbs.iter().any(|other| other == verb);
            let is_relevant = supports("list")
                && supports("delete")
                && resource.kind != "Event"
                && (resource.namespaced || scope.is_empty());
            if !is_relevant || !listed.insert((group, resource.name.clone())) {
                continue;
            }
            let path = format!("{}{scope}/{}", version_path(version), resource.name);
            let kind = resource.kind;
            lists.push(async move { list_kind(client, &path, &kind).await.map_err(failed) });
        }
    }
    stream::iter(lists).buffered(LISTS_AT_ONCE).try_concat().await
}

async fn list_kind(
    client: &Client,
    path: &str,
    kind: &str,
) -> Result<Vec<PartialObject>, ApiError> {
    let mut objects: Vec<PartialObject> = client.list(path).await?;
    objects.retain(|PartialObject { metadata, .. }| {
        !metadata.owner_references.is_empty() || metadata.annotations.contains_key(HELM_RELEASE)
    });
    for object in &mut objects {
        kind.clone_into(&mut object.kind);
    }
    Ok(objects)
}

/// Returns those of `owned` that are deleted with `owner`, the nearest first.
pub(super) fn of<'a>(owner: &Json, owned: &'a [PartialObject]) -> Vec<&'a PartialObject> {
    let release = charts::is_chart(owner).then(|| charts::release(owner));
    let is_uninstalled = |object: &Metadata| {
        let namespace = object.annotation("meta.helm.sh/release-namespace");
        release == Some((namespace, object.annotation(HELM_RELEASE)))
            && !object.is_kept_by_its_chart()
    };
    let mut uids = BTreeSet::from([text(owner, "/metadata/uid")]);
    let mut dependents = Vec::new();
    loop {
        let is_next = |PartialObject { metadata, .. }: &&PartialObject| {
            let mut owners = metadata.owner_references.iter().map(|owner| text(owner, "/uid"));
            !uids.contains(metadata.uid.as_str())
                && (is_uninstalled(metadata) || owners.any(|uid| uids.contains(uid)))
        };
        let next: Vec<&PartialObject> = owned.iter().filter(is_next).collect();
        if next.is_empty() {
            return dependents;
        }
        uids.extend(next.iter().map(|object| object.metadata.uid.as_str()));
        dependents.extend(next);
    }
}
