//! Downloads a snapshot to the control node, usually as an encrypted bundle. A snapshot's `place`
//! is the name of the server that has it, or `s3`.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::snapshots::bundle;
use k3sup_rs_node::node::snapshots::bundle::{BundleCryptoKey, BundleManifest};
use k3sup_rs_node::node::snapshots::inspect::inspect_copy;
use k3sup_rs_node::node::wire::WireSecret;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::error::SnapshotError;
use super::selection::{describe_request, newest, select};
use super::stores::{S3, SnapshotStores, StoredSnapshot};
use super::{KeySource, token};
use crate::context::Context;
use crate::kubeconfig::connection_address;
use crate::scratch::Scratch;
use crate::step_journal::StepJournal;
use crate::{cluster_state, failures};

/// The size of the chunks in which a file is downloaded, in bytes.
const CHUNK_BYTES: u32 = 8 * 1024 * 1024;

/// A request to download a snapshot to the control node.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// The name of the snapshot, or `latest`.
    pub name: String,
    /// The file to create.
    pub file: PathBuf,
    /// Downloads only from this server, or from [`S3`].
    pub from: Option<String>,
    /// The key of a bundle that holds the snapshot and the cluster's token. Without one, the file is
    /// the unencrypted snapshot alone.
    pub key: Option<KeySource>,
}

/// Downloads and verifies a snapshot. Returns it with its source location.
pub async fn fetch(context: &Context, request: &FetchRequest) -> Result<StoredSnapshot, Failure> {
    if request.file.symlink_metadata().is_ok() {
        let message = format!("{} already exists: choose another name", request.file.display());
        return Err(Failure::new(ExitCode::BadInput, message));
    }
    let inventory = context.inventory()?;
    // Prompt for the passphrase before any slow work starts.
    let key = request.key.as_ref().map(|key| key.read(context, true)).transpose()?;
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let snapshots = stores.candidates(&request.name).await;
    let selected =
        select_snapshot(&snapshots, &request.name, request.from.as_deref(), &stores.problems)?;
    // No lock is needed, because nothing changes on any host.
    let mut journal = StepJournal::start(context, "snapshot fetch", &inventory)?;
    let result = download_to_file(context, request, &inventory, &mut stores, &selected, key).await;
    let journal_message = result.as_ref().map(|view| {
        Some(format!("revision {}, saved as {}", view.revision, request.file.display()))
    });
    let step = format!("fetch {}", selected.view.name);
    journal.record_step(&selected.place, &step, journal_message);
    Ok(StoredSnapshot { view: journal.end(result)?, place: selected.place })
}

/// Downloads and verifies the snapshot, and writes it to the requested file, as a bundle if there
/// is a `key`.
async fn download_to_file(
    context: &Context,
    request: &FetchRequest,
    inventory: &Inventory,
    stores: &mut SnapshotStores,
    selected: &StoredSnapshot,
    key: Option<BundleCryptoKey>,
) -> Result<SnapshotView, Failure> {
    let directory = k3sup_rs_core::fs::parent(&request.file).to_owned();
    // A plain file is moved into place. Beside a bundle, a backup job could pick up the plain copy.
    let scratch = if key.is_some() { Scratch::create() } else { Scratch::create_in(&directory) }?;
    // The name comes from a host or a bucket, so make sure that it is not a path.
    let name = &selected.view.name;
    k3sup_rs_cluster::snapshots::check_file_name(name).map_err(|reason| {
        Failure::new(
            ExitCode::Error,
            format!("cannot fetch the snapshot: its name `{name}` {reason}"),
        )
    })?;
    let local_path = scratch.path().join(name);
    let view = download(stores, selected, &local_path).await?;
    match key {
        None => {
            // The file may have been created during the download.
            tempfile::TempPath::try_from_path(&local_path)
                .and_then(|path| path.persist_noclobber(&request.file).map_err(|it| it.error))
                .and_then(|()| k3sup_rs_core::fs::sync_dir(&directory))
                .map_err(|error| cluster_state::io_failure(&request.file, &error))?;
        }
        Some(key) => {
            let token = find_token(context, inventory, &view).await?;
            let manifest = manifest(context, inventory, stores, view.clone(), &token).await;
            let mut content = File::open(&local_path)
                .map_err(|error| cluster_state::io_failure(&local_path, &error))?;
            bundle::seal(&request.file, &manifest, &mut content, &key).map_err(|error| {
                Failure::new(ExitCode::Error, format!("{}: {error}", request.file.display()))
            })?;
        }
    }
    Ok(view)
}

/// Selects the snapshot `name` in the location `from`, or in any.
pub(super) fn select_snapshot(
    stored: &[StoredSnapshot],
    name: &str,
    from: Option<&str>,
    problems: &[Failure],
) -> Result<StoredSnapshot, Failure> {
    let in_location =
        stored.iter().filter(|stored| from.is_none_or(|location| stored.place == location));
    // If the location `from` has a match, it is not one of those with a problem.
    let unlisted = failures::messages(if from.is_some() { &[] } else { problems });
    let selected = select(name, in_location, &unlisted)?;
    selected.cloned().ok_or_else(|| {
        let name = describe_request(name);
        let summary = match from {
            Some(location) => format!("{location} has no snapshot {name}"),
            None => format!("there is no snapshot {name}"),
        };
        failures::combined(ExitCode::Error, &summary, problems)
            .hint("list the snapshots with `k3sup-rs snapshot ls`")
    })
}

