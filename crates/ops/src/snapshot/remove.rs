//! Removes snapshots by name or by age. A snapshot's `place` is the name of the server that has it,
//! or `s3`.

use std::collections::BTreeSet;

use k3sup_rs_cluster::snapshots::{SnapshotName, expired_snapshots};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::Change;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::error::SnapshotError;
use super::lineage::Lineage;
use super::list::verify_snapshot;
use super::stores::{S3, SnapshotStores, StoredSnapshot, place_of};
use super::{SnapshotEvent, SnapshotList, settings};
use crate::context::Context;
use crate::failures;
use crate::journal::now_unix_s;
use crate::operation::{Operation, OperationRequest, OperationSpec};
use crate::step_journal::StepJournal;

/// A request to remove the oldest snapshots of each server.
#[derive(Clone, Debug, Default)]
pub struct PruneRequest {
    /// The number to keep for each server. By default, the inventory's retention, or 5.
    pub keep: Option<usize>,
    /// The name prefix of the snapshots to prune. By default, that of scheduled snapshots.
    pub name: Option<String>,
    /// Removes only from this server, or from [`S3`].
    pub from: Option<String>,
}

/// The result of [`remove`] and [`prune`].
#[derive(Clone, Debug)]
pub enum RemoveOutcome {
    /// No snapshot has expired.
    NothingToRemove {
        /// The errors of the servers or the bucket that could not be listed.
        problems: Vec<String>,
    },
    /// Check mode: these snapshots would be removed.
    Planned(SnapshotList),
    /// These snapshots were removed.
    Removed(Vec<StoredSnapshot>),
}

/// Removes the snapshots with these `names` everywhere, or only `from` one server or [`S3`].
pub async fn remove(
    context: &Context,
    names: &[String],
    from: Option<&str>,
) -> Result<RemoveOutcome, Failure> {
    let inventory = context.inventory()?;
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let mut listed = stores.list().await;
    let is_in_location =
        |snapshot: &&StoredSnapshot| from.is_none_or(|location| location == snapshot.place);
    let mut selected = Vec::new();
    for name in names {
        let matching =
            listed.iter().filter(|snapshot| snapshot.view.name == *name).filter(is_in_location);
        let matching: Vec<StoredSnapshot> = matching.cloned().collect();
        if matching.is_empty() {
            return Err(stores.not_found(name));
        }
        selected.extend(matching);
    }
    verify_what_stays(context, &mut stores, &mut listed, &selected).await;
    OperationRequest::new(context, OperationSpec::REMOVE_SNAPSHOTS, &inventory)
        .run(async |operation| confirm_and_remove(operation, stores, &listed, selected).await)
        .await
}

/// Marks the damage of the cluster's newest snapshots besides the `selected` ones, until one is intact. A listing reads
/// only headers.
async fn verify_what_stays(
    context: &Context,
    stores: &mut SnapshotStores,
    listed: &mut [StoredSnapshot],
    selected: &[StoredSnapshot],
) {
    let (lineage, removed) = (stores.lineage().await, places_and_names(selected));
    for kept in listed.iter_mut().rev() {
        let is_removed = removed.contains(&(&kept.place, &kept.view.name));
        if is_removed || kept.view.problem.is_some() || lineage.is_foreign(&kept.view) {
            continue;
        }
        let verified = verify_snapshot(context, stores, kept.clone()).await;
        kept.view.problem =
            verified.map_or_else(|| Some("unreadable".to_owned()), |it| it.view.problem);
        if kept.view.problem.is_none() {
            return;
        }
    }
}

fn places_and_names(snapshots: &[StoredSnapshot]) -> BTreeSet<(&String, &String)> {
    snapshots.iter().map(|it| (&it.place, &it.view.name)).collect()
}

