//! Finds the claims that never get their volume, because it is bound to another claim.

use k3sup_rs_protocol::health::TakenVolume;

use super::name_of;
use crate::objects::{Claim, Metadata, PersistentVolume, Pod};

/// Describes the volume that `claim` names, if another claim has it.
pub(crate) fn find(
    claim: &Claim,
    volumes: &[PersistentVolume],
    pods: &[Pod],
) -> Option<TakenVolume> {
    let holder = holder(claim, volumes)?;
    let users = pods.iter().filter(|pod| {
        pod.is_live() && pod.metadata.namespace == holder.namespace && pod.uses_claim(&holder.name)
    });
    let users = users.map(|pod| name_of(pod).unwrap_or_else(|| pod.metadata.identity("Pod")));
    Some(TakenVolume {
        volume: claim.spec.volume_name.clone(),
        claim: (claim.metadata.namespace.clone(), claim.metadata.name.clone()),
        holder: (holder.namespace.clone(), holder.name.clone()),
        users: users.map(|user| (user.kind, user.name)).collect(),
    })
}

/// A reference without a UID is only a reservation, which the same manifests may change.
fn holder<'a>(claim: &Claim, volumes: &'a [PersistentVolume]) -> Option<&'a Metadata> {
    let volume = volumes.iter().find(|it| it.metadata.name == claim.spec.volume_name)?;
    let holder = volume.spec.claim_ref.as_ref().filter(|it| !it.uid.is_empty())?;
    (holder.qualified_name() != claim.metadata.qualified_name()).then_some(holder)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn only_a_volume_that_is_bound_to_another_claim_is_taken() {
        let mut pods = ["db-0", "web-0"].map(|name| pod(name, "a", Some("StatefulSet")));
        pods[0].spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
        for (namespace, uid, expected) in
            [("new", "1", true), ("new", "", false), ("shop", "1", false)]
        {
            let holder = json!({ "namespace": "shop", "name": "data", "uid": uid });
            let volume = json!({ "metadata": { "name": "disk" }, "spec": { "claimRef": holder } });
            let metadata = json!({ "namespace": namespace, "name": "data" });
            let claim = parse(json!({ "metadata": metadata, "spec": { "volumeName": "disk" } }));
            let users = find(&claim, &[parse(volume)], &pods).map(|it| json!(it.users));
            assert_eq!(
                users,
                expected.then(|| json!([["StatefulSet", "db"]])),
                "{namespace} {uid}"
            );
        }
    }
}
