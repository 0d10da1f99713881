//! Publishes the CAs of the kubelets' serving certificates, for clients such as metrics-server.

use std::time::Duration;

use k3sup_rs_kube::Client;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use super::control_plane::API_SERVER;
use super::health::Health;

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";

const NAME: &str = "kubelet-ca";

/// The value of `app.kubernetes.io/managed-by`. A `ConfigMap` without it is the user's.
const MANAGER: &str = "k3sup-rs-node";

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The interval at which a deleted `ConfigMap` is created again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps `bundle` published, and never ends. It replaces another bundle only once, because the
/// server that started last has the newest keys.
pub(super) async fn maintain(client: &Client, bundle: &str, health: &Health) {
    let (mut is_published, mut delay) = (false, FIRST_RETRY_DELAY);
    loop {
        health.wait_until(API_SERVER, true).await;
        match publish(client, bundle, !is_published).await {
            Ok(()) => (is_published, delay) = (true, REPAIR_INTERVAL),
            Err(error) if delay == REPAIR_INTERVAL => {
                tracing::warn!("cannot publish the ConfigMap kube-system/{NAME}: {error}");
            }
            Err(_) => delay = REPAIR_INTERVAL.min(delay * 2),
        }
        tokio::time::sleep(delay).await;
    }
}

async fn publish(client: &Client, bundle: &str, may_replace: bool) -> Result<(), ApiError> {
    let (path, data) = (format!("{CONFIG_MAPS}/{NAME}"), json!({ "ca.crt": bundle }));
    let Some(mut current) = client.find::<Json>(&path).await? else {
        let metadata =
            json!({ "name": NAME, "labels": { "app.kubernetes.io/managed-by": MANAGER } });
        let object =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        return client.write(ApiVerb::Create, CONFIG_MAPS, &object).await.map(drop);
    };
    let manager = current.pointer("/metadata/labels/app.kubernetes.io~1managed-by");
    if may_replace
        && manager.is_some_and(|manager| manager == MANAGER)
        && current.get("data") != Some(&data)
        && let Some(fields) = current.as_object_mut()
    {
        fields.insert("data".to_owned(), data);
        client.write(ApiVerb::Update, &path, &current).await?;
    }
    Ok(())
}
