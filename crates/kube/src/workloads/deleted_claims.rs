//! Finds the claims whose deletion waits only for the end of their pods.
//!
//! Such an application works, so nothing shows that the end of its pod would also take its volume. Everything that
//! replaces pods asks here first.

use k3sup_rs_protocol::health::DeletedClaim;

use crate::objects::{Claim, Pod};

/// Returns them among `claims`. A pod without a node does not hold up a deletion.
pub(crate) fn find(claims: &[Claim], pods: &[Pod]) -> Vec<DeletedClaim> {
    let mut all = Vec::new();
    for Claim { metadata, spec, .. } in claims {
        if metadata.deletion_timestamp.is_none() || spec.volume_name.is_empty() {
            continue;
        }
        let users = pods.iter().filter(|pod| {
            pod.is_live()
                && !pod.spec.node_name.is_empty()
                && pod.metadata.namespace == metadata.namespace
                && pod.uses_claim(&metadata.name)
        });
        let claim = DeletedClaim {
            pods: users.map(|pod| pod.metadata.name.clone()).collect(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            volume: spec.volume_name.clone(),
        };
        all.extend((!claim.pods.is_empty()).then_some(claim));
    }
    all
}

/// Returns the one of `claims` that `pod` uses.
pub(crate) fn used_by<'a>(claims: &'a [DeletedClaim], pod: &Pod) -> Option<&'a DeletedClaim> {
    claims
        .iter()
        .find(|it| it.namespace == pod.metadata.namespace && it.pods.contains(&pod.metadata.name))
}

/// Returns what [`find`] does if `pod` uses a claim `data` that is being deleted.
#[cfg(test)]
pub(crate) fn sample(pod: &Pod) -> Vec<DeletedClaim> {
    let metadata =
        serde_json::json!({ "namespace": "shop", "name": "data", "deletionTimestamp": "now" });
    let claim = serde_json::json!({ "metadata": metadata, "spec": { "volumeName": "disk" } });
    find(&[crate::objects::samples::parse(claim)], std::slice::from_ref(pod))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn only_a_scheduled_pod_that_uses_the_claim_holds_up_its_deletion() {
        for (namespace, claim, node, expected) in [
            ("shop", "data", "a", true),
            ("shop", "logs", "a", false),
            ("blog", "data", "a", false),
            ("shop", "data", "", false),
        ] {
            let mut db = pod("db-0", node, Some("StatefulSet"));
            namespace.clone_into(&mut db.metadata.namespace);
            db.spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": claim } }]));
            assert_eq!(
                used_by(&sample(&db), &db).is_some(),
                expected,
                "{namespace} {claim} {node}"
            );
        }
    }
}
