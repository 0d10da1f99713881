//! Names what the manifests would do to running workloads, although each object is valid.

use std::fmt;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::{ApiError, ManifestReport, ObjectChangeKind};
use serde::Deserialize as _;
use serde_json::{Value as Json, json};

use super::next_pod::Replacement;
use super::planning::without_diff;
use super::pruning::StaleObject;
use super::references::{Kinds, NextObject, WORKLOADS, backends, next_objects, pod_spec};
use super::{
    Desired, addons, ingresses, items, limits, mounts, quotas, readers, sharing, ssh_port,
    sub_paths, target_ports, text, uid,
};
use crate::discovery::{ObjectName, object_path};
use crate::maintenance::references::{required_keys, required_objects};
use crate::objects::{Claim, Pod};
use crate::workloads::placement::selects;
use crate::workloads::taken_volumes;
use crate::{Client, ClusterObjects, dns_probe, escape};

/// An object of the manifests, before and after the run. It is null before if it is new.
pub(super) struct Edit<'a> {
    pub(super) desired: &'a Desired<'a>,
    pub(super) live: &'a Json,
    pub(super) next: &'a Json,
}

impl Edit<'_> {
    pub(super) fn changes(&self, pointer: &str) -> bool {
        self.live.pointer(pointer) != self.next.pointer(pointer)
    }
}

/// What a run applies and deletes.
pub(super) struct Changes<'a> {
    /// The cluster before the run.
    pub(super) objects: &'a ClusterObjects<'a>,
    pub(super) desired: &'a [Desired<'a>],
    pub(super) stale: &'a [StaleObject],
    /// Whether it installs or upgrades charts, which may add objects and adapt workloads.
    pub(super) installs_charts: bool,
}

impl Changes<'_> {
    /// Returns the manifest of the object with these parts.
    pub(super) fn manifest(&self, kind: &str, namespace: &str, name: &str) -> Option<&Json> {
        let desired =
            self.desired.iter().find(|desired| desired.name.qualified().is(kind, namespace, name));
        desired.map(|desired| &desired.object)
    }

    /// Returns the objects of `kinds` in `namespace` that exist now and will stay.
    pub(super) async fn staying(
        &self,
        kinds: Kinds,
        namespace: &str,
    ) -> Result<Vec<NextObject>, ApiError> {
        let deleted = self.stale.iter().filter(|it| it.is_deleted());
        let leaving = deleted.flat_map(StaleObject::objects).map(uid).collect();
        next_objects(self.objects, kinds, namespace, &leaving, self.desired).await
    }
}

/// An effect of an edit that its author is unlikely to want, and the steps that avoid it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Consequence {
    pub(super) effect: String,
    pub(super) remedy: Remedy,
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.effect, self.remedy)
    }
}

/// The effects of one edit.
#[derive(Default)]
struct Findings {
    warnings: Vec<Consequence>,
    /// Refusals, unless the user accepts that an application starts without its files.
    lost_storage: Vec<Consequence>,
    /// A refusal, unless the run also installs charts, which may adapt to the edit.
    breakage: Option<Consequence>,
    /// A refusal in any case.
    certain_breakage: Option<Consequence>,
}

