//! One server during a restore: its state, its files and its service.
//!
//! A fence is a marker file that, while closed, keeps the node from starting with old data. A
//! finished restore leaves a copy of it as a record, which is read into `restored`.

use bytes::Bytes;
use k3sup_rs_cluster::fence::{Fence, backup_dir_name, restore_stamp};
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::pki::Token;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::view::{ClusterView, DiskView};
use k3sup_rs_protocol::{Change, Facts, FileContent, HostErrorKind, ServiceAction};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::NodeLocation;

use super::job::RestoreJob;
use crate::Context;
use crate::client::{ClientError, HostClient, make_directory, put_private_file};
use crate::distribution::Distribution;
use crate::server::ServerSession;

/// The cluster ID of data whose identity is damaged. It equals no real one, so the data is set aside.
pub(crate) const UNKNOWN_CLUSTER: &str = "unknown";

pub(super) const UNKNOWN_RELEASE: &str =
    "the release of a server is unknown, and is not considered";

/// A reachable server.
pub(crate) struct RestoreServer {
    pub(crate) name: String,
    pub(crate) location: NodeLocation,
    pub(crate) facts: Facts,
    pub(crate) view: Option<ClusterView>,
    /// The last failure to read `view` that was reported. Waits observe a server every second.
    view_error: Option<ReadError>,
    pub(super) distribution: &'static dyn Distribution,
    pub(crate) client: HostClient<'static>,
    pub(crate) restored: Option<Fence>,
    /// Whether the store exists that the observed restore has moved aside.
    pub(super) has_store_backup: bool,
    pub(crate) has_damaged_identity: bool,
}

impl RestoreServer {
    /// Connects to `host` and locates its node.
    pub(super) async fn connect(
        job: &RestoreJob<'_>,
        connector: &InventoryConnector,
        host: &Host,
    ) -> Result<Self, Failure> {
        let ServerSession { name, mut location, facts, client } =
            ServerSession::open(&job.inventory, connector, host).await?;
        let distribution = job.distribution;
        distribution.apply_inventory(&mut location, &host.vars);
        Ok(Self {
            name,
            location,
            facts,
            view: None,
            view_error: None,
            distribution,
            client,
            restored: None,
            has_store_backup: false,
            has_damaged_identity: false,
        })
    }

    /// Returns the directory of the snapshot metadata.
    pub(crate) fn snapshot_metadata_dir(&self) -> String {
        let root = self.facts.lab_root.as_deref().unwrap_or_default();
        self.distribution.snapshot_metadata_dir(&self.location, root)
    }

    pub(crate) fn data_path(&self, relative_path: &str) -> String {
        format!("{}/{relative_path}", self.location.layout.data_dir)
    }

    /// Returns the K3s server on the host, regardless of how it was installed.
    pub(crate) fn k3s_installation(&self) -> Option<&K3sInstallation> {
        self.facts.k3s.iter().find(|installed| installed.is_server)
    }

    /// Returns whether the server's role includes the API.
    pub(crate) fn runs_api(&self) -> bool {
        self.location.k3s.as_ref().is_none_or(|node| node.duties.api)
    }

    /// Returns the token in a file, if the file exists and has one.
    pub(crate) async fn read_token(&mut self, path: String) -> Result<Option<Token>, Failure> {
        let content = self.client.read_file(path).await?;
        Ok(content.and_then(|content| Token::parse(std::str::from_utf8(&content).ok()?).ok()))
    }

    /// Returns the installed release. A binary that is damaged must not prevent a restore.
    pub(crate) async fn release(&mut self, context: &Context) -> Option<String> {
        let release = self.distribution.installed_release(&mut self.client, &self.location.layout);
        context.or_warn(release.await, UNKNOWN_RELEASE).flatten()
    }

    /// Reads the facts again, after a playbook has installed or configured the node.
    pub(crate) async fn refresh_facts(&mut self) -> Result<(), Failure> {
        let was_empty = self.facts.k3s.is_empty();
        self.facts = self.client.facts().await?;
        // The run that has installed the node also considered the other hosts when it named it.
        let installed = self.facts.k3s.iter().find(|it| it.setting("node-name").is_some());
        if let Some((node, installed)) = self.location.k3s.as_mut().zip(installed)
            && was_empty
        {
            node.name.clone_from(&installed.node_name);
        }
        Ok(())
    }

