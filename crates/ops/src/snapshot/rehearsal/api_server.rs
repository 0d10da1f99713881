//! The API server of a rehearsal.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use k3sup_rs_backup::Contents;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::release::{ReleaseDownloader, expand_path};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::KubernetesApi;
use k3sup_rs_template::Engine;
use serde_json::{Value as Json, json};
use tokio::process::{Child, Command};

use super::{Workspace, free_ports};
use crate::cluster_state::io_failure;
use crate::kubernetes;
use crate::snapshot::reader::SnapshotReader;

const PROGRAM: &str = "kube-apiserver";

const START_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The number of log lines in the error of an API server that does not start.
const LOG_LINES: usize = 5;

/// The reason why a rehearsal has no API server.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiServerError {
    #[error("the snapshot holds no Kubernetes objects")]
    NoObjects,
    #[error("there is no {PROGRAM}{release} in PATH; name one with --api-server")]
    NotFound { release: String },
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("it is not a {PROGRAM}")]
    WrongProgram,
    #[error("it ended with {0}")]
    Exited(ExitStatus),
    /// These readiness checks still fail at the timeout.
    #[error("{}", .0.join("; "))]
    NotReady(Vec<String>),
}

/// A `kube-apiserver` on the control node.
pub(super) struct Program {
    path: PathBuf,
    pub(super) version: String,
}

impl Program {
    async fn inspect(path: &Path) -> Result<Self, ApiServerError> {
        let output = Command::new(path).arg("--version").stdin(Stdio::null()).output().await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let version =
            text.trim().strip_prefix("Kubernetes ").ok_or(ApiServerError::WrongProgram)?;
        Ok(Self { path: path.to_owned(), version: version.to_owned() })
    }

    fn has_minor_version(&self, wanted: Option<(u64, u64)>) -> bool {
        wanted.is_none() || Version::parse(&self.version).map(Version::major_minor) == wanted
    }
}

/// Returns the `requested` program, or else one of the snapshot's minor version. The inner error is
/// the reason why there is none.
pub(super) async fn find(
    reader: &mut SnapshotReader<'_>,
    requested: Option<&Path>,
    contents: &Contents,
) -> Result<Result<Program, ApiServerError>, Failure> {
    if contents.objects().is_empty() {
        return Ok(Err(ApiServerError::NoObjects));
    }
    let wanted = contents.kubelet_version().map(Version::major_minor);
    let release = wanted.map_or_else(String::new, |(major, minor)| format!(" {major}.{minor}"));
    if let Some(path) = requested {
        let program = Program::inspect(path).await.map_err(|reason| {
            Failure::new(ExitCode::BadInput, format!("--api-server {}: {reason}", path.display()))
        })?;
        if !program.has_minor_version(wanted) {
            let version = &program.version;
            reader.context.warning(&format!(
                "warning: the snapshot is from Kubernetes{release}, but the API server is {version}"
            ));
        }
        return Ok(Ok(program));
    }
    let inventory = reader.optional_inventory().ok().flatten();
    let configured = inventory.map_or_default(release_directories);
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    for directory in configured.into_iter().chain(std::env::split_paths(&search_path)) {
        let found = Program::inspect(&directory.join(PROGRAM)).await.ok();
        if let Some(program) = found.filter(|program| program.has_minor_version(wanted)) {
            return Ok(Ok(program));
        }
    }
    Ok(Err(ApiServerError::NotFound { release }))
}

/// Returns the directories on the control node from which `up` installs the cluster's release.
fn release_directories(inventory: &Inventory) -> Vec<PathBuf> {
    // The variable is a directory, or a mapping from architectures to directories.
    let configured = inventory.servers().next().and_then(|server| {
        Engine::new().evaluate(&json!("{{ kubernetes_bin_dir }}"), &server.vars).ok()
    });
    let configured = configured.map_or_default(|evaluated| evaluated.value);
    let by_architecture = configured.as_object().into_iter().flat_map(|map| map.values());
    let directories =
        by_architecture.chain([&configured]).filter_map(Json::as_str).map(expand_path);
    let downloaded = kubernetes::version(inventory).and_then(|version| {
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        Some(
            ReleaseDownloader::cache_dir("kubernetes")
                .ok()?
                .join(format!("{version}-{architecture}")),
        )
    });
    directories.chain(downloaded).collect()
}

/// A running API server. Dropping it kills the process.
pub(super) struct ApiServer {
    process: Child,
    pub(super) client: Client,
    pub(super) kubeconfig: PathBuf,
}