/// Returns the snapshot that `latest` selects among those of a bucket.
pub(crate) fn latest_in_s3(snapshots: &[SnapshotView]) -> Option<SnapshotView> {
    let in_s3 = |view: &SnapshotView| StoredSnapshot { place: S3.to_owned(), view: view.clone() };
    let stored: Vec<_> = snapshots.iter().map(in_s3).collect();
    newest("latest", stored.iter()).map(|it| it.view.clone())
}

/// Downloads `selected` to the new file `local_path`, and verifies it.
pub(super) async fn download(
    stores: &mut SnapshotStores,
    selected: &StoredSnapshot,
    local_path: &Path,
) -> Result<SnapshotView, Failure> {
    let summary = format!("cannot fetch {} from {}", selected.view.name, selected.place);
    let copied = copy_to_file(stores, selected, local_path).await;
    copied.map_err(|error| failures::prefixed(&summary, error.into()))?;
    verify_download(local_path, selected)
}

async fn copy_to_file(
    stores: &mut SnapshotStores,
    StoredSnapshot { place, view }: &StoredSnapshot,
    local_path: &Path,
) -> Result<(), SnapshotError> {
    if place == S3 {
        return Ok(stores.bucket()?.download(&view.name, local_path).await?);
    }
    let server = stores.server(place)?;
    let mut file = k3sup_rs_core::fs::create_private_file(local_path)?;
    let path = server.path(&view.name);
    let mut offset = 0;
    while offset < view.bytes {
        let chunk = server.client.read_part(path.clone(), offset, CHUNK_BYTES).await?;
        let chunk = chunk.filter(|chunk| !chunk.is_empty()).ok_or(SnapshotError::Truncated)?;
        offset += chunk.len() as u64;
        file.write_all(&chunk)?;
    }
    Ok(file.sync_all()?)
}

/// Reads the downloaded file in full and verifies it.
fn verify_download(local_path: &Path, selected: &StoredSnapshot) -> Result<SnapshotView, Failure> {
    let mut view =
        inspect_copy(local_path).map_err(|error| cluster_state::io_failure(local_path, &error))?;
    let StoredSnapshot { place, view: SnapshotView { name, sha256, .. } } = selected;
    let damage = match &view.problem {
        Some(problem) => Some(format!("{name} from {place}: {problem}")),
        None => (sha256.is_some() && view.sha256 != *sha256)
            .then(|| format!("snapshot {name} has changed since it was saved: its hash differs")),
    };
    if let Some(message) = damage {
        let remedy = Remedy::run("snapshot verify --all")
            .which("shows which are intact")
            .then(Remedy::manual("choose another snapshot"))
            .then_again();
        return Err(Problem::new(message, remedy).into());
    }
    view.node.clone_from(&selected.view.node);
    view.location.clone_from(&selected.view.location);
    Ok(view)
}

/// Builds the bundle's manifest: the servers, their versions, the CA hash and the token.
async fn manifest(
    context: &Context,
    inventory: &Inventory,
    stores: &mut SnapshotStores,
    view: SnapshotView,
    token: &Token,
) -> BundleManifest {
    let mut manifest = BundleManifest::new(&inventory.cluster_name, inventory.distribution, view);
    for host in inventory.servers() {
        manifest.servers.insert(host.name.clone(), connection_address(host));
    }
    for server in &mut stores.servers {
        let read = server.location.cluster_read();
        let view = server.client.cluster_view(read).await;
        if let Some(Some(view)) =
            context.or_warn(view, "the bundle may lack the versions of the nodes")
        {
            manifest.ca_hash = Some(view.ca_hash).filter(|hash| !hash.is_empty());
            let nodes = view.nodes.into_iter();
            manifest.versions = nodes.map(|node| (node.name, node.version)).collect();
            break;
        }
    }
    manifest.token = Some(WireSecret(token.text()));
    manifest
}

/// Returns the token that opens the snapshot, which is not the current one after a rotation.
async fn find_token(
    context: &Context,
    inventory: &Inventory,
    view: &SnapshotView,
) -> Result<Token, Failure> {
    let (name, tokens) = (&view.name, token::candidates(context, inventory).await?);
    let Some(found) = tokens.into_iter().find(|it| token::opens(view, &it.password)) else {
        let message = format!(
            "no token on the servers or on this machine opens {name}: no bundle was written"
        );
        let pass = Remedy::manual("pass the token of that time as -e @FILE with `token: …` in it")
            .then_again()
            .when("the snapshot is from before a token rotation");
        let save =
            Remedy::run("snapshot save").then(Remedy::manual("choose `latest`")).then_again();
        return Err(Problem::new(message, pass)
            .or(save.to("take a new snapshot"))
            .or(Remedy::manual("fetch with --plain instead of a key").to("do without the token"))
            .into());
    };
    if inventory.token.is_some() && !token::bundle_opens(view, inventory.token.as_ref()) {
        context.warning(&format!(
            "warning: `token` in the inventory does not open {name}; the bundle has the one that does"
        ));
    }
    Ok(found)
}
