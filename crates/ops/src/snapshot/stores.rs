//! The locations of a cluster's snapshots: each server's directory, and S3.

use std::path::Path;

use bytes::Bytes;
use futures::future::join_all;
use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::{Role, external_installation};
use k3sup_rs_cluster::protocol::{Change, FileContent, Read, ReadResult};
use k3sup_rs_cluster::snapshots::SnapshotView;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_runner::address::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

use super::SnapshotSettings;
use crate::context::Context;
use crate::distribution::{self, Distribution};
use crate::operation::ActiveOperation;

/// The name of S3 in [`StoredSnapshot::place`] and wherever a server can be named.
pub const S3: &str = "s3";

/// A connected server.
pub(super) struct SnapshotServer {
    pub(super) name: String,
    pub(super) session: Box<dyn Session>,
    pub(super) location: NodeLocation,
    pub(super) distribution: &'static dyn Distribution,
    /// The directory that acts as `/` on a lab host (a simulated host on the control node); empty
    /// on a real host.
    lab_root: String,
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

/// All reachable snapshot locations.
pub(crate) struct SnapshotStores {
    pub(super) servers: Vec<SnapshotServer>,
    pub(super) bucket: Option<Bucket>,
    /// One message for each location that could not be used.
    pub(super) problems: Vec<String>,
}

impl SnapshotStores {
    /// Connects to all servers in parallel.
    ///
    /// # Errors
    /// Fails if no server is reachable and there is no S3 bucket either.
    pub(super) async fn open(
        inventory: &Inventory,
        connector: &InventoryConnector,
        settings: &SnapshotSettings,
    ) -> Result<Self, Failure> {
        let opened = inventory.servers().map(|host| server(inventory, connector, settings, host));
        let mut servers = Vec::new();
        let mut problems = Vec::new();
        for opened in join_all(opened).await {
            match opened {
                Ok(server) => servers.push(server),
                Err(problem) => problems.push(problem),
            }
        }
        let bucket = match settings.s3.as_ref().map(Bucket::open).transpose() {
            Ok(bucket) => bucket,
            Err(error) => {
                problems.push(chain(&error));
                None
            }
        };
        if servers.is_empty() && bucket.is_none() {
            let message = format!("no server is reachable\n{}", problems.join("\n"));
            return Err(Failure::new(ExitCode::Unreachable, message));
        }
        Ok(Self { servers, bucket, problems })
    }

    /// Lists the snapshots of all locations, oldest first.
    pub(super) async fn list(&mut self) -> Vec<StoredSnapshot> {
        let mut snapshot_list = Vec::new();
        let listed = join_all(self.servers.iter_mut().map(SnapshotServer::list)).await;
        for (server, listed) in self.servers.iter().zip(listed) {
            let location = server.name.clone();
            match listed {
                Ok(views) => {
                    snapshot_list.extend(
                        views
                            .into_iter()
                            .map(|view| StoredSnapshot { place: location.clone(), view }),
                    );
                }
                Err(problem) => self.problems.push(format!("{location}: {problem}")),
            }
        }
        if let Some(bucket) = &self.bucket {
            match bucket.list().await {
                Ok(views) => {
                    snapshot_list.extend(
                        views.into_iter().map(|view| StoredSnapshot { place: S3.to_owned(), view }),
                    );
                }
                Err(error) => self.problems.push(chain(&error)),
            }
        }
        snapshot_list.sort_by_key(|snapshot_list| {
            (snapshot_list.view.created_unix_s, snapshot_list.view.name.clone())
        });
        snapshot_list
    }

    /// Runs `action` with all reachable servers locked, and journals it as `command`.
    pub(crate) async fn with_lock<T>(
        &mut self,
        context: &Context,
        inventory: &Inventory,
        command: &str,
        action: impl AsyncFnOnce(&mut Self, &mut ActiveOperation) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut operation = ActiveOperation::start(context, command, inventory)?;
        let result = match self.lock(&mut operation).await {
            Ok(()) => action(self, &mut operation).await,
            Err(failure) => Err(failure),
        };
        for server in &mut self.servers {
            operation.unlock(server.session.as_mut(), &server.lab_root).await;
        }
        operation.end(result)
    }

    /// Takes or renews the lock on all reachable servers.
    pub(crate) async fn lock(&mut self, operation: &mut ActiveOperation) -> Result<(), Failure> {
        for server in &mut self.servers {
            operation.lock(&server.name, server.session.as_mut(), &server.lab_root).await?;
        }
        Ok(())
    }

