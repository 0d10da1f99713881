//! A client for the node on this host, used by the executor and by commands that run on a host.
//!
//! A server is contacted over TLS with the administrator's certificate from its data directory, and
//! is trusted only if its certificate comes from the CA there. An agent is contacted on its
//! loopback health port with the secret from its data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use k3sup_rs_core::pki::{KeyPairPem, PkiError, TlsDirectory, files, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::view::{ClusterView, DiskView};

use super::http::{Connector, HttpError, SupervisorResponse};
use super::identity::DataDir;
use super::keys::CaRolloverStatus;
use super::snapshots::api::SnapshotRequest;
use super::supervisor::rotation::{CaRolloverStage, CaStep, TokenRotate};
use super::wire::{StatusQuery, WireSecret};

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a stage of a rotation, for which the server consults all others.
const STAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time in which a new leader is elected and has heard from its voters.
const ELECTION_TIME: Duration = Duration::from_secs(10);

/// The interval at which readiness is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Name of the file with the secret of an agent's health endpoint, under `agent/`.
pub(crate) const LOCAL_TOKEN_FILE: &str = "local-token";

/// An error from a request to the local node.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The data directory has no credentials, or they cannot be read.
    #[error("cannot read the node's credentials: {0}")]
    Credentials(#[from] io::Error),
    /// The credentials are invalid.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The request failed or the response was invalid.
    #[error("{supervisor}: {source}")]
    Http {
        /// The address that was contacted.
        supervisor: String,
        /// The underlying error.
        source: HttpError,
    },
    /// The node rejected the request.
    #[error("{supervisor} responded with status {status}: {message}")]
    Refused {
        /// The address that was contacted.
        supervisor: String,
        /// HTTP status.
        status: u16,
        /// The response body.
        message: String,
    },
}

/// Reads the member information from a data directory, or returns `None` if there is no data. Needs
/// no running node and no lock.
pub fn disk_view(data_dir: &Path) -> io::Result<Option<DiskView>> {
    DataDir::new(data_dir).view()
}

/// Returns the cluster as the local node sees it, or `None` if no node responds at `supervisor`
/// (the `address:port` of a server's supervisor or an agent's health endpoint).
pub async fn cluster_view(
    data_dir: &Path,
    supervisor: &str,
) -> Result<Option<ClusterView>, ClientError> {
    fetch_view(data_dir, supervisor, true).await
}

/// Like [`cluster_view`], but only a server lists the nodes. If every agent did, the cost of
/// observing all hosts would be quadratic in their number.
pub async fn host_view(
    data_dir: &Path,
    supervisor: &str,
) -> Result<Option<ClusterView>, ClientError> {
    fetch_view(data_dir, supervisor, false).await
}

async fn fetch_view(
    data_dir: &Path,
    supervisor: &str,
    agent_lists_nodes: bool,
) -> Result<Option<ClusterView>, ClientError> {
    let Some(client) = LocalNodeClient::open(data_dir, supervisor)? else { return Ok(None) };
    let is_server = client.bearer.is_none();
    let query = StatusQuery { nodes: Some(is_server || agent_lists_nodes) };
    let response = match client.request("GET", query.path(), &[]).await {
        Err(HttpError::Connect(_)) => return Ok(None),
        other => other.map_err(|source| client.http_error(source))?,
    };
    let response = client.check_status(response)?;
    response.json().map(Some).map_err(|source| client.http_error(source))
}

/// Fetches the local server's metrics from its client API at `authority` (`address:port`). Returns
/// `None` if nothing responds.
pub async fn metrics(data_dir: &Path, authority: &str) -> Result<Option<String>, ClientError> {
    let Some(client) = LocalNodeClient::open(data_dir, authority)? else { return Ok(None) };
    let response = match client.request_at(authority, "GET", "/metrics", &[]).await {
        Err(HttpError::Connect(_)) => return Ok(None),
        other => other.map_err(|source| client.http_error(source))?,
    };
    client.check_status(response).map(|response| Some(response.text()))
}

