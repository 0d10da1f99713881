//! Finds the claims that never get their volume, because it is bound to another claim.

use k3sup_rs_cluster::health::TakenVolume;
use k3sup_rs_cluster::protocol::ApiError;

use super::name_of;
use crate::Client;
use crate::discovery::collection_path;
use crate::health::list;
use crate::objects::{Claim, Metadata, PersistentVolume, Pod};

/// Reads what [`find`] needs for `claim`.
pub(crate) async fn read(client: &Client, claim: &Claim) -> Result<Option<TakenVolume>, ApiError> {
    if claim.spec.volume_name.is_empty() {
        return Ok(None);
    }
    let volumes = list(client, "/api/v1/persistentvolumes").await?;
    let Some(holder) = holder(claim, &volumes) else { return Ok(None) };
    let pods = list(client, &collection_path("v1", "Pod", &holder.namespace)).await?;
    Ok(find(claim, &volumes, &pods))
}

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
    let kind_and_name = |pod: &Pod| {
        let workload = name_of(pod)?;
        Some((workload.split_once(' ')?.0.to_owned(), workload.split_once('/')?.1.to_owned()))
    };
    let users = users
        .map(|pod| kind_and_name(pod).unwrap_or(("Pod".to_owned(), pod.metadata.name.clone())));
    let mut taken = TakenVolume::default();
    taken.volume.clone_from(&claim.spec.volume_name);
    taken.claim = (claim.metadata.namespace.clone(), claim.metadata.name.clone());
    taken.holder = (holder.namespace.clone(), holder.name.clone());
    taken.users = users.collect();
    Some(taken)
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
