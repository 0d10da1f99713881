//! Evicts the pods of a cordoned node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::{ApiError, ApiVerb, DrainOptions};
use serde_json::{Value as Json, json};

use super::budgets::{blocking_budgets, find_starved};
use super::planning::{pods_in, pods_on};
use super::recovery::{self, Workload};
use crate::client::{
    FAILOVER_TIME, POLL_INTERVAL, is_transient, optional_detail, retry, unless_denied,
};
use crate::cluster_objects::PODS;
use crate::objects::Pod;
use crate::watch::Watch;
use crate::workloads::problems;
use crate::{Client, ClusterObjects, controller_probe};

const CONTROLLER_LEASE: &str =
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";

/// The time that a new leader of the controller managers gets to start its controllers.
const CONTROLLER_START_TIME: Duration = Duration::from_secs(10);

/// The time for which the scheduler must find no node for a replacement. Preempted pods take 30 seconds to end.
const SCHEDULING_TIME: Duration = Duration::from_secs(45);

/// Holds back the last ready pod of a workload that had several, until another one is ready. This protects
/// workloads that have no disruption budget.
#[derive(Clone, Copy)]
pub(super) struct Protection<'a> {
    pub(super) workloads: &'a [Workload],
    /// The UIDs of those that fit on no other node. The plan has announced their interruption.
    pub(super) pinned: &'a BTreeSet<String>,
    /// Whether the user also accepts the interruption of those for which no other node has room.
    pub(super) is_forced: bool,
}

impl<'a> Protection<'a> {
    fn yields(self, workload: &Workload, neighbours: &[Pod]) -> bool {
        (self.is_forced || self.pinned.contains(&workload.uid))
            && workload.scheduling_problem(neighbours).is_some()
    }

    /// Returns the workloads that must serve without the node, each with the one ready pod that this takes.
    pub(super) fn essential(self) -> Vec<Workload> {
        let mut workloads = self.workloads.to_vec();
        workloads.retain(|it| !self.is_forced && !self.pinned.contains(&it.uid));
        for workload in &mut workloads {
            workload.ready = 1;
        }
        workloads
    }

    /// Returns the workloads whose last ready pod is one of `pods`.
    fn held(self, pods: &[Pod], neighbours: &[Pod]) -> impl Iterator<Item = &'a Workload> {
        self.workloads.iter().filter(move |it| {
            it.ready > 1
                && it.count_ready(neighbours) == 1
                && it.count_ready(pods) == 1
                && !self.yields(it, neighbours)
        })
    }
}

/// The pods that were still on the node, and all pods in the namespaces of the protected ones.
struct Remaining {
    pods: Vec<Pod>,
    neighbours: Vec<Pod>,
}

/// Evicts the node's pods with the UIDs `targets`, or else all that can run elsewhere, and waits until they have stopped.
pub(super) async fn evict_all(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    protection: Protection<'_>,
    mut targets: Option<BTreeSet<String>>,
) -> Result<(), ApiError> {
    if !protection.workloads.is_empty() {
        wait_for_controllers(client, node).await?;
    }
    let timeout = Duration::from_millis(options.timeout_ms);
    await_room_for_budgets(client, node, options, targets.as_ref()).await?;
    let (started_at, mut had_room_at) = (Instant::now(), Instant::now());
    let mut pods = Watch::start(client, PODS).await;
    loop {
        let remaining = match evict_once(client, node, options, protection, &mut targets).await {
            Ok(remaining) if remaining.pods.is_empty() => return Ok(()),
            Err(error) if !is_transient(&error) => return Err(error),
            other => other,
        };
        let lacks_room = remaining.as_ref().is_ok_and(|Remaining { pods, neighbours }| {
            protection.held(pods, neighbours).any(|it| it.scheduling_problem(neighbours).is_some())
        });
        if !lacks_room {
            had_room_at = Instant::now();
        }
        if started_at.elapsed() >= timeout || had_room_at.elapsed() >= SCHEDULING_TIME {
            return Err(timeout_error(client, started_at.elapsed(), &remaining?, protection).await);
        }
        pods.changed().await;
    }
}