/// Removes the oldest snapshots, counted separately for each server on its disk and in S3.
pub async fn prune(context: &Context, request: &PruneRequest) -> Result<RemoveOutcome, Failure> {
    let inventory = context.inventory()?;
    let settings = settings(&inventory)?;
    let base = request.name.as_deref().unwrap_or(&settings.name);
    let retention = request.keep.or(settings.retention).unwrap_or(5);
    let s3_retention =
        request.keep.or(settings.s3.as_ref().map(|s3| s3.retention)).unwrap_or(retention);
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let mut listed = stores.list().await;
    let keep = |place: &str| if place == S3 { s3_retention } else { retention };
    let mut verified = BTreeSet::new();
    // A listing reads only headers, so it cannot tell whether the snapshots that stay are intact.
    let selected = loop {
        let mut selected = expired(&inventory, &mut stores, &listed, base, keep).await;
        selected.retain(|it| request.from.as_ref().is_none_or(|from| *from == it.place));
        let mut successors = selected.iter().filter_map(|old| successor(old, &listed));
        let Some(index) = successors.find(|index| !verified.contains(index)) else {
            break selected;
        };
        let Some(kept) = listed.get_mut(index) else { break selected };
        let Some(result) = verify_snapshot(context, &mut stores, kept.clone()).await else {
            let summary = "nothing was removed, because a snapshot that stays cannot be read";
            return Err(failures::combined(ExitCode::HostFailed, summary, &stores.problems));
        };
        kept.view.problem = result.view.problem;
        verified.insert(index);
    };
    if selected.is_empty() {
        return Ok(RemoveOutcome::NothingToRemove { problems: report_problems(context, &stores) });
    }
    OperationRequest::new(context, OperationSpec::PRUNE_SNAPSHOTS, &inventory)
        .run(async |operation| confirm_and_remove(operation, stores, &listed, selected).await)
        .await
}

/// Warns of the locations that could not be read, for an outcome that is no failure. Returns their errors.
fn report_problems(context: &Context, stores: &SnapshotStores) -> Vec<String> {
    let problems = failures::messages(&stores.problems);
    for problem in BTreeSet::from_iter(&problems) {
        context.warning(&format!("warning: further snapshots may be due for removal: {problem}"));
    }
    problems
}

/// Returns the index of the newest usable snapshot in `listed` that takes the place of `old`.
fn successor(old: &StoredSnapshot, listed: &[StoredSnapshot]) -> Option<usize> {
    let series = |snapshot: &StoredSnapshot| {
        let name = SnapshotName::parse(&snapshot.view.name)?;
        Some((
            snapshot.place.clone(),
            snapshot.view.name.split_once(&format!("-{}", name.unix_s))?.0.to_owned(),
        ))
    };
    listed.iter().rposition(|other| other.view.problem.is_none() && series(other) == series(old))
}

/// Returns those of the `listed` snapshots of `base` that exceed the number to `keep` in their place.
pub(super) async fn expired(
    inventory: &Inventory,
    stores: &mut SnapshotStores,
    listed: &[StoredSnapshot],
    base: &str,
    keep: impl Fn(&str) -> usize,
) -> Vec<StoredSnapshot> {
    let lineage = stores.lineage().await;
    let may_be_own = |view: &&SnapshotView| lineage.may_expire(view);
    let mut selected = Vec::new();
    let servers: Vec<&str> = inventory.servers().map(|host| host.name.as_str()).collect();
    for location in servers.iter().copied().map(place_of).chain([S3.to_owned()]) {
        let in_location: Vec<&StoredSnapshot> =
            listed.iter().filter(|snapshot| snapshot.place == location).collect();
        for node in &servers {
            let views = in_location.iter().map(|snapshot| &snapshot.view).filter(may_be_own);
            let expired_names = expired_snapshots(views, base, node, keep(&location), now_unix_s());
            let snapshot =
                in_location.iter().filter(|snapshot| expired_names.contains(&snapshot.view.name));
            selected.extend(snapshot.map(|snapshot| (*snapshot).clone()));
        }
    }
    selected
}

