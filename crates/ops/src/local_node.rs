//! Operations on the built-in node of the host that this program runs on.

use std::path::{Path, PathBuf};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::limits::{AGENT_HEALTH_PORT, SUPERVISOR_PORT};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_kube::{Client, LocalTransport, credentials};
use k3sup_rs_node::node::agent::is_registered;
use k3sup_rs_node::node::client;
use k3sup_rs_node::node::client::ClientError;
use k3sup_rs_node::node::supervisor::rotation::CaRolloverStage;
use k3sup_rs_protocol::KubernetesApi;
use k3sup_rs_protocol::view::CertificateView;

/// The default data directory of a node.
const DATA_DIR: &str = "/var/lib/k3sup";

/// The node on this host.
#[derive(Clone, Debug, Default)]
pub struct LocalNode {
    /// Its data directory, unless it is the default.
    pub data_dir: Option<PathBuf>,
    /// The address that it listens on, unless it is the default port on loopback.
    pub server: Option<String>,
}

impl LocalNode {
    /// Returns whether a command refers to this node instead of `inventory`: the node is named
    /// explicitly, or it exists and the inventory does not.
    pub fn is_selected(&self, inventory: &Path) -> bool {
        let is_explicit = self.data_dir.is_some() || self.server.is_some();
        is_explicit || (!inventory.exists() && Path::new(DATA_DIR).is_dir())
    }

    fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR))
    }

    fn supervisor(&self) -> String {
        let is_agent = is_registered(self.data_dir());
        let port = if is_agent { AGENT_HEALTH_PORT } else { SUPERVISOR_PORT };
        let configured = self.server.as_deref().map(|server| server.trim_start_matches("https://"));
        configured.map_or_else(|| format!("127.0.0.1:{port}"), str::to_owned)
    }

    /// Returns the node's certificates.
    pub fn certificates(&self) -> Vec<CertificateView> {
        k3sup_rs_node_admin::certificates(&self.data_dir().to_string_lossy())
    }

    /// Makes the node renew its certificates.
    pub async fn rotate_certificates(&self) -> Result<(), Failure> {
        let result = client::rotate_certificates(self.data_dir(), &self.supervisor()).await;
        result.map(drop).map_err(|error| to_failure(&error))
    }

    /// Takes one stage of a CA rotation. Returns the CA that the node signs with afterwards.
    pub async fn rotate_ca(&self, stage: CaRolloverStage) -> Result<String, Failure> {
        let result = client::roll_ca(self.data_dir(), &self.supervisor(), stage).await;
        result.map(|state| state.signing).map_err(|error| to_failure(&error))
    }

    /// Takes one stage of the rotation of the key that encrypts Secrets.
    pub async fn rotate_encryption_key(&self, stage: CaRolloverStage) -> Result<(), Failure> {
        let result =
            client::rotate_encryption_key(self.data_dir(), &self.supervisor(), stage).await;
        result.map_err(|error| to_failure(&error))
    }

    /// Stores every Secret with the current key. No Secret leaves the servers.
    pub async fn reencrypt_secrets(&self) -> Result<(), Failure> {
        let kubeconfig = self.data_dir().join("kubernetes/admin.kubeconfig");
        let api =
            KubernetesApi { kubeconfig: kubeconfig.to_string_lossy().into_owned(), k3s: None };
        let result = credentials::rewrite_secrets(&Client::new(LocalTransport::open(&api))).await;
        result.map_err(|error| {
            Failure::new(ExitCode::Error, format!("cannot re-encrypt the Secrets: {error}"))
        })
    }

    /// Replaces the cluster's token through this node.
    pub async fn rotate_token(&self, token: &Secret) -> Result<(), Failure> {
        let result = client::rotate_token(self.data_dir(), &self.supervisor(), token).await;
        result.map(drop).map_err(|error| to_failure(&error))
    }
}

fn to_failure(error: &ClientError) -> Failure {
    let failure = Failure::new(ExitCode::Error, chain(error));
    match error {
        ClientError::Refused { status: 409, .. } => {
            let remedy = Remedy::manual(
                "remove that cause, and complete the previous stage on every server",
            );
            Problem::new(failure.message, remedy.then_again()).into()
        }
        ClientError::Http { .. } => failure.hint(
            "check that the node is running; `--server` sets its address and `--data-dir` \
                 its data directory",
        ),
        _ => failure,
    }
}
