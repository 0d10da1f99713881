//! Compares the releases with the inventory, in dry runs of Helm.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use k3sup_rs_core::secret::MASK;
use k3sup_rs_protocol::{
    ApiBody, ApiError, HelmRelease, ManifestReport, ObjectChange, ObjectChangeKind,
};
use serde_json::Value as Json;

use super::helm::{self, Helm};
use super::history::{History, State};
use super::removal::counterpart;
use super::revision::NextRevision;
use super::{LEDGER, Releases, check_state, name_of};
use crate::discovery::{Discovery, ObjectName};
use crate::manifests::display::{live_digest, sides};
use crate::manifests::listing::find_all;
use crate::manifests::planning::without_diff;
use crate::manifests::pruning::StaleObject;
use crate::manifests::services::needs_node_port;
use crate::manifests::{addons, items, text};

/// Helm can take hundreds of MiB for a large chart, beside the control plane of a small server.
const DRY_RUNS_AT_ONCE: usize = 2;

impl Releases<'_> {
    /// Returns the releases that differ from the inventory, and their objects. `follows_changes`
    /// says whether the run first applies manifests, which a chart may need.
    pub(in crate::manifests) async fn plan(
        &self,
        staying: &BTreeSet<String>,
        follows_changes: bool,
    ) -> Result<ManifestReport, ApiError> {
        let mut report = ManifestReport::default();
        report.warnings.clone_from(&self.takeovers);
        let first_due = self.managed.iter().position(|it| !self.current.contains(&name_of(it)));
        let helm = match first_due.filter(|_| helm::is_installed(self.set)) {
            Some(_) => Some(self.lock_helm(Duration::ZERO).await),
            None => None,
        };
        let parts = self.managed.iter().enumerate().map(|(index, release)| {
            let follows_changes = follows_changes || first_due != Some(index);
            self.plan_release(helm.as_ref(), release, staying, follows_changes).boxed()
        });
        let parts = stream::iter(parts.collect::<Vec<_>>()).buffered(DRY_RUNS_AT_ONCE);
        for part in parts.try_collect::<Vec<_>>().await? {
            report.changes.extend(part.changes);
            report.warnings.extend(part.warnings);
            report.plain_installations.extend(part.plain_installations);
            report.live_digests.extend(part.live_digests);
        }
        drop(helm);
        let stale = self.stale(staying).await?;
        report.changes.extend(stale.iter().filter_map(StaleObject::change));
        let deleted = stale.iter().filter(|it| it.is_deleted()).flat_map(|it| items(&it.live, ""));
        let digest = |live| (ObjectName::of(live).to_string(), live_digest(live, &Json::Null));
        report.live_digests.extend(deleted.map(digest));
        report.warnings.extend(stale.iter().filter_map(|it| it.message("would be uninstalled")));
        if !self.ledger.entries.is_empty() && self.ledger != self.ledger_without(&stale) {
            let object = format!("ConfigMap kube-system/{LEDGER}");
            report.changes.push(without_diff(object, ObjectChangeKind::Record));
        }
        Ok(report)
    }

    /// `helm` is `None` if the server has none.
    async fn plan_release(
        &self,
        helm: Option<&Result<Helm<'_>, ApiError>>,
        release: &HelmRelease,
        staying: &BTreeSet<String>,
        follows_changes: bool,
    ) -> Result<ManifestReport, ApiError> {
        let (name, mut report) = (name_of(release), ManifestReport::default());
        if self.current.contains(&name) {
            if !self.was_ready(release) {
                report.changes.push(without_diff(name.to_string(), ObjectChangeKind::Record));
            }
            return Ok(report);
        }
        let history = self.history(&name).await?;
        report.changes.push(summary(release, &history));
        report.live_digests.insert(name.to_string(), ApiBody(history.last_revision().to_string()));
        let preview = async {
            report.warnings.extend(check_state(release, &history)?);
            let Some(helm) = helm else {
                let reason = "`up` has yet to copy Helm to the server";
                return Ok(Preview::Unavailable(reason.to_owned()));
            };
            let helm = helm.as_ref().map_err(Clone::clone)?.for_release(release)?;
            self.preview(&helm, release, &history, staying, follows_changes, &mut report).await
        };
        match preview.await {
            Ok(Preview::Changes(changes)) => report.changes.extend(changes),
            Ok(Preview::PlainInstallation(changes)) => {
                report.changes.extend(changes);
                report
                    .plain_installations
                    .extend(report.warnings.is_empty().then(|| name.to_string()));
            }
            // Helm would report a failed installation, and advise what the inventory may do already.
            Ok(Preview::Unavailable(reason)) if reason.contains("no matches for kind") => {
                let reason = "it uses a kind that the cluster does not have yet";
                report.warnings.push(format!("{name} is checked at its turn, because {reason}"));
            }
            Ok(Preview::Unavailable(reason)) => {
                report.warnings.push(format!("{name} cannot be rendered yet: {reason}"));
            }
            // An entry that has not changed must not keep `up` from repairing nodes.
            Err(error) if history.has_entry(release) => {
                report.warnings.push(format!("{name}: {error}"));
            }
            Err(error) => {
                let kind = ObjectChangeKind::Invalid(format!("{name}: {error}"));
                report.changes.push(without_diff(name.to_string(), kind));
            }
        }
        Ok(report)
    }

    async fn preview(
        &self,
        helm: &Helm<'_>,
        release: &HelmRelease,
        history: &History,
        staying: &BTreeSet<String>,
        follows_changes: bool,
        report: &mut ManifestReport,
    ) -> Result<Preview, ApiError> {
        let ManifestReport { warnings, live_digests, .. } = report;
        if history.state(release) == State::Interrupted {
            return Ok(Preview::Changes(Vec::new()));
        }
        let name = name_of(release);
        let mut next = NextRevision::prepare(self.client, helm, release, history, warnings).await?;
        let live = self.live_objects(&next.old_objects).await?;
        let pairs = || next.old_objects.iter().zip(&live);
        // An upgrade resets all objects of a release, also those whose manifests stay the same.
        live_digests.extend(pairs().filter_map(|(manifest, live)| {
            Some((ObjectName::of(manifest).to_string(), live_digest(live.as_ref()?, manifest)))
        }));
        let shown: Vec<_> =
            pairs().map(|(manifest, live)| with_edits(manifest, live.as_ref())).collect();
        let new = match next.render().await {
            Ok(objects) => objects,
            Err(error) => {
                // This fails if the chart itself cannot be loaded.
                let defines_kinds = !next.is_upgrade()
                    && helm.definitions(release).await?.contains("CustomResourceDefinition");
                let may_work = follows_changes || defines_kinds;
                return if may_work { Ok(Preview::Unavailable(error.message)) } else { Err(error) };
            }
        };
        next.check_hooks().await?;
        addons::check_policies(self.client, &new).await?;
        let is_plain =
            !next.is_upgrade() && !next.has_hooks_with_data() && !new.iter().any(needs_node_port);
        let old = next.old_objects;
        match self.find_taken_port(&name, &new, staying).await? {
            // An earlier change may free the port.
            Some(problem) if follows_changes => {
                warnings.push(format!("{name} fails if, at its turn, {problem}"));
            }
            Some(problem) => return Err(ApiError::other(problem)),
            None => {}
        }
        self.check_upgrade(&name, (&old, &new), staying).await?;
        match self.check_selectors(&new).await {
            // An earlier change may create the pods.
            Err(error) if follows_changes => {
                warnings.push(format!(
                    "{name} fails unless an earlier change starts new pods: {error}"
                ));
            }
            result => result?,
        }
        let changes = differences(&shown, &new, release.is_secret || history.is_secret());
        Ok(if is_plain { Preview::PlainInstallation(changes) } else { Preview::Changes(changes) })
    }

    pub(super) async fn live_objects(
        &self,
        objects: &[Json],
    ) -> Result<Vec<Option<Json>>, ApiError> {
        let names: Vec<_> = objects.iter().map(ObjectName::of).collect();
        let discovery = &mut Discovery::new(self.client);
        let found = find_all(discovery, self.client, names.iter().collect()).await?;
        Ok(found.into_iter().map(|found| found?.live).collect())
    }
}

