//! Finds the paths at which an API server serves each kind.

use std::collections::BTreeMap;

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::json::{items, text};
use crate::{Client, escape};

/// The address of an object: its [`ObjectRef`] as a manifest gives it, and the version of its API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectName {
    /// The group and version.
    pub api_version: String,
    /// The kind.
    pub kind: String,
    /// The namespace; empty if the object names none.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl ObjectName {
    /// Reads the identity of `object`. Missing parts are empty.
    pub fn of(object: &Json) -> Self {
        let text = |pointer| text(object, pointer).to_owned();
        Self {
            api_version: text("/apiVersion"),
            kind: text("/kind"),
            namespace: text("/metadata/namespace"),
            name: text("/metadata/name"),
        }
    }

    /// Returns the API group, which is empty for the core group.
    pub fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// Returns whether both name one object, in whichever version.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        // Lists of objects are searched with this, and the name alone rules out nearly all.
        self.name == other.name
            && (self.group(), &self.kind, self.effective_namespace())
                == (other.group(), &other.kind, other.effective_namespace())
    }

    /// Returns the identity of an object that has a namespace.
    pub(crate) fn qualified(&self) -> ObjectRef {
        ObjectRef::new(&self.kind, self.effective_namespace(), &self.name)
    }

    pub(crate) fn effective_namespace(&self) -> &str {
        if self.namespace.is_empty() { "default" } else { &self.namespace }
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        ObjectRef::new(&self.kind, &self.namespace, &self.name).fmt(f)
    }
}

/// A kind that the API server serves.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Resource {
    /// The plural name in paths.
    pub name: String,
    /// The kind.
    pub kind: String,
    /// Whether its objects are in namespaces.
    pub namespaced: bool,
    /// The verbs that it supports.
    pub verbs: Vec<String>,
    /// Its abbreviations.
    pub short_names: Vec<String>,
}

#[derive(Deserialize)]
struct ResourceList {
    resources: Vec<Resource>,
}

/// Returns the path of the objects of a built-in `kind` in `namespace`.
pub(crate) fn collection_path(api_version: &str, kind: &str, namespace: &str) -> String {
    format!("{}/namespaces/{}/{}", version_path(api_version), escape(namespace), plural(kind))
}

/// Returns the path of the objects of such a kind in the whole cluster.
pub(crate) fn cluster_path(api_version: &str, kind: &str) -> String {
    format!("{}/{}", version_path(api_version), plural(kind))
}

fn plural(kind: &str) -> String {
    let name = escape(&kind.to_lowercase());
    format!("{name}{}", if name.ends_with('s') { "es" } else { "s" })
}

/// Returns the path of one object of such a kind.
pub(crate) fn object_path(api_version: &str, kind: &str, namespace: &str, name: &str) -> String {
    format!("{}/{}", collection_path(api_version, kind, namespace), escape(name))
}

/// Returns the path of the pods in `namespace`.
pub(crate) fn pods_path(namespace: &str) -> String {
    collection_path("v1", "Pod", namespace)
}

/// Returns the path below which `api_version` is served.
pub fn version_path(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", escape(group), escape(version)),
        None => format!("/api/{}", escape(api_version)),
    }
}

/// Returns the path of the preferred version of `group`, or `None` if the group is not served.
pub(crate) async fn group_path(client: &Client, group: &str) -> Result<Option<String>, ApiError> {
    let found = client.find::<Json>(&format!("/apis/{}", escape(group))).await?.unwrap_or_default();
    Ok(found.pointer("/preferredVersion/groupVersion").and_then(Json::as_str).map(version_path))
}

/// Returns the resources of `api_version`, without subresources. One that is not served has none.
pub(crate) async fn resources(
    client: &Client,
    api_version: &str,
) -> Result<Vec<Resource>, ApiError> {
    let list = client.find::<ResourceList>(&version_path(api_version)).await?;
    let mut resources = list.map_or_default(|list| list.resources);
    resources.retain(|resource| !resource.name.contains('/'));
    Ok(resources)
}

/// Asks an API server about each API version once.
pub struct Discovery<'a> {
    client: &'a Client,
    versions: BTreeMap<String, Vec<Resource>>,
}

impl<'a> Discovery<'a> {
    /// Creates an empty cache.
    pub fn new(client: &'a Client) -> Self {
        Self { client, versions: BTreeMap::new() }
    }

    /// Returns the resources of `api_version`, without subresources. One that is not served has none.
    pub async fn resources(&mut self, api_version: &str) -> Result<&[Resource], ApiError> {
        if !self.versions.contains_key(api_version) {
            let found = resources(self.client, api_version).await?;
            self.versions.insert(api_version.to_owned(), found);
        }
        Ok(self.versions.get(api_version).map_or(&[], Vec::as_slice))
    }

    /// Returns the path of the collection that holds `object`, or `None` if its kind is not served.
    pub async fn collection_path(
        &mut self,
        object: &ObjectName,
    ) -> Result<Option<String>, ApiError> {
        let resources = self.resources(&object.api_version).await?;
        Ok(resources.iter().find(|resource| resource.kind == object.kind).map(|resource| {
            let version = version_path(&object.api_version);
            if resource.namespaced {
                format!(
                    "{version}/namespaces/{}/{}",
                    escape(object.effective_namespace()),
                    resource.name
                )
            } else {
                format!("{version}/{}", resource.name)
            }
        }))
    }

    /// Returns the path of `object`, or `None` if its kind is not served.
    pub async fn path(&mut self, object: &ObjectName) -> Result<Option<String>, ApiError> {
        let collection = self.collection_path(object).await?;
        Ok(collection.map(|collection| format!("{collection}/{}", escape(&object.name))))
    }

    /// Returns the group and the resource that kubectl takes `word` for, such as `deploy` or `Ingress.networking.k8s.io`.
    pub async fn resolve(&mut self, word: &str) -> Result<Option<(String, Resource)>, ApiError> {
        let (word, mut failure) = (word.to_lowercase(), None);
        let (name, wanted) = word.split_once('.').unwrap_or((&word, ""));
        let is_named = |it: &&Resource| {
            it.name == name
                || it.kind.eq_ignore_ascii_case(name)
                || it.short_names.iter().any(|short| short == name)
        };
        for version in self.preferred_versions().await? {
            let group = version.split_once('/').map_or("", |(group, _)| group);
            if !group.starts_with(wanted) {
                continue;
            }
            match self.resources(&version).await.map(|all| all.iter().find(is_named)) {
                Ok(Some(resource)) => return Ok(Some((group.to_owned(), resource.clone()))),
                Ok(None) => {}
                // An extension that is down matters only if no other group has the kind.
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns the preferred version of each API group.
    pub async fn preferred_versions(&self) -> Result<Vec<String>, ApiError> {
        let list: Json = self.client.get("/apis").await?;
        let versions = items(&list, "/groups")
            .iter()
            .filter_map(|group| group.pointer("/preferredVersion/groupVersion")?.as_str());
        Ok(std::iter::once("v1").chain(versions).map(str::to_owned).collect())
    }
}
