//! Decides which objects `up` leaves alone, because their entry has `install_once`.
//!
//! Such an object is applied while it is missing. The objects that were created together stay
//! correctable until their rollouts have finished, because a mistake in one may be what stops another.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::chart_settings::is_changed;
use super::charts::{self, JobState};
use super::ledger::{Entry, Ledger};
use super::pruning::{Fate, StaleObject};
use super::releases::history::History;
use super::releases::release_name;
use super::takeover::{Takeovers, release_warning, tool_of};
use super::{CHARTS_ORIGIN, Desired, FIELD_MANAGER, find, items, readers, text};
use crate::Client;
use crate::discovery::{Discovery, ObjectName};
use crate::rollouts::pending;

/// Sets the fields `is_installing`, `left_alone` and `takeover` of `objects`.
pub(super) async fn decide(
    client: &Client,
    discovery: &mut Discovery<'_>,
    objects: &mut [Desired<'_>],
    ledger: &Ledger,
) -> Result<(), ApiError> {
    let mut installing: Vec<&Entry> = ledger.entries.iter().filter(|it| it.installing).collect();
    if !installing.is_empty() {
        let pending = pending::read(client).await?;
        if installing.iter().all(|entry| !pending.contains(&entry.name.qualified().to_string())) {
            installing.clear();
        }
    }
    let takeovers = read_takeovers(client, discovery, objects).await?;
    for desired in objects {
        desired.is_installing = installing.iter().any(|entry| entry.name.is_same(&desired.name));
        if desired.manifest.origin == CHARTS_ORIGIN {
            decide_chart(client, discovery, desired, &takeovers).await?;
        } else if desired.install_once {
            let live = find(client, discovery, &desired.name).await?.unwrap_or_default().1;
            let is_left = if live.is_null() {
                // A Job that has removed itself is not missing.
                let has_run = |it: &Entry| it.name.is_same(&desired.name) && it.digest.is_some();
                !desired.is_installing && ledger.entries.iter().any(has_run)
            } else {
                !desired.is_installing || tool_of(&live) != tool_of(&desired.object)
            };
            desired.left_alone = is_left.then_some(live);
        }
    }
    Ok(())
}

/// Returns the warning for a `ConfigMap` or Secret whose entry was edited after the installation. If somebody else has
/// written the object, a difference is expected.
pub(super) fn unapplied_edit(desired: &Desired<'_>) -> Option<String> {
    let live = desired.left_alone.as_ref().filter(|_| readers::is_readable(&desired.name))?;
    let writers = items(live, "/metadata/managedFields");
    let is_ours =
        !writers.is_empty() && writers.iter().all(|it| text(it, "/manager") == FIELD_MANAGER);
    let ObjectName { kind, name, .. } = &desired.name;
    (is_ours && contents(&desired.object) != contents(live)).then(|| {
        let delete = Remedy::delete_object(desired.name.effective_namespace(), kind, name);
        let remedy = delete.then(Remedy::up()).to("apply it");
        desired
            .message(&format!("its new data is not applied, because of `install_once`; {remedy}"))
    })
}

/// Returns the decoded entries of a `ConfigMap` or Secret. Kubernetes ignores line breaks in base64.
fn contents(object: &Json) -> BTreeMap<&str, Vec<u8>> {
    let is_secret = text(object, "/kind") == "Secret";
    let mut contents = BTreeMap::new();
    for (field, is_encoded) in [("data", is_secret), ("binaryData", true), ("stringData", false)] {
        for (key, value) in object.get(field).and_then(Json::as_object).into_iter().flatten() {
            let value = value.as_str().unwrap_or_default();
            let decoded = is_encoded.then(|| STANDARD.decode(value.replace(['\r', '\n'], "")));
            let bytes = decoded.and_then(Result::ok).unwrap_or_else(|| value.into());
            contents.insert(key.as_str(), bytes);
        }
    }
    contents
}

/// Reads the takeovers that matter to the charts among `objects`.
async fn read_takeovers(
    client: &Client,
    discovery: &mut Discovery<'_>,
    objects: &[Desired<'_>],
) -> Result<Takeovers, ApiError> {
    let entries: Vec<_> = objects.iter().filter(|it| it.manifest.origin == CHARTS_ORIGIN).collect();
    if entries.is_empty() {
        return Ok(Takeovers::default());
    }
    let mut is_due = entries.iter().any(|chart| chart.install_once);
    for chart in entries {
        if !is_due {
            let live = find(client, discovery, &chart.name).await?.unwrap_or_default().1;
            is_due = is_changed(&chart.object, &live) || charts::is_unmanaged(&live);
        }
    }
    Takeovers::read_if_relevant(client, is_due).await
}

/// Decides about the `HelmChart` of an entry of `charts`. What is handed over is its release.
async fn decide_chart(
    client: &Client,
    discovery: &mut Discovery<'_>,
    chart: &mut Desired<'_>,
    takeovers: &Takeovers,
) -> Result<(), ApiError> {
    let (namespace, name) = charts::release(&chart.object);
    let tool = takeovers.of(namespace, name);
    if !chart.install_once && tool.is_none() {
        return Ok(());
    }
    let has_objects = takeovers.of_objects(namespace, name).is_some();
    let history = History::read(client, &release_name(namespace, name)).await?;
    let is_installed = has_objects || history.deployed_revision().is_some();
    let live = find(client, discovery, &chart.name).await?.unwrap_or_default().1;
    let is_edited = is_changed(&chart.object, &live);
    let is_left = if !chart.install_once {
        chart.takeover = tool.map(|tool| release_warning(&chart.name.to_string(), tool));
        is_installed && !is_edited
    } else if live.is_null() {
        // K3s would upgrade a release that exists.
        has_objects || history.exists()
    } else {
        let is_unfinished =
            chart.is_installing && tool.is_none() && (is_edited || !charts::is_detached(&live));
        !is_ours(&live) || (is_installed && !is_unfinished)
    };
    chart.left_alone = is_left.then_some(live);
    Ok(())
}

fn is_ours(live: &Json) -> bool {
    let mut entries = items(live, "/metadata/managedFields").iter();
    entries.any(|entry| text(entry, "/manager") == FIELD_MANAGER) && tool_of(live).is_none()
}

/// Returns the `HelmChart` objects that are handed over, but whose releases K3s still manages. One
/// whose Helm is running has to wait, because detaching it would kill that.
pub(super) async fn charts_to_detach<'a>(
    client: &Client,
    all: &'a [Desired<'_>],
) -> Result<Vec<&'a Json>, ApiError> {
    let mut due = Vec::new();
    for desired in all {
        if let Some(chart) = &desired.left_alone
            && desired.hands_over_release()
            && is_ours(chart)
            && !charts::is_unmanaged(chart)
            && charts::job_state(client, chart, None).await? != JobState::Running
        {
            due.push(chart);
        }
    }
    Ok(due)
}

