//! Ends the applications before all nodes stop, and lets them start again afterwards.
//!
//! The pods are deleted through the API, so that their hooks, signals and grace periods apply while
//! storage, DNS and the network still work. Their replacements wait behind the cordons, and then return to the same
//! nodes. A stop must never be worse than a power cut, so a pod stays if its replacement might not be the same.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::ApiError;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value as Json, json};

use super::deletion::{Deletion, irreplaceable};
use super::planning::{Surroundings, tolerates_cordon};
use super::recovery::{self, Workload};
use super::{Record, binding, finish, is_cordoned_by_stop, jobs, takes_pods};
use crate::client::retry;
use crate::cluster_objects::{NODES, PODS};
use crate::health::heartbeats::{Silence, silent_nodes};
use crate::json::items;
use crate::node_metadata::{node_path, set_annotation};
use crate::objects::{Metadata, Node, Pod, Service};
use crate::watch::Watch;
use crate::workloads::name_of;
use crate::workloads::placement::other_place_for_data;
use crate::{Client, ClusterObjects};

/// Has the [`Record`] of a stop whose applications have not returned. Unlike that of a maintenance, it delays no drain.
const UNRETURNED: &str = "k3sup-rs/unreturned";

/// The lowest priority of the pods that others rely on. Longhorn has it, and the system's classes are above.
const CRITICAL_PRIORITY: i64 = 1_000_000_000;

/// The time within which Kubernetes marks a node that is off as not Ready, with a margin for its own start.
const DETECTION_TIME: Duration = Duration::from_secs(90);

/// Returns the Services of webhooks and aggregated APIs. Without them, the API may refuse to lift a
/// cordon or to create their own replacements.
async fn api_backends(objects: &ClusterObjects<'_>) -> Result<Vec<Service>, ReadError> {
    let (webhooks, apis, services) =
        futures::try_join!(objects.webhooks(), objects.api_services(), objects.services())?;
    let names = webhooks
        .iter()
        .map(|(_, webhook)| &webhook.client_config.service)
        .chain(apis.iter().map(|api| &api.spec.service));
    let names: BTreeSet<String> = names.flatten().map(Metadata::qualified_name).collect();
    Ok(services
        .iter()
        .filter(|service| names.contains(&service.metadata.qualified_name()))
        .cloned()
        .collect())
}

/// Returns whether `pod` is deleted. The others stop with their nodes, and restart in place.
fn is_application(pod: &Pod, priority: i64, api_backends: &[Service]) -> bool {
    pod.metadata.controller().is_some()
        && !pod.spec.node_name.is_empty()
        && !pod.belongs_to_node()
        && !pod.has_finished()
        && !tolerates_cordon(pod)
        && priority < CRITICAL_PRIORITY
        && !api_backends.iter().any(|it| it.selects(pod))
}

/// Returns whether the creator of `pod` has set its `nodeName`. No cordon holds back its replacement.
fn bypasses_the_scheduler(pod: &Json) -> bool {
    items(pod, "/metadata/managedFields").iter().any(|entry| {
        entry.get("subresource").is_none() && entry.pointer("/fieldsV1/f:spec/f:nodeName").is_some()
    })
}

/// Returns the pods that are to be deleted. A node that is down could not confirm their end, and one that the user has
/// cordoned would not take their replacements.
async fn applications(client: &Client) -> Result<Surroundings, ApiError> {
    let objects = &ClusterObjects::new(client);
    let (nodes, backends) = (objects.nodes().await?, api_backends(objects).await?);
    let is_on_working_node =
        |pod: &Pod| nodes.iter().any(|it| it.metadata.name == pod.spec.node_name && takes_pods(it));
    let pods: Vec<Json> = client.list(PODS).await?;
    let pods = pods.iter().filter(|it| !bypasses_the_scheduler(it)).filter_map(|object| {
        let priority = object.pointer("/spec/priority").and_then(Json::as_i64).unwrap_or_default();
        Pod::deserialize(object).ok().filter(|pod| is_application(pod, priority, &backends))
    });
    Surroundings::of(objects, pods.filter(is_on_working_node).collect()).await
}

