//! Waits for the workloads of a release, because the next one may need them.
//!
//! Helm's `--wait` would mark a release as failed on a slow host, and would wait for claims and load
//! balancers that a later chart provides.

use std::time::{Duration, Instant};

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use crate::client::retry;
use crate::cluster_objects::PODS;
use crate::discovery::ObjectName;
use crate::json::items;
use crate::watch::Watch;
use crate::{Client, ClusterObjects, rollouts};

/// Waits for up to `timeout`. `warnings` get the pods that were replaced.
pub(super) async fn wait(
    client: &Client,
    release: &ObjectName,
    timeout: Duration,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let started_at = Instant::now();
    let nodes: Json = retry(|| client.get("/api/v1/nodes?limit=1")).await?;
    if items(&nodes, "/items").is_empty() {
        return Ok(());
    }
    let mut pods = Watch::start(client, PODS).await;
    while started_at.elapsed() < timeout {
        let workloads =
            retry(|| async { unready(&ClusterObjects::new(client), release).await }).await?;
        if workloads.is_empty() {
            break;
        }
        for set in workloads.iter().filter(|it| it.kind == "StatefulSet") {
            warnings.extend(retry(|| rollouts::replace_stuck_pod(client, set)).await?);
        }
        pods.changed().await;
    }
    Ok(())
}

/// Returns the workloads of `release` that are not rolled out.
pub(super) async fn unready(
    objects: &ClusterObjects<'_>,
    release: &ObjectName,
) -> Result<Vec<ObjectRef>, ApiError> {
    let unready = objects.controllers().await?.iter().filter(|(_, controller)| {
        controller.metadata.is_in_release(&release.namespace, &release.name)
            && !controller.is_rolled_out()
    });
    Ok(unready.map(|(kind, controller)| controller.metadata.identity(kind)).collect())
}