    /// Observes the server. With an intent, also detects the data that this restore has moved
    /// aside, by the `stamp` in its name: the timestamp that starts the restore's ID.
    pub(super) async fn observe(
        &mut self,
        context: &Context,
        intent: Option<&RestoreIntent>,
    ) -> Result<RestoreServerState, Failure> {
        let stamp = intent.map(|intent| restore_stamp(&intent.id));
        let observed = self.client.observe_server(&self.location).await?;
        let view = observed.view.into_known().unwrap_or_else(|error| {
            if self.view_error.as_ref() != Some(&error) {
                context.warning(&format!(
                    "warning: {} counts as not serving, because {error}",
                    self.name
                ));
            }
            self.view_error = Some(error);
            None
        });
        let store_backup = stamp.map(|stamp| format!("server/db/{}", backup_dir_name(stamp)));
        let credentials_backup =
            stamp.and_then(|stamp| self.distribution.credentials_backup(stamp));
        let exists = |path: Option<String>| path.is_some_and(|it| observed.paths.contains(&it));
        self.has_store_backup = exists(store_backup);
        let mut state = RestoreServerState {
            name: self.name.clone(),
            reachable: true,
            // A fence file that cannot be parsed still counts as a fence.
            fence: observed.fence.map(|text| serde_json::from_slice(&text).unwrap_or_default()),
            disk: observed.disk,
            ready: view.as_ref().is_some_and(|view| view.ready),
            running: observed.is_running,
            aside: self.has_store_backup || exists(credentials_backup),
        };
        self.has_damaged_identity = observed.has_damaged_identity;
        if self.has_damaged_identity {
            state.disk =
                Some(DiskView { cluster_id: UNKNOWN_CLUSTER.into(), ..DiskView::default() });
        }
        // IDs start with a timestamp.
        let is_earlier = |fence: &Fence| intent.is_some_and(|intent| fence.restore_id < intent.id);
        state.fence.take_if(|fence| is_earlier(fence) && super::recovery::is_replaceable(fence));
        self.restored = observed.last_restore.and_then(|text| serde_json::from_slice(&text).ok());
        self.view = view;
        self.distribution.identify_cluster(self, &mut state);
        Ok(state)
    }

    /// Returns the changes that create the directories for the fence and snapshots, with the modes
    /// that the node itself uses: other users must be able to read the K3s agent's files.
    pub(crate) fn create_dir_changes(&self) -> Vec<Change> {
        let data_dir_mode = self.distribution.descriptor().data_dir_mode;
        vec![
            make_directory(self.location.layout.data_dir.clone(), data_dir_mode),
            make_directory(self.data_path("server"), 0o700),
            make_directory(self.data_path("server/db"), 0o700),
        ]
    }

    /// Writes `fence` as JSON to the given path below the data directory.
    pub(crate) async fn write_fence(
        &mut self,
        fence: &Fence,
        relative_path: &str,
    ) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(fence)
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        self.write_file(relative_path, FileContent::Bytes(Bytes::from(text))).await
    }

    /// Writes a private file below the data directory, even on a host that has none yet.
    pub(super) async fn write_file(
        &mut self,
        relative_path: &str,
        content: FileContent,
    ) -> Result<(), Failure> {
        let mut changes = self.create_dir_changes();
        changes.push(put_private_file(self.data_path(relative_path), content));
        Ok(self.client.apply(changes).await?)
    }

    async fn control_service(&mut self, action: ServiceAction) -> Result<(), ClientError> {
        let name = self.location.layout.service.clone();
        let change = Change::Service { name, action, timeout_ms: self.service_timeout_ms() };
        self.client.apply(vec![change]).await
    }

    fn service_timeout_ms(&self) -> u64 {
        self.distribution.descriptor().service_timeout_ms
    }

    /// Stops the node's service.
    pub(super) async fn stop(&mut self) -> Result<(), Failure> {
        Ok(self.control_service(ServiceAction::Stop).await?)
    }

    /// Starts the node's service and waits until the node is ready.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        match self.control_service(ServiceAction::Start).await {
            // The service manager reports the first crash, which may be an accident.
            Err(error) if error.kind() == Some(&HostErrorKind::Service) => {
                self.control_service(ServiceAction::Start).await?;
            }
            result => result?,
        }
        Ok(self.client.wait_until_ready(&self.location, self.service_timeout_ms()).await?)
    }

    /// Moves the store's directory aside under `name`.
    pub(crate) async fn move_store(&mut self, name: &str) -> Result<(), Failure> {
        let from = self.data_path("server/db/etcd");
        let to = self.data_path(&format!("server/db/{name}"));
        Ok(self.client.apply(vec![Change::Move { from, to }]).await?)
    }
}
