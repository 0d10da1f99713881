//! Finds the rollouts that wait for a volume which nothing can provide.

use std::time::Duration;

use k3sup_rs_core::observed::ReadError;

use crate::ClusterObjects;
use crate::objects::{Claim, Controller, PersistentVolume, Pod, StorageClass};

/// The time in which a provisioner that has just started creates its class.
const CLASS_TIME: Duration = Duration::from_secs(20);

/// Returns the claims that have neither a class nor a volume to bind. It reads nothing while all `pods` have a node.
pub(super) async fn hopeless_claims<'a>(
    objects: &'a ClusterObjects<'_>,
    pods: &[Pod],
) -> Result<Vec<&'a Claim>, ReadError> {
    let has_claim = |pod: &Pod| {
        pod.spec.volumes.iter().any(|volume| !volume.persistent_volume_claim.claim_name.is_empty())
    };
    if !pods.iter().any(|pod| pod.scheduling_problem().is_some() && has_claim(pod)) {
        return Ok(Vec::new());
    }
    let (claims, classes, volumes) =
        futures::try_join!(objects.claims(), objects.storage_classes(), objects.volumes())?;
    Ok(claims.iter().filter(|claim| is_hopeless(claim, classes, volumes)).collect())
}

fn is_hopeless(claim: &Claim, classes: &[StorageClass], volumes: &[PersistentVolume]) -> bool {
    let wanted = &claim.spec.storage_class_name;
    // Kubernetes gives a default class to the claims that were there before it.
    let serves = |class: &StorageClass| {
        class.metadata.name == *wanted || (wanted.is_empty() && class.is_default())
    };
    let may_bind = |volume: &PersistentVolume| {
        volume.spec.storage_class_name == *wanted && volume.status.phase != "Bound"
    };
    claim.status.phase == "Pending"
        && claim.spec.volume_name.is_empty()
        && claim.metadata.age() > CLASS_TIME
        && !classes.iter().any(serves)
        && !volumes.iter().any(may_bind)
}

/// Explains that the new revision of `controller`, which has these `pods`, needs one of the hopeless `claims`.
pub(super) fn problem(claims: &[&Claim], controller: &Controller, pods: &[&Pod]) -> Option<String> {
    let is_needed = |claim: &&&Claim| {
        let name = &claim.metadata.name;
        let mut volumes = controller.spec.template.spec.volumes.iter();
        let is_current = controller.outdated() == 0
            || volumes.any(|volume| volume.persistent_volume_claim.claim_name == *name);
        claim.metadata.namespace == controller.metadata.namespace
            && is_current
            && pods.iter().any(|pod| pod.uses_claim(name))
    };
    let claim = claims.iter().filter(|_| controller.is_observed()).find(is_needed)?;
    let missing = match claim.spec.storage_class_name.as_str() {
        "" => "default StorageClass".to_owned(),
        name => format!("StorageClass `{name}`"),
    };
    Some(format!(
        "; the claim {} can get no volume, because the cluster has no {missing}: give it a class that \
         `kubectl get storageclasses` lists, install a provisioner, or create a PersistentVolume",
        claim.metadata.qualified_name()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn a_claim_has_hope_while_it_is_new_or_has_a_class_or_a_volume() {
        let claim = |year: &str| -> Claim {
            parse(json!({
                "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
                "spec": { "storageClassName": "fast" },
                "status": { "phase": "Pending" },
            }))
        };
        let class = |name| [parse(json!({ "metadata": { "name": name } }))];
        let volume = |phase| {
            [parse(json!({ "spec": { "storageClassName": "fast" }, "status": { "phase": phase } }))]
        };
        let old = claim("2020");
        assert!(is_hopeless(&old, &class("slow"), &volume("Bound")));
        assert!(!is_hopeless(&claim("2999"), &[], &[]));
        assert!(!is_hopeless(&old, &class("fast"), &[]));
        assert!(!is_hopeless(&old, &[], &volume("Available")));
    }
}
