//! The `ConfigMap` that lists the objects, or the Helm releases, that were applied.

use k3sup_rs_protocol::{ApiError, ApiVerb, EmptySource};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{Desired, apply_path};
use crate::Client;
use crate::discovery::ObjectName;

pub(super) const NAME: &str = "k3sup-rs-manifests";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// The name of the `ConfigMap`.
    name: &'static str,
    pub(super) entries: Vec<Entry>,
    /// The sources that were already empty when every entry was last accounted for. None of the
    /// entries comes from them.
    pub(super) empty_sources: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) name: ObjectName,
    /// Whether the object did not exist before it was first applied.
    pub(super) created: bool,
    /// The [`Desired::job_digest`] of the manifest that was last applied, or the digest of a
    /// release whose workloads have become ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) digest: Option<String>,
    /// Whether the inventory's entry had `install_once`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) install_once: bool,
    /// Whether `up` has created such an object, and has yet to find its installation finished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) installing: bool,
    /// Whether the live object may have been rendered from a secret, which the inventory may no longer know.
    #[serde(default = "is_secret_if_unrecorded")]
    pub(super) secret: bool,
}

/// Earlier releases did not record which objects had secrets.
fn is_secret_if_unrecorded() -> bool {
    true
}

impl Entry {
    pub(super) fn new(name: ObjectName, created: bool) -> Self {
        Self { name, created, digest: None, install_once: false, installing: false, secret: false }
    }

    /// What was once handed over no longer counts as created, so earlier releases keep it too.
    pub(super) fn set_install_once(&mut self, install_once: bool) {
        self.install_once = install_once;
        self.created &= !install_once;
    }

    /// Returns why the object stays when it leaves the inventory, unless `up` may delete it.
    pub(super) fn reason_to_keep(&self) -> Option<String> {
        let reason = if self.install_once {
            "it was installed once"
        } else {
            "it existed before the inventory named it"
        };
        (!self.created).then(|| reason.to_owned())
    }
}

fn path(name: &str) -> String {
    format!("/api/v1/namespaces/kube-system/configmaps/{name}")
}

/// Returns the objects in the ledger of manifests.
pub(crate) async fn recorded_names(client: &Client) -> Result<Vec<ObjectName>, ApiError> {
    Ok(Ledger::read(client, NAME).await?.entries.into_iter().map(|entry| entry.name).collect())
}

impl Ledger {
    pub(super) async fn read(client: &Client, name: &'static str) -> Result<Self, ApiError> {
        Self::decode(name, &client.find::<Json>(&path(name)).await?.unwrap_or_default())
    }

    fn decode(name: &'static str, map: &Json) -> Result<Self, ApiError> {
        Ok(Self {
            name,
            entries: decode_list(name, map, "/data/objects")?,
            empty_sources: decode_list(name, map, "/data/emptySources")?,
        })
    }

    pub(super) async fn write(&self, client: &Client) -> Result<(), ApiError> {
        if self.entries.is_empty() {
            return client.delete(&path(self.name)).await;
        }
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": self.name, "namespace": "kube-system" },
            "data": {
                "objects": json!(self.entries).to_string(),
                "emptySources": json!(self.empty_sources).to_string(),
            },
        });
        client.write(ApiVerb::Apply, &apply_path(&path(self.name)), &map).await.map(drop)
    }

    pub(super) fn entry_mut(&mut self, name: &ObjectName) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.name.is_same(name))
    }

    /// Returns whether the entry of `desired` is up to date.
    pub(super) fn has(&self, desired: &Desired<'_>) -> bool {
        let digest = desired.job_digest();
        self.entries.iter().any(|entry| entry.name == desired.name && entry.digest == digest)
    }

    /// Returns whether `desired` or the object that it replaces must not be shown.
    pub(super) fn is_secret(&self, desired: &Desired<'_>) -> bool {
        desired.manifest.is_secret
            || self.entries.iter().any(|it| it.secret && it.name.is_same(&desired.name))
    }

    /// Returns whether `desired` is a Job that removes itself, and has been started in this form.
    pub(super) fn has_started(&self, desired: &Desired<'_>) -> bool {
        desired.job_digest().is_some() && self.has(desired)
    }

    /// Returns one of the empty `sources` that may have defined the object `name`.
    pub(super) fn possible_source<'a>(
        &self,
        sources: &'a [EmptySource],
        name: &ObjectName,
    ) -> Option<&'a EmptySource> {
        sources.iter().find(|source| {
            !self.empty_sources.contains(&source.name)
                && source.kind.as_ref().is_none_or(|kind| *kind == name.kind)
        })
    }

    /// Returns the next value of `empty_sources`. `is_complete` says whether every entry is
    /// accounted for.
    pub(super) fn next_empty_sources(
        &self,
        sources: &[EmptySource],
        is_complete: bool,
    ) -> Vec<String> {
        let names = sources.iter().map(|source| source.name.clone());
        names.filter(|name| is_complete || self.empty_sources.contains(name)).collect()
    }
}

