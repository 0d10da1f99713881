//! The Helm releases that a server installs, where the cluster has no controller for charts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ApiBody, EmptySource};

/// The time that Helm gets to fetch a chart, and the least that it gets for each of the chart's
/// hooks, in milliseconds.
pub const HELM_WAIT_MS: u64 = 300_000;

/// The inventory's releases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HelmReleaseSet {
    /// The releases, in the order of installation.
    pub releases: Vec<HelmRelease>,
    /// The reasons to doubt that the list is complete.
    pub empty_sources: Vec<EmptySource>,
    /// Helm's environment variables, such as proxy settings.
    pub environment: BTreeMap<String, ApiBody>,
    /// The path of a kubeconfig on the server. The program is `helm/helm` in the same directory.
    pub kubeconfig: String,
    /// The new releases in whose dry run the plan has found nothing to check or report at their turn.
    pub plain_installations: Vec<String>,
}

impl HelmReleaseSet {
    /// Returns the longest time that the releases take, in milliseconds.
    pub(super) fn wait_ms(&self, timeout_ms: u64) -> u64 {
        // A release takes several runs of Helm, and others may have to be uninstalled.
        timeout_ms.max(HELM_WAIT_MS).saturating_mul(8 * (self.releases.len() as u64 + 1))
    }
}

/// An entry of the variable `charts`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HelmRelease {
    /// The release's name.
    pub name: String,
    /// The release's namespace.
    pub namespace: String,
    /// A name in `repo`, a URL, or a relative path in `files`.
    pub chart: String,
    /// The URL of the chart's repository.
    pub repo: Option<String>,
    /// The chart's version.
    pub version: Option<String>,
    /// The files of a chart from the control node in base64, by relative path.
    pub files: BTreeMap<String, ApiBody>,
    /// The values as JSON, with sorted keys.
    pub values: ApiBody,
    /// Whether the entry was rendered from a secret.
    pub is_secret: bool,
    /// Whether a release that somebody else has installed may be upgraded.
    pub adopt: bool,
    /// The hash of the entry including the files in `.helmignore`, as earlier versions recorded it.
    pub former_digest: Option<String>,
    /// Whether the release is only installed, and never upgraded or uninstalled.
    pub install_once: bool,
}
