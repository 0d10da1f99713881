//! Finds the claims' volumes among Kubernetes' objects.

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::json::{annotation, items, text};

/// The annotation of a claim or a pod with the command that precedes a backup.
pub(crate) const COMMAND: &str = "k3sup-rs/backup-command";

/// The annotation of a claim or a volume whose value `false` opts out.
const ENABLED: &str = "k3sup-rs/backup";

const HOSTNAME: &str = "kubernetes.io/hostname";

/// A `PersistentVolume` that has or had a claim.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// The claim, as `namespace/name`.
    pub claim: String,
    pub(crate) claim_uid: String,
    /// The name of the `PersistentVolume`.
    pub name: String,
    /// The directory on the node; empty for a block device and for other kinds of storage.
    pub path: String,
    /// Whether the claim has been deleted.
    pub is_released: bool,
    /// Whether an annotation opts out of backups.
    pub is_excluded: bool,
    /// Whether a provisioner has created the directory.
    pub is_provisioned: bool,
    pub(crate) command: Option<String>,
    /// The annotations that look like ours, and have no effect.
    pub(crate) ignored_annotations: Vec<String>,
    /// The terms of the node affinity.
    affinity: Vec<Json>,
}

impl Volume {
    /// Returns the claimed ones among `volumes`, sorted by their claims.
    pub fn all(volumes: &[Json], claims: &[Json]) -> Vec<Self> {
        let mut all: Vec<_> = volumes.iter().filter_map(|it| Self::of(it, claims)).collect();
        all.sort_by(|one, other| one.claim.cmp(&other.claim));
        all
    }

    /// Describes `volume`, unless it is unclaimed.
    pub fn of(volume: &Json, claims: &[Json]) -> Option<Self> {
        let reference = volume.pointer("/spec/claimRef")?;
        let uid = reference.get("uid")?.as_str().filter(|it| !it.is_empty())?;
        let claim = claims.iter().find(|it| text(it, "/metadata/uid") == uid);
        let setting = |key| claim.and_then(|it| annotation(it, key)).or(annotation(volume, key));
        let path = volume.pointer("/spec/local/path").or(volume.pointer("/spec/hostPath/path"));
        let path =
            path.and_then(Json::as_str).filter(|_| text(volume, "/spec/volumeMode") != "Block");
        let enabled = setting(ENABLED).unwrap_or("true").to_lowercase().parse::<bool>();
        let annotations = claim
            .into_iter()
            .chain([volume])
            .filter_map(|it| it.pointer("/metadata/annotations")?.as_object());
        let is_ignored = |key: &&String| {
            key.starts_with(ENABLED) && *key != COMMAND && (*key != ENABLED || enabled.is_err())
        };
        Some(Self {
            claim: format!("{}/{}", text(reference, "/namespace"), text(reference, "/name")),
            claim_uid: uid.to_owned(),
            name: text(volume, "/metadata/name").to_owned(),
            path: path.unwrap_or_default().trim_end_matches('/').to_owned(),
            is_released: claim.is_none(),
            is_excluded: enabled == Ok(false),
            is_provisioned: annotation(volume, "pv.kubernetes.io/provisioned-by").is_some(),
            command: setting(COMMAND).map(str::to_owned),
            ignored_annotations: annotations
                .flat_map(|it| it.keys())
                .filter(is_ignored)
                .cloned()
                .collect(),
            affinity: items(volume, "/spec/nodeAffinity/required/nodeSelectorTerms").to_vec(),
        })
    }

    /// Says how to start the pods of a volume that has no files. The kubelet creates no `local` directory.
    pub fn advice_without_files(node: &str, path: &str) -> String {
        let path = shell_words::quote(path);
        format!(
            "if its pods wait for the directory, `mkdir -p -m 0777 {path}` on {node} starts them empty"
        )
    }

    /// Returns whether a claim keeps its files in a node's directory.
    pub fn is_local_and_bound(&self) -> bool {
        !self.path.is_empty() && !self.is_released
    }

    /// Returns the node that the affinity names, if it names exactly one. Any other volume has its
    /// files wherever its pods have run.
    pub fn sole_node(&self) -> Option<&str> {
        let [term] = self.affinity.as_slice() else { return None };
        requirements(term).find_map(|it| {
            match (text(it, "/key"), text(it, "/operator"), items(it, "/values")) {
                (HOSTNAME | "metadata.name", "In", [name]) => name.as_str(),
                _ => None,
            }
        })
    }

    /// Returns whether the files may be on the node `name`. `object` is its Node, or null.
    pub fn may_be_on(&self, name: &str, object: &Json) -> bool {
        let Some(labels) = object.pointer("/metadata/labels") else {
            return self.sole_node().is_none_or(|it| it == name);
        };
        let holds = |requirement: &Json| {
            let key = text(requirement, "/key");
            let value = if key == "metadata.name" {
                Some(name)
            } else {
                labels.get(key).and_then(Json::as_str)
            };
            let is_listed = items(requirement, "/values").iter().any(|it| it.as_str() == value);
            match text(requirement, "/operator") {
                "In" => is_listed,
                "NotIn" => !is_listed,
                "DoesNotExist" => value.is_none(),
                _ => value.is_some(),
            }
        };
        self.affinity.is_empty() || self.affinity.iter().any(|term| requirements(term).all(holds))
    }

    /// Returns the name under which `pod` has this volume, unless the pod has finished.
    pub(crate) fn name_in<'a>(&self, pod: &'a Json) -> Option<&'a str> {
        let (namespace, claim) = self.claim.split_once('/')?;
        let is_candidate = text(pod, "/metadata/namespace") == namespace
            && !matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
        let is_claim = |it: &&Json| {
            let generated = format!("{}-{}", text(pod, "/metadata/name"), text(it, "/name"));
            text(it, "/persistentVolumeClaim/claimName") == claim
                || (it.get("ephemeral").is_some() && generated == claim)
        };
        items(pod, "/spec/volumes")
            .iter()
            .find(is_claim)
            .filter(|_| is_candidate)
            .map(|it| text(it, "/name"))
    }
}

fn requirements(term: &Json) -> impl Iterator<Item = &Json> {
    items(term, "/matchExpressions").iter().chain(items(term, "/matchFields"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(key: &str, annotations: &Json) -> Volume {
        let term =
            json!({ "matchExpressions": [{ "key": key, "operator": "In", "values": ["a"] }] });
        let spec = json!({
            "claimRef": { "uid": "1" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
        });
        let claim = json!({ "metadata": { "uid": "1", "annotations": annotations } });
        Volume::of(&json!({ "spec": spec }), &[claim]).unwrap()
    }

    #[test]
    fn labels_decide_and_the_name_stands_in_for_a_deleted_node() {
        let node = json!({ "metadata": { "labels": { HOSTNAME: "a", "disk": "b" } } });
        let (named, labelled) = (volume(HOSTNAME, &json!({})), volume("disk", &json!({})));
        assert!(named.may_be_on("a.example", &node) && !labelled.may_be_on("a", &node));
        assert!(named.may_be_on("a", &Json::Null) && !named.may_be_on("b", &Json::Null));
        assert!(labelled.may_be_on("b", &Json::Null));
    }

    #[test]
    fn a_mistaken_annotation_does_not_opt_out() {
        assert!(volume("", &json!({ ENABLED: "False" })).is_excluded);
        let mistaken = volume("", &json!({ ENABLED: "nope", "k3sup-rs/backup-cmd": "dump" }));
        assert!(!mistaken.is_excluded);
        assert_eq!(mistaken.ignored_annotations.len(), 2);
    }
}
