//! Decides which volume a restored `PersistentVolumeClaim` gets.
//!
//! A snapshot holds no data of volumes. The data survives only if the volume's storage does, which
//! the reclaim policy `Retain` ensures, or if it comes from a backup.

use k3sup_rs_kube::quantity;
use serde_json::{Value as Json, json};

use super::selection::{Candidate, is_being_deleted};
use super::{LiveState, Scope, Step};
use crate::json;

/// The annotations that say that a claim or a volume is bound.
const BINDING: [&str; 2] =
    ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];

/// The annotations that tie a claim to the provisioner and the node of its volume.
const PROVISIONING: [&str; 3] = [
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];

/// The change to a claim's volume that has to precede the claim.
#[derive(Clone, Copy)]
pub(super) enum VolumeChange {
    /// The volume exists, and is reserved for the claim.
    Reserve,
    /// The volume is created from the snapshot.
    Recreate,
}

/// The versions of a claim's volume.
pub(super) struct Volume<'a> {
    pub(super) stored: Option<&'a Json>,
    pub(super) live: Option<&'a Json>,
    /// Whether the snapshot is from another cluster, which may still use the storage.
    pub(super) is_foreign: bool,
    /// Whether its files come from a backup.
    pub(super) is_filled: bool,
}

impl Volume<'_> {
    /// Returns the change that gives the volume to `claim`, or the reason why that is not safe.
    fn change_for(&self, claim: &Json, scope: &Scope) -> Result<VolumeChange, &'static str> {
        match (self.live, self.stored) {
            (None, _) if self.is_filled => Ok(VolumeChange::Recreate),
            (Some(live), _) if self.is_filled && is_available_to(live, claim) => {
                Ok(VolumeChange::Reserve)
            }
            _ if scope.is_copy() => Err("belongs to the original"),
            (Some(live), _) if is_being_deleted(live) => Err("is being deleted"),
            _ if self.live.iter().chain(&self.stored).any(|it| !is_available_to(it, claim)) => {
                Err("belongs to another claim")
            }
            (Some(_), _) => Ok(VolumeChange::Reserve),
            (None, Some(stored)) if is_retained(stored) && self.is_foreign => {
                Err("belongs to the snapshot's cluster")
            }
            (None, Some(stored)) if is_retained(stored) => Ok(VolumeChange::Recreate),
            (None, _) => Err("was deleted"),
        }
    }

    fn describe_return(&self, name: &str) -> String {
        if self.is_filled {
            format!("gets the volume {name}, with its files")
        } else if self.live.is_none_or(is_retained) {
            format!("gets its volume {name} back")
        } else {
            format!("gets its volume {name} back, whose reclaim policy may have erased the data")
        }
    }
}

/// Keeps the volume of a new claim if that is safe, and otherwise makes it ask for another one.
pub(super) fn bind(
    claim: &mut Candidate,
    volume: &Volume<'_>,
    live: &LiveState,
    scope: &Scope,
) -> Option<VolumeChange> {
    let Candidate { object: claim, notes, .. } = claim;
    let name = json::text(claim, "/spec/volumeName").to_owned();
    json::remove(claim, "/metadata/annotations", &BINDING);
    let reason = match volume.change_for(claim, scope) {
        Ok(change) => {
            // The volume has no class then, and would not match a default that the cluster has got since.
            if json::entry(claim, "/spec", "storageClassName").is_none() {
                json::set(claim, "/spec", "storageClassName", "");
            }
            notes.push(volume.describe_return(&name));
            return Some(change);
        }
        Err(reason) => reason,
    };
    json::remove(claim, "/spec", &["volumeName"]);
    json::remove(claim, "/metadata/annotations", &PROVISIONING);
    let reserved = live.objects("v1", "PersistentVolume").find(|it| {
        !is_free(it)
            && is_available_to(it, claim)
            && it.pointer("/spec/claimRef/uid").is_none()
            && fits(it, claim)
    });
    let source = claim.pointer("/spec/dataSourceRef").or(claim.pointer("/spec/dataSource"));
    notes.push(match (reserved, source) {
        (Some(it), _) => format!(
            "gets the volume {}, which is reserved for it",
            json::text(it, "/metadata/name")
        ),
        _ if name.is_empty() => return None,
        (None, Some(it)) => format!(
            "needs a new volume, and {} {} to fill it: {name} {reason}",
            json::text(it, "/kind"),
            json::text(it, "/name")
        ),
        (None, None) => format!("needs a new, EMPTY volume: {name} {reason}"),
    });
    None
}

