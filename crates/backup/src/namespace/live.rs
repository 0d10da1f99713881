//! Reads what a plan needs to know about the running cluster.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_kube::discovery::{Discovery, ObjectName, version_path};
use k3sup_rs_kube::maintenance::required_objects;
use k3sup_rs_kube::manifests::pod_spec;
use k3sup_rs_kube::{Client, escape};
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::adaptation::release_node_ports;
use super::selection::{definition_name, has_conversion_webhook};
use super::{Scope, Selection};
use crate::json;

/// Removed API versions, each with a successor in which the same fields mean the same. An object
/// stays stored in the old version until it is next written.
const SUCCESSORS: [(&str, &str); 5] = [
    ("autoscaling/v2beta2", "autoscaling/v2"),
    ("batch/v1beta1", "batch/v1"),
    ("policy/v1beta1", "policy/v1"),
    ("rbac.authorization.k8s.io/v1beta1", "rbac.authorization.k8s.io/v1"),
    ("storage.k8s.io/v1beta1", "storage.k8s.io/v1"),
];

/// A served kind, with its objects that the restore may collide with.
#[derive(Default)]
pub(super) struct Collection {
    /// The version in which the kind is served.
    pub(super) api_version: String,
    pub(super) path: String,
    /// Whether the kind is custom, and its status has to be written separately.
    pub(super) has_status_subresource: bool,
    /// The objects by name.
    pub(super) objects: BTreeMap<String, Json>,
}

/// The state of the cluster.
#[derive(Default)]
pub struct LiveState {
    /// The served kinds, by the API version and the kind in the snapshot.
    pub(super) collections: BTreeMap<(String, String), Collection>,
    pub(super) cluster_uid: Option<String>,
    /// The cluster IPs of all Services.
    pub(super) cluster_ips: BTreeSet<String>,
    /// The node ports of all Services.
    pub(super) node_ports: BTreeSet<u64>,
}

impl LiveState {
    pub(super) fn collection(&self, api_version: &str, kind: &str) -> Option<&Collection> {
        self.collections.get(&(api_version.to_owned(), kind.to_owned()))
    }

    pub(super) fn object(&self, name: &ObjectName) -> Option<&Json> {
        self.collection(&name.api_version, &name.kind)?.objects.get(&name.name)
    }

    pub(super) fn objects<'a>(
        &'a self,
        api_version: &str,
        kind: &str,
    ) -> impl Iterator<Item = &'a Json> + use<'a> {
        self.collection(api_version, kind).into_iter().flat_map(|it| it.objects.values())
    }

    pub(super) fn volume(&self, name: &str) -> Option<&Json> {
        self.collection("v1", "PersistentVolume")?.objects.get(name)
    }
}

/// Reads the objects and addresses that `selection` may collide with.
pub async fn observe(
    client: &Client,
    selection: &Selection,
    scope: &Scope,
) -> Result<LiveState, ApiError> {
    let core_kind = |kind: &str| ("v1".to_owned(), kind.to_owned());
    // Each kind has the name of its definition, if it is custom.
    let mut kinds = BTreeMap::from([(core_kind("PersistentVolume"), None)]);
    for candidate in &selection.candidates {
        let name = ObjectName::of(&candidate.object);
        kinds.insert((name.api_version, name.kind), definition_name(&candidate.source));
        let required = pod_spec(&candidate.object).map_or_default(required_objects);
        kinds.extend(required.into_iter().map(|(kind, _)| (core_kind(kind), None)));
        let policy = candidate.dependent.as_ref().and_then(|it| it.policy.as_ref());
        kinds.extend(policy.map(|it| (core_kind(&it.kind), None)));
    }
    kinds
        .extend(selection.helm_records.iter().map(|it| (core_kind(json::text(it, "/kind")), None)));
    let mut live = LiveState::default();
    if kinds.contains_key(&core_kind("Service")) {
        for mut service in client.list::<Json>("/api/v1/services").await? {
            let ips = json::items(&service, "/spec/clusterIPs").iter().filter_map(Json::as_str);
            live.cluster_ips.extend(ips.filter(|ip| *ip != "None").map(str::to_owned));
            live.node_ports.extend(release_node_ports(&mut service, |_| true));
        }
    }
    let mut discovery = Discovery::new(client);
    for ((api_version, kind), definition_name) in kinds {
        let mut versions = vec![api_version.clone()];
        let successor = SUCCESSORS.iter().find(|(old, _)| *old == api_version);
        versions.extend(successor.map(|(_, new)| (*new).to_owned()));
        let mut definition = Json::Null;
        if let Some(name) = definition_name {
            let path = format!(
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}",
                escape(&name)
            );
            definition = client.find(&path).await?.unwrap_or_default();
            // Without a webhook, the API server converts by changing only `apiVersion`.
            if !has_conversion_webhook(&definition)
                && !selection.converted_definitions.contains(&name)
            {
                versions.extend(versions_with(&definition, |it| json::is_true(it, "/storage")));
                versions.extend(versions_with(&definition, |it| json::is_true(it, "/served")));
            }
        }
        let with_status =
            versions_with(&definition, |it| it.pointer("/subresources/status").is_some());
        for version in &versions {
            if let Some(mut found) = list(client, &mut discovery, version, &kind, scope).await? {
                found.has_status_subresource = with_status.contains(version);
                live.collections.insert((api_version.clone(), kind), found);
                break;
            }
        }
    }
    let system = client.find::<Json>("/api/v1/namespaces/kube-system").await?;
    live.cluster_uid = system.map(|it| json::text(&it, "/metadata/uid").to_owned());
    Ok(live)
}

/// Returns the API versions of a `CustomResourceDefinition` that have a `property`.
fn versions_with(definition: &Json, property: fn(&Json) -> bool) -> Vec<String> {
    let group = json::text(definition, "/spec/group");
    let versions = json::items(definition, "/spec/versions").iter().filter(|it| property(it));
    versions.map(|it| format!("{group}/{}", json::text(it, "/name"))).collect()
}

/// Returns `None` if the kind is not served in `api_version`.
async fn list(
    client: &Client,
    discovery: &mut Discovery<'_>,
    api_version: &str,
    kind: &str,
    scope: &Scope,
) -> Result<Option<Collection>, ApiError> {
    let resources = discovery.resources(api_version).await?;
    let Some(resource) = resources.iter().find(|it| it.kind == kind) else { return Ok(None) };
    let namespace = if resource.namespaced {
        format!("/namespaces/{}", escape(scope.target()))
    } else {
        String::new()
    };
    let path = format!("{}{namespace}/{}", version_path(api_version), escape(&resource.name));
    let objects = client.list::<Json>(&path).await?.into_iter().map(|mut object| {
        // The items in a list of a built-in kind do not repeat their type.
        json::set(&mut object, "", "apiVersion", api_version);
        json::set(&mut object, "", "kind", kind);
        (json::text(&object, "/metadata/name").to_owned(), object)
    });
    Ok(Some(Collection {
        api_version: api_version.to_owned(),
        objects: objects.collect(),
        path,
        has_status_subresource: false,
    }))
}
