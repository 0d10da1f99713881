//! Warns of the workloads whose containers have missed an edit of a `ConfigMap` or Secret.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::health::DeletedClaim;

use crate::ClusterObjects;
use crate::objects::{Controller, Pod};
use crate::workloads::{deleted_claims, name_of};

/// A pod that has missed an edit, if possible an unready one, and the edited objects, by the name of each workload.
type Findings<'a> = BTreeMap<ObjectRef, (&'a Pod, BTreeSet<&'a str>)>;

/// Returns the line of the cluster's record for a container that has missed an edit of `object`.
pub(crate) fn entry(object: &str, container_id: &str) -> String {
    format!("{object} {container_id}")
}

/// Returns a warning for each workload that still has one of the containers in `entries`.
pub(crate) async fn read(
    objects: &ClusterObjects<'_>,
    entries: &BTreeSet<String>,
    pods: &[Pod],
) -> Result<BTreeMap<String, String>, ReadError> {
    let findings = find(entries, pods);
    if findings.is_empty() {
        return Ok(BTreeMap::new());
    }
    let (controllers, claims) =
        futures::try_join!(objects.controllers(), objects.deleted_claims())?;
    Ok(describe(findings, controllers, pods, &claims))
}

pub(super) fn find<'a>(entries: &'a BTreeSet<String>, pods: &'a [Pod]) -> Findings<'a> {
    let mut findings = Findings::new();
    for (object, id) in entries.iter().filter_map(|entry| entry.rsplit_once(' ')) {
        let mut live = pods.iter().filter(|pod| pod.is_live());
        let Some(pod) = live.find(|pod| pod.containers().any(|it| it.id == id)) else { continue };
        if let Some(workload) = name_of(pod) {
            let (example, objects) = findings.entry(workload).or_insert((pod, BTreeSet::new()));
            if !pod.is_ready() {
                *example = pod;
            }
            objects.insert(object);
        }
    }
    findings
}

pub(super) fn describe(
    findings: Findings<'_>,
    controllers: &[(&'static str, Controller)],
    pods: &[Pod],
    claims: &[DeletedClaim],
) -> BTreeMap<String, String> {
    let mut warnings = BTreeMap::new();
    for (workload, (pod, objects)) in findings {
        let ObjectRef { kind, namespace, name } = &workload;
        let controller = controllers
            .iter()
            .find(|(kind, controller)| controller.metadata.identity(kind) == workload);
        let deletion = Remedy::delete_object(namespace, "Pod", &pod.metadata.name)
            .then(Remedy::manual("replace any other pods in the same way, one at a time"));
        let is_own = |it: &&Pod| name_of(it).is_some_and(|it| it == workload);
        // Only a Deployment starts a new pod beside the old one. If its new revision fits nowhere, it replaces a
        // deleted pod with one of the old revision.
        let is_deployment = kind == "Deployment";
        let is_stalled =
            is_deployment && pods.iter().filter(is_own).any(|it| it.scheduling_problem().is_some());
        let step = match controller {
            Some((_, it)) if replaces(it, pod) && !is_stalled => continue,
            _ if is_stalled || (is_deployment && pod.host_port().is_some()) => {
                deletion.because("a new pod may find no room beside the old one")
            }
            Some((_, it)) if follows_a_restart(it) => {
                Remedy::restart_workload(namespace, kind, name)
            }
            _ => deletion,
        };
        let claim = pods.iter().filter(is_own).find_map(|it| deleted_claims::used_by(claims, it));
        let step = claim.map_or(step, |it| {
            Remedy::manual(format!("first keep its data, because {it}")).then(it.remedy())
        });
        let warning = format!(
            "the pods of {workload} keep the old values of {}, which they read only when they start; to apply the change, {step}",
            Vec::from_iter(objects).join(" and ")
        );
        warnings.insert(workload.into(), warning);
    }
    warnings
}

/// Returns whether `pod` gets replaced anyway. During a rollout, an unready one may be what holds that up.
/// Stakater's Reloader restarts a workload that has its annotation.
fn replaces(controller: &Controller, pod: &Pod) -> bool {
    (!controller.spec.paused && controller.outdated() > 0 && pod.is_ready())
        || controller.metadata.annotations.keys().any(|it| it.contains("reloader.stakater.com/"))
}

/// Returns whether `kubectl rollout restart` replaces all its pods.
fn follows_a_restart(controller: &Controller) -> bool {
    !controller.spec.paused
        && !controller.is_updated_manually()
        && controller.spec.update_strategy.rolling_update.partition == 0
}