/// Gives an `existing` claim the volume that it had in the snapshot, or notes how to do that.
pub(super) fn bind_existing(
    claim: &mut Candidate,
    existing: &Json,
    volume: &Volume<'_>,
    scope: &Scope,
) -> Option<VolumeChange> {
    let name = json::text(&claim.object, "/spec/volumeName");
    if name.is_empty() || scope.is_copy() || is_bound_to(existing, name) {
        return None;
    }
    let current = json::text(existing, "/spec/volumeName");
    let is_fitting = volume.live.or(volume.stored).is_some_and(|it| fits(it, existing));
    let remedy = "delete the claim, and run this command again";
    claim.notes.push(match volume.change_for(existing, scope) {
        Err(reason) => format!("lacks the data that it had in the snapshot: {name} {reason}"),
        Ok(change) if current == name || (current.is_empty() && is_fitting) => {
            claim.notes.push(volume.describe_return(name));
            return Some(change);
        }
        Ok(_) if current.is_empty() => format!(
            "asks for a size or mode that its former volume {name} lacks; to get that back, {remedy}"
        ),
        Ok(_) => format!(
            "uses {current}, but its former data is on {name}; to get that back, save what you \
             need from {current}, {remedy}"
        ),
    });
    None
}

pub(super) fn is_bound_to(claim: &Json, volume: &str) -> bool {
    json::text(claim, "/spec/volumeName") == volume && json::text(claim, "/status/phase") == "Bound"
}

pub(super) fn is_retained(volume: &Json) -> bool {
    json::text(volume, "/spec/persistentVolumeReclaimPolicy") == "Retain"
}

/// Returns whether Kubernetes may give `volume` to any claim.
pub(super) fn is_free(volume: &Json) -> bool {
    volume.pointer("/spec/claimRef").is_none() && !is_being_deleted(volume)
}

/// Returns whether `volume` has the size and the modes that `claim` asks for.
fn fits(volume: &Json, claim: &Json) -> bool {
    let size = |object: &Json, pointer: &str| object.pointer(pointer).and_then(quantity::parse);
    let is_block = |object: &Json| json::text(object, "/spec/volumeMode") == "Block";
    let modes = json::items(volume, "/spec/accessModes");
    size(volume, "/spec/capacity/storage") >= size(claim, "/spec/resources/requests/storage")
        && is_block(volume) == is_block(claim)
        && json::items(claim, "/spec/accessModes").iter().all(|mode| modes.contains(mode))
}

/// Returns whether the object of `step` is or generates a claim that may bind the free `volume`.
pub(super) fn may_bind(step: &Step, volume: &Json) -> bool {
    let pods = [
        "/spec/volumes",
        "/spec/template/spec/volumes",
        "/spec/jobTemplate/spec/template/spec/volumes",
    ];
    let mounts = pods.iter().flat_map(|pointer| json::items(&step.body, pointer));
    let mut claims = mounts
        .filter_map(|it| it.pointer("/ephemeral/volumeClaimTemplate"))
        .chain(json::items(&step.body, "/spec/volumeClaimTemplates"))
        .chain(step.object.kind.is("PersistentVolumeClaim").then_some(&step.body));
    claims.any(|claim| {
        // A claim without a class gets the default one, which may be any.
        let class = json::entry(claim, "/spec", "storageClassName");
        ["", json::text(volume, "/metadata/name")].contains(&json::text(claim, "/spec/volumeName"))
            && class.is_none_or(|it| it == json::text(volume, "/spec/storageClassName"))
            && fits(volume, claim)
    })
}

/// Returns whether `volume` is unclaimed, or was last claimed under the name of `claim`.
fn is_available_to(volume: &Json, claim: &Json) -> bool {
    volume.pointer("/spec/claimRef").is_none_or(|holder| is_same_claim(holder, &reference(claim)))
}

pub(super) fn is_same_claim(one: &Json, other: &Json) -> bool {
    ["namespace", "name"].iter().all(|key| one.get(key) == other.get(key))
}

/// Returns a reference without a UID, which reserves a volume for the next claim of that name.
pub(super) fn reference(claim: &Json) -> Json {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": json::text(claim, "/metadata/namespace"),
        "name": json::text(claim, "/metadata/name"),
    })
}

/// Reserves `volume` for the claim that `reference` names.
pub(super) fn reserve(volume: &mut Json, reference: Json) {
    json::remove(volume, "/metadata/annotations", &BINDING);
    json::set(volume, "/spec", "claimRef", reference);
}
