//! Writes the failure drill's keys as `ConfigMap`s in a dedicated namespace.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http::Method;
use k3sup_rs_core::error::{ExitCode, Failure};
use serde_json::{Value as Json, json};

use crate::distribution::verify::{StoreClient, StoreError};
use crate::kube_api::{ATTEMPT_TIMEOUT, Api, RequestError};

/// The namespace of the drills' objects.
pub(super) const NAMESPACE: &str = "k3sup-verify";

/// The timeout of each request in the final verification.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The timeout for the deletion of an earlier drill's namespace, which K3s must empty first.
const NAMESPACE_DELETION_TIMEOUT: Duration = Duration::from_secs(180);

/// The maximum number of objects in one response.
const PAGE_SIZE: usize = 500;

/// A client of one API server or load balancer.
pub(super) struct ConfigMaps(pub(super) Api);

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
        match self
            .0
            .request(Method::POST, &config_maps_path(), Some(&object), ATTEMPT_TIMEOUT)
            .await
        {
            Ok((201, _)) => true,
            Ok((409, body)) => body.get("reason") == Some(&"AlreadyExists".into()),
            _ => false,
        }
    }

    /// Returns all objects that drills created and their data, using quorum reads.
    async fn all(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let mut markers = BTreeMap::new();
        let mut continue_query = String::new();
        loop {
            let path = format!("{}?limit={PAGE_SIZE}{continue_query}", config_maps_path());
            let page = match self.request_with_retry(Method::GET, &path).await? {
                (200, page) => page,
                (status, body) => return Err(RequestError::status(status, &body).into()),
            };
            for item in page.get("items").and_then(Json::as_array).into_iter().flatten() {
                let text = |path: &str| item.pointer(path).and_then(Json::as_str);
                let name = text("/metadata/name").unwrap_or_default().to_owned();
                markers.insert(name, text("/data/key").unwrap_or_default().to_owned());
            }
            match page.pointer("/metadata/continue").and_then(Json::as_str) {
                // The token is URL-safe base64, so it needs no escaping.
                Some(token) if !token.is_empty() => continue_query = format!("&continue={token}"),
                _ => return Ok(markers),
            }
        }
    }

    /// Deletes the namespace. K3s then deletes its contents.
    async fn clear(&self) -> Result<(), StoreError> {
        match self.request_with_retry(Method::DELETE, &namespace_path()).await? {
            (200 | 202 | 404 | 409, _) => Ok(()),
            (status, body) => Err(RequestError::status(status, &body).into()),
        }
    }
}

impl ConfigMaps {
    /// Creates the namespace, or reuses an existing one. Returns `false` if the existing one is
    /// being deleted.
    async fn make_namespace(&self) -> Result<bool, RequestError> {
        let object =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
        match self
            .0
            .request(Method::POST, "/api/v1/namespaces", Some(&object), ATTEMPT_TIMEOUT)
            .await?
        {
            (201, _) => return Ok(true),
            (409, _) => {}
            (status, body) => return Err(RequestError::status(status, &body)),
        }
        match self.0.request(Method::GET, &namespace_path(), None, ATTEMPT_TIMEOUT).await? {
            (200, existing) => Ok(existing.pointer("/status/phase") == Some(&"Active".into())),
            (404, _) => Ok(false),
            (status, body) => Err(RequestError::status(status, &body)),
        }
    }

    /// Like [`Api::request`], but retries on server errors, because the leader may just have failed.
    async fn request_with_retry(
        &self,
        method: Method,
        path: &str,
    ) -> Result<(u16, Json), RequestError> {
        let deadline = Instant::now() + VERIFY_TIMEOUT;
        loop {
            let reason = match self.0.request(method.clone(), path, None, VERIFY_TIMEOUT).await {
                Ok((status, body)) if status < 500 && status != 429 => return Ok((status, body)),
                Ok((status, body)) => RequestError::status(status, &body),
                Err(reason) => reason,
            };
            if Instant::now() > deadline {
                return Err(reason);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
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
                Err(reason) => reasons.push(format!("{}: {reason}", server.0.url)),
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
