//! Refuses the edits that would end a pod whose claim [is being deleted](crate::workloads::deleted_claims).

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::{ManifestReport, ObjectChange, ObjectChangeKind};
use serde_json::Value as Json;

use super::charts;
use super::consequences::Edit;
use super::planning::without_diff;
use crate::ClusterObjects;
use crate::discovery::ObjectName;
use crate::objects::Pod;
use crate::rollouts::{qualify, release_entry};
use crate::workloads::{deleted_claims, name_of};

/// Returns a refusal for each such claim that `edits` or the `changes` of releases concern, and a warning for the others.
pub(super) async fn report(
    objects: &ClusterObjects<'_>,
    edits: &[Edit<'_>],
    changes: &[ObjectChange],
) -> Result<ManifestReport, ReadError> {
    let (mut report, claims) = (ManifestReport::default(), objects.deleted_claims().await?);
    if claims.is_empty() {
        return Ok(report);
    }
    let (pods, controllers) = futures::try_join!(objects.pods(), objects.controllers())?;
    // A release that is upgraded has a change of its own, under the name of its entry.
    let updates = changes.iter().filter(|it| it.kind == ObjectChangeKind::Update);
    let charts = edits.iter().filter(|it| charts::is_chart(it.next) && it.changes("/spec"));
    let upgraded: Vec<String> = updates
        .map(|it| it.object.clone())
        .chain(charts.map(|it| release_entry(charts::release(it.next))))
        .collect();
    for claim in &claims {
        let is_wanted = edits.iter().any(|Edit { desired, next, .. }| {
            let ObjectName { kind, name, .. } = &desired.name;
            desired.name.effective_namespace() == claim.namespace
                && ((kind == "PersistentVolumeClaim" && *name == claim.name)
                    || names_claim(next, &claim.name))
        });
        let replaces = |workload: &ObjectRef| {
            let is_upgraded = controllers.iter().any(|(kind, it)| {
                it.metadata.identity(kind) == *workload
                    && it.metadata.release().is_some_and(|it| upgraded.contains(&release_entry(it)))
            });
            let mut own = edits.iter().filter(|it| it.desired.name.qualified() == *workload);
            let is_pruned = changes.iter().any(|it| {
                it.kind == ObjectChangeKind::Delete && qualify(&it.object) == workload.to_string()
            });
            is_upgraded
                || (is_pruned && is_wanted)
                || own.any(|it| ends_pods_that_need(it.live, it.next, &claim.name))
        };
        let own = std::slice::from_ref(claim);
        let users = pods.iter().filter(|pod| deleted_claims::used_by(own, pod).is_some());
        match users.filter_map(name_of).find(replaces) {
            Some(workload) => {
                let message = format!(
                    "{workload}: this run would end its pods, but {claim}; {}",
                    claim.remedy()
                );
                report
                    .changes
                    .push(without_diff(workload.into(), ObjectChangeKind::Invalid(message)));
            }
            None => report.warnings.push(format!("{claim}; {}", claim.remedy())),
        }
    }
    Ok(report)
}

/// Returns whether a workload loses pods when it becomes `next`, and still has a use for `claim`.
fn ends_pods_that_need(live: &Json, next: &Json, claim: &str) -> bool {
    let replicas = |object: &Json| object.pointer("/spec/replicas").and_then(Json::as_u64);
    let is_given_up = names_claim(live, claim) && !names_claim(next, claim);
    let has_new_template = live.pointer("/spec/template") != next.pointer("/spec/template");
    (has_new_template || replicas(next) < replicas(live)) && !is_given_up
}

fn names_claim(workload: &Json, claim: &str) -> bool {
    Pod::of_template(workload).is_some_and(|pod| pod.uses_claim(claim))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_may_complete_a_deletion_only_if_it_gives_the_claim_up() {
        let workload = |replicas: u8, image: &str, claim: &str| {
            let volumes = json!([{ "persistentVolumeClaim": { "claimName": claim } }]);
            let pod = json!({ "containers": [{ "image": image }], "volumes": volumes });
            json!({ "spec": { "replicas": replicas, "template": { "spec": pod } } })
        };
        for (next, expected) in [
            (workload(1, "old", "data"), false),
            (workload(2, "old", "data"), false),
            (workload(0, "old", "data"), true),
            (workload(1, "new", "data"), true),
            (workload(1, "old", "other"), false),
        ] {
            let live = workload(1, "old", "data");
            assert_eq!(ends_pods_that_need(&live, &next, "data"), expected, "{next}");
        }
        // The claims of a StatefulSet are not among the volumes of its template.
        assert!(ends_pods_that_need(&workload(1, "old", ""), &workload(1, "new", ""), "data-db-0"));
    }
}
