//! Saves and verifies snapshots on servers.

use k3sup_rs_cluster::snapshots::check_base;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::error::SnapshotError;
use super::stores::{SnapshotServer, SnapshotStores};
use super::{SnapshotEvent, SnapshotList, StoredSnapshot};
use crate::client::NewSnapshot;
use crate::context::Context;
use crate::operation::{OperationRequest, OperationSpec};
use crate::step_journal::StepJournal;
use crate::{failures, units};

/// The servers on which a snapshot is saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SaveTarget {
    /// The first server that can save one.
    #[default]
    Any,
    /// The server with this name.
    Server(String),
    /// Every server.
    All,
}

/// A request to save a snapshot.
#[derive(Clone, Debug)]
pub struct SaveRequest {
    /// The prefix of the snapshot's name. The server's name and the time follow.
    pub name: String,
    /// The servers that save one.
    pub target: SaveTarget,
}

/// The result of [`save`].
#[derive(Clone, Debug)]
pub enum SaveOutcome {
    /// Check mode: nothing was saved.
    Planned {
        /// The reachable servers that would be tried.
        servers: Vec<String>,
    },
    /// The snapshots were saved and verified.
    Saved(SnapshotList),
}

/// The copies without which saving has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Copies {
    /// The one on the server.
    Local,
    /// Also the one in S3, if that is configured.
    All,
}

/// Saves a snapshot, and verifies it by reading it back. Fails if it does not reach S3.
pub async fn save(context: &Context, request: &SaveRequest) -> Result<SaveOutcome, Failure> {
    let context = &context.without_silent_servers();
    save_copies(context, request, Copies::All).await
}

pub(crate) async fn save_copies(
    context: &Context,
    request: &SaveRequest,
    copies: Copies,
) -> Result<SaveOutcome, Failure> {
    check_base(&request.name).map_err(|reason| {
        Failure::new(ExitCode::BadInput, format!("the snapshot name `{}` {reason}", request.name))
    })?;
    let inventory = context.inventory()?;
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    if let SaveTarget::Server(server_name) = &request.target {
        if inventory.servers().all(|host| host.name != *server_name) {
            let message = format!("{server_name} is not a server of the inventory");
            return Err(Failure::new(ExitCode::BadInput, message));
        }
        stores.servers.retain(|server| server.name == *server_name);
    }
    let required_count =
        if request.target == SaveTarget::All { inventory.servers().count() } else { 1 };
    let action = async |stores: &mut SnapshotStores, journal: &mut StepJournal| {
        save_on_servers(context, request, stores, journal, required_count, copies).await
    };
    OperationRequest::new(context, OperationSpec::SAVE_SNAPSHOT, &inventory)
        .run(async |operation| {
            if context.options.check {
                let servers = stores.servers.into_iter().map(|server| server.name).collect();
                return Ok(SaveOutcome::Planned { servers });
            }
            stores.execute(operation, "Save a snapshot?", action).await.map(SaveOutcome::Saved)
        })
        .await
}

/// Saves snapshots until there are `required_count` of them, and reports them even if there are
/// fewer.
async fn save_on_servers(
    context: &Context,
    request: &SaveRequest,
    stores: &mut SnapshotStores,
    journal: &mut StepJournal,
    required_count: usize,
    copies: Copies,
) -> Result<SnapshotList, Failure> {
    let (mut saved, mut is_only_local) = (Vec::new(), false);
    let mut problems = std::mem::take(&mut stores.problems);
    for server in &mut stores.servers {
        let result = save_and_verify(server, &request.name).await.map_err(Failure::from);
        let journal_message = result.as_ref().map(|(view, _)| Some(describe_saved(view)));
        journal.record_step(&server.name, "save", journal_message);
        match result {
            Ok((view, warning)) => {
                is_only_local |= warning.is_some();
                problems.extend(warning.map(|text| {
                    Failure::new(ExitCode::HostFailed, format!("{}: {text}", server.name))
                }));
                saved.push(StoredSnapshot { place: super::stores::place_of(&server.name), view });
            }
            Err(problem) => problems.push(failures::prefixed(&server.name, problem)),
        }
        if saved.len() == required_count {
            break;
        }
    }
    let messages = failures::messages(&problems);
    context
        .observer()
        .snapshot_event(&SnapshotEvent::Saved { snapshots: &saved, problems: &messages })?;
    if saved.len() < required_count {
        let summary = format!("snapshots taken: {} of {required_count}", saved.len());
        return Err(failures::combined(ExitCode::HostFailed, &summary, &problems));
    }
    if is_only_local && copies == Copies::All {
        let summary = "the snapshot is saved only on its server";
        return Err(failures::combined(ExitCode::HostFailed, summary, &problems));
    }
    Ok(SnapshotList { snapshots: saved, problems: messages })
}

/// Saves a snapshot as a step of another command, whose output it leaves alone.
pub(crate) async fn save_as_step(context: &Context, inventory: &Inventory) -> Result<(), Failure> {
    let mut stores = SnapshotStores::open(context, inventory).await?;
    for server in &mut stores.servers {
        match save_and_verify(server, "on-demand").await {
            Ok((view, warning)) => {
                warning.inspect(|it| context.warning(&format!("warning: {}: {it}", server.name)));
                return context.progress(&format!("snapshot {}", describe_saved(&view)));
            }
            Err(error) => stores.problems.push(error.into()),
        }
    }
    Err(failures::combined(ExitCode::HostFailed, "no snapshot was saved", &stores.problems))
}

/// Describes a snapshot that was just saved.
pub fn describe_saved(view: &SnapshotView) -> String {
    let (name, revision, bytes) = (&view.name, view.revision, units::bytes(view.bytes));
    format!("{name} saved and verified: revision {revision}, {bytes}")
}

/// Saves a snapshot on `server` and verifies it there. Also returns any warning, such as a failed
/// S3 upload.
pub(super) async fn save_and_verify(
    server: &mut SnapshotServer,
    base: &str,
) -> Result<(SnapshotView, Option<String>), SnapshotError> {
    let request = server.distribution.save_snapshot_request(&server.location, base);
    let NewSnapshot { name, path, warning } = match server.client.save_snapshot(request).await {
        Ok(saved) => saved,
        // The node's own message takes an empty mount point for a server that has never run.
        Err(_) if server.has_lost_its_data().await => {
            return Err(SnapshotError::NoData {
                data_dir: server.location.layout.data_dir.clone(),
            });
        }
        Err(error) => return Err(error.into()),
    };
    let path = path.unwrap_or_else(|| server.path(&name));
    let Some(view) = server.client.verify_snapshot(path).await? else {
        return Err(SnapshotError::MissingAfterSave { name });
    };
    if let Some(problem) = view.problem {
        return Err(SnapshotError::DamagedAfterSave { name, problem });
    }
    if !server.distribution.descriptor().writes_snapshot_metadata {
        server.store_metadata(&view).await;
    }
    Ok((view, warning))
}
