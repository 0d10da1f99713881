//! Finds the pods that must not be deleted, for the commands that delete pods without draining their node. Such a pod
//! would restart in place, but its replacement would be missing or different.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::ApiError;
use serde::Deserialize as _;
use serde_json::Value as Json;
use tokio::time::{Instant, timeout_at};

use super::planning::Surroundings;
use super::recovery::Workload;
use super::{admission, takes_pods};
use crate::Client;
use crate::client::{is_outage, retry};
use crate::objects::{Controller, Pod};
use crate::workloads::placement::{fits_without_cordon, other_place_for_data};
use crate::workloads::replacements::{admit, admit_copy};
use crate::workloads::{deleted_claims, name_of};

/// The time for all dry runs. It exceeds a webhook's default timeout, but the cluster may be running on a battery.
const ADMISSION_TIME: Duration = Duration::from_secs(12);

const DRY_RUNS_AT_ONCE: usize = 16;

/// How the pods of a workload are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deletion {
    /// One of them stays ready.
    KeepingOneReady,
    /// None is left, so their controller has to start from nothing.
    AllAtOnce,
}

/// Returns the reason for each of the pods of `surroundings` that must stay, by its `namespace/name`.
pub(super) async fn irreplaceable(
    client: &Client,
    surroundings: &Surroundings,
    deletion: Deletion,
) -> Result<BTreeMap<String, String>, ApiError> {
    let sets: Vec<Controller> =
        retry(|| client.list_if_served("/apis/apps/v1/statefulsets")).await?;
    let deadline = Instant::now() + ADMISSION_TIME;
    let samples: BTreeMap<ObjectRef, &Pod> =
        surroundings.pods.iter().filter_map(|pod| Some((name_of(pod)?, pod))).collect();
    let mut tests = Vec::new();
    for (workload, pod) in samples {
        tests.push(async move {
            Some((workload, admission_obstacle(client, pod, deletion, deadline).await?))
        });
    }
    let results: Vec<_> =
        futures::stream::iter(tests).buffer_unordered(DRY_RUNS_AT_ONCE).collect().await;
    let rejections: BTreeMap<ObjectRef, String> = results.into_iter().flatten().collect();
    let describe = |pod: &Pod| {
        let reason = data_obstacle(surroundings, pod)
            .or_else(|| controller_obstacle(pod, &sets, deletion).map(str::to_owned))
            .or_else(|| rejections.get(&name_of(pod)?).cloned())?;
        Some((pod.metadata.qualified_name(), reason))
    };
    Ok(surroundings.pods.iter().filter_map(describe).collect())
}

/// Describes why the API would not admit the same pod again.
async fn admission_obstacle(
    client: &Client,
    pod: &Pod,
    deletion: Deletion,
    deadline: Instant,
) -> Option<String> {
    match timeout_at(deadline, admit_replacement(client, pod)).await {
        Ok(Ok(next)) => (deletion == Deletion::AllAtOnce && has_other_resources(pod, &next))
            .then(|| "a replacement would get other requests or limits".to_owned()),
        Ok(Err(error)) if is_outage(&error) => {
            Some(format!("it is unknown whether the API admits a replacement ({error})"))
        }
        Ok(Err(error)) => admission::is_rejection(&error)
            .then(|| format!("the API rejects a replacement ({})", error.message)),
        Err(_) => Some("the API has not confirmed in time that it admits a replacement".to_owned()),
    }
}

/// Prefers the template to a copy, which already has the defaults that applied when `pod` was created.
async fn admit_replacement(client: &Client, pod: &Pod) -> Result<Json, ApiError> {
    let controller = match Workload::of(pod, &[]).and_then(|it| it.template_path()) {
        Some(path) => client.find::<Json>(&path).await?,
        None => None,
    };
    match controller.as_ref().and_then(admission::new_pod) {
        Some(next) => admit(client, &pod.metadata.namespace, &next).await,
        None => admit_copy(client, pod).await,
    }
}

/// A newer `LimitRange` or a webhook may give the `next` pod requests that fit on no node, or too small a limit.
fn has_other_resources(pod: &Pod, next: &Json) -> bool {
    let resources = |pod: &Pod| -> Vec<Json> {
        let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
        containers.map(|it| it.resources.clone()).collect()
    };
    Pod::deserialize(next).is_ok_and(|next| resources(&next) != resources(pod))
}