/// What is left for the nodes to stop.
#[derive(Debug, Serialize)]
pub struct StopReport {
    /// The warnings about hooks that do not run, Jobs that fail, and data that may be left behind.
    pub warnings: Vec<String>,
    /// The deleted pods that have not ended in time, as `namespace/name`.
    pub running: Vec<String>,
    /// The IDs of the running sidecars, which must end after the other containers of their pods.
    pub sidecars: Vec<String>,
}

/// Warns if `pod`, which is not deleted for this `reason`, has a hook that only a deletion runs.
fn skipped_hook(pod: &Pod, reason: &str) -> Option<String> {
    let name = pod.metadata.qualified_name();
    let has_hook = pod.spec.containers.iter().any(|it| it.lifecycle.pre_stop.http_get.is_some());
    has_hook
        .then(|| format!("the pod {name} stops without its `preStop` request, because {reason}"))
}

/// Warns if `pod` may be parted from its files, because Kubernetes replaces the pods of a node that stays off.
fn movable_data(surroundings: &Surroundings, pod: &Pod) -> Option<String> {
    let (other, path) = other_place_for_data(pod, &surroundings.nodes, &surroundings.volumes)?;
    let (node, workload) = (&pod.spec.node_name, name_of(pod)?);
    Some(format!(
        "if {node} starts five minutes after the others, {workload} may move to {other} without its hostPath {path}: \
         unless that is a network share, give it a `nodeSelector` for {node}"
    ))
}

/// Cordons all nodes, deletes the pods of applications regardless of their disruption budgets, and waits for up to
/// `timeout` until they have ended.
pub async fn stop_applications(client: &Client, timeout: Duration) -> Result<StopReport, ApiError> {
    let surroundings = retry(|| applications(client)).await?;
    let kept = irreplaceable(client, &surroundings, Deletion::AllAtOnce).await?;
    let movable = surroundings.pods.iter().filter_map(|pod| movable_data(&surroundings, pod));
    let movable: BTreeSet<String> = movable.collect();
    let Surroundings { nodes, mut pods, .. } = surroundings;
    let failing_jobs = match jobs::on_last_attempt(client, &pods).await {
        Ok(jobs) => jobs
            .iter()
            .map(|job| format!("the Job {job} is interrupted, and has no retry left"))
            .collect(),
        Err(error) => {
            vec![format!("it is unknown whether the interrupted Jobs are retried: {error}")]
        }
    };
    let warnings = pods
        .iter()
        .filter_map(|pod| skipped_hook(pod, kept.get(&pod.metadata.qualified_name())?))
        .chain(movable)
        .chain(failing_jobs)
        .collect();
    for node in &nodes {
        let local =
            pods.iter().filter(|it| it.spec.node_name == node.metadata.name && it.is_ready());
        let workloads: Vec<_> = local.filter_map(|pod| Workload::of(pod, &pods)).collect();
        let counts = binding::count_pods(&pods, node);
        let record = |node: &mut Json| {
            let mut record =
                Record { is_stopped: true, ..Record::in_json(node).unwrap_or_default() };
            record.add(&workloads);
            // An interrupted stop has counted the pods that it has deleted.
            if record.pods.is_empty() {
                record.pods.clone_from(&counts);
            }
            record.cordon(node);
            record.store(node);
            set_annotation(node, UNRETURNED, None);
        };
        client.update(&node_path(&node.metadata.name), record).await?;
    }
    // The records include them, so that a start also answers for them.
    pods.retain(|pod| !kept.contains_key(&pod.metadata.qualified_name()));
    let (deadline, mut changes) = (Instant::now() + timeout, Watch::start(client, PODS).await);
    let delete = async |pod: &Pod| {
        let path = pod.path();
        retry(|| client.delete(&path)).await
    };
    for batch in pods.chunks(16) {
        try_join_all(batch.iter().map(&delete)).await?;
    }
    let deleted: BTreeSet<_> = pods.iter().map(|it| &it.metadata.uid).collect();
    loop {
        let all: Vec<Pod> = retry(|| client.list(PODS)).await?;
        let running =
            all.iter().filter(|it| deleted.contains(&it.metadata.uid) && !it.has_finished());
        let running: Vec<String> = running.map(|it| it.metadata.qualified_name()).collect();
        if running.is_empty() || Instant::now() >= deadline {
            let sidecars = all.iter().flat_map(Pod::sidecar_ids).map(str::to_owned).collect();
            return Ok(StopReport { warnings, running, sidecars });
        }
        changes.changed().await;
    }
}

