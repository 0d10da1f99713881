//! Takes the pods that stay on a node out of their Services before the node goes down.
//!
//! A drain leaves the pods of a `DaemonSet`, and Kubernetes needs most of a minute to notice that their
//! node is gone. This marks them as not ready at once, as its node controller would then.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use k3sup_rs_protocol::ApiError;
use serde_json::{Value as Json, json};

use crate::cluster_objects::PODS;
use crate::objects::{Pod, Service};
use crate::watch::Watch;
use crate::{Client, ClusterObjects};

/// A kubelet corrects the status of its pods every ten seconds (`pkg/kubelet/status`, `syncPeriod`).
const CORRECTION_TIME: Duration = Duration::from_secs(11);

/// The time in which each node's kube-proxy learns of new endpoints.
const PROPAGATION_TIME: Duration = Duration::from_secs(2);

/// Returns the ready pods on `nodes` that have Services, all of which keep a ready pod elsewhere.
fn dispensable<'a>(nodes: &[String], pods: &'a [Pod], services: &[Service]) -> Vec<&'a Pod> {
    let (mut leaving, staying): (Vec<&Pod>, Vec<&Pod>) = pods
        .iter()
        .filter(|pod| pod.is_ready())
        .partition(|pod| nodes.contains(&pod.spec.node_name));
    leaving.retain(|pod| {
        let mut own = services.iter().filter(|service| service.selects(pod)).peekable();
        own.peek().is_some() && own.all(|service| staying.iter().any(|it| service.selects(it)))
    });
    leaving
}

pub(crate) fn set_unready(pod: &mut Json) {
    let conditions = pod.pointer_mut("/status/conditions").and_then(Json::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Json::as_object_mut) {
        if condition.get("type").is_some_and(|it| it == "Ready") {
            condition.insert("status".to_owned(), json!("False"));
        }
    }
}

async fn mark(client: &Client, paths: &[String]) -> Result<(), ApiError> {
    try_join_all(paths.iter().map(|path| client.update(path, set_unready))).await.map(drop)
}

/// Withdraws the pods of `nodes` whose kubelets have stopped. Returns the paths of their status.
pub(crate) async fn withdraw(client: &Client, nodes: &[String]) -> Result<Vec<String>, ApiError> {
    let objects = ClusterObjects::new(client);
    let (pods, services) = futures::try_join!(objects.pods(), objects.services())?;
    let paths: Vec<String> = dispensable(nodes, pods, services)
        .iter()
        .map(|pod| format!("{}/status", pod.path()))
        .collect();
    mark(client, &paths).await?;
    Ok(paths)
}

/// Withdraws the pods of `nodes` whose kubelets are about to stop. A kubelet that keeps running undoes
/// this, so the pods are marked again just after it has, which leaves the caller several seconds.
pub(crate) async fn withdraw_running(client: &Client, nodes: &[String]) -> Result<(), ApiError> {
    let paths = withdraw(client, nodes).await?;
    if paths.is_empty() {
        return Ok(());
    }
    let (deadline, mut changes) =
        (Instant::now() + CORRECTION_TIME, Watch::start(client, PODS).await);
    while Instant::now() < deadline {
        let pods = try_join_all(paths.iter().map(|path| client.find::<Pod>(path))).await?;
        if pods.iter().flatten().all(Pod::is_ready) {
            break;
        }
        changes.changed().await;
    }
    mark(client, &paths).await?;
    tokio::time::sleep(PROPAGATION_TIME).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn only_a_pod_whose_services_have_another_is_withdrawn() {
        let pods = [("web-1", "a"), ("web-2", "b"), ("db-1", "a"), ("log-1", "a"), ("log-2", "b")]
            .map(|(name, node)| pod(name, node, Some("DaemonSet")));
        let services: [Service; 2] = ["web", "db"].map(|app| {
            parse(json!({ "metadata": { "namespace": "shop" }, "spec": { "selector": { "app": app } } }))
        });
        let withdrawn = |nodes: &[String]| {
            dispensable(nodes, &pods, &services)
                .iter()
                .map(|it| it.metadata.name.clone())
                .collect::<Vec<_>>()
        };
        let nodes = ["a", "b"].map(str::to_owned);
        assert_eq!(withdrawn(&nodes[..1]), ["web-1"]);
        assert!(withdrawn(&nodes).is_empty());
    }
}