/// Returns `manifest` with the values that its fields have in `live`, if somebody has edited that with kubectl. Otherwise
/// the values differ only in the API server's spelling.
fn with_edits(manifest: &Json, live: Option<&Json>) -> Json {
    let is_edited = |live: &&Json| {
        let mut writers = items(live, "/metadata/managedFields").iter();
        writers.any(|entry| text(entry, "/manager").starts_with("kubectl"))
    };
    live.filter(is_edited).map_or_else(|| manifest.clone(), |live| overlaid(manifest, live))
}

fn overlaid(manifest: &Json, live: &Json) -> Json {
    match (manifest, live) {
        (Json::Object(fields), Json::Object(_)) => {
            let field = |(key, value): (&String, &Json)| {
                (
                    key.clone(),
                    live.get(key).map_or_else(|| value.clone(), |live| overlaid(value, live)),
                )
            };
            Json::Object(fields.iter().map(field).collect())
        }
        (Json::Array(own), Json::Array(live)) if own.len() == live.len() => {
            own.iter().zip(live).map(|(own, live)| overlaid(own, live)).collect()
        }
        (Json::Null, _) => Json::Null,
        _ => live.clone(),
    }
}

enum Preview {
    Changes(Vec<ObjectChange>),
    /// The objects of a new release that neither replace data nor need a node port.
    PlainInstallation(Vec<ObjectChange>),
    Unavailable(String),
}

