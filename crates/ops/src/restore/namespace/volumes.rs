//! Decides which of a namespace's claims get their files from a backup, and in which directory.

use std::path::Path;

use k3sup_rs_backup::namespace::Scope;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::Client;
use k3sup_rs_node::node::snapshots::api::rfc3339;
use k3sup_rs_volumes::Volume;
use serde_json::Value as Json;

use super::NamespaceRequest;
use super::search::SearchResult;
use crate::Context;
use crate::volume::placement::{Placement, name_of, objects};
use crate::volume::restore::{FileRestore, WITHOUT_FILES, choice_for, includes_files, is_restored};

/// Adds the volumes that will have files to the selection, and returns those that need a download.
pub(super) async fn plan(
    context: &Context,
    inventory: &Inventory,
    client: &Client,
    request: &NamespaceRequest,
    found: &mut SearchResult,
) -> Result<Placement, Failure> {
    let (scope, SearchResult { origin, selection, notes }) = (&request.scope, found);
    if !includes_files(inventory) {
        notes.push(
            "a snapshot holds objects only: the contents of volumes are not in it".to_owned(),
        );
        return Ok(Placement::default());
    }
    let live = objects(client, "persistentvolumes").await?;
    let claims =
        objects(client, &format!("namespaces/{}/persistentvolumeclaims", scope.target())).await?;
    let mut placement = Placement::read(client).await?;
    let (in_use, mut suffixes) = (std::mem::take(&mut placement.volumes), Vec::new());
    let taken_at = rfc3339(origin.created_unix_s);
    let is_newer = |it: &&Json| {
        it.pointer("/metadata/creationTimestamp").and_then(Json::as_str) > Some(&taken_at)
    };
    let newer: Vec<_> = live.iter().filter(is_newer).map(name_of).collect();
    for (claim, stored) in selection.bound_claims() {
        let volume = Volume::of(stored, std::slice::from_ref(claim));
        let Some(mut volume) = volume.filter(|it| it.is_local_and_bound() && !it.is_excluded)
        else {
            continue;
        };
        if claims.iter().any(|it| name_of(it) == name_of(claim)) {
            notes.push(format!(
                "the claim {} exists, so its files were neither checked nor restored; `k3sup-rs volume restore` does that",
                name_of(claim)
            ));
            continue;
        }
        // Claims that shared a directory before the snapshot keep sharing it.
        let reuses_directory = |other: &Volume| {
            !other.is_released
                && Path::new(&other.path).starts_with(&volume.path)
                && newer.contains(&other.name.as_str())
                && volume.sole_node().is_none_or(|node| other.may_be_on(node, &Json::Null))
        };
        let is_taken = in_use
            .iter()
            .any(|it| it.claim != volume.claim && (it.name == volume.name || reuses_directory(it)));
        let is_leaving =
            live.iter().any(|it| name_of(it) == volume.name && is_being_erased(it, &volume));
        let suffix = if is_taken || is_leaving || scope.target() != scope.namespace {
            suffix(scope, &origin.name)
        } else {
            String::new()
        };
        volume.path.push_str(&suffix);
        suffixes.push(suffix);
        placement.volumes.push(volume);
    }
    crate::volume::restore::refuse_unknown_claims(inventory, &placement)?;
    let files = FileRestore::of_missing(
        context,
        inventory,
        &placement,
        choice_for(&request.snapshot, origin.created_unix_s),
    );
    let plan = files.on_all_hosts(true).await.map_err(|failure| failure.hint(WITHOUT_FILES))?;
    for (volume, suffix) in placement.volumes.iter().zip(suffixes) {
        if plan.iter().any(|it| it.claim == volume.claim && it.result.has_files()) {
            selection.fill_volume(&volume.name, &suffix);
        }
    }
    notes.extend(plan.iter().map(ToString::to_string));
    placement
        .volumes
        .retain(|volume| plan.iter().any(|it| it.claim == volume.claim && is_restored(it)));
    Ok(placement)
}

/// Returns whether the directory of the `live` object is about to be deleted, with anything restored into it.
fn is_being_erased(live: &Json, volume: &Volume) -> bool {
    let is_released = live.pointer("/spec/claimRef/uid").is_some();
    let deletes =
        live.pointer("/spec/persistentVolumeReclaimPolicy").is_some_and(|it| it == "Delete");
    live.pointer("/metadata/deletionTimestamp").is_some()
        || (is_released && deletes && volume.is_provisioned)
}

/// Returns the end of the name and path of a new volume. A repeated run arrives at the same.
fn suffix(scope: &Scope, snapshot: &str) -> String {
    format!(
        "-{:.20}-{:.6}",
        scope.target(),
        hex::encode(Sha256::digest(format!("{} {snapshot}", scope.target()).as_bytes()))
    )
}