/// Waits until the local node and its Kubernetes components are ready. After `timeout`, returns the reason that it is not.
pub async fn wait_until_ready(
    data_dir: &Path,
    supervisor: &str,
    timeout: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    loop {
        let reason = match host_view(data_dir, supervisor).await {
            Ok(Some(view)) if view.ready => {
                match view.kubernetes.and_then(|kubernetes| kubernetes.problem) {
                    Some(problem) => problem,
                    None => return Ok(()),
                }
            }
            Ok(Some(view)) => view.not_ready_reason.unwrap_or_else(|| "no reason given".into()),
            Ok(None) => format!("no node responds at {supervisor}"),
            Err(error) => error.to_string(),
        };
        if Instant::now() + POLL_INTERVAL > deadline {
            return Err(reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes a member (ID in hex) from the local node's cluster. A missing member is not an error.
pub async fn remove_member(
    data_dir: &Path,
    supervisor: &str,
    member_id: &str,
) -> Result<(), ClientError> {
    let body = serde_json::json!({ "member_id": member_id });
    retry_while_unavailable(|| post(data_dir, supervisor, "/v1-k3sup/member-remove", &body)).await
}

/// Repeats an idempotent `request` that the store refuses for now. Like etcd, a new leader calls the
/// cluster unhealthy until its voters have responded, and removing the leader elects a new one.
async fn retry_while_unavailable<F: Future<Output = Result<(), ClientError>>>(
    request: impl Fn() -> F,
) -> Result<(), ClientError> {
    let deadline = Instant::now() + ELECTION_TIME;
    loop {
        match request().await {
            Err(ClientError::Refused { status: 503, .. }) if Instant::now() < deadline => {}
            other => return other,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Transfers leadership to another voter if the local server is the leader. A server version
/// without this endpoint is not an error, because it transfers leadership when it stops.
pub async fn transfer_leadership(data_dir: &Path, supervisor: &str) -> Result<(), ClientError> {
    match post(data_dir, supervisor, "/v1-k3sup/leader-hand-over", &serde_json::json!({})).await {
        Err(ClientError::Refused { status: 404, .. }) => Ok(()),
        other => other,
    }
}

/// Deletes a node's record, which releases its name. A missing node is not an error.
pub async fn delete_node(data_dir: &Path, supervisor: &str, name: &str) -> Result<(), ClientError> {
    let body = serde_json::json!({ "name": name });
    post(data_dir, supervisor, "/v1-k3sup/node-delete", &body).await
}

/// Sends a snapshot request to the server at `supervisor`, and returns its JSON response.
pub async fn snapshot(
    data_dir: &Path,
    supervisor: &str,
    request: &SnapshotRequest,
    timeout: Duration,
) -> Result<serde_json::Value, ClientError> {
    let Some(client) = LocalNodeClient::open_with_timeout(data_dir, supervisor, timeout)? else {
        let missing = io::Error::new(
            io::ErrorKind::NotFound,
            "no server was ever started with this data directory",
        );
        return Err(ClientError::Credentials(missing));
    };
    let body = serde_json::to_vec(request).map_err(io::Error::other)?;
    let response = client.request("POST", "/db/snapshot", &body).await;
    let response = client.check_status(response.map_err(|source| client.http_error(source))?)?;
    response.json().map_err(|source| client.http_error(source))
}

/// Reissues all certificates of the local node.
pub async fn rotate_certificates(data_dir: &Path, supervisor: &str) -> Result<(), ClientError> {
    let empty_body = serde_json::json!({});
    post(data_dir, supervisor, "/v1-k3sup/certificate-rotate", &empty_body).await
}

/// Makes `token` the cluster token and invalidates the old one.
pub async fn rotate_token(
    data_dir: &Path,
    supervisor: &str,
    token: &Secret,
) -> Result<(), ClientError> {
    let request = TokenRotate { new_token: WireSecret(token.clone()) };
    let body = serde_json::to_value(&request).map_err(io::Error::other)?;
    send("PUT", data_dir, supervisor, "/v1-k3sup/token", &body, REQUEST_TIMEOUT).await.map(drop)
}

/// Performs one stage of a CA rollover on the local server, and returns the rollover status.
pub async fn roll_ca(
    data_dir: &Path,
    supervisor: &str,
    stage: CaRolloverStage,
) -> Result<CaRolloverStatus, ClientError> {
    let body = serde_json::to_value(CaStep { stage }).map_err(io::Error::other)?;
    let response = send("POST", data_dir, supervisor, "/v1-k3sup/ca", &body, STAGE_TIMEOUT).await?;
    let to_client_error = |source| ClientError::Http { supervisor: supervisor.to_owned(), source };
    response.json().map_err(to_client_error)
}

/// Performs one stage of the rotation of the key that encrypts Secrets on the local server.
pub async fn rotate_encryption_key(
    data_dir: &Path,
    supervisor: &str,
    stage: CaRolloverStage,
) -> Result<(), ClientError> {
    let body = serde_json::to_value(CaStep { stage }).map_err(io::Error::other)?;
    send("POST", data_dir, supervisor, "/v1-k3sup/encryption-key", &body, STAGE_TIMEOUT)
        .await
        .map(drop)
}

/// Reads the trusted server CAs. A data directory from an older version has a single CA instead of
/// a bundle.
fn read_trusted_cas(tree: &TlsDirectory) -> io::Result<Option<String>> {
    match files::read_private(&tree.ca_bundle_path())? {
        Some(bundle) => Ok(Some(bundle)),
        None => files::read_private(&tree.server_ca_path()),
    }
}

async fn post(
    data_dir: &Path,
    supervisor: &str,
    path: &str,
    body: &serde_json::Value,
) -> Result<(), ClientError> {
    send("POST", data_dir, supervisor, path, body, REQUEST_TIMEOUT).await.map(drop)
}

async fn send(
    method: &str,
    data_dir: &Path,
    supervisor: &str,
    path: &str,
    body: &serde_json::Value,
    timeout: Duration,
) -> Result<SupervisorResponse, ClientError> {
    let Some(client) = LocalNodeClient::open_with_timeout(data_dir, supervisor, timeout)? else {
        let missing = io::Error::new(
            io::ErrorKind::NotFound,
            "no node was ever started with this data directory",
        );
        return Err(ClientError::Credentials(missing));
    };
    let body = zeroize::Zeroizing::new(body.to_string());
    let response = client.request(method, path, body.as_bytes()).await;
    client.check_status(response.map_err(|source| client.http_error(source))?)
}

/// An authenticated client for the local node.
struct LocalNodeClient {
    connector: Connector,
    supervisor: String,
    bearer: Option<Secret>,
    data_dir: PathBuf,
}

/// Returns `supervisor` with the port on which the server has last started, if that is another.
fn at_running_port(data_dir: &Path, supervisor: &str) -> Option<String> {
    // Earlier releases left their port only in the administrator's kubeconfig.
    let in_kubeconfig = || {
        let text = std::fs::read(data_dir.join("kubernetes/admin.kubeconfig")).ok()?;
        let kubeconfig: serde_json::Value = serde_json::from_slice(&text).ok()?;
        let url = kubeconfig.pointer("/clusters/0/cluster/server")?.as_str()?;
        Some(url.rsplit_once(':')?.1.to_owned())
    };
    let running =
        std::fs::read_to_string(DataDir::new(data_dir).port()).ok().or_else(in_kubeconfig)?;
    let (address, requested) = supervisor.rsplit_once(':')?;
    (running != requested).then(|| format!("{address}:{running}"))
}

impl LocalNodeClient {
    /// Creates a client. Returns `None` if the data directory has neither server nor agent
    /// credentials.
    fn open(data_dir: &Path, supervisor: &str) -> Result<Option<Self>, ClientError> {
        Self::open_with_timeout(data_dir, supervisor, REQUEST_TIMEOUT)
    }

    /// Like `open`, with a custom request timeout.
    fn open_with_timeout(
        data_dir: &Path,
        supervisor: &str,
        timeout: Duration,
    ) -> Result<Option<Self>, ClientError> {
        let data = DataDir::new(data_dir);
        let tree = data.tree();
        let (certificate, key) = tree.admin_paths();
        let (supervisor, data_dir) = (supervisor.to_owned(), data_dir.to_owned());
        if let Some(certificate) = files::read_private(&certificate)?
            && let Some(key) = files::read_private(&key)?
            && let Some(ca) = read_trusted_cas(&tree)?
        {
            let pair = KeyPairPem { certificate, key: Secret::new(key) };
            let connector = Connector::tls(tls::client(&ca, Some(&pair), &[])?, timeout);
            return Ok(Some(Self { connector, supervisor, bearer: None, data_dir }));
        }
        let token = files::read_private(&data.agent().join(LOCAL_TOKEN_FILE))?;
        Ok(token.map(|token| Self {
            connector: Connector::plain(timeout),
            supervisor,
            bearer: Some(Secret::new(token.trim())),
            data_dir,
        }))
    }

    /// Sends a request to the supervisor. The caller's port is the inventory's, which a working server
    /// has only after its next restart, or no longer after a rollback. It must not pass for broken.
    async fn request(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<SupervisorResponse, HttpError> {
        let response = self.request_at(&self.supervisor, method, path, body).await;
        if matches!(response, Err(HttpError::Connect(_)))
            && self.bearer.is_none()
            && let Some(running) = at_running_port(&self.data_dir, &self.supervisor)
        {
            return self.request_at(&running, method, path, body).await;
        }
        response
    }

    async fn request_at(
        &self,
        authority: &str,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<SupervisorResponse, HttpError> {
        let authorization = self.bearer.as_ref().map(super::http::bearer);
        self.connector.ask(authority, method, path, authorization.as_ref(), body).await
    }

    fn check_status(
        &self,
        response: SupervisorResponse,
    ) -> Result<SupervisorResponse, ClientError> {
        if response.status < 300 {
            return Ok(response);
        }
        Err(ClientError::Refused {
            supervisor: self.supervisor.clone(),
            status: response.status,
            message: response.text(),
        })
    }

    fn http_error(&self, source: HttpError) -> ClientError {
        ClientError::Http { supervisor: self.supervisor.clone(), source }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_server_is_also_looked_for_at_the_port_that_it_runs_with() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(at_running_port(dir.path(), "10.0.0.1:7443"), None);
        std::fs::create_dir(dir.path().join("kubernetes")).unwrap();
        let kubeconfig = r#"{"clusters": [{"cluster": {"server": "https://127.0.0.1:6443"}}]}"#;
        std::fs::write(dir.path().join("kubernetes/admin.kubeconfig"), kubeconfig).unwrap();
        assert_eq!(at_running_port(dir.path(), "[fd00::1]:7443").unwrap(), "[fd00::1]:6443");
        assert_eq!(at_running_port(dir.path(), "10.0.0.1:6443"), None);
        std::fs::create_dir(dir.path().join("server")).unwrap();
        std::fs::write(dir.path().join("server/port"), "8443").unwrap();
        assert_eq!(at_running_port(dir.path(), "10.0.0.1:6443").unwrap(), "10.0.0.1:8443");
    }

    #[tokio::test]
    async fn only_a_temporary_refusal_is_retried() {
        let statuses = std::cell::RefCell::new([503, 503, 400].into_iter());
        let request = || {
            let status = statuses.borrow_mut().next().unwrap();
            let (supervisor, message) = Default::default();
            std::future::ready(Err(ClientError::Refused { supervisor, status, message }))
        };
        let result = retry_while_unavailable(request).await;
        assert_matches!(result, Err(ClientError::Refused { status: 400, .. }));
    }
}