/// Returns the warnings and refusals for `edits`.
pub(super) async fn report(edits: &[Edit<'_>], changes: &Changes<'_>) -> ManifestReport {
    let mut report = ManifestReport::default();
    for edit in edits {
        let mut findings = Findings::default();
        // The manifests may be what repairs the API, so a failure of these reads must not stop them.
        if let Err(error) = Box::pin(examine(edit, changes, &mut findings)).await {
            report.warnings.push(unknown(edit.desired, &error));
        }
        let message = |consequence: &Consequence| edit.desired.message(&consequence.to_string());
        findings.warnings.extend(findings.breakage.take_if(|_| changes.installs_charts));
        report.warnings.extend(findings.warnings.iter().map(message));
        report.lost_storage.extend(findings.lost_storage.iter().map(message));
        report.changes.extend(findings.certain_breakage.or(findings.breakage).map(|breakage| {
            let refusal = ObjectChangeKind::Invalid(message(&breakage));
            without_diff(edit.desired.name.to_string(), refusal)
        }));
    }
    report
}

/// Returns the warning for an object whose effects `error` has hidden.
pub(super) fn unknown(desired: &Desired<'_>, error: &ApiError) -> String {
    desired.describe(
        &ApiError::other(format!("its effect on the running workloads is unknown: {error}")),
        None,
    )
}

async fn examine(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
    Findings { warnings, lost_storage, breakage, certain_breakage }: &mut Findings,
) -> Result<(), ApiError> {
    let (Desired { name, .. }, objects) = (edit.desired, changes.objects);
    lost_storage.extend(empty_claim(name, edit.live, edit.next, changes.stale));
    warnings.extend(packaged_object(edit.live));
    if (name.group(), name.kind.as_str()) == ("", "Service") {
        *certain_breakage = ssh_port::taken(objects, edit).await?;
    } else if addons::is_policy(edit.next) && edit.changes("/spec") {
        *certain_breakage = addons::unenforced_policy(objects).await?;
    } else {
        *certain_breakage = limits::unusable_limit(edit);
    }
    match (name.group(), name.kind.as_str()) {
        ("batch", "Job") => warnings.extend(failed_job(name, edit.live)),
        ("batch", "CronJob") | ("networking.k8s.io", "Ingress") if edit.changes("/spec") => {
            warnings.extend(blocking_job(edit));
            warnings.extend(missing_object(edit, changes).await?);
            warnings.extend(ingresses::missing_class(edit, changes).await?);
        }
        ("apps", "DaemonSet" | "Deployment" | "StatefulSet") => {
            // These come first, so that the failure of another read cannot hide them.
            lost_storage.extend(mounts::other_source(edit.live, edit.next));
            let replacement = Replacement::read(objects, edit).await?;
            lost_storage.extend(mounts::moving_host_path(&replacement));
            *certain_breakage = certain_breakage.take().or_else(|| replacement.cordons());
            *breakage = replacement.pod_security(changes).await?;
            let unknown_key = sub_paths::unknown_key(edit, changes).await?;
            // A new workload replaces no working pod.
            if edit.live.is_null() || breakage.is_some() {
                warnings.extend(unknown_key);
            } else {
                *breakage = unknown_key;
            }
            warnings.extend(held_by_pause(name, &edit.desired.object, edit.live, edit.next));
            warnings.extend(stranding(objects, edit).await?);
            warnings.extend(unmeant_scaling(objects.client, edit).await?);
            warnings.extend(sharing::joined_service(edit, changes).await?);
        }
        ("", "PersistentVolumeClaim") if text(edit.live, "/status/phase") != "Bound" => {
            let mut claim = Claim::deserialize(edit.next).unwrap_or_default();
            name.effective_namespace().clone_into(&mut claim.metadata.namespace);
            if !claim.spec.volume_name.is_empty()
                && let Some(taken) =
                    taken_volumes::find(&claim, objects.volumes().await?, objects.pods().await?)
            {
                let finding = Consequence { effect: taken.to_string(), remedy: taken.remedy() };
                if edit.live.is_null() && !taken.users.is_empty() {
                    *certain_breakage = Some(finding);
                } else {
                    warnings.push(finding);
                }
            }
        }
        ("", "ResourceQuota") if edit.changes("/spec") => {
            warnings.extend(quotas::rejected_workload(edit, changes).await?);
        }
        ("", "LimitRange") if edit.changes("/spec") => {
            match limits::unusable_default(edit, changes).await? {
                Some((finding, true)) => *certain_breakage = Some(finding),
                other => warnings.extend(other.map(|(finding, _)| finding)),
            }
        }
        ("", "Service") if edit.changes("/spec/ports") && !edit.live.is_null() => {
            *breakage = ingresses::lost_port(edit, changes).await?;
            match target_ports::mismatch(objects, edit).await? {
                Some((finding, true)) if breakage.is_none() => *breakage = Some(finding),
                other => warnings.extend(other.map(|(finding, _)| finding)),
            }
        }
        // K3s imports these additions to the Corefile, and the built-in node does not.
        ("", "ConfigMap")
            if name.qualified().is("ConfigMap", "kube-system", "coredns-custom")
                && edit.changes("/data") =>
        {
            warnings.extend(dns_probe::ignores(objects.client, &name.name).await?.then(|| Consequence {
                effect: "the CoreDNS of this cluster does not read it".to_owned(),
                remedy: Remedy::manual(
                    "add its entries to the name servers of the hosts, or set `kubernetes_dns: false` and deploy your own CoreDNS",
                ),
            }));
        }
        _ if readers::is_readable(name) => *breakage = lost_key(edit, changes).await?,
        _ => {}
    }
    Ok(())
}

/// K3s applies its own manifests again whenever a server starts.
fn packaged_object(live: &Json) -> Option<Consequence> {
    let annotation =
        |name: &str| text(live, &format!("/metadata/annotations/objectset.rio.cattle.io~1{name}"));
    let step = match annotation("owner-name") {
        "coredns" => {
            "put additions to the Corefile in the ConfigMap `coredns-custom` instead".to_owned()
        }
        // `disable` would delete all objects of that manifest, perhaps with their volumes.
        name => format!(
            "to manage it yourself, find the manifest `{name}` in K3s's directory server/manifests on each server, and \
             create an empty file with its name and the further suffix `.skip`, which leaves its objects in place"
        ),
    };
    annotation("owner-gvk").ends_with("Kind=Addon").then(|| Consequence {
        effect: "K3s deploys this object itself, and undoes the edit, at the latest when a server starts, unless \
                 its manifest has a `.skip` file"
            .to_owned(),
        remedy: Remedy::manual(step),
    })
}

/// A claim does not follow its application to another name or namespace.
fn empty_claim(
    name: &ObjectName,
    live: &Json,
    next: &Json,
    stale: &[StaleObject],
) -> Option<Consequence> {
    let has_claims = |object: &Json| {
        text(object, "/kind") == "PersistentVolumeClaim"
            || !items(object, "/spec/volumeClaimTemplates").is_empty()
    };
    let has_source = ["volumeName", "dataSource", "dataSourceRef"]
        .iter()
        .any(|it| next.pointer(&format!("/spec/{it}")).is_some());
    let is_predecessor = |old: &&StaleObject| old.name.kind == name.kind && has_claims(&old.live);
    let old = stale
        .iter()
        .find(is_predecessor)
        .filter(|_| live.is_null() && has_claims(next) && !has_source)?;
    Some(Consequence {
        effect: format!(
            "it gets new, empty storage, and the data of {} stays in the old volume",
            old.name
        ),
        remedy: Remedy::manual("keep the old name and namespace")
            .when("it is meant to have that data"),
    })
}

/// A Job may fail long after the run that has created it.
fn failed_job(name: &ObjectName, job: &Json) -> Option<Consequence> {
    let mut conditions = items(job, "/status/conditions").iter();
    let failure =
        conditions.find(|it| text(it, "/type") == "Failed" && text(it, "/status") == "True")?;
    Some(Consequence {
        effect: format!("it has failed ({})", text(failure, "/reason")),
        remedy: Remedy::delete_object(name.effective_namespace(), "Job", &name.name)
            .to("run it again")
            .then(Remedy::up()),
    })
}

/// `kubectl rollout pause` outlasts every edit of a `manifest` that does not set the field.
fn held_by_pause(
    name: &ObjectName,
    manifest: &Json,
    live: &Json,
    next: &Json,
) -> Option<Consequence> {
    let is_paused = |object: &Json| object.pointer("/spec/paused") == Some(&json!(true));
    let is_behind = live.pointer("/spec/template") != next.pointer("/spec/template")
        || live.pointer("/status/updatedReplicas") != live.pointer("/status/replicas");
    let resume = format!("rollout resume deployment/{}", name.name);
    (is_paused(next) && !is_paused(manifest) && is_behind).then(|| Consequence {
        effect: "its rollout is paused, so its pods keep their earlier revision".to_owned(),
        remedy: Remedy::kubectl(name.effective_namespace(), &resume),
    })
}

/// A Job that cannot start never ends, and correcting its `CronJob` does not reach it.
fn blocking_job(edit: &Edit<'_>) -> Option<Consequence> {
    let job = edit.live.pointer("/status/active/0/name")?.as_str()?;
    (text(edit.next, "/spec/concurrencyPolicy") == "Forbid").then(|| Consequence {
        effect: "no new Job starts while the earlier one is active".to_owned(),
        remedy: Remedy::delete_object(edit.desired.name.effective_namespace(), "Job", job)
            .when("that is stuck"),
    })
}

/// No rollout shows that the pods of a `CronJob` cannot start, or that an Ingress leads nowhere.
async fn missing_object(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    if changes.installs_charts {
        return Ok(None);
    }
    let namespace = edit.desired.name.effective_namespace();
    let mut required = pod_spec(edit.next).map_or_default(required_objects);
    required.extend(backends(edit.next).map(|it| ("Service", text(it, "/name"))));
    for (kind, name) in required {
        if changes.manifest(kind, namespace, name).is_none()
            && changes
                .objects
                .client
                .find::<Json>(&object_path("v1", kind, namespace, name))
                .await?
                .is_none()
        {
            return Ok(Some(Consequence {
                effect: format!(
                    "it cannot work without the {kind} {name}, which is neither in the manifests nor in the cluster"
                ),
                remedy: Remedy::manual(format!(
                    "correct that name, or add the {kind} to the manifests"
                )),
            }));
        }
    }
    Ok(None)
}

/// The controller of a `DaemonSet` deletes all pods at once from the nodes that it no longer selects.
async fn stranding(
    objects: &ClusterObjects<'_>,
    edit: &Edit<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let moves = edit.changes("/spec/template/spec/nodeSelector")
        || edit.changes("/spec/template/spec/affinity");
    let pod = Pod::of_template(edit.next);
    let Some(pod) = pod.filter(|_| moves && has_ready_daemon(edit.live)) else { return Ok(None) };
    let nodes = objects.nodes().await?;
    Ok((!nodes.iter().any(|node| selects(&pod, node))).then(|| Consequence {
        effect: "no node has the labels that it selects now, so it loses all its pods".to_owned(),
        remedy: Remedy::manual("correct its selector, or add those labels to `node_labels`"),
    }))
}

/// Returns whether `object` is a `DaemonSet` with a ready pod.
pub(super) fn has_ready_daemon(object: &Json) -> bool {
    object.pointer("/status/numberReady").is_some_and(|it| it != 0)
}

async fn unmeant_scaling(
    client: &Client,
    edit: &Edit<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let replicas = edit.live.pointer("/spec/replicas").and_then(Json::as_u64);
    let Some(replicas) = replicas.filter(|_| edit.changes("/spec/replicas")) else {
        return Ok(None);
    };
    if edit.desired.object.pointer("/spec/replicas").is_none() {
        return Ok(edit.next.pointer("/spec/replicas").map(|_| Consequence {
            effect: format!("without `replicas`, it is scaled from {replicas} pods to 1"),
            remedy: Remedy::manual(format!("set `replicas: {replicas}`"))
                .when("no autoscaler takes over"),
        }));
    }
    let name = &edit.desired.name;
    let namespace = escape(name.effective_namespace());
    let path = format!("/apis/autoscaling/v1/namespaces/{namespace}/horizontalpodautoscalers");
    let scalers: Vec<Json> = client.list_if_served(&path).await?;
    let scaler = scalers.iter().find(|it| {
        text(it, "/spec/scaleTargetRef/kind") == name.kind
            && text(it, "/spec/scaleTargetRef/name") == name.name
    });
    Ok(scaler.map(|it| Consequence {
        effect: format!(
            "its `replicas` undoes the scaling of the HorizontalPodAutoscaler {} at every run",
            text(it, "/metadata/name")
        ),
        remedy: Remedy::manual("remove that field"),
    }))
}

/// Describes a workload that would require a key which `edit` removes. Its running pods outlive that.
async fn lost_key(edit: &Edit<'_>, changes: &Changes<'_>) -> Result<Option<Consequence>, ApiError> {
    let (name, mut lost) = (&edit.desired.name, keys(edit.live));
    lost.retain(|key| !keys(edit.next).contains(key));
    if lost.is_empty() {
        return Ok(None);
    }
    let workloads = changes.staying(WORKLOADS, name.effective_namespace()).await?;
    Ok(workloads.iter().find_map(|workload| {
        let key = needed_key(&workload.object, name, &lost)?;
        Some(Consequence {
            effect: format!("without the key {key}, no new pod of {} would work", workload.name),
            remedy: Remedy::manual("keep the key until that workload no longer requires it"),
        })
    }))
}

pub(super) fn keys(object: &Json) -> Vec<&str> {
    let maps = ["data", "binaryData", "stringData"].into_iter().filter_map(|it| object.get(it));
    maps.filter_map(Json::as_object).flat_map(|it| it.keys().map(String::as_str)).collect()
}

/// Returns one of the `lost` keys of the object `name` without which no pod of `workload` starts.
fn needed_key<'a>(workload: &'a Json, name: &ObjectName, lost: &[&str]) -> Option<&'a str> {
    let has_pods = workload.pointer("/spec/replicas") != Some(&json!(0))
        && workload.pointer("/spec/suspend") != Some(&json!(true));
    let spec = pod_spec(workload).filter(|_| has_pods)?;
    let mounted = sub_paths::mounted_keys(workload).into_iter();
    let mounted = mounted.filter(|it| it.0 == name.kind && it.1 == name.name).map(|(.., key)| key);
    required_keys(spec, &name.kind, &name.name)
        .into_iter()
        .chain(mounted)
        .find(|key| lost.contains(key))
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
            let schedule = json!({ "spec": { "suspend": replicas == 0, "jobTemplate": workload } });
            assert_eq!(needed_key(&schedule, &name, &["a"]), expected, "{schedule}");
        }
    }

    #[test]
    fn an_edit_that_k3s_undoes_is_named_with_its_alternative() {
        let advice = |kind: &str, name: &str| {
            let annotations = json!({
                "objectset.rio.cattle.io/owner-gvk": format!("k3s.cattle.io/v1, Kind={kind}"),
                "objectset.rio.cattle.io/owner-name": name,
            });
            packaged_object(&json!({ "metadata": { "annotations": annotations } }))
                .map(|it| it.to_string())
        };
        assert!(advice("Addon", "coredns").unwrap().contains("`coredns-custom`"));
        let own = advice("Addon", "notes").unwrap();
        assert!(own.contains("`.skip`") && !own.contains("disable"), "{own}");
        assert_eq!(advice("Service", "web"), None);
    }

    #[test]
    fn a_pause_that_the_manifest_lacks_is_named_while_it_holds_back_a_revision() {
        let name = ObjectName { name: "web".to_owned(), ..ObjectName::default() };
        let deployment = |paused: bool, template: u32, updated: u32| {
            let status = json!({ "replicas": 2, "updatedReplicas": updated });
            json!({ "spec": { "paused": paused, "template": template }, "status": status })
        };
        let (plain, next) = (json!({}), deployment(true, 2, 2));
        let warning = |manifest, live| held_by_pause(&name, manifest, &live, &next);
        let edited = warning(&plain, deployment(true, 1, 2)).unwrap().to_string();
        assert!(edited.contains("-n default rollout resume deployment/web"), "{edited}");
        assert!(warning(&plain, deployment(true, 2, 0)).is_some(), "a rerun");
        assert_eq!(warning(&plain, deployment(true, 2, 2)), None);
        assert_eq!(warning(&next, deployment(true, 1, 2)), None);
    }

    #[test]
    fn a_failed_job_is_named_with_its_reason() {
        let job = |kind: &str| {
            let condition = json!({ "type": kind, "status": "True", "reason": "Limit" });
            json!({ "status": { "conditions": [condition] } })
        };
        let name = ObjectName { name: "migrate".to_owned(), ..ObjectName::default() };
        let warning = failed_job(&name, &job("Failed")).unwrap().to_string();
        assert!(warning.contains("(Limit)") && warning.contains("-n default delete job migrate"));
        assert_eq!(failed_job(&name, &job("Complete")), None);
    }
}
