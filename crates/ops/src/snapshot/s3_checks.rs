//! The checks of `snapshot.s3` in `up`, `restore` and `doctor`.

use std::sync::Arc;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Progress;
use serde_json::json;

use super::error::SnapshotError;
use super::lineage::Lineage;
use super::s3_folder::S3Folder;
use super::s3_probe::{self, OWNER, S3Probe, S3ProbeResult};
use super::{SnapshotSettings, settings};
use crate::client::{ClientError, ErrorCause};
use crate::restore::check::UNTOUCHED;
use crate::server::ServerSession;
use crate::{Context, cluster_state};

/// The file on the control node with a digest of the last settings that have passed.
const TESTED: &str = "s3-tested";

/// Without keys in the inventory, only the node's own environment or role knows the credentials.
fn with_keys(settings: &SnapshotSettings) -> Option<&S3Config> {
    settings.s3.as_ref().filter(|it| !it.access_key.is_empty())
}

/// Runs `probe` on the first server that can, and leaves out the snapshots of other clusters. Returns `None`
/// if no server is reachable, which every command reports itself.
async fn run_on_a_server(
    inventory: &Inventory,
    connector: &InventoryConnector,
    settings: &SnapshotSettings,
    mut probe: S3Probe,
) -> Option<S3ProbeResult> {
    let mut untested = None;
    for host in inventory.servers() {
        let attempt = async {
            let mut server = ServerSession::open(inventory, connector, host).await?;
            probe.folder = S3Folder::of(settings, [&server.facts]).unwrap_or_default();
            let mut result: S3ProbeResult = server.client.task("s3", &json!(probe), false).await?;
            match server.client.disk(&server.location).await {
                Ok(disk) => {
                    let lineage = Lineage::of(&disk);
                    result.snapshots.retain(|snapshot| !lineage.is_foreign(snapshot));
                }
                Err(error) => result
                    .warnings
                    .push(format!("the snapshots in S3 may be of other clusters: {error}")),
            }
            result.failure = result.failure.map(|reason| format!("{}: {reason}", host.name));
            Ok(result)
        };
        match attempt.await {
            Ok(result) => return Some(result),
            Err(ClientError { cause: ErrorCause::Connection(_), .. }) => {}
            Err(error) => untested = Some(error.to_string()),
        }
    }
    untested.is_some().then(|| S3ProbeResult { failure: untested, ..S3ProbeResult::default() })
}

