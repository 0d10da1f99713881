//! Uploads a snapshot or the contents of a bundle to a server.

use std::path::{Path, PathBuf};

use k3sup_rs_cluster::snapshots::{SnapshotName, check_file_name};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::snapshots::bundle::BundleManifest;
use k3sup_rs_node::node::snapshots::inspect::inspect_copy;
use k3sup_rs_protocol::snapshots::{SnapshotFormat, SnapshotView};
use k3sup_rs_protocol::{Change, FileContent};

use super::stores::{SnapshotServer, SnapshotStores, create_parent_directory};
use super::token::{WRONG_BUNDLED_TOKEN, bundle_opens};
use super::{KeySource, SnapshotEvent};
use crate::client::put_private_file;
use crate::context::Context;
use crate::operation::{OperationRequest, OperationSpec};
use crate::scratch::Scratch;
use crate::step_journal::StepJournal;
use crate::token::{self, LocalTokens};
use crate::{cluster_state, distribution, failures, units};

/// A request to upload a snapshot or a bundle to a server.
#[derive(Clone, Debug)]
pub struct PushRequest {
    /// The snapshot or bundle.
    pub file: PathBuf,
    /// The server. By default, the first one that is reachable.
    pub to: Option<String>,
    /// The snapshot's name on the server. By default, its name in the bundle, or the file's name.
    pub name: Option<String>,
    /// The key that decrypts a bundle.
    pub key: KeySource,
}

/// The result of [`push`].
#[derive(Clone, Debug)]
pub struct PushOutcome {
    /// The name of the server.
    pub server: String,
    /// The snapshot's name on the server.
    pub name: String,
    /// The metadata of the local file.
    pub snapshot: SnapshotView,
    /// False in check mode, and if the server already had the snapshot.
    pub uploaded: bool,
}

impl PushOutcome {
    /// Returns the snapshot's name, revision and size as text.
    pub fn describe(&self) -> String {
        format!(
            "{}, revision {}, {}",
            self.name,
            self.snapshot.revision,
            units::bytes(self.snapshot.bytes)
        )
    }
}