/// Describes why a replacement would not run where the data of `pod` is.
fn data_obstacle(surroundings: &Surroundings, pod: &Pod) -> Option<String> {
    if let Some(claim) = deleted_claims::used_by(&surroundings.deleted_claims, pod) {
        return Some(claim.to_string());
    }
    if pod.belongs_to_node() {
        return None;
    }
    let Surroundings { nodes, volumes, .. } = surroundings;
    if !nodes.iter().any(|node| takes_pods(node) && fits_without_cordon(pod, node, volumes)) {
        let reason = "the labels, taints or cordons of the nodes leave no place for a replacement";
        return Some(reason.to_owned());
    }
    let (other, path) = other_place_for_data(pod, nodes, volumes)?;
    Some(format!("a replacement could start on {other}, without the files of its hostPath {path}"))
}

/// Describes why the controller of `pod` may not create the same pod again. `sets` are the `StatefulSets`.
fn controller_obstacle(pod: &Pod, sets: &[Controller], deletion: Deletion) -> Option<&'static str> {
    let owner = pod.metadata.controller()?;
    let set = sets.iter().find(|it| it.metadata.uid == owner.uid);
    if !pod.metadata.finalizers.is_empty() {
        Some("a finalizer may hold up its deletion")
    } else if set.is_some_and(|set| set.has_newer_revision_than(pod)) {
        Some("its replacement would have a newer revision of the StatefulSet")
    } else if deletion == Deletion::KeepingOneReady {
        None
    } else if set.is_some_and(Controller::starts_pods_in_order) {
        Some(
            "its StatefulSet would start the replacements one at a time, and they may need each other",
        )
    } else {
        (set.is_none() && owner.kind != "ReplicaSet")
            .then_some("it belongs to neither a Deployment nor a StatefulSet")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn a_pod_stays_if_its_replacement_would_have_no_node_or_not_its_data() {
        let mut all = Surroundings { nodes: ["a", "b"].map(node).into(), ..Default::default() };
        let mut db = pod("db-0", "a", Some("StatefulSet"));
        db.spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
        assert_eq!(data_obstacle(&all, &db), None);
        let claim = json!({ "namespace": "shop", "name": "data" });
        all.volumes =
            parse(json!([{ "spec": { "claimRef": claim, "hostPath": { "path": "/srv" } } }]));
        assert!(data_obstacle(&all, &db).unwrap().contains("on b, without the files"));
        all.nodes[1].spec.taints = parse(json!([{ "key": "old", "effect": "NoSchedule" }]));
        assert_eq!(data_obstacle(&all, &db), None);
        all.nodes[0].spec.unschedulable = true;
        assert!(data_obstacle(&all, &db).unwrap().contains("no place"));
        assert_eq!(data_obstacle(&all, &pod("log-1", "b", Some("DaemonSet"))), None);
        all.deleted_claims = deleted_claims::sample(&db);
        assert!(data_obstacle(&all, &db).unwrap().contains("shop/data is being deleted"));
    }

    #[test]
    fn a_pod_stays_unless_its_controller_is_known_to_create_the_same_again() {
        for (kind, replicas, policy, revision, expected) in [
            ("StatefulSet", 1, "OrderedReady", "1", [false, false]),
            ("StatefulSet", 2, "Parallel", "1", [false, false]),
            ("StatefulSet", 2, "OrderedReady", "1", [false, true]),
            ("StatefulSet", 1, "OrderedReady", "2", [true, true]),
            ("ReplicaSet", 2, "", "", [false, false]),
            ("Job", 1, "", "", [false, true]),
        ] {
            let mut db = pod("db-0", "a", Some(kind));
            db.metadata.labels.insert("controller-revision-hash".to_owned(), "1".to_owned());
            let set = parse(json!({
                "metadata": { "uid": if kind == "StatefulSet" { "db" } else { "other" } },
                "spec": { "replicas": replicas, "podManagementPolicy": policy },
                "status": { "updateRevision": revision },
            }));
            let (sets, deletions) = ([set], [Deletion::KeepingOneReady, Deletion::AllAtOnce]);
            let stays =
                |pod: &Pod| deletions.map(|it| controller_obstacle(pod, &sets, it).is_some());
            assert_eq!(stays(&db), expected, "{kind} {replicas} {policy} {revision}");
            db.metadata.finalizers.push("example.com/operator".to_owned());
            assert_eq!(stays(&db), [true, true]);
        }
    }
}
