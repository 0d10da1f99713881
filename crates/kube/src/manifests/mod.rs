//! Applies the inventory's manifests with server-side apply, and deletes what has left them.
//!
//! A `ConfigMap` lists the objects that were applied. Of these, only objects that k3sup-rs created
//! are ever deleted, and never one whose deletion would destroy other data.

mod applying;
mod display;
mod ledger;
mod parsing;
mod planning;

use k3sup_rs_cluster::protocol::{ApiError, Manifest, ObjectChange, ObjectChangeKind};
use serde_json::Value as Json;

pub(crate) use self::applying::apply;
pub use self::display::{mask_secret, to_yaml};
pub use self::parsing::{check_unique, parse};
pub(crate) use self::planning::plan;
use crate::discovery::ObjectName;

/// The name under which the API server records the fields that k3sup-rs owns.
const FIELD_MANAGER: &str = "k3sup-rs";

/// A parsed [`Manifest`].
struct Desired<'a> {
    manifest: &'a Manifest,
    name: ObjectName,
    object: Json,
}

impl Desired<'_> {
    /// Returns the message of an error about this object. The API server may quote its values.
    fn describe(&self, error: &ApiError) -> String {
        let message = match error.message.split_once("Invalid value") {
            Some((start, _)) if self.manifest.is_secret => format!("{start}Invalid value"),
            _ => error.message.clone(),
        };
        format!("{}: {}: {message}", self.manifest.origin, self.name)
    }
}

/// Parses the manifests, and sorts them so that each follows what it needs.
fn in_order(manifests: &[Manifest]) -> Vec<Desired<'_>> {
    let mut desired = Vec::new();
    for manifest in manifests {
        let object: Json = serde_json::from_str(&manifest.object.0).unwrap_or_default();
        desired.push(Desired { manifest, name: ObjectName::of(&object), object });
    }
    desired.sort_by_key(|desired| creation_rank(&desired.name.kind));
    desired
}

/// Returns the changes that `manifests` make to a cluster that does not exist yet.
pub fn creations(manifests: &[Manifest]) -> Vec<ObjectChange> {
    let creation = |desired: &Desired<'_>| {
        let (before, after) =
            display::sides(None, Some(&desired.object), desired.manifest.is_secret);
        ObjectChange {
            object: desired.name.to_string(),
            kind: ObjectChangeKind::Create,
            before,
            after,
        }
    };
    in_order(manifests).iter().map(creation).collect()
}

/// Returns the position of `kind` in the order of creation.
pub fn creation_rank(kind: &str) -> u8 {
    match kind {
        "Namespace" | "CustomResourceDefinition" => 0,
        "PriorityClass" | "StorageClass" | "LimitRange" | "ServiceAccount" | "Role"
        | "ClusterRole" => 1,
        "RoleBinding" | "ClusterRoleBinding" | "ConfigMap" | "Secret" | "PersistentVolume"
        | "NetworkPolicy" => 2,
        "PersistentVolumeClaim" | "Service" => 3,
        // These would reject objects until their own controllers run.
        "ResourceQuota"
        | "APIService"
        | "MutatingWebhookConfiguration"
        | "ValidatingWebhookConfiguration" => 5,
        _ => 4,
    }
}

fn apply_path(path: &str) -> String {
    format!("{path}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict")
}

/// Returns whether `error` says that the object itself is wrong.
fn is_invalid(error: &ApiError) -> bool {
    // Server-side apply reports an unknown field or a wrong type as an internal error.
    error.is("Invalid")
        || error.is("BadRequest")
        || error.message.contains("failed to create typed patch object")
}
