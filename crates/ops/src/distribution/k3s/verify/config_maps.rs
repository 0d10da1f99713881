//! Writes the failure drill's keys as `ConfigMap`s in a dedicated namespace.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::{Client, DirectConnection, retry};
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use crate::distribution::verify::{StoreClient, StoreError};

/// The namespace of the drills' objects.
pub(super) const NAMESPACE: &str = "k3sup-verify";

/// The timeout of one write, after which the next server is tried. K3s gives its etcd the same time
/// to elect a leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The timeout for the deletion of an earlier drill's namespace, which K3s must empty first.
const NAMESPACE_DELETION_TIMEOUT: Duration = Duration::from_secs(180);

/// A client of one API server or load balancer.
pub(super) struct ConfigMaps {
    api: Client,
    url: String,
}

#[async_trait]
impl StoreClient for ConfigMaps {
    fn write_interval(&self) -> Duration {
        // An object costs an API server more than a key costs a store.
        Duration::from_millis(50)
    }

    /// Creates the object `key`, whose data is its name. The name is unique, so if the object
    /// already exists, an earlier attempt succeeded and only its response was lost.
    async fn put(&self, key: &str) -> bool {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": key },
            "data": { "key": key },
        });
        self.create(&config_maps_path(), &object).await.is_ok()
    }

    /// Returns all objects that drills created and their data, using quorum reads.
    async fn all(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let path = config_maps_path();
        let entry = |item: &Json| {
            let text =
                |path| item.pointer(path).and_then(Json::as_str).unwrap_or_default().to_owned();
            (text("/metadata/name"), text("/data/key"))
        };
        Ok(retry(|| self.api.list::<Json>(&path)).await?.iter().map(entry).collect())
    }

    /// Deletes the namespace. K3s then deletes its contents.
    async fn clear(&self) -> Result<(), StoreError> {
        let path = namespace_path();
        Ok(retry(|| self.api.delete(&path)).await?)
    }
}

impl ConfigMaps {
    pub(super) fn new(http: &reqwest::Client, url: &str) -> Self {
        Self { api: Client::new(DirectConnection::new(http.clone(), url)), url: url.to_owned() }
    }

    /// Creates `object`, unless it exists.
    async fn create(&self, path: &str, object: &Json) -> Result<(), ApiError> {
        match tokio::time::timeout(ATTEMPT_TIMEOUT, self.api.write(ApiVerb::Create, path, object))
            .await
        {
            Ok(Err(error)) if !error.is("AlreadyExists") => Err(error),
            Ok(_) => Ok(()),
            Err(_) => Err(ApiError::other("the request timed out")),
        }
    }

    /// Creates the namespace, or reuses an existing one. Returns `false` if the existing one is
    /// being deleted.
    async fn make_namespace(&self) -> Result<bool, ApiError> {
        let object =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
        self.create("/api/v1/namespaces", &object).await?;
        let namespace = self.api.find::<Json>(&namespace_path()).await?.unwrap_or_default();
        Ok(namespace.pointer("/status/phase") == Some(&"Active".into()))
    }
}

/// Creates the drill's namespace through any of `servers`. Reuses one that a killed drill left
/// behind, and waits for one that is being deleted.
pub(super) async fn prepare(servers: &[ConfigMaps]) -> Result<(), Failure> {
    let failed = |reason: String| {
        let message = format!("cannot write through the Kubernetes API\n{reason}");
        Failure::new(ExitCode::Unreachable, message).hint(
            "the control node must be able to reach the servers' API port; nothing was stopped",
        )
    };
    let deadline = Instant::now() + NAMESPACE_DELETION_TIMEOUT;
    loop {
        let (mut is_terminating, mut reasons) = (false, Vec::new());
        for server in servers {
            match server.make_namespace().await {
                Ok(true) => return Ok(()),
                Ok(false) => is_terminating = true,
                Err(reason) => reasons.push(format!("{}: {reason}", server.url)),
            }
        }
        if !is_terminating {
            return Err(failed(reasons.join("\n")));
        }
        if Instant::now() > deadline {
            return Err(failed(format!(
                "timed out waiting for the deletion of namespace {NAMESPACE} from an earlier \
                 drill"
            )));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn namespace_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}")
}

fn config_maps_path() -> String {
    format!("{}/configmaps", namespace_path())
}
