//! One server during a restore: its state, its files and its service.

use bytes::Bytes;
use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::fence::{FENCE, Fence, RESTORED, backup_dir_name};
use k3sup_rs_cluster::k3s::installed::K3sInstallation;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{
    Change, ChangeResult, CommandSpec, Facts, FileContent, PathFacts, Read, ReadResult,
    ServiceAction,
};
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_runner::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

use super::job::RestoreJob;
use crate::distribution::Distribution;

/// The size limit of the fence, token and configuration files that are read, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A reachable server.
pub(crate) struct RestoreServer {
    pub(crate) name: String,
    pub(crate) location: NodeLocation,
    pub(crate) facts: Facts,
    pub(crate) view: Option<ClusterView>,
    pub(super) distribution: &'static dyn Distribution,
    session: Box<dyn Session>,
    pub(crate) restored: Option<Fence>,
}

/// Returns the change that writes a file with mode 0600.
pub(crate) fn put(path: String, content: FileContent) -> Change {
    Change::PutFile {
        path,
        content,
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    }
}

impl RestoreServer {
    /// Connects to `host` and locates its node.
    pub(super) async fn connect(
        job: &RestoreJob<'_>,
        reach: &InventoryConnector,
        host: &Host,
    ) -> Result<Self, Failure> {
        let name = host.name.clone();
        let mut session = crate::server::session(reach, host).await?;
        let facts = crate::server::facts(session.as_mut()).await;
        let facts =
            facts.map_err(|why| Failure::new(ExitCode::Unreachable, format!("{name}: {why}")))?;
        let (kind, distribution) = (job.inventory.distribution, job.distribution);
        let mut location =
            NodeLocation::of(&Engine::new(), &name, Role::Server, &host.vars, &facts, kind);
        distribution.apply_inventory(&mut location, &host.vars);
        Ok(Self { name, location, facts, view: None, distribution, session, restored: None })
    }

    /// Returns the directory that acts as `/` on a lab host, and an empty path on any other.
    pub(super) fn root(&self) -> String {
        self.facts.lab_root.clone().unwrap_or_default()
    }

    /// Returns the directory of the snapshot metadata.
    pub(crate) fn snapshot_metadata_dir(&self) -> String {
        self.distribution.snapshot_metadata_dir(&self.location, &self.root())
    }

    pub(crate) fn data(&self, relative_path: &str) -> String {
        format!("{}/{relative_path}", self.location.layout.data_dir)
    }

    /// Returns the K3s server on the host, regardless of how it was installed.
    pub(crate) fn installed(&self) -> Option<&K3sInstallation> {
        self.facts.k3s.iter().find(|installed| installed.is_server)
    }

    /// Returns the metadata of `path`, following links.
    pub(crate) async fn path(&mut self, path: String) -> Result<Option<PathFacts>, Failure> {
        match self.read(vec![Read::Path { path, follow: true, hash: false }]).await?.pop() {
            Some(ReadResult::Path(found)) => Ok(found),
            _ => Ok(None),
        }
    }

    pub(crate) async fn exists(&mut self, path: String) -> Result<bool, Failure> {
        Ok(self.path(path).await?.is_some())
    }

    /// Returns the content of a small file.
    pub(crate) async fn file(&mut self, path: String) -> Result<Option<Bytes>, Failure> {
        match self.read(vec![Read::File { path, bytes_max: FILE_BYTES_MAX }]).await?.pop() {
            Some(ReadResult::File(content)) => Ok(content),
            _ => Ok(None),
        }
    }

    /// Returns the token in a file, if the file exists and has one.
    pub(crate) async fn token_in(&mut self, path: String) -> Result<Option<Token>, Failure> {
        let content = self.file(path).await?;
        Ok(content.and_then(|content| Token::parse(std::str::from_utf8(&content).ok()?).ok()))
    }

    /// Reads the facts again, after a playbook has installed or configured the node.
    pub(crate) async fn refresh_facts(&mut self) -> Result<(), Failure> {
        if let Some(ReadResult::Facts(facts)) = self.read(vec![Read::Facts]).await?.pop() {
            self.facts = *facts;
        }
        Ok(())
    }

