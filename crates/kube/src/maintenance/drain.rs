//! Evicts the pods of a cordoned node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::{ApiError, ApiVerb, DrainOptions};
use serde_json::{Value as Json, json};

use super::planning::{blocking_budgets, disruption_budgets, movable_pods, pods_in};
use super::recovery::{self, Workload};
use crate::client::{FAILOVER_TIME, POLL_INTERVAL, is_transient};
use crate::objects::Pod;
use crate::watch::{PODS, Watch};
use crate::{Client, escape};

const CONTROLLER_LEASE: &str =
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";

/// The time that a new leader of the controller managers gets to start its controllers.
const CONTROLLER_START_TIME: Duration = Duration::from_secs(10);

/// The workloads whose last ready pod is held back.
#[derive(Clone, Copy)]
struct Protection<'a> {
    workloads: &'a [Workload],
    /// Whether a slow replacement is waited for. Past half of the time, a short interruption is better
    /// than giving up. A failing replacement would make that interruption last.
    is_patient: bool,
}

/// Evicts the node's pods, and waits until they have stopped.
pub(super) async fn evict_all(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    workloads: &[Workload],
) -> Result<(), ApiError> {
    if !workloads.is_empty() {
        wait_for_controllers(client).await?;
    }
    let timeout = Duration::from_millis(options.timeout_ms);
    let started_at = Instant::now();
    // A pod that tolerates the cordon may come back, and must not be evicted again.
    let mut targets: Option<BTreeSet<String>> = None;
    let mut pods = Watch::start(client, PODS).await;
    loop {
        let is_patient = started_at.elapsed() < timeout / 2;
        let protection = Protection { workloads, is_patient };
        let remaining = match evict_once(client, node, options, protection, &mut targets).await {
            Ok(remaining) if remaining.is_empty() => break,
            Err(error) if !is_transient(&error) => return Err(error),
            other => other,
        };
        if started_at.elapsed() >= timeout {
            return Err(timeout_error(client, timeout, &remaining?, workloads).await);
        }
        pods.changed().await;
    }
    if !options.is_final || options.ready_timeout_ms == 0 {
        return Ok(());
    }
    let timeout = Duration::from_millis(options.ready_timeout_ms);
    recovery::wait(client, workloads, timeout, true).await.map_err(|missing| {
        ApiError::other(format!(
            "the evicted pods are not ready after {} s: {missing}",
            timeout.as_secs()
        ))
    })
}

/// Requests the evictions that are due, and returns the pods that were still on the node.
async fn evict_once(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    protection: Protection<'_>,
    targets: &mut Option<BTreeSet<String>>,
) -> Result<Vec<Pod>, ApiError> {
    let mut pods = movable_pods(client, node, &options.selector).await?;
    let targets =
        targets.get_or_insert_with(|| pods.iter().map(|pod| pod.metadata.uid.clone()).collect());
    pods.retain(|pod| targets.contains(&pod.metadata.uid));
    let running: Vec<&Pod> =
        pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).collect();
    if let Some(pod) =
        running.iter().find(|pod| !options.force && pod.metadata.controller().is_none())
    {
        let name = pod.metadata.qualified_name();
        return Err(ApiError {
            reason: Some("Forbidden".to_owned()),
            message: format!("no controller would recreate the pod {name}"),
        });
    }
    let at_risk = protection
        .workloads
        .iter()
        .filter(|workload| workload.ready > 1 && running.iter().any(|pod| workload.owns(pod)));
    let neighbours =
        pods_in(client, at_risk.map(|workload| workload.namespace.as_str()).collect()).await?;
    for pod in next_evictions(&running, protection, &neighbours) {
        try_to_evict(client, pod, options.grace_period).await?;
    }
    Ok(pods)
}

/// Holds back the last ready pod of a workload that had several, until another one is ready or
/// turns out to fit on no other node. This protects workloads that have no disruption budget.
fn next_evictions<'a>(
    running: &[&'a Pod],
    protection: Protection<'_>,
    neighbours: &[Pod],
) -> Vec<&'a Pod> {
    let mut chosen: Vec<&Pod> = Vec::new();
    for pod in running {
        let is_last = |workload: &Workload| {
            let leaving =
                chosen.iter().filter(|other| workload.owns(other) && other.is_ready()).count();
            workload.owns(pod)
                && workload.ready > 1
                && workload.count_ready(neighbours).saturating_sub(leaving) <= 1
                && workload.scheduling_problem(neighbours).is_none()
                && (protection.is_patient || workload.failure(neighbours).is_some())
        };
        if !(pod.is_ready() && protection.workloads.iter().any(is_last)) {
            chosen.push(pod);
        }
    }
    chosen
}

/// Evicts `pod`, unless that is only possible later or no longer necessary.
pub(super) async fn try_to_evict(
    client: &Client,
    pod: &Pod,
    grace_period: Option<u64>,
) -> Result<(), ApiError> {
    match evict(client, pod, grace_period).await {
        // The first is a disruption budget.
        Err(error)
            if error.is("TooManyRequests") || error.is("NotFound") || is_transient(&error) =>
        {
            Ok(())
        }
        other => other,
    }
}