/// Returns a good snapshot among the `selected` ones whose cluster would have none left. Several
/// clusters may share a folder.
fn last_of_a_cluster<'a>(
    listed: &[StoredSnapshot],
    selected: &'a [StoredSnapshot],
    lineage: &Lineage,
) -> Option<&'a StoredSnapshot> {
    let is_good = |snapshot: &&StoredSnapshot| snapshot.view.problem.is_none();
    let other_cluster = |view: &SnapshotView| lineage.other_cluster(view).cloned();
    let removed = places_and_names(selected);
    let kept = listed.iter().filter(|it| !removed.contains(&(&it.place, &it.view.name)));
    let covered: BTreeSet<_> = kept.filter(is_good).map(|it| other_cluster(&it.view)).collect();
    selected.iter().filter(is_good).rfind(|it| !covered.contains(&other_cluster(&it.view)))
}

async fn confirm_and_remove(
    operation: &Operation<'_>,
    mut stores: SnapshotStores,
    listed: &[StoredSnapshot],
    selected: Vec<StoredSnapshot>,
) -> Result<RemoveOutcome, Failure> {
    let context = operation.context;
    let check = context.options.check;
    context
        .observer()
        .snapshot_event(&SnapshotEvent::RemovalPlanned { snapshots: &selected, check })?;
    let lineage = stores.lineage().await;
    if let Some(last) = last_of_a_cluster(listed, &selected, &lineage) {
        let (cluster, remedy) = if lineage.is_foreign(&last.view) {
            (format!("the other cluster {}", last.view.cluster_id), Remedy::manual("leave it out"))
        } else {
            ("this cluster".to_owned(), Remedy::run("snapshot save"))
        };
        let message = format!("{} is the last good snapshot of {cluster}", last.view.name);
        let refusal = Problem::new(message, remedy.then_again()).nothing_changed();
        context.require_consent(refusal.accepted_as(Risk::LastSnapshot))?;
    }
    if check {
        return Ok(RemoveOutcome::Planned(SnapshotList {
            snapshots: selected,
            problems: report_problems(context, &stores),
        }));
    }
    let question = format!("Permanently remove {} snapshot files?", selected.len());
    let action = async |stores: &mut SnapshotStores, journal: &mut StepJournal| {
        remove_all(context, stores, journal, selected).await
    };
    stores.execute(operation, &question, action).await.map(RemoveOutcome::Removed)
}

async fn remove_all(
    context: &Context,
    stores: &mut SnapshotStores,
    journal: &mut StepJournal,
    selected: Vec<StoredSnapshot>,
) -> Result<Vec<StoredSnapshot>, Failure> {
    let mut problems = std::mem::take(&mut stores.problems);
    let mut removed = Vec::new();
    for snapshot in selected {
        let result = remove_one(stores, &snapshot).await.map_err(Failure::from);
        journal.record_step(
            &snapshot.place,
            &format!("remove {}", snapshot.view.name),
            result.as_ref().map(|()| None),
        );
        match result {
            Ok(()) => {
                context.observer().snapshot_event(&SnapshotEvent::Removed(&snapshot))?;
                removed.push(snapshot);
            }
            Err(failure) => {
                let subject = format!("{} on {}", snapshot.view.name, snapshot.place);
                problems.push(failures::prefixed(&subject, failure));
            }
        }
    }
    context.observer().snapshot_event(&SnapshotEvent::RemovalFinished {
        removed: &removed,
        problems: &failures::messages(&problems),
    })?;
    if problems.is_empty() {
        return Ok(removed);
    }
    Err(failures::combined(ExitCode::HostFailed, "the removal is incomplete", &problems))
}

pub(super) async fn remove_one(
    stores: &mut SnapshotStores,
    snapshot: &StoredSnapshot,
) -> Result<(), SnapshotError> {
    if snapshot.place == S3 {
        return Ok(stores.bucket()?.remove(&snapshot.view.name).await?);
    }
    let server = stores.server(&snapshot.place)?;
    let name = &snapshot.view.name;
    if let Some(delete) = server.distribution.forget_snapshot_request(&server.location, name) {
        // The file is removed below in any case: the node may be down, and K3s
        // 1.21 looks only in the default directory.
        if let Err(error) = server.client.apply(vec![delete]).await {
            tracing::debug!("{error}");
        }
    }
    let paths = [server.path(name), format!("{}/{name}", server.metadata_dir)];
    let changes = paths.map(|path| Change::Remove { path }).into();
    Ok(server.client.apply(changes).await?)
}