    /// Observes the server. With an intent, also detects the data that this restore has moved
    /// aside.
    pub(super) async fn observe(
        &mut self,
        intent: Option<&RestoreIntent>,
    ) -> Result<RestoreServerState, Failure> {
        let stamp = intent.and_then(|intent| intent.id.split('-').next());
        let file = |path| Read::File { path, bytes_max: FILE_BYTES_MAX };
        let mut reads = vec![
            file(self.data(FENCE)),
            file(self.data(RESTORED)),
            self.location.disk_read(),
            self.location.cluster_read(),
            Read::Service { name: self.location.layout.service.clone() },
            Read::Directory { path: self.data("server/db") },
        ];
        if let Some(backup) = stamp.and_then(|stamp| self.distribution.credentials_backup(stamp)) {
            let path = self.data(&backup);
            reads.push(Read::Path { path, follow: false, hash: false });
        }
        let mut seen = RestoreServerState {
            name: self.name.clone(),
            reachable: true,
            ..RestoreServerState::default()
        };
        for (location, observed) in self.read(reads).await?.into_iter().enumerate() {
            match (location, observed) {
                // A fence file that cannot be parsed still counts as a fence.
                (0, ReadResult::File(Some(text))) => {
                    seen.fence = Some(serde_json::from_slice(&text).unwrap_or_default());
                }
                (1, ReadResult::File(text)) => {
                    self.restored = text.and_then(|text| serde_json::from_slice(&text).ok());
                }
                (_, ReadResult::Disk(disk)) => seen.disk = disk,
                (_, ReadResult::Cluster(view)) => {
                    seen.ready = view.as_ref().is_some_and(|view| view.ready);
                    self.view = view.map(|view| *view);
                }
                (_, ReadResult::Service(service)) => {
                    seen.running = service.active || service.starting;
                }
                (_, ReadResult::Names(Some(names))) => {
                    seen.aside = stamp.is_some_and(|stamp| names.contains(&backup_dir_name(stamp)));
                }
                (_, ReadResult::Path(Some(_))) => seen.aside = true,
                _ => {}
            }
        }
        self.distribution.identify_cluster(self, &mut seen);
        Ok(seen)
    }

    /// Performs `reads`, and fails if any of them fails.
    pub(crate) async fn read(&mut self, reads: Vec<Read>) -> Result<Vec<ReadResult>, Failure> {
        let unreachable_error = |error: &dyn std::fmt::Display| {
            Failure::new(ExitCode::Unreachable, format!("{}: {error}", self.name))
        };
        let responses =
            self.session.read(reads).await.map_err(|error| unreachable_error(&error))?;
        let failed = |error: k3sup_rs_cluster::protocol::HostError| {
            Failure::new(ExitCode::HostFailed, format!("{}: {error}", self.name))
        };
        responses.into_iter().map(|answer| answer.map_err(failed)).collect()
    }

    /// Applies `changes` in order, and stops at the first failure.
    pub(crate) async fn change(
        &mut self,
        changes: Vec<Change>,
    ) -> Result<Vec<ChangeResult>, Failure> {
        let unreachable_error = |error: &dyn std::fmt::Display| {
            Failure::new(ExitCode::Unreachable, format!("{}: {error}", self.name))
        };
        let responses =
            self.session.change(changes).await.map_err(|error| unreachable_error(&error))?;
        let failed = |error: k3sup_rs_cluster::protocol::HostError| {
            let failure = Failure::new(ExitCode::HostFailed, format!("{}: {error}", self.name));
            error.hint.into_iter().fold(failure, Failure::hint)
        };
        responses.into_iter().map(|answer| answer.map_err(failed)).collect()
    }

    /// Returns the changes that create the directories for the fence and snapshots, with the modes
    /// that the node itself uses: other users must be able to read the K3s agent's files.
    pub(crate) fn directories(&self) -> Vec<Change> {
        let make = |path, mode| Change::MakeDirectory { path, mode, owner: None, group: None };
        let data = self.distribution.descriptor().data_dir_mode;
        vec![
            make(self.location.layout.data_dir.clone(), data),
            make(self.data("server"), 0o700),
            make(self.data("server/db"), 0o700),
        ]
    }

    /// Writes `fence` as JSON to the given path below the data directory.
    pub(crate) async fn fence(&mut self, fence: &Fence, at: &str) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(fence)
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        let mut changes = self.directories();
        changes.push(put(self.data(at), FileContent::Bytes(Bytes::from(text))));
        self.change(changes).await.map(drop)
    }

    async fn service(&mut self, action: ServiceAction) -> Result<(), Failure> {
        let name = self.location.layout.service.clone();
        let change = Change::Service { name, action, timeout_ms: self.service_timeout_ms() };
        self.change(vec![change]).await.map(drop)
    }

    fn service_timeout_ms(&self) -> u64 {
        self.distribution.descriptor().service_timeout_ms
    }

    /// Stops the node's service.
    pub(super) async fn stop(&mut self) -> Result<(), Failure> {
        self.service(ServiceAction::Stop).await
    }

    /// Starts the node's service and waits until the node is ready.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        self.service(ServiceAction::Start).await?;
        let read = self.location.ready_read(self.service_timeout_ms());
        match self.read(vec![read]).await?.pop() {
            Some(k3sup_rs_cluster::protocol::ReadResult::Ready(Err(why))) => {
                Err(Failure::new(ExitCode::HostFailed, format!("{}: {why}", self.name)))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn command(&mut self, command: CommandSpec) -> Result<(), Failure> {
        let done = self.change(vec![Change::Run(command)]).await?;
        let Some(ChangeResult::Output(output)) = done.into_iter().next() else { return Ok(()) };
        if output.status == 0 {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let last: Vec<&str> = text.lines().rev().take(5).collect();
        let last: Vec<&str> = last.into_iter().rev().collect();
        Err(Failure::new(ExitCode::HostFailed, format!("{}: {}", self.name, last.join("\n"))))
    }

    /// Moves the store's directory aside under `name`.
    pub(crate) async fn move_store(&mut self, name: &str) -> Result<(), Failure> {
        let from = self.data("server/db/etcd");
        let to = self.data(&format!("server/db/{name}"));
        self.change(vec![Change::Move { from, to }]).await.map(drop)
    }
}
