//! Describes everything on which a plan depends, so that a later run can tell whether the plan still holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use k3sup_rs_cluster::change_plan::ChangePlan;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::discovery::ObjectName;
use k3sup_rs_kube::manifests::release_digest;
use k3sup_rs_protocol::ApiBody;
use k3sup_rs_template::Var;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::applied::DigestKey;
use super::review::capture;
use super::{Envelope, OperationRecord};
use crate::Run;

/// What `up` is about to do, before it has changed anything.
#[derive(Clone, Debug, Default)]
pub struct Review {
    /// The plan.
    pub plan: ChangePlan,
    /// What it depends on.
    pub fingerprint: Fingerprint,
    /// The Git commit of the inventory.
    pub commit: Option<String>,
    /// The cluster's history, oldest first.
    pub operations: Vec<OperationRecord>,
}

/// Sees the [`Review`] of a run. An error ends the run.
pub type Reviewer = Arc<dyn Fn(Review) -> Result<(), Failure> + Send + Sync>;

/// Digests with a key that stays on the servers, so nobody can test guesses of a secret against them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The inputs from the control node, by their descriptions.
    pub inputs: BTreeMap<String, String>,
    /// The existing objects that the plan changes.
    pub objects: BTreeMap<String, String>,
}

/// Returns the fingerprint of a run that changes the `live` objects, and makes these `uploads`.
pub(super) fn of(
    run: &Run<'_>,
    envelope: &Envelope,
    live: &BTreeMap<String, ApiBody>,
    uploads: &BTreeMap<String, BTreeSet<String>>,
) -> Result<Fingerprint, Failure> {
    let key = key(run, envelope).ok_or_else(|| {
        Failure::new(
            ExitCode::BadInput,
            "a plan for a new cluster needs a server with a machine ID",
        )
        .hint("write 32 random hexadecimal digits to /etc/machine-id on each server")
    })?;
    let mut inputs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut add = |name: String, value: String| inputs.entry(name).or_default().extend([value]);

    let options = &run.context.options;
    let selection = json!([run.limit, options.tags, options.skip_tags]);
    add("the choice of hosts and tags".to_owned(), selection.to_string());
    add("the version of k3sup-rs".to_owned(), k3sup_rs_core::version::current_version().to_owned());
    for (name, value) in capture(run, &envelope.inventory, &key).settings() {
        add(format!("the setting `{name}`"), value);
    }
    let library = &run.context.library;
    for (name, _) in library.overrides() {
        let found = library.playbook(name).or_else(|_| library.template(name));
        let found = found.map_err(|error| unreadable(name, &error))?;
        add(format!("the override of {name}"), found.file.text);
    }
    for set in run.cluster.workloads.iter().map(|it| &it.objects) {
        for (index, manifest) in set.manifests.iter().enumerate() {
            let object: Json = serde_json::from_str(&manifest.object.0).unwrap_or_default();
            let value = json!([object, set.install_once.contains(&index)]);
            add(format!("the manifest of {}", ObjectName::of(&object)), value.to_string());
        }
        for release in set.releases() {
            add(
                format!("the chart of {}/{}", release.namespace, release.name),
                release_digest(release),
            );
        }
    }
    for (path, digests) in uploads {
        add(format!("the file {path}"), json!(digests).to_string());
    }
    let files =
        run.cluster.extra_host_vars.values().filter_map(|vars| match vars.get("k3sup_files")? {
            Var::Plain(value) | Var::Sensitive { value, .. } => value.as_array(),
            _ => None,
        });
    let describe = |file| ["dest", "content", "src"].map(|name| Json::get(file, name)?.as_str());
    // Most hosts have the same files.
    for [dest, content, source] in files.flatten().map(describe).collect::<BTreeSet<_>>() {
        let hash = |path| {
            let digest = std::fs::File::open(path).and_then(Sha256::of_all);
            digest.map_err(|error| unreadable(path, &error))
        };
        let content = json!([content, source.map(hash).transpose()?]);
        add(format!("the file {}", dest.unwrap_or_default()), content.to_string());
    }

    let entry = |name: &str, value: &str| (run.context.masker.mask(name), key.digest(value));
    Ok(Fingerprint {
        inputs: inputs.iter().map(|(name, all)| entry(name, &json!(all).to_string())).collect(),
        objects: live.iter().map(|(name, digest)| entry(name, &digest.0)).collect(),
    })
}

fn unreadable(path: &str, error: &dyn Display) -> Failure {
    Failure::new(ExitCode::BadInput, format!("cannot read {path} for the plan: {error}"))
}

/// Returns the cluster's key. Until its first run, the servers' machine IDs stand in, which systemd keeps confidential.
fn key(run: &Run<'_>, envelope: &Envelope) -> Option<DigestKey> {
    envelope.state.lock().observed.history().1.or_else(|| {
        let servers = run.hosts.iter().filter(|host| host.is_server());
        let ids: String =
            servers.filter_map(|host| Some(host.facts()?.machine_id.as_str())).collect();
        (!ids.is_empty()).then(|| DigestKey::derived_from(ids))
    })
}
