//! Volumes, their claims and their classes.

use serde::Deserialize;

use super::{HostPath, Metadata, NodeAffinity, Object};

pub(crate) type PersistentVolume = Object<VolumeSpec, VolumeStatus>;
pub(crate) type Claim = Object<ClaimSpec, VolumeStatus>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct VolumeSpec {
    pub(crate) claim_ref: Option<Metadata>,
    pub(crate) host_path: Option<HostPath>,
    pub(crate) node_affinity: NodeAffinity,
    pub(crate) storage_class_name: String,
}

/// The status of a volume or of a claim.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct VolumeStatus {
    pub(crate) phase: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClaimSpec {
    pub(crate) volume_name: String,
    pub(crate) storage_class_name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct StorageClass {
    pub(crate) metadata: Metadata,
    pub(crate) volume_binding_mode: String,
}

impl StorageClass {
    /// Returns whether the built-in node has created it.
    pub(crate) fn is_built_in(&self) -> bool {
        self.metadata
            .labels
            .get("app.kubernetes.io/managed-by")
            .is_some_and(|it| it == "k3sup-rs-node")
    }

    pub(crate) fn is_default(&self) -> bool {
        let value = self.metadata.annotations.get("storageclass.kubernetes.io/is-default-class");
        value.is_some_and(|value| value == "true")
    }
}
