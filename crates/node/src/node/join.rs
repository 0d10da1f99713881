//! The client side of a server's join to a cluster.

use std::io;
use std::time::Duration;

use k3sup_rs_core::fs::remove_file;
use k3sup_rs_core::limits::{CLIENT_PORT, PEER_PORT};
use k3sup_rs_core::pki::token::SERVER_USER;
use k3sup_rs_core::pki::tree::Authorities;
use k3sup_rs_core::pki::{Token, files};
use k3sup_rs_core::secret::Secret;
use serde::{Deserialize, Serialize};

use super::config::ServerConfig;
use super::host;
use super::http::{HttpError, SupervisorResponse, basic};
use super::identity::{DataDir, MemberPhase, NodeMemberIdentity, hex_number};
use super::trust::{self, TrustError};
use super::wire::{JoinRequest, JoinResponse, PROTOCOL, WireSecret};

/// The delay before a retry: one second, as in K3s.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An error from joining a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The remote cluster does not match the token.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The cluster rejected the join.
    #[error("{server} refuses the join request: {message}")]
    Refused {
        /// The server that was contacted.
        server: String,
        /// The server's message.
        message: String,
    },
    /// The response is invalid.
    #[error("{server}: {source}")]
    Answer {
        /// The server that was contacted.
        server: String,
        /// The underlying error.
        source: HttpError,
    },
    /// The CAs in the response are unusable.
    #[error("the cluster's CAs cannot be used: {0}")]
    Authorities(#[from] k3sup_rs_core::pki::PkiError),
    /// A disk error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The ID and name chosen for a prospective member. They are saved before the request, so that a
/// retry after a crash does not add a second member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JoinCandidate {
    /// The CA hash of the cluster that they were chosen for.
    ca_hash: Option<String>,
    #[serde(with = "hex_number")]
    member_id: u64,
    member_name: String,
}

/// Returns a random non-zero ID.
pub(crate) fn random_id() -> io::Result<u64> {
    loop {
        let mut bytes = [0_u8; 8];
        getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
        let id = u64::from_le_bytes(bytes);
        if id != 0 {
            return Ok(id);
        }
    }
}

/// Returns `<node>-<8 hex>`, as K3s names members.
pub(crate) fn member_name(node: &str, id: u64) -> String {
    format!("{node}-{:08x}", id & 0xffff_ffff)
}