    /// Returns the error for a snapshot `name` that no reachable store has.
    pub(super) fn not_found(&self, name: &str) -> Failure {
        let message = format!("there is no snapshot {name}\n{}", self.problems.join("\n"));
        Failure::new(ExitCode::Error, message.trim_end())
            .hint("list the snapshots with `k3sup-rs snapshot ls`")
    }

    /// Returns the server `name`.
    pub(super) fn server(&mut self, name: &str) -> Option<&mut SnapshotServer> {
        self.servers.iter_mut().find(|server| server.name == name)
    }
}

async fn server(
    inventory: &Inventory,
    connector: &InventoryConnector,
    settings: &SnapshotSettings,
    host: &Host,
) -> Result<SnapshotServer, String> {
    let mut session =
        crate::server::session(connector, host).await.map_err(|failure| failure.message)?;
    let facts = crate::server::facts(session.as_mut()).await;
    let facts = facts.map_err(|reason| format!("{}: {reason}", host.name))?;
    let location = NodeLocation::locate(
        &Engine::new(),
        &host.name,
        Role::Server,
        &host.vars,
        &facts,
        inventory.distribution,
    );
    let data_dir = &location.layout.data_dir;
    let adopted = external_installation(inventory.distribution, Role::Server, &facts);
    let default_dir = adopted.and_then(|installed| installed.setting("etcd-snapshot-dir"));
    let default_dir =
        default_dir.map_or_else(|| format!("{data_dir}/server/db/snapshots"), str::to_owned);
    let root = facts.lab_root.clone().unwrap_or_default();
    let distribution = distribution::select(inventory.distribution);
    Ok(SnapshotServer {
        distribution,
        name: host.name.clone(),
        dir: settings.dir.clone().unwrap_or(default_dir),
        metadata_dir: distribution.snapshot_metadata_dir(&location, &root),
        lab_root: root,
        location,
        session,
    })
}

impl SnapshotServer {
    async fn list(&mut self) -> Result<Vec<SnapshotView>, String> {
        let read = Read::Snapshots { dir: self.dir.clone(), metadata: self.metadata_dir.clone() };
        match self.read(read).await? {
            ReadResult::Snapshots(mut views) => {
                for view in views.iter_mut().filter(|view| view.node.is_empty()) {
                    view.node.clone_from(&self.name);
                }
                Ok(views)
            }
            _ => Err("unexpected reply to the snapshot listing".to_owned()),
        }
    }

    /// Reads a snapshot in full on the host. Returns `None` if it does not exist.
    pub(super) async fn verify(&mut self, name: &str) -> Result<Option<SnapshotView>, String> {
        self.verify_at(self.path(name)).await
    }

    /// Like [`Self::verify`], for the file at `path`.
    pub(super) async fn verify_at(&mut self, path: String) -> Result<Option<SnapshotView>, String> {
        match self.read(Read::Snapshot { path }).await? {
            ReadResult::Snapshot(view) => Ok(view.map(|view| *view)),
            _ => Err("unexpected reply to the snapshot verification".to_owned()),
        }
    }

    /// Returns the changes that store the metadata of a verified snapshot, for later listings.
    pub(super) fn metadata_changes(&self, view: &SnapshotView) -> Result<Vec<Change>, String> {
        let metadata_path = format!("{}/{}", self.metadata_dir, view.name);
        let metadata_json = serde_json::to_vec(view).map_err(|error| error.to_string())?;
        Ok(vec![
            create_parent_directory(&metadata_path),
            put_private_file(&metadata_path, FileContent::Bytes(Bytes::from(metadata_json))),
        ])
    }

    /// Stores the metadata of a verified snapshot. A failure is only logged, because listings then
    /// merely show less detail.
    pub(super) async fn store_metadata(&mut self, view: &SnapshotView) {
        let Ok(changes) = self.metadata_changes(view) else { return };
        let responses = self.session.change(changes).await.unwrap_or_default();
        for error in responses.into_iter().filter_map(Result::err) {
            tracing::warn!(
                "{}: cannot record snapshot {} as verified: {error}",
                self.name,
                view.name
            );
        }
    }

    /// Returns the path of the snapshot `name`.
    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.dir)
    }

    pub(super) async fn read(&mut self, read: Read) -> Result<ReadResult, String> {
        let responses = self.session.read(vec![read]).await.map_err(|error| error.to_string())?;
        let response = responses.into_iter().next();
        response.ok_or("the server returned no result")?.map_err(|error| error.to_string())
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
    Change::MakeDirectory {
        path: parent.to_string_lossy().into_owned(),
        mode: 0o700,
        owner: None,
        group: None,
    }
}

/// Returns the change that writes a file with mode 0600.
pub(super) fn put_private_file(path: &str, content: FileContent) -> Change {
    Change::PutFile {
        path: path.to_owned(),
        content,
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    }
}
