//! Waits for the workloads of a release.
//!
//! Helm's `--wait` would mark a release as failed on a slow host, and would wait for claims and load
//! balancers that a later chart provides.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use super::is_part_of;
use crate::client::{POLL_INTERVAL, retry};
use crate::discovery::ObjectName;
use crate::manifests::{items, text};
use crate::{Client, escape};

/// The states of a container that slowness does not explain.
const FAILURES: [&str; 7] = [
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
    "RunContainerError",
];

pub(super) enum Readiness {
    Ready,
    Starting(String),
    Failing(String),
}

pub(super) async fn wait(
    client: &Client,
    release: &ObjectName,
    timeout: Duration,
) -> Result<Readiness, ApiError> {
    let started_at = Instant::now();
    let nodes: Json = retry(|| client.get("/api/v1/nodes?limit=1")).await?;
    let mut unready = retry(|| unready_workloads(client, release)).await?;
    while !unready.is_empty()
        && !items(&nodes, "/items").is_empty()
        && started_at.elapsed() < timeout
    {
        tokio::time::sleep(2 * POLL_INTERVAL).await;
        unready = retry(|| unready_workloads(client, release)).await?;
    }
    let mut readiness = Readiness::Ready;
    for (name, workload) in &unready {
        let advice = format!("see `kubectl -n {} describe pods`", name.namespace);
        if let Some(reason) = retry(|| pods(client, workload)).await?.iter().find_map(failure) {
            return Ok(Readiness::Failing(format!("a pod of {name} fails ({reason}); {advice}")));
        }
        readiness = Readiness::Starting(format!("{name} is not ready yet; {advice}"));
    }
    Ok(readiness)
}

async fn unready_workloads(
    client: &Client,
    release: &ObjectName,
) -> Result<Vec<(ObjectName, Json)>, ApiError> {
    let (selector, mut unready) = (escape("app.kubernetes.io/managed-by=Helm"), Vec::new());
    for kind in ["DaemonSet", "Deployment", "StatefulSet"] {
        let path = format!("/apis/apps/v1/{}s?labelSelector={selector}", kind.to_lowercase());
        for workload in client.list::<Json>(&path).await? {
            if is_part_of(&workload, release) && !is_rolled_out(kind, &workload) {
                let name = ObjectName { kind: kind.to_owned(), ..ObjectName::of(&workload) };
                unready.push((name, workload));
            }
        }
    }
    Ok(unready)
}

fn is_rolled_out(kind: &str, workload: &Json) -> bool {
    let number = |pointer: &str| workload.pointer(pointer).and_then(Json::as_u64).unwrap_or(0);
    let status = |field: &str| number(&format!("/status/{field}"));
    let (wanted, updated, available) = if kind == "DaemonSet" {
        (status("desiredNumberScheduled"), "updatedNumberScheduled", "numberAvailable")
    } else {
        (number("/spec/replicas"), "updatedReplicas", "availableReplicas")
    };
    let is_manual = text(workload, "/spec/updateStrategy/type") == "OnDelete"
        || workload.pointer("/spec/paused") == Some(&Json::Bool(true));
    let held_back = number("/spec/updateStrategy/rollingUpdate/partition");
    // Old pods count as available too.
    let is_updated = status(updated) + held_back >= wanted.max(status("replicas"));
    status("observedGeneration") >= number("/metadata/generation")
        && status(available) >= wanted
        && (is_updated || is_manual)
}

async fn pods(client: &Client, workload: &Json) -> Result<Vec<Json>, ApiError> {
    let Some(Json::Object(labels)) = workload.pointer("/spec/selector/matchLabels") else {
        return Ok(Vec::new());
    };
    let terms: Vec<_> = labels.iter().map(|(key, it)| format!("{key}={}", text(it, ""))).collect();
    let (namespace, selector) = (text(workload, "/metadata/namespace"), escape(&terms.join(",")));
    client.list(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")).await
}

fn failure(pod: &Json) -> Option<&str> {
    let lists = ["/status/initContainerStatuses", "/status/containerStatuses"];
    let mut containers = lists.into_iter().flat_map(|list| items(pod, list));
    let reason = containers.find_map(|container| {
        let waiting = text(container, "/state/waiting/reason");
        let exited = text(container, "/state/terminated/reason");
        let has_crashed = !matches!(exited, "" | "Completed");
        FAILURES.contains(&waiting).then_some(waiting).or(has_crashed.then_some(exited))
    });
    let has_ended = pod.pointer("/metadata/deletionTimestamp").is_some()
        || text(pod, "/status/phase") == "Failed";
    reason.filter(|_| !has_ended)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_old_pod_does_not_make_a_new_version_ready() {
        let is_ready = |observed: u8, replicas: u8, available: u8| {
            let status = json!({ "observedGeneration": observed, "replicas": replicas,
                "updatedReplicas": 1, "availableReplicas": available });
            let object = json!({ "metadata": { "generation": 2 }, "spec": { "replicas": 1 }, "status": status });
            is_rolled_out("Deployment", &object)
        };
        assert!(is_ready(2, 1, 1));
        assert!(!is_ready(1, 1, 1) && !is_ready(2, 2, 1) && !is_ready(2, 1, 0));
    }

    #[test]
    fn a_slow_download_is_no_failure() {
        let pod = |reason: &str| json!({ "status": { "containerStatuses": [{ "state": { "waiting": { "reason": reason } } }] } });
        assert_eq!(failure(&pod("ContainerCreating")), None);
        assert_eq!(failure(&pod("ImagePullBackOff")), Some("ImagePullBackOff"));
    }
}