/// Lists the bucket, if the inventory has its keys and a server is reachable.
pub(crate) async fn list(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Option<S3ProbeResult> {
    let settings = settings(inventory).ok().filter(|it| with_keys(it).is_some())?;
    run_on_a_server(inventory, connector, &settings, S3Probe::default()).await
}

/// Returns the newest snapshot in S3, for a run that would create an empty cluster.
pub(crate) async fn find_earlier(context: &Context, inventory: &Inventory) -> Option<SnapshotView> {
    let S3ProbeResult { snapshots, failure, .. } =
        list(inventory, &context.connector(inventory).ok()?).await?;
    if let Some(reason) = failure {
        context.warning(&format!(
            "warning: it is unknown whether S3 has snapshots of an earlier cluster: {reason}"
        ));
    }
    super::latest_in_s3(&snapshots)
        .or_else(|| snapshots.into_iter().max_by_key(|it| it.created_unix_s))
}

/// Tests settings that this control node has not seen working, and refuses those that S3 rejects.
pub(crate) async fn before_up(context: &Context, inventory: &Inventory) -> Result<(), Failure> {
    let (options, cluster) = (&context.options, &inventory.cluster_name);
    // The run reports invalid settings.
    let Some(settings) =
        settings(inventory).ok().filter(|it| it.s3.is_some() && !options.preflight.skip)
    else {
        return Ok(());
    };
    let digest = hex::encode(Sha256::digest(json!(settings.s3).to_string().as_bytes()));
    let record = cluster_state::directory(cluster)?.join(TESTED);
    if std::fs::read_to_string(&record).is_ok_and(|it| it == digest) {
        return Ok(());
    }
    if inventory.token.is_none() {
        let file = cluster_state::token_file(cluster)?;
        context.warning(&format!(
            "note: the snapshots in S3 cannot be restored without the token; keep a copy of {}",
            file.display()
        ));
    }
    if with_keys(&settings).is_some() {
        if !test(context, inventory, &settings).await? {
            return Ok(());
        }
    } else {
        context.warning("note: `snapshot.s3` has no keys to test; run `k3sup-rs snapshot save` to test the servers' own");
    }
    if options.check {
        return Ok(());
    }
    cluster_state::private_directory(cluster)?;
    files::write_private(&record, digest.as_bytes())
        .map_err(|error| cluster_state::io_failure(&record, &error))
}

/// Returns whether the settings have passed.
async fn test(
    context: &Context,
    inventory: &Inventory,
    settings: &SnapshotSettings,
) -> Result<bool, Failure> {
    let (options, observer) = (&context.options, context.clone());
    let on_progress = move |host: &str, progress| {
        if let Progress::Warning(message) = progress {
            observer.warning(&format!("warning: {host}: {message}"));
        }
    };
    let connector = context.starting_connector(inventory, Arc::new(on_progress))?;
    let probe = S3Probe {
        folder: S3Folder::default(),
        writes: !options.check,
        owner: (inventory.distribution == Distribution::K3s)
            .then(|| inventory.cluster_name.clone()),
        former_owner: options.from_cluster.clone(),
    };
    let Some(result) = run_on_a_server(inventory, &connector, settings, probe).await else {
        return Ok(false);
    };
    if let Some(owner) = &result.other_owner {
        let remedy = Remedy::manual("set another `snapshot.s3.folder`").then_again();
        let marker = format!("delete the object {OWNER} in that folder");
        return Err(Problem::new(s3_probe::shared_folder(owner), remedy)
            .or(Remedy::manual(marker).then_again().when("that cluster no longer exists"))
            .nothing_changed()
            .into());
    }
    let failure = result.failure.map(|reason| format!("`snapshot.s3` does not work on {reason}"));
    if let Some(message) =
        failure.as_ref().filter(|_| result.is_rejected && !options.preflight.force)
    {
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("nothing was changed; correct the keys or the bucket, or add --force"));
    }
    for warning in failure.iter().chain(&result.warnings) {
        context.warning(&format!("warning: {warning}"));
    }
    Ok(failure.is_none())
}

/// The S3 folder to which a cluster will write that is restored onto empty hosts.
pub(crate) struct Folder {
    pub(crate) url: String,
    /// Whether its retention would delete the original's snapshots. Only K3s prunes what others have saved.
    pub(crate) prunes_original: bool,
}

/// Refuses the folder of another cluster, before `snapshot` is restored onto empty hosts.
pub(crate) async fn before_restore(
    context: &Context,
    inventory: &Inventory,
    settings: &SnapshotSettings,
    snapshot: &SnapshotView,
) -> Result<Option<Folder>, Failure> {
    let Some(S3Config { bucket, folder, .. }) = &settings.s3 else { return Ok(None) };
    let url = format!("s3://{bucket}/{folder}").trim_end_matches('/').to_owned();
    let is_k3s = inventory.distribution == Distribution::K3s;
    let owner = match with_keys(settings).filter(|_| is_k3s) {
        Some(config) => async { s3_probe::open(config)?.read_marker(OWNER).await }.await,
        None => Ok(None),
    };
    // A bundle must be restorable while S3 is down. The snapshot's servers are then compared instead.
    let owner = owner.map_err(|error| Failure::from(SnapshotError::S3(error)));
    let owner =
        context.or_warn(owner, &format!("it is unknown whether another cluster uses {url}"));
    if let Some(Some(owner)) = &owner
        && *owner != inventory.cluster_name
    {
        let advice =
            format!("set another `snapshot.s3.folder`, and restore the snapshot {url}/NAME");
        return Err(Problem::new(
            s3_probe::shared_folder(owner),
            Remedy::manual(advice).then_again(),
        )
        .unchanged(UNTOUCHED)
        .into());
    }
    let is_from_there = snapshot.location.rsplit_once('/').is_some_and(|it| it.0 == url);
    let prunes_original = is_k3s && (is_from_there || owner != Some(None));
    Ok(Some(Folder { url, prunes_original }))
}
