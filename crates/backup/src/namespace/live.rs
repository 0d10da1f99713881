//! Reads what a plan needs to know about the running cluster.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::protocol::ApiError;
use k3sup_rs_kube::discovery::{Discovery, ObjectName, version_path};
use k3sup_rs_kube::{Client, escape};
use serde_json::Value as Json;

use super::adaptation::release_node_ports;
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
    let names = selection.candidates.iter().map(|it| ObjectName::of(&it.object));
    let mut kinds: BTreeSet<_> = names.map(|name| (name.api_version, name.kind)).collect();
    let core_kind = |kind: &str| ("v1".to_owned(), kind.to_owned());
    if kinds.contains(&core_kind("PersistentVolumeClaim")) {
        kinds.insert(core_kind("PersistentVolume"));
    }
    let mut live = LiveState::default();
    if kinds.contains(&core_kind("Service")) {
        for mut service in client.list::<Json>("/api/v1/services").await? {
            let ips = json::items(&service, "/spec/clusterIPs").iter().filter_map(Json::as_str);
            live.cluster_ips.extend(ips.filter(|ip| *ip != "None").map(str::to_owned));
            live.node_ports.extend(release_node_ports(&mut service, |_| true));
        }
    }
    let mut discovery = Discovery::new(client);
    for (api_version, kind) in kinds {
        let successor = SUCCESSORS.iter().filter(|(old, _)| *old == api_version);
        for version in std::iter::once(&*api_version).chain(successor.map(|(_, new)| *new)) {
            if let Some(found) = list(client, &mut discovery, version, &kind, scope).await? {
                live.collections.insert((api_version.clone(), kind), found);
                break;
            }
        }
    }
    let system = client.find::<Json>("/api/v1/namespaces/kube-system").await?;
    live.cluster_uid = system.map(|it| json::text(&it, "/metadata/uid").to_owned());
    Ok(live)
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
    Ok(Some(Collection { api_version: api_version.to_owned(), objects: objects.collect(), path }))
}
