//! Waits for the workloads of a release, because the next one may need them.
//!
//! Helm's `--wait` would mark a release as failed on a slow host, and would wait for claims and load
//! balancers that a later chart provides.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use crate::client::retry;
use crate::discovery::ObjectName;
use crate::json::items;
use crate::watch::{PODS, Watch};
use crate::workloads::{CONTROLLERS, list_controllers};
use crate::{Client, rollouts};

/// Waits for up to `timeout`. `warnings` get the pods that were replaced.
pub(super) async fn wait(
    client: &Client,
    release: &ObjectName,
    timeout: Duration,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let started_at = Instant::now();
    let nodes: Json = retry(|| client.get("/api/v1/nodes?limit=1")).await?;
    let mut pods = Watch::start(client, PODS).await;
    while !items(&nodes, "/items").is_empty() && started_at.elapsed() < timeout {
        let workloads = unready(client, release).await?;
        if workloads.is_empty() {
            break;
        }
        for set in workloads.iter().filter(|it| it.starts_with("StatefulSet ")) {
            warnings.extend(retry(|| rollouts::replace_stuck_pod(client, set)).await?);
        }
        pods.changed().await;
    }
    Ok(())
}

/// Returns the workloads of `release` that are not rolled out, as `Kind namespace/name`.
pub(super) async fn unready(
    client: &Client,
    release: &ObjectName,
) -> Result<Vec<String>, ApiError> {
    let mut unready = Vec::new();
    for kind in CONTROLLERS {
        let mut all = retry(|| list_controllers(client, kind)).await?;
        all.retain(|it| it.metadata.is_in_release(&release.namespace, &release.name));
        all.retain(|it| !it.is_rolled_out());
        unready.extend(all.iter().map(|it| format!("{kind} {}", it.metadata.qualified_name())));
    }
    Ok(unready)
}