/// Records in `ledger` which of the objects are installed once, so that none of them is ever pruned.
pub(super) fn mark(ledger: &mut Ledger, all: &[Desired<'_>]) {
    for desired in all {
        if desired.install_once && ledger.entry_mut(&desired.name).is_none() {
            ledger.entries.push(Entry::new(desired.name.clone(), false));
        }
        if let Some(entry) = ledger.entry_mut(&desired.name) {
            entry.set_install_once(desired.install_once);
            entry.installing =
                desired.install_once && (desired.is_installing || desired.left_alone.is_none());
        }
    }
}

/// Spares the `stale` charts whose releases a tool has taken over, because K3s would uninstall those.
pub(super) async fn spare_charts(
    client: &Client,
    stale: &mut [StaleObject],
) -> Result<(), ApiError> {
    let is_due = |object: &StaleObject| object.is_deleted() && charts::is_chart(&object.live);
    if !stale.iter().any(is_due) {
        return Ok(());
    }
    let takeovers = Takeovers::read(client).await?;
    for object in stale.iter_mut().filter(|object| is_due(object)) {
        let (namespace, name) = charts::release(&object.live);
        if let Some(tool) = takeovers.of(namespace, name) {
            object.fate = Fate::Postpone(format!(
                "{tool} has taken over its release; list it in `charts` with `install_once: true` \
                 for one `up`, so that K3s lets go of it"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entries_are_compared_by_their_bytes() {
        let forms = [
            json!({ "kind": "Secret", "data": { "a": "aHVu\ndGVy\n" } }),
            json!({ "kind": "Secret", "data": { "a": "b2xk" }, "stringData": { "a": "hunter" } }),
            json!({ "kind": "ConfigMap", "data": { "a": "hunter" } }),
            json!({ "kind": "ConfigMap", "binaryData": { "a": "aHVudGVy" } }),
        ];
        for form in &forms {
            assert_eq!(contents(form), [("a", b"hunter".to_vec())].into(), "{form}");
        }
    }
}
