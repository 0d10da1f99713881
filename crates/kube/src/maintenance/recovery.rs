//! Waits until workloads have as many ready pods as before a disruption.

use std::time::{Duration, Instant};

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::planning::pods_in;
use crate::Client;
use crate::cluster_objects::PODS;
use crate::discovery::{Discovery, ObjectName, object_path};
use crate::objects::Pod;
use crate::watch::Watch;

/// A controller that keeps a number of pods running.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Workload {
    /// The controller.
    pub(super) name: ObjectRef,
    /// Its namespace once more, which the stored form has.
    namespace: String,
    pub(super) uid: String,
    /// The controller's API version. Records of earlier releases lack it.
    #[serde(default)]
    api_version: Option<String>,
    /// The number of its pods that were ready.
    pub(super) ready: usize,
    /// The disrupted node, if the pod belongs to it. Its peers on other nodes do not replace it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl Workload {
    /// Returns the workload of `pod`, counting its ready pods among `pods`.
    pub(super) fn of(pod: &Pod, pods: &[Pod]) -> Option<Self> {
        let (owner, namespace) = (pod.metadata.controller()?, &pod.metadata.namespace);
        // Any controller counts, such as a database's operator. A pod that runs to completion need
        // not come back.
        if matches!(pod.spec.restart_policy.as_str(), "Never" | "OnFailure") {
            return None;
        }
        let workload = Self {
            name: ObjectRef::new(&owner.kind, namespace, &owner.name),
            namespace: namespace.clone(),
            uid: owner.uid.clone(),
            api_version: Some(owner.api_version.clone()),
            ready: 0,
            node: (owner.kind == "DaemonSet").then(|| pod.spec.node_name.clone()),
        };
        Some(Self { ready: workload.count_ready(pods), ..workload })
    }

    /// Returns the number of pods to wait for. The workload may have been scaled down, deleted or
    /// superseded by a rollout in the meantime.
    async fn needed_pods(
        &self,
        client: &Client,
        discovery: &mut Discovery<'_>,
    ) -> Result<usize, ApiError> {
        let Some(path) = discovery.path(&self.controller()).await? else {
            return Ok(0);
        };
        let controller = client.find::<Json>(&path).await?.unwrap_or_default();
        if controller.pointer("/metadata/uid").is_none_or(|uid| *uid != self.uid) {
            return Ok(0);
        }
        let replicas = controller.pointer("/spec/replicas").and_then(Json::as_u64);
        Ok(replicas
            .and_then(|count| usize::try_from(count).ok())
            .map_or(self.ready, |count| count.min(self.ready)))
    }

    /// Returns the path of the controller, if its template shows its next pod. An operator's need not.
    pub(super) fn template_path(&self) -> Option<String> {
        let ObjectName { api_version, kind, namespace, name } = self.controller();
        (api_version == "apps/v1" && ["ReplicaSet", "StatefulSet"].contains(&kind.as_str()))
            .then(|| object_path(&api_version, &kind, &namespace, &name))
    }

    fn controller(&self) -> ObjectName {
        let ObjectRef { kind, namespace, name } = self.name.clone();
        let built_in = if kind == "ReplicationController" { "v1" } else { "apps/v1" };
        let api_version = self.api_version.as_deref().unwrap_or(built_in).to_owned();
        ObjectName { api_version, kind, namespace, name }
    }

    pub(super) fn owns(&self, pod: &Pod) -> bool {
        pod.metadata.controller().is_some_and(|owner| owner.uid == self.uid)
    }

    pub(super) fn count_ready(&self, pods: &[Pod]) -> usize {
        pods.iter().filter(|pod| self.owns(pod) && pod.is_ready()).count()
    }

    fn has_recovered(&self, pods: &[Pod]) -> bool {
        let is_local = |pod: &&Pod| self.node.as_ref() == Some(&pod.spec.node_name);
        self.count_ready(pods) >= self.ready
            || pods.iter().filter(is_local).any(|pod| self.owns(pod) && pod.is_ready())
    }

    /// Describes one of the workload's pods that has crashed or cannot start.
    pub(super) fn failure(&self, pods: &[Pod]) -> Option<String> {
        let mut own =
            pods.iter().filter(|it| self.owns(it) && it.metadata.deletion_timestamp.is_none());
        own.find_map(|pod| {
            let (name, node) = (pod.metadata.qualified_name(), &pod.spec.node_name);
            Some(format!("{name} does not start on {node} ({})", pod.failure()?.reason))
        })
    }

    /// Returns the scheduler's explanation if one of the workload's pods fits on no node.
    pub(super) fn scheduling_problem<'a>(&self, pods: &'a [Pod]) -> Option<&'a str> {
        pods.iter().filter(|pod| self.owns(pod)).find_map(Pod::scheduling_problem)
    }

    /// Explains why a pod is missing, or at least names the node on which it is awaited. That node may be down.
    fn obstacle(&self, pods: &[Pod]) -> Option<String> {
        let awaited = || {
            let mut own = pods.iter().filter(|it| self.owns(it) && it.is_live());
            let pod = own.find(|it| !it.is_ready() && !it.spec.node_name.is_empty())?;
            Some(format!("{} is not ready on {}", pod.metadata.name, pod.spec.node_name))
        };
        let problem = self.scheduling_problem(pods).map(str::to_owned);
        problem.or_else(|| self.failure(pods)).or_else(awaited)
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
    let (mut discovery, mut pods) = (Discovery::new(client), Watch::start(client, PODS).await);
    loop {
        let missing = match lacking(client, &mut discovery, workloads, skips_unschedulable).await {
            Ok(lacking) if lacking.is_empty() => return Ok(()),
            Ok(lacking) => lacking.join("; "),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(missing);
        }
        pods.changed().await;
    }
}

