//! Waits until workloads have as many ready pods as before a disruption.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::planning::pods_in;
use crate::client::POLL_INTERVAL;
use crate::objects::Pod;
use crate::{Client, escape};

/// A controller that keeps a number of pods running.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Workload {
    /// The controller, as `Kind namespace/name`.
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) uid: String,
    /// The controller's path in the API.
    path: String,
    /// The number of its pods that were ready.
    pub(super) ready: usize,
}

impl Workload {
    /// Returns the workload of `pod`, counting its ready pods among `pods`.
    pub(super) fn of(pod: &Pod, pods: &[Pod]) -> Option<Self> {
        let (owner, namespace) = (pod.metadata.controller()?, &pod.metadata.namespace);
        let (group, resource) = match (owner.api_version.as_str(), owner.kind.as_str()) {
            ("apps/v1", "ReplicaSet") => ("/apis/apps/v1", "replicasets"),
            ("apps/v1", "StatefulSet") => ("/apis/apps/v1", "statefulsets"),
            ("v1", "ReplicationController") => ("/api/v1", "replicationcontrollers"),
            _ => return None,
        };
        let workload = Self {
            name: format!("{} {namespace}/{}", owner.kind, owner.name),
            namespace: namespace.clone(),
            uid: owner.uid.clone(),
            path: format!("{group}/namespaces/{namespace}/{resource}/{}", escape(&owner.name)),
            ready: 0,
        };
        Some(Self { ready: workload.count_ready(pods), ..workload })
    }

    pub(super) fn owns(&self, pod: &Pod) -> bool {
        pod.metadata.controller().is_some_and(|owner| owner.uid == self.uid)
    }

    pub(super) fn count_ready(&self, pods: &[Pod]) -> usize {
        pods.iter().filter(|pod| self.owns(pod) && pod.is_ready()).count()
    }

    /// Returns the scheduler's explanation if one of the workload's pods fits on no node.
    pub(super) fn scheduling_problem<'a>(&self, pods: &'a [Pod]) -> Option<&'a str> {
        pods.iter().filter(|pod| self.owns(pod)).find_map(Pod::scheduling_problem)
    }
}

/// Waits for all `workloads`. The error describes those that lack pods. With `skips_unschedulable`,
/// a workload whose pod fits on no node is not waited for.
pub(super) async fn wait(
    client: &Client,
    workloads: &[Workload],
    timeout: Duration,
    skips_unschedulable: bool,
) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    loop {
        let missing = match lacking(client, workloads, skips_unschedulable).await {
            Ok(lacking) if lacking.is_empty() => return Ok(()),
            Ok(lacking) => lacking.join("; "),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(missing);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn lacking(
    client: &Client,
    workloads: &[Workload],
    skips_unschedulable: bool,
) -> Result<Vec<String>, ApiError> {
    let namespaces = workloads.iter().map(|workload| workload.namespace.as_str()).collect();
    let pods = pods_in(client, namespaces).await?;
    let mut lacking = Vec::new();
    for workload in workloads {
        let (ready, problem) = (workload.count_ready(&pods), workload.scheduling_problem(&pods));
        if ready >= workload.ready || (skips_unschedulable && problem.is_some()) {
            continue;
        }
        // It may have been scaled down, deleted or superseded by a rollout in the meantime.
        let controller = client.find::<Json>(&workload.path).await?.unwrap_or_default();
        let is_same = controller.pointer("/metadata/uid").is_some_and(|uid| *uid == workload.uid);
        let replicas =
            controller.pointer("/spec/replicas").and_then(Json::as_u64).filter(|_| is_same);
        let needed =
            workload.ready.min(usize::try_from(replicas.unwrap_or(0)).unwrap_or(usize::MAX));
        if ready < needed {
            let cause = problem.map(|problem| format!(" ({problem})")).unwrap_or_default();
            lacking.push(format!("{} has {ready} of {needed} pods ready{cause}", workload.name));
        }
    }
    Ok(lacking)
}
