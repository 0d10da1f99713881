//! Derives the state of a release from the labels of the Secrets in which Helm records revisions.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_protocol::{ApiError, HelmRelease};
use serde_json::json;

use crate::discovery::ObjectName;
use crate::manifests::dependents::PartialObject;
use crate::{Client, escape};

const DIGEST: &str = "k3sup-rs/digest";

/// The revision that `up` has made. Helm copies labels to the revisions that others make.
const REVISION: &str = "k3sup-rs/revision";

const SECRET: &str = "k3sup-rs/secret";

/// Returns a hash of everything that Helm gets, which is short enough for a label.
pub fn digest(release: &HelmRelease) -> String {
    let HelmRelease { chart, repo, version, files, values, .. } = release;
    let hash = Sha256::digest(json!([chart, repo, version, files, values]).to_string().as_bytes());
    hash.iter().take(20).fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Absent,
    /// It is deployed as the inventory says.
    Current,
    /// Its entry has changed, or its last revision has failed.
    Outdated,
    /// Somebody else has made its last revision.
    Edited,
    /// Somebody else has installed it.
    Foreign,
    /// `up` has started its last revision, which is not finished.
    Interrupted,
    /// Another operation is running, or was interrupted.
    Busy,
}

/// The labels of each revision of a release.
pub(in crate::manifests) struct History(BTreeMap<u64, BTreeMap<String, String>>);

impl History {
    pub(in crate::manifests) async fn read(
        client: &Client,
        name: &ObjectName,
    ) -> Result<Self, ApiError> {
        let selector = escape(&format!("owner=helm,name={}", name.name));
        let path = format!("{}?labelSelector={selector}", secrets_path(name));
        let records: Vec<PartialObject> = client.list(&path).await?;
        let labels = records.into_iter().map(|record| record.metadata.labels);
        Ok(Self(labels.filter_map(|it| Some((it.get("version")?.parse().ok()?, it))).collect()))
    }

    /// Deletes the record of the last revision. Helm refuses to upgrade while that is pending.
    pub(super) async fn discard_last(
        &mut self,
        client: &Client,
        name: &ObjectName,
    ) -> Result<(), ApiError> {
        let Some((revision, _)) = self.0.pop_last() else { return Ok(()) };
        client.delete(&record_path(name, revision)).await
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.0.keys().next_back().copied().unwrap_or_default()
    }

    fn label(&self, key: &str) -> &str {
        self.0.values().next_back().and_then(|labels| labels.get(key)).map_or("", String::as_str)
    }

    pub(in crate::manifests) fn status(&self) -> &str {
        self.label("status")
    }

    pub(in crate::manifests) fn exists(&self) -> bool {
        !matches!(self.status(), "" | "uninstalled")
    }

    /// Returns whether `up` has made the last revision.
    pub(super) fn is_ours(&self) -> bool {
        self.label(REVISION) == self.last_revision().to_string()
    }

    pub(super) fn has_entry(&self, release: &HelmRelease) -> bool {
        self.label(DIGEST) == digest(release)
            || release.former_digest.as_deref() == Some(self.label(DIGEST))
    }

    /// Returns whether a revision may have been rendered from a secret.
    pub(super) fn is_secret(&self) -> bool {
        self.0.values().any(|labels| labels.get(SECRET).is_some_and(|value| value == "true"))
    }

    /// Returns the revision with which Helm compares an upgrade, or `None` if `release` is to be
    /// installed. That includes another attempt at a failed installation, whose hooks an upgrade skips.
    pub(super) fn base_revision(&self, release: &HelmRelease) -> Option<u64> {
        let is_corrected = self.status() == "failed" && !self.has_entry(release);
        self.deployed_revision().or(is_corrected.then(|| self.last_revision()))
    }

    /// Returns the revision that is in use, or `None` if no installation has succeeded.
    pub(in crate::manifests) fn deployed_revision(&self) -> Option<u64> {
        let last_with = |status: &str| {
            let mut revisions = self.0.iter();
            revisions.rfind(|(_, labels)| labels.get("status").is_some_and(|it| it == status))
        };
        let deployed = last_with("deployed").map(|(revision, _)| *revision);
        deployed.or(last_with("superseded").map(|_| self.last_revision())).filter(|_| self.exists())
    }

    pub(super) fn state(&self, release: &HelmRelease) -> State {
        match self.status() {
            _ if !self.exists() => State::Absent,
            "pending-install" | "pending-upgrade" if self.is_ours() => State::Interrupted,
            status if status.starts_with("pending-") || status == "uninstalling" => State::Busy,
            _ if self.label(DIGEST).is_empty() => State::Foreign,
            _ if !self.is_ours() => State::Edited,
            "deployed" if self.has_entry(release) => State::Current,
            _ => State::Outdated,
        }
    }

    /// Returns the labels for the next revision, as Helm's option takes them.
    pub(super) fn next_labels(&self, release: &HelmRelease) -> String {
        let (digest, revision) = (digest(release), self.last_revision().saturating_add(1));
        format!("{DIGEST}={digest},{REVISION}={revision},{SECRET}={}", release.is_secret)
    }
}

pub(super) fn record_path(name: &ObjectName, revision: u64) -> String {
    format!("{}/sh.helm.release.v1.{}.v{revision}", secrets_path(name), escape(&name.name))
}

fn secrets_path(name: &ObjectName) -> String {
    format!("/api/v1/namespaces/{}/secrets", escape(&name.namespace))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The labels of the first revision of an empty entry. Running clusters hold this format.
    const FORMAT_1: &str = "k3sup-rs/digest=28d9bf973888b3eff691c2681ea3fa580c359813,k3sup-rs/revision=1,k3sup-rs/secret=false";

    fn history(statuses: &str, labels: &str) -> History {
        let record = |status| {
            let pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
            pairs.chain([("status", status)]).map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
        };
        History((1..).zip(statuses.split_whitespace().map(record)).collect())
    }

    #[test]
    fn the_labels_tell_our_revisions_from_those_of_others() {
        let release = HelmRelease::default();
        assert_eq!(history("", "").next_labels(&release), FORMAT_1);
        for (statuses, labels, state, base) in [
            ("", "", State::Absent, None),
            ("superseded uninstalled", "", State::Absent, None),
            ("deployed", "", State::Foreign, Some(1)),
            ("pending-install", "", State::Busy, None),
            ("deployed", FORMAT_1, State::Current, Some(1)),
            ("failed", FORMAT_1, State::Outdated, None),
            ("failed", "", State::Foreign, Some(1)),
            ("pending-install", FORMAT_1, State::Interrupted, None),
            ("deployed pending-upgrade", FORMAT_1, State::Busy, Some(1)),
            ("superseded deployed", FORMAT_1, State::Edited, Some(2)),
            ("superseded failed", FORMAT_1, State::Edited, Some(2)),
        ] {
            let found = history(statuses, labels);
            assert_eq!(
                (found.state(&release), found.base_revision(&release)),
                (state, base),
                "{statuses}"
            );
        }
    }
}