/// Waits while a node looks Ready only because its status is from before the stop. A pod that is assigned to a node
/// that stays off would wait there for five minutes.
async fn wait_for_current_status(client: &Client) -> Result<(), ApiError> {
    let deadline = Instant::now() + DETECTION_TIME;
    loop {
        let (nodes, late) =
            (client.list::<Node>(NODES).await?, silent_nodes(client, Silence::Late).await?);
        let is_stale = |node: &Node| {
            is_cordoned_by_stop(node)
                && node.problem().is_none()
                && late.contains(&node.metadata.name)
        };
        if !nodes.iter().any(is_stale) || Instant::now() >= deadline {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Lifts the cordons of [`stop_applications`], and waits until the applications are ready. Returns a
/// description of those that are not after `timeout`. The next call waits for those again.
pub async fn resume_applications(
    client: &Client,
    timeout: Duration,
) -> Result<Option<String>, ApiError> {
    wait_for_current_status(client).await?;
    let nodes: Vec<Node> = client.list(NODES).await?;
    let (mut stopped, mut awaited, mut all) = (Vec::new(), Vec::new(), Record::default());
    for node in &nodes {
        let (name, record) =
            (node.metadata.name.as_str(), Record::of(node).filter(|it| it.is_stopped));
        stopped.extend(record.is_some().then_some(name));
        let earlier = || serde_json::from_str(node.metadata.annotations.get(UNRETURNED)?).ok();
        if let Some(Record { workloads, .. }) = record.or_else(earlier) {
            all.add(&workloads);
            awaited.push((name, Record { workloads, ..Record::default() }));
        }
    }
    if !stopped.is_empty() {
        binding::return_pods(client, &nodes).await?;
    }
    try_join_all(stopped.iter().map(|node| finish(client, node, false, None))).await?;
    let missing = recovery::wait(client, &all.workloads, timeout, false).await.err();
    for (node, record) in awaited {
        // A drain or another stop may have begun meanwhile.
        let forget = |node: &mut Json| {
            if Record::in_json(node).is_some_and(|it| it.is_stopped && !it.cordoned) {
                Record::default().store(node);
            }
            set_annotation(node, UNRETURNED, missing.is_some().then(|| json!(record).to_string()));
        };
        client.update(&node_path(node), forget).await?;
    }
    Ok(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn a_stored_list_of_unreturned_applications_is_read_whole() {
        let text = include_str!("fixtures/unreturned.json").trim_end();
        assert_eq!(json!(serde_json::from_str::<Record>(text).unwrap()).to_string(), text);
    }

    #[test]
    fn the_pods_on_a_node_that_the_user_has_cordoned_stay() {
        let mut node = node("a");
        assert!(takes_pods(&node));
        node.spec.unschedulable = true;
        assert!(!takes_pods(&node));
        let record = json!(Record { cordoned: true, ..Record::default() }).to_string();
        node.metadata.annotations.insert(super::super::ANNOTATION.to_owned(), record);
        assert!(takes_pods(&node));
    }

    #[test]
    fn only_pods_that_return_and_that_nothing_relies_on_are_deleted() {
        let mut web = pod("web-1", "a", Some("ReplicaSet"));
        web.metadata.labels.insert("app".to_owned(), "web".to_owned());
        let backend = |app: &str| {
            let spec = json!({ "selector": { "app": app } });
            [parse(json!({ "metadata": { "namespace": "shop" }, "spec": spec }))]
        };
        assert!(is_application(&web, 1000, &backend("policy")));
        assert!(!is_application(&web, 0, &backend("web")));
        assert!(!is_application(&web, CRITICAL_PRIORITY, &[]));
        web.spec.tolerations = parse(json!([{ "operator": "Exists" }]));
        assert!(!is_application(&web, 0, &[]));
        let owns = |field: &str| {
            let entry = json!({ "fieldsV1": { "f:spec": { field: {} } } });
            bypasses_the_scheduler(&json!({ "metadata": { "managedFields": [entry] } }))
        };
        assert!(owns("f:nodeName") && !owns("f:containers"));
        assert!(!is_application(&pod("bare", "a", None), 0, &[]));
        assert!(!is_application(&pod("agent", "a", Some("DaemonSet")), 0, &[]));
    }
}