fn decode_list<T: DeserializeOwned>(
    name: &str,
    map: &Json,
    pointer: &str,
) -> Result<Vec<T>, ApiError> {
    let text = map.pointer(pointer).and_then(Json::as_str).unwrap_or("[]");
    serde_json::from_str(text).map_err(|error| {
        ApiError::other(format!("the ConfigMap kube-system/{name} is damaged ({error}): delete it"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"data": {"objects":
        "[{\"apiVersion\":\"batch/v1\",\"kind\":\"Job\",\"namespace\":\"\",\"name\":\"a\",\"created\":true}]"}}"#;
    const FORMAT_2: &str = r#"{"data": {"emptySources": "[\"old.yaml\"]", "objects":
        "[{\"apiVersion\":\"batch/v1\",\"kind\":\"Job\",\"namespace\":\"\",\"name\":\"a\",\"created\":true,\"digest\":\"AA==\"}]"}}"#;
    const FORMAT_3: &str = r#"[{"apiVersion":"v1","kind":"Pod","namespace":"","name":"a","created":false,"installOnce":true,"installing":true,"secret":true}]"#;

    #[test]
    fn an_entry_of_an_earlier_release_is_kept_for_good_once_it_is_marked() {
        let mut ledger = Ledger::decode(NAME, &serde_json::from_str(FORMAT_1).unwrap()).unwrap();
        let entry = &mut ledger.entries[0];
        entry.set_install_once(false);
        assert_eq!(entry.reason_to_keep(), None);
        entry.set_install_once(true);
        assert_eq!(entry.reason_to_keep().unwrap(), "it was installed once");
        entry.set_install_once(false);
        assert!(entry.reason_to_keep().is_some());

        let entries: Vec<Entry> = serde_json::from_str(FORMAT_3).unwrap();
        assert!(entries[0].install_once && entries[0].installing && entries[0].secret);
        assert_eq!(json!(entries).to_string(), FORMAT_3);
    }

    #[test]
    fn an_entry_counts_as_secret_unless_it_says_otherwise() {
        let ledger = Ledger::decode(NAME, &serde_json::from_str(FORMAT_1).unwrap()).unwrap();
        assert!(ledger.entries[0].secret);
        let written = json!(Entry::new(ledger.entries[0].name.clone(), true));
        assert!(!serde_json::from_value::<Entry>(written).unwrap().secret);
    }

    #[test]
    fn only_a_source_that_has_become_empty_may_have_defined_an_entry() {
        let [first, second] = [FORMAT_1, FORMAT_2]
            .map(|text| Ledger::decode(NAME, &serde_json::from_str(text).unwrap()).unwrap());
        assert_eq!(second.entries[0].digest.as_deref(), Some("AA=="));
        let mut sources = ["charts", "old.yaml", "new.yaml"].map(|name| EmptySource::new(name, ""));
        sources[0].kind = Some("HelmChart".to_owned());
        let job = &first.entries[0].name;
        assert_eq!(first.possible_source(&sources, job), Some(&sources[1]));
        assert_eq!(second.possible_source(&sources, job), Some(&sources[2]));
        assert_eq!(second.next_empty_sources(&sources, false), ["old.yaml"]);
        assert_eq!(second.next_empty_sources(&sources[2..], true), ["new.yaml"]);
    }
}
