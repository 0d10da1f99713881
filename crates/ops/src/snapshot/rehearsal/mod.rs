//! Proves that a snapshot restores, on the control node and without touching the cluster.

mod api_server;
mod listing;
mod store;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::{Authority, CertificatePurpose, LeafSpec, files};
use k3sup_rs_node::etcd::server::Server;
use k3sup_rs_volumes::BackupChoice;
use serde::Serialize;

use self::api_server::ApiServer;
pub use self::listing::KindCount;
use super::reader::{OpenSnapshot, SnapshotAccess, SnapshotOrigin, SnapshotReader};
use crate::cluster_state::io_failure;
use crate::context::Context;
use crate::scratch::Scratch;
use crate::volume::placement::Placement;
use crate::volume::restore::choice_for;
use crate::volume::{self, VolumeRehearsal, VolumeRehearsalRequest};

/// A request to rehearse the restore of a snapshot.
#[derive(Clone, Debug, Default)]
pub struct RehearsalRequest {
    /// The name of a snapshot, the path of a snapshot or bundle, an S3 URL, or `latest`.
    pub snapshot: String,
    /// The options for reading it.
    pub access: SnapshotAccess,
    /// The `kube-apiserver` to start. By default, one of the snapshot's version is searched.
    pub api_server: Option<PathBuf>,
}

/// The findings of a rehearsal.
#[derive(Clone, Debug, Serialize)]
pub struct RehearsalReport {
    /// The snapshot.
    pub snapshot: SnapshotOrigin,
    /// Whether the snapshot has bootstrap data, which the token has then opened.
    pub bootstrap_opened: bool,
    /// The number of Kubernetes objects.
    pub objects: usize,
    /// The version of the API server, or `None` if none was started.
    pub api_server: Option<String>,
    /// The kinds that the API server listed.
    pub kinds: Vec<KindCount>,
    /// The parts of the snapshot that were not proven.
    pub warnings: Vec<String>,
    /// The objects that a restore would not bring back.
    pub problems: Vec<String>,
}

impl RehearsalReport {
    /// Returns an error if the snapshot does not restore completely.
    pub fn ensure_restorable(&self) -> Result<(), Failure> {
        if self.problems.is_empty() {
            return Ok(());
        }
        let (name, problems) = (&self.snapshot.name, self.problems.join("\n"));
        let message = format!("snapshot {name} does not restore completely\n{problems}");
        Err(Failure::new(ExitCode::Error, message))
    }
}

/// A copy of a cluster that runs on the loopback interface until [`Self::stop`].
pub struct Rehearsal {
    /// The findings.
    pub report: RehearsalReport,
    api_server: Option<ApiServer>,
    /// The snapshot's volumes, or the reason why they cannot be read.
    volumes: Result<Placement, Failure>,
    choice: BackupChoice,
    store: Server,
    _workspace: Workspace,
}

impl Rehearsal {
    /// Returns the path of a kubeconfig for the copy, if it has an API server.
    pub fn kubeconfig(&self) -> Option<&Path> {
        self.api_server.as_ref().map(|server| server.kubeconfig.as_path())
    }

    /// Restores the snapshot's volumes from their backups into a scratch directory, and verifies them.
    /// It uses only the inventory, and changes neither the cluster nor a repository.
    pub async fn restore_volumes(
        &self,
        context: &Context,
        request: &VolumeRehearsalRequest,
    ) -> Result<VolumeRehearsal, Failure> {
        let volumes = self.volumes.as_ref().map_err(|failure| {
            crate::failures::prefixed("cannot read the snapshot's volumes", failure.clone())
        })?;
        Box::pin(volume::rehearsal::rehearse(context, volumes, &self.choice, request)).await
    }

    /// Stops the copy, and deletes its files.
    pub async fn stop(self) {
        if let Some(server) = self.api_server {
            server.stop().await;
        }
        self.store.stop().await;
    }
}

