//! The locations of a cluster's snapshots: each server's directory, and S3.

use std::path::Path;

use bytes::Bytes;
use futures::future::{OptionFuture, join_all};
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_protocol::layout::{Role, external_installation};
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_protocol::{Change, Facts, FileContent};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::address::NodeLocation;

use super::SnapshotSettings;
use super::error::SnapshotError;
use super::lineage::Lineage;
use super::s3_folder::S3Folder;
use crate::client::{ClientResult, HostClient, make_directory, put_private_file};
use crate::distribution::{self, Distribution};
use crate::operation::Operation;
use crate::server::ServerSession;
use crate::step_journal::StepJournal;
use crate::{Context, failures};

/// The name of S3 in [`StoredSnapshot::place`] and wherever a server can be named.
pub const S3: &str = "s3";

/// Returns the place of the snapshots on `server`, which must differ from that of the bucket.
pub(crate) fn place_of(server: &str) -> String {
    if server == S3 { format!("server:{server}") } else { server.to_owned() }
}

/// A connected server.
pub(super) struct SnapshotServer {
    pub(super) name: String,
    pub(super) client: HostClient<'static>,
    pub(super) location: NodeLocation,
    facts: Facts,
    pub(super) distribution: &'static dyn Distribution,
    /// The snapshot directory.
    pub(super) dir: String,
    /// The directory of the snapshot metadata.
    pub(super) metadata_dir: String,
}

/// A snapshot and its location.
#[derive(Clone, Debug, serde::Serialize)]
pub struct StoredSnapshot {
    /// The name of the server that has it, or [`S3`].
    #[serde(rename = "where")]
    pub place: String,
    /// Its metadata.
    #[serde(flatten)]
    pub view: SnapshotView,
}

impl super::selection::Candidate for StoredSnapshot {
    fn view(&self) -> &SnapshotView {
        &self.view
    }

    fn is_in_s3(&self) -> bool {
        self.place == S3
    }
}

/// All reachable snapshot locations.
pub(crate) struct SnapshotStores {
    pub(super) servers: Vec<SnapshotServer>,
    bucket: Option<Bucket>,
    /// The failure of each location that could not be used.
    pub(super) problems: Vec<Failure>,
}

impl SnapshotStores {
    /// Connects to all servers in parallel.
    ///
    /// # Errors
    /// Fails if no server is reachable and there is no S3 bucket either.
    pub(super) async fn open(context: &Context, inventory: &Inventory) -> Result<Self, Failure> {
        let (connector, settings) = (&context.connector(inventory)?, &super::settings(inventory)?);
        let opened = inventory.servers().map(|host| server(inventory, connector, settings, host));
        let mut servers = Vec::new();
        let mut problems = Vec::new();
        for opened in join_all(opened).await {
            match opened {
                Ok(server) => servers.push(server),
                Err(error) => problems.push(error.into()),
            }
        }
        let folder = S3Folder::of(settings, servers.iter().map(|it| &it.facts));
        let bucket = match OptionFuture::from(folder.as_ref().map(S3Folder::open)).await.transpose()
        {
            Ok(bucket) => bucket,
            Err(error) => {
                problems.push(SnapshotError::S3(error).into());
                None
            }
        };
        if servers.is_empty() && bucket.is_none() {
            return Err(failures::combined(
                ExitCode::Unreachable,
                "no server is reachable",
                &problems,
            ));
        }
        Ok(Self { servers, bucket, problems })
    }

    /// Lists the snapshots of all locations, oldest first.
    pub(super) async fn list(&mut self) -> Vec<StoredSnapshot> {
        let lists = self.servers.iter_mut().map(async |server| {
            (place_of(&server.name), server.list().await.map_err(Failure::from))
        });
        let mut lists = join_all(lists).await;
        if let Some(bucket) = &self.bucket {
            lists.push((
                S3.to_owned(),
                bucket.list().await.map_err(|error| SnapshotError::S3(error).into()),
            ));
        }
        let mut snapshots = Vec::new();
        for (place, list) in lists {
            match list {
                Ok(views) => snapshots.extend(
                    views.into_iter().map(|view| StoredSnapshot { place: place.clone(), view }),
                ),
                Err(failure) => self.problems.push(failure),
            }
        }
        snapshots
            .sort_by_key(|StoredSnapshot { view, .. }| (view.created_unix_s, view.name.clone()));
        snapshots
    }

