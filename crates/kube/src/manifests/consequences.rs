//! Names what the manifests would do to running workloads, although each object is valid.

use k3sup_rs_cluster::protocol::{ApiError, ManifestReport, ObjectChangeKind};
use serde::Deserialize as _;
use serde_json::{Value as Json, json};

use super::planning::without_diff;
use super::pruning::StaleObject;
use super::{Desired, items, readers, text};
use crate::discovery::ObjectName;
use crate::health::list;
use crate::maintenance::references::{required_keys, required_objects};
use crate::objects::{Node, Pod};
use crate::workloads::CONTROLLERS;
use crate::workloads::placement::selects;
use crate::{Client, escape};

/// An object of the manifests, before and after the run. It is null before if it is new.
pub(super) struct Edit<'a> {
    pub(super) desired: &'a Desired<'a>,
    pub(super) live: &'a Json,
    pub(super) next: &'a Json,
}

impl Edit<'_> {
    fn changes(&self, pointer: &str) -> bool {
        self.live.pointer(pointer) != self.next.pointer(pointer)
    }
}

/// Returns the warnings and refusals for `edits`. A run that `installs_charts` may adapt their workloads too.
pub(super) async fn report(
    client: &Client,
    edits: &[Edit<'_>],
    desired: &[Desired<'_>],
    stale: &[StaleObject],
    installs_charts: bool,
) -> Result<ManifestReport, ApiError> {
    let mut report = ManifestReport::default();
    for edit in edits {
        let Desired { name, .. } = edit.desired;
        let warning = match (name.group(), name.kind.as_str()) {
            ("batch", "Job") => failed_job(name, edit.live),
            ("batch", "CronJob") if edit.changes("/spec") => {
                report.warnings.extend(blocking_job(edit).map(|it| edit.desired.message(&it)));
                if installs_charts { None } else { missing_object(client, edit, desired).await? }
            }
            ("apps", "DaemonSet") => stranding(client, edit).await?,
            ("apps", "Deployment" | "StatefulSet") => unmeant_scaling(client, edit).await?,
            _ if readers::is_readable(name) => {
                let Some(problem) = lost_key(client, edit, edits, stale).await? else { continue };
                if installs_charts {
                    Some(problem)
                } else {
                    let refusal = ObjectChangeKind::Invalid(edit.desired.message(&problem));
                    report.changes.push(without_diff(name.to_string(), refusal));
                    None
                }
            }
            _ => None,
        };
        report.warnings.extend(warning.map(|it| edit.desired.message(&it)));
    }
    Ok(report)
}

/// Returns the advice for an `object` that cannot be edited, after a semicolon.
pub(super) fn replacement_advice(name: &ObjectName, object: &Json) -> String {
    if items(object, "/spec/volumeClaimTemplates").is_empty() {
        return "; to replace the object, rename it in the manifest, or delete it with kubectl"
            .to_owned();
    }
    format!(
        "; to replace it while its pods keep running, run `kubectl -n {} delete statefulset {} --cascade=orphan`. \
         Its existing claims keep their size until you edit them. Do not rename it, which would give it new, empty claims",
        name.effective_namespace(),
        name.name
    )
}

/// A Job may fail long after the run that has created it.
fn failed_job(name: &ObjectName, job: &Json) -> Option<String> {
    let mut conditions = items(job, "/status/conditions").iter();
    let failure =
        conditions.find(|it| text(it, "/type") == "Failed" && text(it, "/status") == "True")?;
    Some(format!(
        "it has failed ({}); to run it again, run `kubectl -n {} delete job {}` and then `k3sup-rs up`",
        text(failure, "/reason"),
        name.effective_namespace(),
        name.name
    ))
}

/// A Job that cannot start never ends, and correcting its `CronJob` does not reach it.
fn blocking_job(edit: &Edit<'_>) -> Option<String> {
    let job = edit.live.pointer("/status/active/0/name")?.as_str()?;
    (text(edit.next, "/spec/concurrencyPolicy") == "Forbid").then(|| {
        format!(
            "no new Job starts while the earlier one is active; if that is stuck, run `kubectl -n {} delete job {job}`",
            edit.desired.name.effective_namespace()
        )
    })
}

/// No rollout shows that the pods of a `CronJob` cannot start.
async fn missing_object(
    client: &Client,
    edit: &Edit<'_>,
    desired: &[Desired<'_>],
) -> Result<Option<String>, ApiError> {
    let namespace = edit.desired.name.effective_namespace();
    let spec = edit.next.pointer("/spec/jobTemplate/spec/template/spec");
    for (kind, name) in spec.map(required_objects).unwrap_or_default() {
        let (qualified, collection) = (format!("{kind} {namespace}/{name}"), kind.to_lowercase());
        let path =
            format!("/api/v1/namespaces/{}/{collection}s/{}", escape(namespace), escape(name));
        if desired.iter().all(|it| it.name.qualified() != qualified)
            && client.find::<Json>(&path).await?.is_none()
        {
            return Ok(Some(format!(
                "its pods cannot start without the {kind} {name}, which is neither in the manifests nor in the cluster"
            )));
        }
    }
    Ok(None)
}

/// The controller of a `DaemonSet` deletes all pods at once from the nodes that it no longer selects.
async fn stranding(client: &Client, edit: &Edit<'_>) -> Result<Option<String>, ApiError> {
    let moves = edit.changes("/spec/template/spec/nodeSelector")
        || edit.changes("/spec/template/spec/affinity");
    let pod = edit.next.pointer("/spec/template").and_then(|it| Pod::deserialize(it).ok());
    let Some(pod) = pod.filter(|_| moves && has_ready_daemon(edit.live)) else { return Ok(None) };
    let nodes: Vec<Node> = list(client, "/api/v1/nodes").await?;
    let warning = "no node has the labels that it selects now, so it loses all its pods unless `node_labels` adds them";
    Ok((!nodes.iter().any(|node| selects(&pod, node))).then(|| warning.to_owned()))
}

/// Returns whether `object` is a `DaemonSet` with a ready pod.
pub(super) fn has_ready_daemon(object: &Json) -> bool {
    object.pointer("/status/numberReady").is_some_and(|it| it != 0)
}

async fn unmeant_scaling(client: &Client, edit: &Edit<'_>) -> Result<Option<String>, ApiError> {
    let replicas = edit.live.pointer("/spec/replicas").and_then(Json::as_u64);
    let Some(replicas) = replicas.filter(|_| edit.changes("/spec/replicas")) else {
        return Ok(None);
    };
    if edit.desired.object.pointer("/spec/replicas").is_none() {
        let warning = format!("without `replicas`, it is scaled from {replicas} pods to 1");
        return Ok(edit.next.pointer("/spec/replicas").map(|_| warning));
    }
    let name = &edit.desired.name;
    let namespace = escape(name.effective_namespace());
    let path = format!("/apis/autoscaling/v1/namespaces/{namespace}/horizontalpodautoscalers");
    let scalers: Vec<Json> = list(client, &path).await?;
    let scaler = scalers.iter().find(|it| {
        text(it, "/spec/scaleTargetRef/kind") == name.kind
            && text(it, "/spec/scaleTargetRef/name") == name.name
    });
    Ok(scaler.map(|it| {
        format!(
            "its `replicas` undoes the scaling of the HorizontalPodAutoscaler {} at every run; remove that field",
            text(it, "/metadata/name")
        )
    }))
}

/// Describes a workload that would require a key which `edit` removes. Its running pods outlive that.
async fn lost_key(
    client: &Client,
    edit: &Edit<'_>,
    all: &[Edit<'_>],
    stale: &[StaleObject],
) -> Result<Option<String>, ApiError> {
    let (name, mut lost) = (&edit.desired.name, keys(edit.live));
    lost.retain(|key| !keys(edit.next).contains(key));
    for kind in CONTROLLERS.into_iter().filter(|_| !lost.is_empty()) {
        let (namespace, collection) = (escape(name.effective_namespace()), kind.to_lowercase());
        let path = format!("/apis/apps/v1/namespaces/{namespace}/{collection}s");
        for live in list::<Json>(client, &path).await? {
            let is_same = |it: &Json| it.pointer("/metadata/uid") == live.pointer("/metadata/uid");
            let next = all.iter().find(|it| is_same(it.live)).map_or(&live, |it| it.next);
            let ends = stale.iter().any(|it| it.is_deleted() && is_same(&it.live));
            if let Some(key) = needed_key(next, name, &lost).filter(|_| !ends) {
                return Ok(Some(format!(
                    "without the key {key}, no new pod of {kind} {} would start; keep the key until that workload no longer requires it",
                    text(&live, "/metadata/name")
                )));
            }
        }
    }
    Ok(None)
}

fn keys(object: &Json) -> Vec<&str> {
    let maps = ["data", "binaryData", "stringData"].into_iter().filter_map(|it| object.get(it));
    maps.filter_map(Json::as_object).flat_map(|it| it.keys().map(String::as_str)).collect()
}

/// Returns one of the `lost` keys of the object `name` without which no pod of `workload` starts.
fn needed_key<'a>(workload: &'a Json, name: &ObjectName, lost: &[&str]) -> Option<&'a str> {
    let has_pods = workload.pointer("/spec/replicas") != Some(&json!(0));
    let spec = workload.pointer("/spec/template/spec").filter(|_| has_pods)?;
    required_keys(spec, &name.kind, &name.name).into_iter().find(|key| lost.contains(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_key_matters_only_to_a_workload_with_pods_that_require_it() {
        let name = ObjectName {
            kind: "ConfigMap".to_owned(),
            name: "c".to_owned(),
            ..ObjectName::default()
        };
        for (replicas, source, expected) in [
            (1, json!({ "configMapKeyRef": { "name": "c", "key": "a" } }), Some("a")),
            (0, json!({ "configMapKeyRef": { "name": "c", "key": "a" } }), None),
            (1, json!({ "configMapKeyRef": { "name": "c", "key": "b" } }), None),
            (1, json!({ "configMapKeyRef": { "name": "c", "key": "a", "optional": true } }), None),
            (1, json!({ "secretKeyRef": { "name": "c", "key": "a" } }), None),
        ] {
            let pod = json!({ "containers": [{ "env": [{ "valueFrom": source }] }] });
            let workload = json!({ "spec": { "replicas": replicas, "template": { "spec": pod } } });
            assert_eq!(needed_key(&workload, &name, &["a"]), expected, "{workload}");
        }
    }

    #[test]
    fn a_stateful_set_with_claims_is_not_advised_to_take_another_name() {
        let name = ObjectName { name: "db".to_owned(), ..ObjectName::default() };
        let set = json!({ "spec": { "volumeClaimTemplates": [{}] } });
        assert!(replacement_advice(&name, &set).contains("delete statefulset db --cascade=orphan"));
        assert!(replacement_advice(&name, &json!({})).contains("rename it in the manifest"));
    }

    #[test]
    fn a_failed_job_is_named_with_its_reason() {
        let job = |kind: &str| {
            let condition = json!({ "type": kind, "status": "True", "reason": "Limit" });
            json!({ "status": { "conditions": [condition] } })
        };
        let name = ObjectName { name: "migrate".to_owned(), ..ObjectName::default() };
        let warning = failed_job(&name, &job("Failed")).unwrap();
        assert!(warning.contains("(Limit)") && warning.contains("-n default delete job migrate"));
        assert_eq!(failed_job(&name, &job("Complete")), None);
    }
}
