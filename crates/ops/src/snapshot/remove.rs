//! Removes snapshots by name or by age.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::protocol::Change;
use k3sup_rs_cluster::snapshots::expired;
use k3sup_rs_core::error::{ExitCode, Failure, chain};

use super::stores::{S3, SnapshotStores, StoredSnapshot};
use super::{SnapshotEvent, SnapshotList, settings};
use crate::context::Context;
use crate::operation::ActiveOperation;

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
    let (reach, settings) = (context.connector(&inventory)?, settings(&inventory)?);
    let mut stores = SnapshotStores::open(&inventory, &reach, &settings).await?;
    let listed = stores.list().await;
    let is_in_location =
        |found: &&StoredSnapshot| from.is_none_or(|location| location == found.place);
    let mut chosen = Vec::new();
    for name in names {
        let named = listed.iter().filter(|found| found.view.name == *name).filter(is_in_location);
        let named: Vec<StoredSnapshot> = named.cloned().collect();
        if named.is_empty() {
            return Err(stores.not_found(name));
        }
        chosen.extend(named);
    }
    confirm_and_remove(context, &inventory, "snapshot rm", stores, &listed, chosen).await
}

/// Removes the oldest snapshots, counted separately for each server on its disk and in S3.
pub async fn prune(context: &Context, request: &PruneRequest) -> Result<RemoveOutcome, Failure> {
    let inventory = context.inventory()?;
    let (reach, settings) = (context.connector(&inventory)?, settings(&inventory)?);
    let base = request.name.as_deref().unwrap_or(&settings.name);
    let retention = request.keep.or(settings.retention).unwrap_or(5);
    let s3_retention =
        request.keep.or(settings.s3.as_ref().map(|s3| s3.retention)).unwrap_or(retention);
    let mut stores = SnapshotStores::open(&inventory, &reach, &settings).await?;
    let listed = stores.list().await;
    let mut chosen = Vec::new();
    let servers: Vec<&str> = inventory.servers().map(|host| host.name.as_str()).collect();
    let everywhere = servers.iter().copied().chain([S3]);
    for location in
        everywhere.filter(|location| request.from.as_deref().is_none_or(|from| from == *location))
    {
        let keep = if location == S3 { s3_retention } else { retention };
        let in_location: Vec<&StoredSnapshot> =
            listed.iter().filter(|found| found.place == location).collect();
        for node in &servers {
            let names = in_location.iter().map(|found| found.view.name.as_str());
            let gone = expired(names, base, node, keep);
            let found = in_location.iter().filter(|found| gone.contains(&found.view.name));
            chosen.extend(found.map(|found| (*found).clone()));
        }
    }
    if chosen.is_empty() {
        return Ok(RemoveOutcome::NothingToRemove { problems: stores.problems });
    }
    confirm_and_remove(context, &inventory, "snapshot prune", stores, &listed, chosen).await
}

async fn confirm_and_remove(
    context: &Context,
    inventory: &Inventory,
    what: &str,
    mut stores: SnapshotStores,
    listed: &[StoredSnapshot],
    chosen: Vec<StoredSnapshot>,
) -> Result<RemoveOutcome, Failure> {
    let check = context.options.check;
    context
        .observer()
        .snapshot_event(&SnapshotEvent::RemovalPlanned { snapshots: &chosen, check })?;
    let good = |found: &&StoredSnapshot| found.view.problem.is_none();
    let stays = |found: &&StoredSnapshot| {
        !chosen.iter().any(|gone| gone.place == found.place && gone.view.name == found.view.name)
    };
    if listed.iter().filter(stays).filter(good).count() == 0 {
        context.warning("warning: no good snapshot of this cluster would be left");
    }
    if check {
        return Ok(RemoveOutcome::Planned(SnapshotList {
            snapshots: chosen,
            problems: stores.problems,
        }));
    }
    context.confirm(&format!("Permanently remove {} snapshot files?", chosen.len()))?;
    let act = async |stores: &mut SnapshotStores, work: &mut ActiveOperation| {
        remove_all(context, stores, work, chosen).await
    };
    stores.with_lock(context, inventory, what, act).await.map(RemoveOutcome::Removed)
}

async fn remove_all(
    context: &Context,
    stores: &mut SnapshotStores,
    work: &mut ActiveOperation,
    chosen: Vec<StoredSnapshot>,
) -> Result<Vec<StoredSnapshot>, Failure> {
    let mut problems = stores.problems.clone();
    let mut removed = Vec::new();
    for found in chosen {
        let gone = remove_one(stores, &found).await;
        work.record_step(
            &found.place,
            &format!("remove {}", found.view.name),
            gone.clone().map(|()| None),
        );
        match gone {
            Ok(()) => {
                context.observer().snapshot_event(&SnapshotEvent::Removed(&found))?;
                removed.push(found);
            }
            Err(why) => problems.push(format!("{} on {}: {why}", found.view.name, found.place)),
        }
    }
    context.observer().snapshot_event(&SnapshotEvent::RemovalFinished {
        removed: &removed,
        problems: &problems,
    })?;
    if problems.is_empty() {
        return Ok(removed);
    }
    Err(Failure::new(ExitCode::HostFailed, problems.join("\n")))
}

async fn remove_one(stores: &mut SnapshotStores, found: &StoredSnapshot) -> Result<(), String> {
    if found.place == S3 {
        let bucket = stores.bucket.as_ref().ok_or("S3 is not configured")?;
        return bucket.remove(&found.view.name).await.map_err(|error| chain(&error));
    }
    let server = stores.server(&found.place).ok_or("the server is not connected")?;
    let name = &found.view.name;
    if let Some(delete) = server.distribution.forget_snapshot_request(&server.location, name) {
        // The file is removed below in any case: the node may be down, and K3s
        // 1.21 looks only in the default directory.
        let answers =
            server.session.change(vec![delete]).await.map_err(|error| error.to_string())?;
        for error in answers.into_iter().filter_map(Result::err) {
            tracing::debug!("{}: {error}", server.name);
        }
    }
    let paths = [server.path(name), format!("{}/{name}", server.metadata)];
    let changes = paths.map(|path| Change::Remove { path }).into();
    let answers = server.session.change(changes).await.map_err(|error| error.to_string())?;
    answers.into_iter().try_for_each(|answer| answer.map(drop)).map_err(|error| error.to_string())
}