impl ApiServer {
    /// Starts `program` on the store at `store_url`, and waits until it serves requests.
    pub(super) async fn start(
        workspace: &Workspace,
        program: &Program,
        store_url: &str,
        contents: &Contents,
        encryption_config: Option<&Secret>,
    ) -> Result<Self, Failure> {
        let [port] = free_ports()?;
        let mut flags = flags(workspace, port, store_url)?;
        flags.extend(
            contents.service_cidr().map(|cidr| format!("--service-cluster-ip-range={cidr}")),
        );
        if let Some(config) = encryption_config {
            let file = workspace.write("encryption.yaml", config.expose())?;
            flags.push(format!("--encryption-provider-config={file}"));
        }
        let kubeconfig = write_kubeconfig(workspace, port)?;
        let log_path = PathBuf::from(workspace.write("kube-apiserver.log", "")?);
        let log =
            std::fs::File::create(&log_path).map_err(|error| io_failure(&log_path, &error))?;
        let mut command = Command::new(&program.path);
        command
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        let process = command.spawn().map_err(|error| io_failure(&program.path, &error))?;
        let api = KubernetesApi { kubeconfig: kubeconfig.clone(), k3s: None };
        let client = Client::new(LocalTransport::open(&api));
        let mut server = Self { process, client, kubeconfig: kubeconfig.into() };
        if let Err(reason) = server.wait_until_started().await {
            server.stop().await;
            let log = std::fs::read_to_string(&log_path).unwrap_or_default();
            let mut lines: Vec<_> = log.lines().rev().take(LOG_LINES).collect();
            lines.reverse();
            let message =
                format!("{PROGRAM} does not start on the snapshot: {reason}\n{}", lines.join("\n"));
            return Err(Failure::new(ExitCode::Error, message));
        }
        Ok(server)
    }

    async fn wait_until_started(&mut self) -> Result<(), ApiServerError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            // Informers never synchronize if an object is unreadable, which the lists then report.
            let Err(error) = self.client.text("/readyz?exclude=informer-sync").await else {
                return Ok(());
            };
            if let Ok(Some(status)) = self.process.try_wait() {
                return Err(ApiServerError::Exited(status));
            }
            if Instant::now() > deadline {
                let failed = error.message.lines().filter(|line| !line.starts_with("[+]"));
                return Err(ApiServerError::NotReady(failed.map(str::to_owned).collect()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn stop(mut self) {
        // This fails only if the process has already ended.
        let _ = self.process.kill().await;
    }
}

fn flags(workspace: &Workspace, port: u16, store_url: &str) -> Result<Vec<String>, Failure> {
    let Workspace { ca, certificate, key, .. } = workspace;
    // The snapshot names the real webhooks and aggregated APIs. Routing those connections through a
    // socket that does not exist keeps the copy from reaching them.
    let transport = json!({ "uds": { "udsName": workspace.path("no-egress") } });
    let connection = json!({ "proxyProtocol": "HTTPConnect", "transport": transport });
    let blocked =
        ["cluster", "controlplane"].map(|name| json!({ "name": name, "connection": connection }));
    let egress = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1",
        "kind": "EgressSelectorConfiguration",
        "egressSelections": blocked,
    });
    Ok(vec![
        format!(
            "--egress-selector-config-file={}",
            workspace.write("egress.json", &egress.to_string())?
        ),
        "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook"
            .to_owned(),
        "--bind-address=127.0.0.1".to_owned(),
        "--advertise-address=127.0.0.1".to_owned(),
        format!("--secure-port={port}"),
        "--endpoint-reconciler-type=none".to_owned(),
        "--anonymous-auth=false".to_owned(),
        "--authorization-mode=RBAC".to_owned(),
        "--allow-privileged".to_owned(),
        // Lists then come from the store, and use no memory in between.
        "--watch-cache=false".to_owned(),
        format!("--client-ca-file={ca}"),
        format!("--tls-cert-file={certificate}"),
        format!("--tls-private-key-file={key}"),
        format!("--etcd-servers={store_url}"),
        format!("--etcd-cafile={ca}"),
        format!("--etcd-certfile={certificate}"),
        format!("--etcd-keyfile={key}"),
        "--service-account-issuer=https://rehearsal.invalid".to_owned(),
        format!("--service-account-key-file={certificate}"),
        format!("--service-account-signing-key-file={key}"),
    ])
}

fn write_kubeconfig(workspace: &Workspace, port: u16) -> Result<String, Failure> {
    let Workspace { ca, certificate, key, .. } = workspace;
    let name = "rehearsal";
    let cluster =
        json!({ "server": format!("https://127.0.0.1:{port}"), "certificate-authority": ca });
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": name, "cluster": cluster }],
        "users": [{ "name": name, "user": { "client-certificate": certificate, "client-key": key } }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
        "current-context": name,
    });
    workspace.write("kubeconfig", &config.to_string())
}
