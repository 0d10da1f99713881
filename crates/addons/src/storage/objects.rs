//! The fields of classes, claims and volumes that provisioning needs.

use std::path::Path;

use k3sup_rs_kube::objects::Labels;
use serde::Deserialize;
use serde_json::Value as Json;

/// K3s's name of the class.
pub(super) const CLASS: &str = "local-path";

/// K3s's name of the provisioner, so that a class of the user's moves between the two.
pub(super) const PROVISIONER: &str = "rancher.io/local-path";

/// The value of [`PROVISIONED_BY`], which keeps any other provisioner from deleting the volume.
pub(super) const CREATOR: &str = "k3sup-rs/local-path";

pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
pub(super) const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
pub(super) const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) uid: String,
    pub(super) labels: Labels,
    annotations: Labels,
    pub(super) deletion_timestamp: Option<String>,
}

impl Metadata {
    pub(super) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Class {
    pub(super) metadata: Metadata,
    pub(super) provisioner: String,
    pub(super) parameters: Labels,
    pub(super) mount_options: Vec<String>,
    pub(super) reclaim_policy: String,
    pub(super) volume_binding_mode: String,
}

impl Class {
    pub(super) fn is_default(&self) -> bool {
        let keys = [DEFAULT_CLASS, "storageclass.beta.kubernetes.io/is-default-class"];
        keys.into_iter().any(|key| self.metadata.annotation(key) == Some("true"))
    }
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    pub(super) metadata: Metadata,
    pub(super) spec: ClaimSpec,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ClaimSpec {
    pub(super) access_modes: Vec<String>,
    pub(super) resources: Json,
    pub(super) storage_class_name: String,
    pub(super) volume_name: String,
    pub(super) volume_mode: String,
    pub(super) selector: Option<Json>,
    pub(super) data_source_ref: Option<Json>,
}

impl Claim {
    /// Returns whether Kubernetes has found no existing volume for it, and asks for a new one.
    pub(super) fn awaits_volume(&self) -> bool {
        self.spec.volume_name.is_empty()
            && self.metadata.deletion_timestamp.is_none()
            && self.metadata.annotation("volume.kubernetes.io/storage-provisioner")
                == Some(PROVISIONER)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    pub(super) metadata: Metadata,
    spec: VolumeSpec,
    status: VolumeStatus,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeSpec {
    storage_class_name: String,
    persistent_volume_reclaim_policy: String,
    local: Json,
    node_affinity: Json,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct VolumeStatus {
    phase: String,
}

impl Volume {
    pub(super) fn awaits_classless_claim(&self) -> bool {
        self.spec.storage_class_name.is_empty()
            && matches!(&*self.status.phase, "Pending" | "Available")
    }

    /// Returns the host name of its node and its directory, if this add-on has created it as `name`, and is to delete it.
    pub(super) fn garbage(&self, name: &str) -> Option<(&str, &Path)> {
        let terms = "/required/nodeSelectorTerms/0/matchExpressions/0/values/0";
        let node = self.spec.node_affinity.pointer(terms)?.as_str()?;
        let path = Path::new(self.spec.local.get("path")?.as_str()?);
        let is_garbage = self.status.phase == "Released"
            && self.spec.persistent_volume_reclaim_policy == "Delete"
            && self.metadata.annotation(PROVISIONED_BY) == Some(CREATOR)
            // A copy of the volume's manifest under another name does not own the directory.
            && path.file_name()?.to_str()?.split_once('_')?.0 == name
            && path.is_absolute();
        is_garbage.then_some((node, path))
    }
}