async fn evict(client: &Client, pod: &Pod, grace_period: Option<u64>) -> Result<(), ApiError> {
    let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
    let path = format!("/api/v1/namespaces/{namespace}/pods/{}/eviction", escape(name));
    let eviction = |version: &str| {
        json!({
            "apiVersion": version,
            "kind": "Eviction",
            "metadata": { "name": name, "namespace": namespace },
            "deleteOptions": { "gracePeriodSeconds": grace_period, "preconditions": { "uid": pod.metadata.uid } },
        })
    };
    match client.write(ApiVerb::Create, &path, &eviction("policy/v1")).await {
        // Kubernetes 1.21 and earlier.
        Err(error) if error.is("BadRequest") => {
            client.write(ApiVerb::Create, &path, &eviction("policy/v1beta1")).await.map(drop)
        }
        other => other.map(drop),
    }
}

async fn timeout_error(
    client: &Client,
    timeout: Duration,
    remaining: &[Pod],
    workloads: &[Workload],
) -> ApiError {
    let names: Vec<String> = remaining.iter().map(|pod| pod.metadata.qualified_name()).collect();
    let mut parts =
        vec![format!("after {} s, it still runs {}", timeout.as_secs(), names.join(", "))];
    if remaining.iter().any(|pod| pod.metadata.deletion_timestamp.is_some()) {
        parts.push(
            "evicted pods are still within their grace period: raise `drain_timeout` to wait for \
             them, or set `drain_grace_period` to end them sooner"
                .to_owned(),
        );
    }
    parts
        .extend(blocking_budgets(&disruption_budgets(client).await.unwrap_or_default(), remaining));
    let namespaces = remaining.iter().map(|pod| pod.metadata.namespace.as_str()).collect();
    let neighbours = pods_in(client, namespaces).await.unwrap_or_default();
    let held = workloads.iter().filter(|workload| remaining.iter().any(|pod| workload.owns(pod)));
    parts.extend(held.filter_map(|workload| workload.failure(&neighbours)));
    ApiError::other(parts.join("; "))
}

/// Waits until a controller manager is at work. Its leader may have been on the server that was
/// restarted last, and without one, Services keep sending traffic to evicted pods.
pub(super) async fn wait_for_controllers(client: &Client) -> Result<(), ApiError> {
    let deadline = Instant::now() + FAILOVER_TIME;
    let mut first_renewal = None;
    while Instant::now() < deadline {
        match client.find::<Json>(CONTROLLER_LEASE).await {
            // Leader election is turned off.
            Ok(None) => return Ok(()),
            Ok(Some(lease)) => {
                let time = |field: &str| {
                    humantime::parse_rfc3339(lease.get("spec")?.get(field)?.as_str()?).ok()
                };
                let renewal = time("renewTime");
                let tenure = renewal
                    .zip(time("acquireTime"))
                    .and_then(|(now, start)| now.duration_since(start).ok());
                let is_established = tenure.is_none_or(|tenure| tenure >= CONTROLLER_START_TIME);
                if *first_renewal.get_or_insert(renewal) != renewal && is_established {
                    return Ok(());
                }
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(ApiError::other("no controller manager is running, so evicted pods would not be replaced"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{parse, pod};

    fn evicted(on_node: &[&Pod], all: &[Pod], before: &[Pod]) -> Vec<String> {
        let workload = Workload::of(&before[0], before).unwrap();
        next_evictions(on_node, Protection { workloads: &[workload], is_patient: true }, all)
            .iter()
            .map(|pod| pod.metadata.name.clone())
            .collect()
    }

    #[test]
    fn the_last_ready_pod_outlasts_a_failing_replacement_but_not_a_slow_one() {
        let before = [pod("web-1", "a", Some("ReplicaSet")), pod("web-2", "a", Some("ReplicaSet"))];
        let workloads = [Workload::of(&before[0], &before).unwrap()];
        for (reason, expected) in [("ContainerCreating", 1), ("ImagePullBackOff", 0)] {
            let mut replacement = pod("web-3", "b", Some("ReplicaSet"));
            let container = json!({ "state": { "waiting": { "reason": reason } } });
            replacement.status = parse(json!({ "containerStatuses": [container] }));
            let protection = Protection { workloads: &workloads, is_patient: false };
            let pods = [before[1].clone(), replacement];
            assert_eq!(
                next_evictions(&[&before[1]], protection, &pods).len(),
                expected,
                "{reason}"
            );
        }
    }

    #[test]
    fn the_last_ready_pod_leaves_once_a_replacement_is_ready_or_impossible() {
        let web = |name, node| pod(name, node, Some("ReplicaSet"));
        let before = [web("web-1", "a"), web("web-2", "a")];
        let [first, second] = &before;
        assert_eq!(evicted(&[first, second], &before, &before), ["web-1"]);

        let mut replacement = web("web-3", "b");
        assert_eq!(evicted(&[second], &[second.clone(), replacement.clone()], &before), ["web-2"]);
        replacement.status = parse(json!({ "phase": "Pending" }));
        assert!(evicted(&[second], &[second.clone(), replacement.clone()], &before).is_empty());
        replacement.status =
            parse(json!({ "conditions": [{ "type": "PodScheduled", "reason": "Unschedulable" }] }));
        assert_eq!(evicted(&[second], &[second.clone(), replacement], &before), ["web-2"]);
    }

    #[test]
    fn a_single_replica_is_not_held_back() {
        let only = [pod("db-0", "a", Some("StatefulSet"))];
        assert_eq!(evicted(&[&only[0]], &only, &only), ["db-0"]);
    }
}