    /// Like [`Self::list`], for finding the snapshot `name`. For `latest`, it leaves out those of other
    /// clusters in S3, unless there are no others.
    pub(super) async fn candidates(&mut self, name: &str) -> Vec<StoredSnapshot> {
        let all = self.list().await;
        if name == "latest" { self.candidates_for_latest(all).await } else { all }
    }

    /// Leaves out of `all` the snapshots that other clusters have put into the bucket, unless no other is left.
    pub(super) async fn candidates_for_latest(
        &mut self,
        mut all: Vec<StoredSnapshot>,
    ) -> Vec<StoredSnapshot> {
        if self.bucket.is_some() {
            let lineage = self.lineage().await;
            let is_own = |it: &StoredSnapshot| it.place != S3 || !lineage.is_foreign(&it.view);
            if all.iter().any(is_own) {
                all.retain(is_own);
            }
        }
        all
    }

    /// Stores `view` as the metadata of the `listed` snapshot.
    pub(super) async fn record(&mut self, listed: &StoredSnapshot, view: &SnapshotView) {
        if listed.place != S3 {
            if let Ok(server) = self.server(&listed.place) {
                server.store_metadata(view).await;
            }
        // Keys that may only read are enough to verify an intact snapshot.
        } else if let Some(bucket) =
            self.bucket.as_ref().filter(|_| view.problem != listed.view.problem)
            && let Err(error) =
                bucket.write_marker(&view.name, &serde_json::json!(view).to_string()).await
        {
            self.problems.push(SnapshotError::S3(error).into());
        }
    }

    pub(super) async fn lineage(&mut self) -> Lineage {
        let mut disks = Vec::new();
        for server in &mut self.servers {
            match server.client.disk(&server.location).await {
                Ok(disk) => disks.extend(disk),
                Err(error) => self.problems.push(error.into()),
            }
        }
        Lineage::of(&disks)
    }

    /// Begins `operation` with `question`, and runs `action` with a journal.
    pub(crate) async fn execute<T>(
        &mut self,
        operation: &Operation<'_>,
        question: &str,
        action: impl AsyncFnOnce(&mut Self, &mut StepJournal) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        operation.begin(question).await?;
        self.share_lock(operation).await?;
        let envelope = operation.envelope;
        let mut journal =
            StepJournal::start(operation.context, &envelope.command_line, &envelope.inventory)?;
        let result = action(self, &mut journal).await;
        journal.end(result)
    }

    /// Makes the sessions of all reachable servers hold the lock. Fails if it was broken.
    pub(crate) async fn share_lock(&mut self, operation: &Operation<'_>) -> Result<(), Failure> {
        for server in &mut self.servers {
            operation.share_lock(&mut server.client, &server.facts).await?;
        }
        Ok(())
    }

    /// Returns the error for a snapshot `name` that no reachable store has.
    pub(super) fn not_found(&self, name: &str) -> Failure {
        failures::combined(ExitCode::Error, &format!("there is no snapshot {name}"), &self.problems)
            .hint("list the snapshots with `k3sup-rs snapshot ls`")
    }

    /// Returns the server `name`.
    pub(super) fn server(&mut self, name: &str) -> Result<&mut SnapshotServer, SnapshotError> {
        self.servers
            .iter_mut()
            .find(|server| server.name == name || place_of(&server.name) == name)
            .ok_or(SnapshotError::NotConnected)
    }

    pub(super) fn bucket(&self) -> Result<&Bucket, SnapshotError> {
        self.bucket.as_ref().ok_or(SnapshotError::NoBucket)
    }
}