/// Uploads a snapshot and verifies it before and after. Keeps a bundle's token for a restore.
pub async fn push(context: &Context, request: &PushRequest) -> Result<PushOutcome, Failure> {
    let inventory = context.inventory()?;
    let scratch = Scratch::create()?;
    let (path, manifest) = request.key.open(context, &request.file, scratch.path())?;
    let mut view = inspect_copy(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
    check_compatible(&view, &inventory)?;
    let default_name = manifest.as_ref().map_or(&view.name, |manifest| &manifest.snapshot.name);
    let name = request.name.as_ref().unwrap_or(default_name).clone();
    let is_valid_name = check_file_name(&name).is_ok() && SnapshotName::parse(&name).is_some();
    if !is_valid_name {
        let message =
            format!("`{name}` is not a valid snapshot name: expected NAME-NODE-SECONDS[.zip]");
        return Err(Failure::new(ExitCode::BadInput, message).hint("specify a name with --as"));
    }
    if view.created_unix_s == 0 {
        view.created_unix_s = SnapshotName::parse(&name).map_or(0, |name| name.unix_s);
    }
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let target = match &request.to {
        Some(server_name) => stores.servers.iter().find(|server| server.name == *server_name),
        None => stores.servers.first(),
    };
    let server_name = target.map(|server| server.name.clone()).ok_or_else(|| {
        let requested_server = request.to.as_deref().unwrap_or("any server");
        let summary = format!("cannot reach {requested_server}");
        failures::combined(ExitCode::Unreachable, &summary, &stores.problems)
    })?;
    let mut outcome = PushOutcome { server: server_name, name, snapshot: view, uploaded: false };
    let action = async |stores: &mut SnapshotStores, journal: &mut StepJournal| {
        let server_name = &outcome.server;
        let server = stores.server(server_name)?;
        let upload_result =
            upload_and_verify(server, &path, &outcome.snapshot, &outcome.name).await;
        let record = upload_result.as_ref().map(|_| Some(outcome.describe()));
        journal.record_step(server_name, "push", record);
        outcome.uploaded = upload_result?;
        context.observer().snapshot_event(&SnapshotEvent::Pushed(&outcome))?;
        manifest.map_or(Ok(()), |manifest| {
            store_token(context, &inventory, &manifest, &outcome.snapshot)
        })
    };
    OperationRequest::new(context, OperationSpec::PUSH_SNAPSHOT, &inventory)
        .run(async |operation| {
            if context.options.check {
                return Ok(());
            }
            stores.execute(operation, "Upload the snapshot?", action).await
        })
        .await?;
    Ok(outcome)
}

/// Uploads the snapshot to `server` and verifies it there. Returns `false` if the server already
/// had it.
async fn upload_and_verify(
    server: &mut SnapshotServer,
    path: &Path,
    view: &SnapshotView,
    name: &str,
) -> Result<bool, Failure> {
    if let Some(existing) = server.verify(name).await? {
        if existing.sha256 == view.sha256 {
            return Ok(false);
        }
        let message = format!("{} already has a different snapshot named {name}", server.name);
        let choose = Remedy::manual("choose another name with --as").then_again();
        let remove = Remedy::run(&format!("snapshot rm {name} --from {}", server.name));
        return Err(Problem::new(message, choose)
            .or(remove.then_again().to("replace the existing snapshot"))
            .into());
    }
    let changes = changes(server, path, view, name)?;
    server.client.apply(changes).await?;
    let uploaded = server.verify(name).await?.unwrap_or_default();
    if uploaded.problem.is_some() || uploaded.sha256 != view.sha256 {
        let message = format!("{name} on {} does not match the uploaded file", server.name);
        return Err(Failure::new(ExitCode::HostFailed, message));
    }
    Ok(true)
}

/// Checks that the snapshot is intact and in the format of this inventory's distribution.
fn check_compatible(view: &SnapshotView, inventory: &Inventory) -> Result<(), Failure> {
    if let Some(problem) = &view.problem {
        let remedy = Remedy::manual("choose an intact copy of the snapshot").then_again();
        return Err(Problem::new(problem, remedy).into());
    }
    if view.unhashed {
        let step = "push a file that `etcd-snapshot save` has written, not a copy of the database";
        return Err(
            Problem::new("the snapshot has no hash at its end", Remedy::manual(step)).into()
        );
    }
    let descriptor = distribution::describe(inventory.distribution);
    if view.format == descriptor.snapshot_format {
        return Ok(());
    }
    let snapshot_source = match view.format {
        SnapshotFormat::Embedded => "k3sup-rs",
        SnapshotFormat::Etcd => "etcd or K3s",
    };
    let distribution_name = descriptor.name;
    let message = format!(
        "this is a snapshot of {snapshot_source}, but the inventory's cluster runs {distribution_name}"
    );
    let remedy = Remedy::manual("push it to a cluster of the distribution that saved it");
    Err(Problem::new(message, remedy).into())
}

fn changes(
    server: &SnapshotServer,
    path: &Path,
    view: &SnapshotView,
    name: &str,
) -> Result<Vec<Change>, Failure> {
    let remote_path = server.path(name);
    let location = format!("file://{remote_path}");
    let record = SnapshotView { name: name.to_owned(), location, ..view.clone() };
    let local = FileContent::Local {
        path: path.to_string_lossy().into_owned(),
        sha256: view.sha256.clone().unwrap_or_default(),
        size: view.bytes,
    };
    let metadata_changes = server
        .metadata_changes(&record)
        .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    Ok([
        vec![create_parent_directory(&remote_path), put_private_file(remote_path, local)],
        metadata_changes,
    ]
    .concat())
}

/// Keeps the bundle's token where a restore finds it. It does not become the cluster's token.
fn store_token(
    context: &Context,
    inventory: &Inventory,
    manifest: &BundleManifest,
    view: &SnapshotView,
) -> Result<(), Failure> {
    let bundled = manifest.token.as_ref().map(|token| &token.0);
    if !bundle_opens(view, bundled) {
        context.warning(&format!("warning: {WRONG_BUNDLED_TOKEN}"));
        return Ok(());
    }
    let Some(token) = bundled.map(token::parse).transpose()? else { return Ok(()) };
    let local = LocalTokens::new(inventory, false)?;
    match local.configured()?.or(local.store.current()?) {
        Some(known) if known.password == token.password => return Ok(()),
        Some(_) => context.warning(
            "warning: the bundle's token differs from the cluster's known token: \
                 restoring this snapshot needs the bundle's token",
        ),
        None => {}
    }
    let path = local.store.keep(&token)?;
    context.progress(&format!("the bundle's token is now in {}", path.display()))
}