/// Fetches a snapshot, opens its bootstrap data, loads it into a temporary store, and lists its
/// objects through an API server. Unreadable objects are not an error: see
/// [`RehearsalReport::ensure_restorable`].
pub async fn rehearse(context: &Context, request: &RehearsalRequest) -> Result<Rehearsal, Failure> {
    let mut reader = SnapshotReader::new(context, &request.access, &[&request.snapshot])?;
    let file = reader.fetch(&request.snapshot).await?;
    let OpenSnapshot { origin, contents, bootstrap } = reader.open(&file)?;
    context.progress(&format!("{origin}, verified"))?;

    let bootstrap_opened = bootstrap.opened.map_err(|reason| {
        let message = format!("cannot open the bootstrap data of {}: {reason}", origin.name);
        Failure::new(ExitCode::BadInput, message)
    })?;
    context.progress(if bootstrap_opened {
        "the token opens its bootstrap data"
    } else {
        "it has no bootstrap data, so it needs no token"
    })?;

    let program = api_server::find(&mut reader, request.api_server.as_deref(), &contents).await?;
    drop(reader);
    let workspace = Workspace::create()?;
    let (store, store_url) = store::start(&workspace, &file.path).await?;
    let objects = contents.objects().len();
    context.progress(&format!("a temporary store serves it; Kubernetes objects: {objects}"))?;

    let mut report = RehearsalReport {
        snapshot: origin,
        bootstrap_opened,
        objects,
        api_server: None,
        kinds: Vec::new(),
        warnings: Vec::new(),
        problems: Vec::new(),
    };
    let run = async {
        let program = match program {
            Ok(program) => program,
            Err(reason) => {
                report.warnings.push(format!("no API server was started: {reason}"));
                listing::decode_all(&contents, &mut report);
                return Ok(None);
            }
        };
        let config = bootstrap.encryption_config.as_ref();
        let server = ApiServer::start(&workspace, &program, &store_url, &contents, config).await?;
        context.progress(&format!(
            "kube-apiserver {} runs on it, without controllers",
            program.version
        ))?;
        listing::list_all(&server.client, &contents, &mut report).await?;
        report.api_server = Some(program.version);
        Ok(Some(server))
    };
    match run.await {
        Ok(api_server) => {
            let volumes = Placement::of_snapshot(&contents);
            let choice = choice_for(&request.snapshot, report.snapshot.created_unix_s);
            Ok(Rehearsal { report, api_server, volumes, choice, store, _workspace: workspace })
        }
        Err(failure) => {
            store.stop().await;
            Err(failure)
        }
    }
}

/// The private directory of a copy, with credentials of its own. Those of the cluster are not used,
/// so that neither can accept a client of the other.
struct Workspace {
    directory: Scratch,
    /// The path of the CA's certificate.
    ca: String,
    /// The path of the certificate that the store, the API server and the administrator share.
    certificate: String,
    key: String,
}

impl Workspace {
    fn create() -> Result<Self, Failure> {
        let leaf = LeafSpec {
            common_name: "rehearsal".to_owned(),
            organization: Some("system:masters".to_owned()),
            sans: vec![Ipv4Addr::LOCALHOST.to_string()],
            purpose: CertificatePurpose::Peer,
        };
        let issued = Authority::create("rehearsal-ca").and_then(|ca| Ok((ca.issue(&leaf)?, ca)));
        let (pair, ca) =
            issued.map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        let directory = Scratch::create()?;
        Ok(Self {
            ca: write(directory.path(), "ca.crt", ca.certificate())?,
            certificate: write(directory.path(), "tls.crt", &pair.certificate)?,
            key: write(directory.path(), "tls.key", pair.key.expose())?,
            directory,
        })
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, content: &str) -> Result<String, Failure> {
        write(self.directory.path(), name, content)
    }
}

/// Writes a private file, and returns its path.
fn write(directory: &Path, name: &str, content: &str) -> Result<String, Failure> {
    let path = directory.join(name);
    files::write_private(&path, content.as_bytes()).map_err(|error| io_failure(&path, &error))?;
    Ok(path.display().to_string())
}

/// Returns different ports that are free on the loopback address.
fn free_ports<const N: usize>() -> Result<[u16; N], Failure> {
    let (mut ports, mut listeners) = ([0; N], Vec::new());
    for port in &mut ports {
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let (address, listener) =
            bound.and_then(|it| Ok((it.local_addr()?, it))).map_err(|error| {
                Failure::new(
                    ExitCode::Error,
                    format!("cannot listen on the loopback address: {error}"),
                )
            })?;
        *port = address.port();
        listeners.push(listener);
    }
    Ok(ports)
}
