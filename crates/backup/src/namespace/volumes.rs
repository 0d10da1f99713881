//! Decides which volume a restored `PersistentVolumeClaim` gets.
//!
//! A snapshot holds no data of volumes. The data survives only if the volume's storage does, which
//! the reclaim policy `Retain` ensures.

use serde_json::{Value as Json, json};

use super::Scope;
use super::selection::{Candidate, is_being_deleted};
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
}

/// Keeps the claim's volume if that is safe, and otherwise makes the claim ask for a new one.
pub(super) fn bind(
    claim: &mut Candidate,
    volume: &Volume<'_>,
    scope: &Scope,
) -> Option<VolumeChange> {
    let name = json::text(&claim.object, "/spec/volumeName").to_owned();
    json::remove(&mut claim.object, "/metadata/annotations", &BINDING);
    let is_retained = |it: &Json| json::text(it, "/spec/persistentVolumeReclaimPolicy") == "Retain";
    let outcome = match (volume.live, volume.stored) {
        _ if scope.is_copy() => Err("belongs to the original"),
        (Some(live), _) if is_being_deleted(live) => Err("is being deleted"),
        (Some(live), _) if is_available_to(live, &claim.object) => Ok(VolumeChange::Reserve),
        (Some(_), _) => Err("belongs to another claim"),
        (None, Some(stored)) if is_retained(stored) && volume.is_foreign => {
            Err("belongs to the snapshot's cluster")
        }
        (None, Some(stored)) if is_retained(stored) => Ok(VolumeChange::Recreate),
        (None, _) => Err("was deleted"),
    };
    match outcome {
        Ok(_) => claim.notes.push(format!("gets its volume {name} back")),
        Err(reason) => {
            json::remove(&mut claim.object, "/spec", &["volumeName"]);
            json::remove(&mut claim.object, "/metadata/annotations", &PROVISIONING);
            if !name.is_empty() {
                claim.notes.push(format!("needs a new, EMPTY volume: {name} {reason}"));
            }
        }
    }
    outcome.ok()
}

/// Returns whether `volume` is unclaimed, or was last claimed under the name of `claim`.
fn is_available_to(volume: &Json, claim: &Json) -> bool {
    volume.pointer("/spec/claimRef").is_none_or(|holder| is_same_claim(holder, &reference(claim)))
}

pub(super) fn is_same_claim(one: &Json, other: &Json) -> bool {
    ["namespace", "name"].iter().all(|key| one.get(key) == other.get(key))
}

/// Returns a reference without a UID, which reserves a volume for the next claim of that name.
fn reference(claim: &Json) -> Json {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": json::text(claim, "/metadata/namespace"),
        "name": json::text(claim, "/metadata/name"),
    })
}

/// Reserves `volume` for `claim`.
pub(super) fn reserve(volume: &mut Json, claim: &Json) {
    json::remove(volume, "/metadata/annotations", &BINDING);
    json::set(volume, "/spec", "claimRef", reference(claim));
}