async fn lacking(
    client: &Client,
    discovery: &mut Discovery<'_>,
    workloads: &[Workload],
    skips_unschedulable: bool,
) -> Result<Vec<String>, ApiError> {
    let namespaces = workloads.iter().map(|workload| workload.namespace.as_str()).collect();
    let pods = pods_in(client, namespaces).await?;
    let mut lacking = Vec::new();
    for workload in workloads {
        let (ready, problem) = (workload.count_ready(&pods), workload.scheduling_problem(&pods));
        if workload.has_recovered(&pods) || (skips_unschedulable && problem.is_some()) {
            continue;
        }
        let needed = workload.needed_pods(client, discovery).await?;
        if ready < needed {
            let cause = workload.obstacle(&pods).map_or_default(|it| format!(" ({it})"));
            lacking.push(format!("{} has {ready} of {needed} pods ready{cause}", workload.name));
        }
    }
    Ok(lacking)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn the_pods_of_any_controller_count_unless_they_run_to_completion() {
        let mut pods = [pod("db-1", "a", Some("Cluster")), pod("db-2", "b", Some("Cluster"))];
        let workload = Workload::of(&pods[0], &pods).unwrap();
        assert_eq!(
            (workload.controller().to_string().as_str(), workload.ready),
            ("Cluster shop/db", 2)
        );
        pods[0].spec.restart_policy = "OnFailure".to_owned();
        assert!(Workload::of(&pods[0], &pods).is_none());
    }

    #[test]
    fn a_daemon_set_is_awaited_only_on_the_disrupted_node() {
        for (kind, is_enough) in [("DaemonSet", true), ("ReplicaSet", false)] {
            let pods = [pod("web-1", "a", Some(kind)), pod("web-2", "b", Some(kind))];
            let workload = Workload::of(&pods[0], &pods).unwrap();
            assert_eq!(workload.has_recovered(&pods[..1]), is_enough);
            assert!(!workload.has_recovered(&pods[1..]));
        }
    }

    #[test]
    fn a_wait_names_the_node_of_the_pod_that_is_not_ready() {
        let kind = Some("ReplicaSet");
        let mut pods = [pod("web-1", "a", kind), pod("web-2", "b", kind)];
        let workload = Workload::of(&pods[0], &pods).unwrap();
        assert_eq!(workload.obstacle(&pods), None);
        pods[1].status = parse(json!({ "phase": "Pending" }));
        assert_eq!(workload.obstacle(&pods).unwrap(), "web-2 is not ready on b");
    }

    #[test]
    fn the_record_of_an_earlier_release_names_its_controller() {
        let workload: Workload = parse(json!({
            "name": "ReplicaSet shop/web", "namespace": "shop", "uid": "1", "ready": 2,
            "path": "/apis/apps/v1/namespaces/shop/replicasets/web",
        }));
        let controller = workload.controller();
        assert_eq!(
            [controller.api_version, controller.kind, controller.name],
            ["apps/v1", "ReplicaSet", "web"]
        );
    }
}
