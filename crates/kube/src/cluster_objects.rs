//! The objects that one decision observes.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_core::observed::{Observed, ReadError};
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{DeletedClaim, NodeState};
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use tokio::sync::{Mutex, OnceCell};

use crate::Client;
use crate::discovery::{cluster_path, collection_path};
use crate::json::text;
use crate::objects::{
    ApiService, Claim, Controller, DisruptionBudget, Event, NetworkPolicy, Node, PersistentVolume,
    Pod, Service, StorageClass, Webhook, WebhookConfiguration,
};
use crate::workloads::{CONTROLLERS, deleted_claims};

pub(crate) const NODES: &str = "/api/v1/nodes";
pub(crate) const PODS: &str = "/api/v1/pods";
pub(crate) const SERVICES: &str = "/api/v1/services";

/// The number of namespaces after which a kind is listed in all at once.
const NAMESPACES_LISTED_SINGLY: usize = 3;

/// The whole objects of one kind.
#[derive(Default)]
struct Collections {
    by_namespace: BTreeMap<String, Arc<[Json]>>,
    is_complete: bool,
}

/// Defines [`ClusterObjects`], given each kind's method and type, its name in messages, and how it is listed.
macro_rules! kinds {
    ($($kind:ident: $object:ty, $what:literal, $list:ident($($path:expr)?);)*) => {
        /// One observation of a cluster. A kind is listed when it is first needed, and then stays as it was found: known,
        /// or unknown. So a broken API blocks only the decisions that need it. A wait makes a new observation each time.
        pub(crate) struct ClusterObjects<'a> {
            /// For the objects that are read singly.
            pub(crate) client: &'a Client,
            collections: Mutex<BTreeMap<&'static str, Collections>>,
            $($kind: OnceCell<Observed<Vec<$object>>>,)*
        }

        impl<'a> ClusterObjects<'a> {
            pub(crate) fn new(client: &'a Client) -> Self {
                Self { client, collections: Mutex::default(), $($kind: OnceCell::new(),)* }
            }

            $(pub(crate) async fn $kind(&self) -> Result<&[$object], ReadError> {
                let read = || async { Observed::read($what, $list(self.client, $($path)?).await) };
                Box::pin(self.$kind.get_or_init(read)).await.known().map(Vec::as_slice)
            })*
        }
    };
}

kinds! {
    nodes: Node, "the nodes", list(NODES);
    pods: Pod, "the pods", list(PODS);
    services: Service, "the Services", list(SERVICES);
    volumes: PersistentVolume, "the volumes", list("/api/v1/persistentvolumes");
    claims: Claim, "the claims", list("/api/v1/persistentvolumeclaims");
    warnings: Event, "the events", list("/api/v1/events?fieldSelector=type%3DWarning");
    storage_classes: StorageClass, "the storage classes", list("/apis/storage.k8s.io/v1/storageclasses");
    policies: NetworkPolicy, "the network policies", list("/apis/networking.k8s.io/v1/networkpolicies");
    api_services: ApiService, "the APIServices", list("/apis/apiregistration.k8s.io/v1/apiservices");
    budgets: DisruptionBudget, "the disruption budgets", list_budgets();
    controllers: (&'static str, Controller), "the workloads", list_controllers();
    webhooks: (String, Webhook), "the admission webhooks", list_webhooks();
}

impl ClusterObjects<'_> {
    /// Returns the whole objects of `kind` in `namespace`, which is empty for a kind without namespaces. There are
    /// none if their API is switched off.
    pub(crate) async fn collection(
        &self,
        api: &str,
        kind: &'static str,
        namespace: &str,
    ) -> Result<Arc<[Json]>, ApiError> {
        let mut kinds = self.collections.lock().await;
        let Collections { by_namespace, is_complete } = kinds.entry(kind).or_default();
        let is_wide = !namespace.is_empty() && by_namespace.len() >= NAMESPACES_LISTED_SINGLY;
        if !(by_namespace.contains_key(namespace) || (is_wide && *is_complete)) {
            let path = if is_wide || namespace.is_empty() {
                cluster_path(api, kind)
            } else {
                collection_path(api, kind, namespace)
            };
            let objects: Vec<Json> = self.client.list_if_served(&path).await?;
            if is_wide {
                by_namespace.extend(group_by_namespace(objects));
            } else {
                by_namespace.insert(namespace.to_owned(), objects.into());
            }
            *is_complete |= is_wide;
        }
        Ok(by_namespace.get(namespace).cloned().unwrap_or_default())
    }

    pub(crate) async fn node_states(&self) -> Result<Vec<NodeState>, ReadError> {
        Ok(self.nodes().await?.iter().map(Node::state).collect())
    }

    /// Needs the pods only if some claim is being deleted.
    pub(crate) async fn deleted_claims(&self) -> Result<Vec<DeletedClaim>, ReadError> {
        let claims = self.claims().await?;
        if claims.iter().all(|claim| claim.metadata.deletion_timestamp.is_none()) {
            return Ok(Vec::new());
        }
        Ok(deleted_claims::find(claims, self.pods().await?))
    }
}

fn group_by_namespace(objects: Vec<Json>) -> BTreeMap<String, Arc<[Json]>> {
    let mut groups = BTreeMap::<String, Vec<Json>>::new();
    for object in objects {
        groups.entry(text(&object, "/metadata/namespace").to_owned()).or_default().push(object);
    }
    groups.into_iter().map(|(namespace, objects)| (namespace, objects.into())).collect()
}

/// Any API but the core group may be switched off.
async fn list<T: DeserializeOwned>(client: &Client, path: &str) -> Result<Vec<T>, ApiError> {
    if path.starts_with("/api/") {
        client.list(path).await
    } else {
        client.list_if_served(path).await
    }
}

async fn list_budgets(client: &Client) -> Result<Vec<DisruptionBudget>, ApiError> {
    match client.list("/apis/policy/v1/poddisruptionbudgets").await {
        // Kubernetes 1.20 and earlier.
        Err(error) if error.is("NotFound") => {
            list(client, "/apis/policy/v1beta1/poddisruptionbudgets").await
        }
        other => other,
    }
}

/// Returns each controller with its kind.
async fn list_controllers(client: &Client) -> Result<Vec<(&'static str, Controller)>, ApiError> {
    let lists = CONTROLLERS.map(|kind| async move {
        let controllers = list(client, &format!("/apis/apps/v1/{}s", kind.to_lowercase())).await?;
        Ok::<_, ApiError>(controllers.into_iter().map(move |controller| (kind, controller)))
    });
    Ok(futures::future::try_join_all(lists).await?.into_iter().flatten().collect())
}

/// Returns each webhook with its configuration as `resource/name`.
async fn list_webhooks(client: &Client) -> Result<Vec<(String, Webhook)>, ApiError> {
    let mut all = Vec::new();
    for kind in ["mutatingwebhookconfiguration", "validatingwebhookconfiguration"] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}s");
        for WebhookConfiguration { metadata, webhooks } in list(client, &path).await? {
            let configuration = format!("{kind}/{}", metadata.name);
            all.extend(webhooks.into_iter().map(|webhook| (configuration.clone(), webhook)));
        }
    }
    Ok(all)
}