/// Returns the change that installs `release`.
pub(in crate::manifests) fn creation(release: &HelmRelease) -> ObjectChange {
    let chart = match &release.version {
        _ if release.is_secret => MASK.to_owned(),
        _ if !release.files.is_empty() => "from the control node".to_owned(),
        Some(version) => format!("{} {version}", release.chart),
        None => release.chart.clone(),
    };
    ObjectChange {
        after: Some(format!("chart: {chart}\n")),
        ..without_diff(name_of(release).to_string(), ObjectChangeKind::Create)
    }
}

fn summary(release: &HelmRelease, history: &History) -> ObjectChange {
    let mut change = creation(release);
    if history.exists() {
        change.kind = ObjectChangeKind::Update;
        change.before =
            Some(format!("revision {}: {}\n", history.last_revision(), history.status()));
    }
    change
}

fn differences(old: &[Json], new: &[Json], is_secret: bool) -> Vec<ObjectChange> {
    let change = |object: &Json, kind, before: Option<&Json>, after: Option<&Json>| {
        let (before, after) = sides(before, after, is_secret);
        ObjectChange { object: ObjectName::of(object).to_string(), kind, before, after }
    };
    let applied = new.iter().filter_map(|object| match counterpart(object, old) {
        Some(earlier) if earlier == object => None,
        None => Some(change(object, ObjectChangeKind::Create, None, Some(object))),
        earlier => Some(change(object, ObjectChangeKind::Update, earlier, Some(object))),
    });
    let dropped = old.iter().filter(|object| counterpart(object, new).is_none());
    applied.chain(dropped.map(|it| change(it, ObjectChangeKind::Delete, Some(it), None))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_plan_shows_the_edit_that_an_upgrade_reverts() {
        let manifest = json!({ "data": { "text": "chart" }, "ports": [{ "port": 80 }] });
        let live = |manager| {
            json!({
                "metadata": { "managedFields": [{ "manager": manager }] },
                "data": { "text": "hand", "own": "kept" },
                "ports": [{ "port": 80, "protocol": "TCP" }],
            })
        };
        let edited = json!({ "data": { "text": "hand" }, "ports": [{ "port": 80 }] });
        assert_eq!(with_edits(&manifest, Some(&live("kubectl-patch"))), edited);
        assert_eq!(with_edits(&manifest, Some(&live("helm"))), manifest);
    }
}