async fn server(
    inventory: &Inventory,
    connector: &InventoryConnector,
    settings: &SnapshotSettings,
    host: &Host,
) -> ClientResult<SnapshotServer> {
    let ServerSession { name, location, facts, client } =
        ServerSession::open(inventory, connector, host).await?;
    let data_dir = &location.layout.data_dir;
    let adopted = external_installation(inventory.distribution, Role::Server, &facts);
    let default_dir = adopted.and_then(|installed| installed.setting("etcd-snapshot-dir"));
    let default_dir =
        default_dir.map_or_else(|| format!("{data_dir}/server/db/snapshots"), str::to_owned);
    let root = facts.lab_root.as_deref().unwrap_or_default();
    let distribution = distribution::select(inventory.distribution);
    Ok(SnapshotServer {
        distribution,
        name,
        dir: settings.dir.clone().unwrap_or(default_dir),
        metadata_dir: distribution.snapshot_metadata_dir(&location, root),
        location,
        facts,
        client,
    })
}

impl SnapshotServer {
    async fn list(&mut self) -> ClientResult<Vec<SnapshotView>> {
        let mut views =
            self.client.list_snapshots(self.dir.clone(), self.metadata_dir.clone()).await?;
        for view in views.iter_mut().filter(|view| view.node.is_empty()) {
            view.node.clone_from(&self.name);
        }
        Ok(views)
    }

    /// Reads a snapshot in full on the host. Returns `None` if it does not exist.
    pub(super) async fn verify(&mut self, name: &str) -> ClientResult<Option<SnapshotView>> {
        self.client.verify_snapshot(self.path(name)).await
    }

    /// Returns the changes that store the metadata of a verified snapshot, for later listings.
    pub(super) fn metadata_changes(&self, view: &SnapshotView) -> serde_json::Result<Vec<Change>> {
        let metadata_path = format!("{}/{}", self.metadata_dir, view.name);
        let metadata_json = serde_json::to_vec(view)?;
        Ok(vec![
            create_parent_directory(&metadata_path),
            put_private_file(metadata_path, FileContent::Bytes(Bytes::from(metadata_json))),
        ])
    }

    /// Stores the metadata of a verified snapshot. A failure is only logged, because listings then
    /// merely show less detail.
    pub(super) async fn store_metadata(&mut self, view: &SnapshotView) {
        let Ok(changes) = self.metadata_changes(view) else { return };
        if let Err(error) = self.client.apply(changes).await {
            tracing::warn!("cannot record snapshot {} as verified: {error}", view.name);
        }
    }

    /// Returns whether a node is installed, and its data directory is known to lack the cluster's CA, which even a
    /// server without a store has.
    pub(super) async fn has_lost_its_data(&mut self) -> bool {
        let layout = &self.location.layout;
        matches!(self.client.exists(layout.unit_file.clone()).await, Ok(true))
            && matches!(
                self.client.exists(format!("{}/server/tls/server-ca.crt", layout.data_dir)).await,
                Ok(false)
            )
    }

    /// Returns the path of the snapshot `name`.
    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir)
    }
}

/// Returns the bucket and the name in `BUCKET/FOLDER/NAME`. The endpoint and keys come from the
/// inventory.
pub(crate) fn parse_s3_path<'p>(
    settings: &SnapshotSettings,
    path: &'p str,
) -> Result<(Bucket, &'p str), Failure> {
    let bad_input = |message: &str| {
        Failure::new(ExitCode::BadInput, message).hint("nothing was stopped or changed")
    };
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    let (folder, name) = key.rsplit_once('/').unwrap_or(("", key));
    if bucket.is_empty() || name.is_empty() {
        return Err(bad_input("invalid S3 URL: expected s3://BUCKET/FOLDER/NAME"));
    }
    let Some(configured_s3) = &settings.s3 else {
        return Err(bad_input("the S3 endpoint and keys are not configured")
            .hint("set them in the inventory's `snapshot.s3`; see docs/operations/snapshot.md"));
    };
    let config =
        S3Config { bucket: bucket.to_owned(), folder: folder.to_owned(), ..configured_s3.clone() };
    Bucket::open(&config).map(|bucket| (bucket, name)).map_err(|error| bad_input(&chain(&error)))
}

/// Returns the change that creates the parent directory of `path`.
pub(super) fn create_parent_directory(path: &str) -> Change {
    let parent = Path::new(path).parent().unwrap_or(Path::new("/"));
    make_directory(parent.to_string_lossy().into_owned(), 0o700)
}
