//! Saves and verifies snapshots on servers.

use k3sup_rs_cluster::snapshots::{SnapshotView, check_base};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::stores::{SnapshotServer, SnapshotStores};
use super::{NewSnapshot, SnapshotEvent, SnapshotList, StoredSnapshot, settings};
use crate::context::Context;
use crate::operation::ActiveOperation;
use crate::units;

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

/// Saves a snapshot, and verifies it by reading it back.
pub async fn save(context: &Context, request: &SaveRequest) -> Result<SaveOutcome, Failure> {
    check_base(&request.name).map_err(|reason| {
        Failure::new(ExitCode::BadInput, format!("the snapshot name `{}` {reason}", request.name))
    })?;
    let inventory = context.inventory()?;
    let (connector, settings) = (context.connector(&inventory)?, settings(&inventory)?);
    let mut stores = SnapshotStores::open(&inventory, &connector, &settings).await?;
    if let SaveTarget::Server(server_name) = &request.target {
        if inventory.servers().all(|host| host.name != *server_name) {
            let message = format!("{server_name} is not a server of the inventory");
            return Err(Failure::new(ExitCode::BadInput, message));
        }
        stores.servers.retain(|server| server.name == *server_name);
    }
    if context.options.check {
        let servers = stores.servers.into_iter().map(|server| server.name).collect();
        return Ok(SaveOutcome::Planned { servers });
    }
    let required_count =
        if request.target == SaveTarget::All { inventory.servers().count() } else { 1 };
    let action = async |stores: &mut SnapshotStores, operation: &mut ActiveOperation| {
        save_on_servers(context, request, stores, operation, required_count).await
    };
    stores.with_lock(context, &inventory, "snapshot save", action).await.map(SaveOutcome::Saved)
}

/// Saves snapshots until there are `required_count` of them, and reports them even if there are
/// fewer.
async fn save_on_servers(
    context: &Context,
    request: &SaveRequest,
    stores: &mut SnapshotStores,
    operation: &mut ActiveOperation,
    required_count: usize,
) -> Result<SnapshotList, Failure> {
    let mut saved = Vec::new();
    let mut problems = stores.problems.clone();
    for server in &mut stores.servers {
        let result = save_and_verify(server, &request.name).await;
        let journal_message =
            result.as_ref().map(|(view, _)| Some(describe_saved(view))).map_err(Clone::clone);
        operation.record_step(&server.name, "save", journal_message);
        match result {
            Ok((view, warning)) => {
                problems.extend(warning.map(|text| format!("{}: {text}", server.name)));
                saved.push(StoredSnapshot { place: server.name.clone(), view });
            }
            Err(problem) => problems.push(format!("{}: {problem}", server.name)),
        }
        if saved.len() == required_count {
            break;
        }
    }
    context
        .observer()
        .snapshot_event(&SnapshotEvent::Saved { snapshots: &saved, problems: &problems })?;
    if saved.len() < required_count {
        let message = format!(
            "snapshots taken: {} of {required_count}\n{}",
            saved.len(),
            problems.join("\n")
        );
        return Err(Failure::new(ExitCode::HostFailed, message));
    }
    Ok(SnapshotList { snapshots: saved, problems })
}

/// Describes a snapshot that was just saved.
pub fn describe_saved(view: &SnapshotView) -> String {
    let (name, revision, bytes) = (&view.name, view.revision, units::bytes(view.bytes));
    format!("{name} saved and verified: revision {revision}, {bytes}")
}

/// Saves a snapshot on `server` and verifies it there. Also returns any warning, such as a failed
/// S3 upload.
async fn save_and_verify(
    server: &mut SnapshotServer,
    base: &str,
) -> Result<(SnapshotView, Option<String>), String> {
    let responses = server
        .session
        .change(server.distribution.save_snapshot_request(&server.location, base))
        .await;
    let response = responses.map_err(|error| error.to_string())?.pop();
    let response = response.transpose().map_err(|error| error.to_string())?;
    let NewSnapshot { name, path, warning } = NewSnapshot::from_response(response)?;
    let view = server.verify_at(path.unwrap_or_else(|| server.path(&name))).await?;
    let view =
        view.ok_or_else(|| format!("{name} was reported as saved, but the file does not exist"))?;
    if let Some(problem) = &view.problem {
        return Err(format!("{name} was saved but is damaged: {problem}"));
    }
    if !server.distribution.descriptor().writes_snapshot_metadata {
        server.store_metadata(&view).await;
    }
    Ok((view, warning))
}