/// Joins the cluster of `token` through `config.node.server`, retrying until that server responds
/// and other members have finished joining. On success, the CAs and the identity are on disk.
pub async fn join(
    config: &ServerConfig,
    data: &DataDir,
    token: &Token,
    password: &Secret,
) -> Result<(NodeMemberIdentity, Authorities), JoinError> {
    let server = config.node.server.as_ref().map(super::config::ServerUrl::authority);
    let server = server.unwrap_or_default();
    let trusted = loop {
        match trust::establish(&server, token).await {
            Ok(trusted) => break trusted,
            Err(error) if error.is_transient() => {
                tracing::info!("Waiting for {server}: {error}");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    };
    let authorization = basic(SERVER_USER, &token.password);
    let connector = trusted.join_connector();
    let mut candidate = load_or_create_candidate(config, data, token)?;
    loop {
        let body = body(config, &candidate, password)?;
        let response = connector
            .ask(&server, "POST", "/v1-k3sup/join", Some(&authorization), body.expose().as_bytes())
            .await;
        match classify_response(response) {
            JoinOutcome::Joined(answer) => {
                let answer: JoinResponse = answer
                    .json()
                    .map_err(|source| JoinError::Answer { server: server.clone(), source })?;
                return save_join_result(data, token, candidate, answer);
            }
            JoinOutcome::Retry(message) => {
                tracing::info!(
                    "Waiting for other members to finish joining etcd cluster: {message}"
                );
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            JoinOutcome::MemberRemoved(message) => {
                tracing::info!("{message}; joining with a new member ID");
                remove_candidate(data)?;
                candidate = load_or_create_candidate(config, data, token)?;
            }
            JoinOutcome::Refused(message) => return Err(JoinError::Refused { server, message }),
        }
    }
}

enum JoinOutcome {
    Joined(SupervisorResponse),
    Retry(String),
    MemberRemoved(String),
    Refused(String),
}

fn classify_response(response: Result<SupervisorResponse, HttpError>) -> JoinOutcome {
    match response {
        Ok(answer) if answer.status == 200 => JoinOutcome::Joined(answer),
        Ok(answer) if answer.status == 410 => JoinOutcome::MemberRemoved(answer.text()),
        Ok(answer) if answer.status >= 500 => JoinOutcome::Retry(answer.text()),
        Ok(answer) => JoinOutcome::Refused(answer.text()),
        // The name is not in the certificate, so retrying cannot help.
        Err(HttpError::Tls(error)) => JoinOutcome::Refused(format!(
            "TLS: {error}; is the name or address in --server also in --tls-san of the servers?"
        )),
        Err(error) => JoinOutcome::Retry(error.to_string()),
    }
}

fn body(
    config: &ServerConfig,
    candidate: &JoinCandidate,
    password: &Secret,
) -> Result<Secret, JoinError> {
    let request = JoinRequest {
        protocol: PROTOCOL,
        about: host::node_info(&config.node),
        password: WireSecret(password.clone()),
        member_id: candidate.member_id,
        member_name: candidate.member_name.clone(),
        peer_urls: vec![config.url(PEER_PORT)],
        client_urls: vec![config.url(CLIENT_PORT)],
        supervisor_url: config.supervisor_url(),
        critical: config.critical(),
        agent_token: config.agent_token.as_ref().map(|token| WireSecret(token_password(token))),
    };
    Ok(Secret::new(serde_json::to_string(&request).map_err(io::Error::other)?))
}

/// Returns the password of a full or short token.
pub(crate) fn token_password(token: &Secret) -> Secret {
    Token::parse(token.expose()).map_or_else(|_| token.clone(), |token| token.password)
}

fn candidate_path(data: &DataDir) -> std::path::PathBuf {
    data.path().join("server/joining.json")
}

/// Returns the saved candidate if it was chosen for this cluster and node, or else a new one.
fn load_or_create_candidate(
    config: &ServerConfig,
    data: &DataDir,
    token: &Token,
) -> Result<JoinCandidate, JoinError> {
    let path = candidate_path(data);
    let saved = files::read_private(&path)?
        .and_then(|text| serde_json::from_str::<JoinCandidate>(&text).ok())
        .filter(|saved| saved.ca_hash == token.ca_hash)
        .filter(|saved| saved.member_name == member_name(&config.node.name, saved.member_id));
    if let Some(saved) = saved {
        return Ok(saved);
    }
    let member_id = random_id()?;
    let member_name = member_name(&config.node.name, member_id);
    let candidate = JoinCandidate { ca_hash: token.ca_hash.clone(), member_id, member_name };
    if let Some(directory) = path.parent() {
        files::create_private_directory(directory)?;
    }
    let text = serde_json::to_vec(&candidate).map_err(io::Error::other)?;
    files::write_private(&path, &text)?;
    Ok(candidate)
}

fn remove_candidate(data: &DataDir) -> io::Result<()> {
    remove_file(&candidate_path(data))
}

/// Saves the cluster's response. The identity is written last, so its presence implies that the
/// rest exists.
fn save_join_result(
    data: &DataDir,
    token: &Token,
    candidate: JoinCandidate,
    response: JoinResponse,
) -> Result<(NodeMemberIdentity, Authorities), JoinError> {
    let authorities = Authorities::try_from(response.authorities)?;
    token.check_ca(authorities.server.certificate()).map_err(TrustError::from)?;
    data.tree().write_authorities(&authorities)?;
    let identity = NodeMemberIdentity {
        cluster_id: response.cluster_id,
        member_id: candidate.member_id,
        member_name: candidate.member_name,
        phase: MemberPhase::Joining,
        supersedes: response.supersedes,
        restore_id: None,
    };
    files::write_private(&data.token(), format!("{}\n", token.text().expose()).as_bytes())?;
    data.write_identity(&identity)?;
    remove_candidate(data)?;
    tracing::info!("Starting etcd to join cluster with members [{}]", response.members.join(" "));
    Ok((identity, authorities))
}

impl From<k3sup_rs_core::pki::TlsDirectoryError> for JoinError {
    fn from(error: k3sup_rs_core::pki::TlsDirectoryError) -> Self {
        Self::Io(io::Error::other(error))
    }
}