/// Keeps all pods while a budget lacks one that finds no node. The drain would fail, and have stopped the others in vain.
async fn await_room_for_budgets(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    targets: Option<&BTreeSet<String>>,
) -> Result<(), ApiError> {
    let deadline = Instant::now() + SCHEDULING_TIME.min(Duration::from_millis(options.timeout_ms));
    let find = || async {
        let mut pods = pods_on(client, node, &options.selector).await?;
        pods.retain(|pod| {
            targets.map_or(!pod.belongs_to_node(), |uids| uids.contains(&pod.metadata.uid))
        });
        find_starved(client, &pods).await
    };
    while let Some(problem) = retry(find).await? {
        if Instant::now() >= deadline {
            return Err(ApiError::other(format!(
                "{problem}; make room for that pod or relax the budget, or skip the drain with `-e drain=false`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the `workloads` of a node that leaves are ready on other nodes. They may lack the pods for
/// which no node has room, but the `essential` ones not all of them.
pub(super) async fn await_replacements(
    client: &Client,
    options: &DrainOptions,
    workloads: &[Workload],
    essential: &[Workload],
) -> Result<(), ApiError> {
    let timeout = Duration::from_millis(options.ready_timeout_ms);
    if timeout.is_zero() {
        return Ok(());
    }
    // The next wait skips a pod that is still waiting for preempted ones to end.
    let all_serve =
        recovery::wait(client, essential, timeout.min(SCHEDULING_TIME), false).await.is_ok();
    recovery::wait(client, workloads, timeout, true).await.map_err(|missing| {
        ApiError::other(format!(
            "the evicted pods are not ready after {} s: {missing}. Repair them, or continue without them \
             with `-e drain_ready_timeout=0`",
            timeout.as_secs()
        ))
    })?;
    if all_serve {
        return Ok(());
    }
    recovery::wait(client, essential, Duration::ZERO, false).await.map_err(|missing| {
        ApiError::other(format!(
            "these workloads would stay down without it: {missing}. Make room for them on another node, \
             or pass `--drain-force` to leave them down"
        ))
    })
}

/// Requests the evictions that are due.
async fn evict_once(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    protection: Protection<'_>,
    targets: &mut Option<BTreeSet<String>>,
) -> Result<Remaining, ApiError> {
    let mut pods = pods_on(client, node, &options.selector).await?;
    // A pod that tolerates the cordon may come back, and must not be evicted again.
    let targets = targets.get_or_insert_with(|| {
        let movable = pods.iter().filter(|pod| !pod.belongs_to_node());
        movable.map(|pod| pod.metadata.uid.clone()).collect()
    });
    pods.retain(|pod| targets.contains(&pod.metadata.uid));
    let running: Vec<&Pod> =
        pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).collect();
    // The pods of a node that leaves end in any case.
    let spares_unmanaged = !options.force && !options.is_final;
    if let Some(pod) =
        running.iter().find(|pod| spares_unmanaged && pod.metadata.controller().is_none())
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
        pods_in(client, at_risk.map(|workload| workload.name.namespace.as_str()).collect()).await?;
    for pod in next_evictions(&running, protection, &neighbours) {
        try_to_evict(client, pod, options.grace_period).await?;
    }
    Ok(Remaining { pods, neighbours })
}

/// Returns those of the `running` pods that `protection` lets go.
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
                && !protection.yields(workload, neighbours)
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
    let path = format!("{}/eviction", pod.path());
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
    elapsed: Duration,
    Remaining { pods: remaining, neighbours }: &Remaining,
    protection: Protection<'_>,
) -> ApiError {
    let names: Vec<String> = remaining.iter().map(|pod| pod.metadata.qualified_name()).collect();
    let mut parts =
        vec![format!("after {} s, it still runs {}", elapsed.as_secs(), names.join(", "))];
    if remaining.iter().any(|pod| pod.metadata.deletion_timestamp.is_some()) {
        parts.push(
            "evicted pods are still within their grace period: raise `drain_timeout` to wait for \
             them, or set `drain_grace_period` to end them sooner"
                .to_owned(),
        );
    }
    let objects = ClusterObjects::new(client);
    parts.extend(blocking_budgets(optional_detail(objects.budgets().await), remaining));
    let events = optional_detail(objects.warnings().await);
    parts.extend(protection.held(remaining, neighbours).map(|workload| {
        let unready = neighbours.iter().filter(|pod| workload.owns(pod) && !pod.is_ready());
        let problem = unready.map(|pod| problems::explain(pod, &[], events)).max();
        let reason = problem.as_ref().map_or("there is none", |(_, reason)| reason);
        let advice = if workload.scheduling_problem(neighbours).is_some() {
            "remove what keeps it from the other nodes, or pass `--drain-force` to interrupt it"
        } else {
            "repair it, or raise `drain_timeout` if it is only slow"
        };
        format!(
            "the last ready pod of {} stays, because its replacement is not ready ({reason}): {advice}",
            workload.name
        )
    }));
    ApiError::other(parts.join("; "))
}

/// Waits until the control plane is at work. Its leaders may have been on the server that was restarted
/// last, and without them, evicted pods are not replaced, and Services keep sending traffic to them.
pub(super) async fn wait_for_controllers(client: &Client, node: &str) -> Result<(), ApiError> {
    let probe = || async {
        unless_denied(controller_probe::fault(client, Some(node), FAILOVER_TIME).await)
    };
    match retry(probe).await? {
        Some(None) => Ok(()),
        Some(Some(fault)) => Err(ApiError::other(format!(
            "evicted pods would not be replaced: {fault}. Run `k3sup-rs doctor`"
        ))),
        None => wait_for_leader(client).await,
    }
}

async fn wait_for_leader(client: &Client) -> Result<(), ApiError> {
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
        let workloads = [Workload::of(&before[0], before).unwrap()];
        let protection =
            Protection { workloads: &workloads, pinned: &BTreeSet::new(), is_forced: false };
        next_evictions(on_node, protection, all).iter().map(|it| it.metadata.name.clone()).collect()
    }

    #[test]
    fn the_last_ready_pod_leaves_only_once_a_replacement_is_ready() {
        let web = |name, node| pod(name, node, Some("ReplicaSet"));
        let before = [web("web-1", "a"), web("web-2", "a")];
        let [first, second] = &before;
        assert_eq!(evicted(&[first, second], &before, &before), ["web-1"]);

        let mut replacement = web("web-3", "b");
        assert_eq!(evicted(&[second], &[second.clone(), replacement.clone()], &before), ["web-2"]);
        let waiting = |reason| json!({ "containerStatuses": [{ "state": { "waiting": { "reason": reason } } }] });
        for status in [
            json!({ "phase": "Running" }),
            waiting("ContainerCreating"),
            waiting("ImagePullBackOff"),
        ] {
            replacement.status = parse(status);
            assert!(evicted(&[second], &[second.clone(), replacement.clone()], &before).is_empty());
        }
    }

    #[test]
    fn a_replacement_without_a_node_releases_the_last_pod_only_if_that_was_announced_or_forced() {
        let mut pods = ["web-1", "web-2"].map(|name| pod(name, "a", Some("ReplicaSet")));
        let workloads = [Workload::of(&pods[0], &pods).unwrap()];
        pods[1].status =
            parse(json!({ "conditions": [{ "type": "PodScheduled", "reason": "Unschedulable" }] }));
        for (pinned, is_forced, expected) in [("", false, 0), ("web", false, 1), ("", true, 1)] {
            let pinned = BTreeSet::from([pinned.to_owned()]);
            let protection = Protection { workloads: &workloads, pinned: &pinned, is_forced };
            assert_eq!(next_evictions(&[&pods[0]], protection, &pods).len(), expected);
            assert_eq!(protection.held(&pods[..1], &pods).count(), 1 - expected);
        }
    }

    #[test]
    fn a_node_leaves_a_workload_down_only_if_that_was_announced_or_forced() {
        let pods = ["web-1", "web-2"].map(|name| pod(name, "a", Some("ReplicaSet")));
        let workloads = [Workload::of(&pods[0], &pods).unwrap()];
        for (pinned, is_forced, expected) in [("", false, 1), ("web", false, 0), ("", true, 0)] {
            let pinned = BTreeSet::from([pinned.to_owned()]);
            let protection = Protection { workloads: &workloads, pinned: &pinned, is_forced };
            assert_eq!(protection.essential().iter().map(|it| it.ready).sum::<usize>(), expected);
        }
    }

    #[test]
    fn a_single_replica_is_not_held_back() {
        let only = [pod("db-0", "a", Some("StatefulSet"))];
        assert_eq!(evicted(&[&only[0]], &only, &only), ["db-0"]);
    }
}
