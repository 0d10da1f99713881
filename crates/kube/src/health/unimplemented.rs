//! Finds objects that Kubernetes accepts, but leaves to an add-on.

use std::time::Duration;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::ObjectFault;

use crate::ClusterObjects;
use crate::objects::{Claim, PersistentVolume, Pod, Service, StorageClass};
use crate::workloads::{deleted_claims, taken_volumes};

/// The time that a provisioner gets to create a volume.
const PROVISIONING_TIME: Duration = Duration::from_secs(120);

/// Parts of the names of the `DaemonSets` that enforce network policies.
const POLICY_CONTROLLERS: [&str; 7] =
    ["antrea", "calico", "canal", "cilium", "kube-network-policies", "kube-ovn", "kube-router"];

pub(super) fn is_policy_controller(pod: &Pod) -> bool {
    pod.belongs_to_node() && POLICY_CONTROLLERS.iter().any(|name| pod.metadata.name.contains(name))
}

pub(super) fn load_balancers(services: &[Service]) -> Vec<ObjectFault> {
    let pending = services.iter().filter(|service| service.awaits_load_balancer());
    let fault =
        |pending: &Service| match (pending.metadata.qualified_name(), pending.address_problem()) {
            (service, Some(reason)) => {
                ObjectFault::RefusedAddress { service, reason: reason.to_owned() }
            }
            (service, None) => ObjectFault::LoadBalancer(service),
        };
    pending.map(fault).collect()
}

pub(super) async fn claims(
    objects: &ClusterObjects<'_>,
    pods: &[Pod],
) -> Result<Vec<ObjectFault>, ApiError> {
    let (claims, classes, volumes) =
        futures::try_join!(objects.claims(), objects.storage_classes(), objects.volumes())?;
    let unserved =
        claims.iter().filter(|claim| is_unserved(claim, classes) && !may_bind_soon(claim, volumes));
    let deleted = deleted_claims::find(claims, pods).into_iter().map(ObjectFault::DeletedClaim);
    let faults = unserved.map(|claim| {
        let taken = taken_volumes::find(claim, volumes, pods);
        taken.map_or_else(|| describe(claim, volumes), ObjectFault::TakenVolume)
    });
    Ok(faults.chain(deleted).collect())
}

/// A volume that outlives its claim stays reserved for that claim's UID, so a new claim of the same name does not get it.
fn describe(claim: &Claim, volumes: &[PersistentVolume]) -> ObjectFault {
    let claim = claim.metadata.qualified_name();
    let released = volumes.iter().filter(|volume| {
        volume.status.phase == "Released"
            && volume.spec.claim_ref.as_ref().is_some_and(|it| it.qualified_name() == claim)
    });
    match released.max_by_key(|volume| &volume.metadata.creation_timestamp) {
        Some(volume) => ObjectFault::ReleasedVolume { claim, volume: volume.metadata.name.clone() },
        None => ObjectFault::Claim(claim),
    }
}

/// Returns whether a claim is new, and a free volume has its class.
fn may_bind_soon(claim: &Claim, volumes: &[PersistentVolume]) -> bool {
    let is_candidate = |volume: &PersistentVolume| {
        matches!(volume.status.phase.as_str(), "Pending" | "Available")
            && volume.spec.storage_class_name == claim.spec.storage_class_name
    };
    claim.metadata.age() <= PROVISIONING_TIME && volumes.iter().any(is_candidate)
}

fn is_unserved(claim: &Claim, classes: &[StorageClass]) -> bool {
    let class = classes.iter().find(|class| class.metadata.name == claim.spec.storage_class_name);
    let is_overdue = |class: &StorageClass| {
        let awaits_pod = class.volume_binding_mode == "WaitForFirstConsumer"
            && !claim.metadata.annotations.contains_key("volume.kubernetes.io/selected-node");
        !awaits_pod && claim.metadata.age() > PROVISIONING_TIME
    };
    claim.status.phase == "Pending" && class.is_none_or(is_overdue)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn a_new_claim_gets_time_to_bind_a_free_volume() {
        let claim =
            |time: &str| -> Claim { parse(json!({ "metadata": { "creationTimestamp": time } })) };
        let (new, old) = (claim("2999-01-01T00:00:00Z"), claim("2020-01-01T00:00:00Z"));
        let free = [parse(json!({ "status": { "phase": "Available" } }))];
        assert!(may_bind_soon(&new, &free));
        assert!(!may_bind_soon(&new, &[]) && !may_bind_soon(&old, &free));
    }

    #[test]
    fn the_newest_released_volume_of_an_earlier_claim_is_named() {
        let metadata = json!({ "namespace": "shop", "name": "data" });
        let claim: Claim = parse(json!({ "metadata": metadata }));
        let volumes = ["2021", "2023", "2022"].map(|year| {
            let own = json!({ "name": year, "creationTimestamp": format!("{year}-01-01T00:00:00Z") });
            parse(json!({ "metadata": own, "spec": { "claimRef": metadata }, "status": { "phase": "Released" } }))
        });
        let fault = describe(&claim, &volumes);
        assert_matches!(fault, ObjectFault::ReleasedVolume { volume, .. } if volume == "2023");
        assert_matches!(describe(&claim, &[]), ObjectFault::Claim(_));
    }

    #[test]
    fn a_claim_that_waits_for_its_pod_is_served() {
        let claim = parse(json!({
            "metadata": { "creationTimestamp": "2020-01-01T00:00:00Z" },
            "spec": { "storageClassName": "fast" },
            "status": { "phase": "Pending" },
        }));
        let class =
            |mode| [parse(json!({ "metadata": { "name": "fast" }, "volumeBindingMode": mode }))];
        assert!(is_unserved(&claim, &[]) && is_unserved(&claim, &class("Immediate")));
        assert!(!is_unserved(&claim, &class("WaitForFirstConsumer")));
    }
}
