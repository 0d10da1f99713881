//! A client of the snapshot API of one running server.

use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::pki::{Token, files};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::client::ClientError;
use k3sup_rs_node::node::config::ServerUrl;
use k3sup_rs_node::node::snapshots::api::SnapshotRequest;
use k3sup_rs_node::node::{client, trust};
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

/// The timeout for saving a snapshot, excluding S3. It exceeds K3s's 2 minutes to allow for larger
/// stores.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A server and the credentials for it.
#[derive(Clone, Debug)]
pub struct SnapshotApi {
    /// The server's URL.
    pub url: String,
    /// The data directory whose certificates are used without a token, unless it is the default.
    pub data_dir: Option<PathBuf>,
    /// The cluster's token.
    pub token: Option<Secret>,
    /// A file with the token, which takes precedence over `token`.
    pub token_file: Option<PathBuf>,
}

impl SnapshotApi {
    /// Sends `request` and returns the server's response.
    pub async fn send(&self, request: &SnapshotRequest) -> Result<serde_json::Value, Failure> {
        let url =
            ServerUrl::parse(&self.url).map_err(|error| Failure::new(ExitCode::BadInput, error))?;
        let authority = url.authority();
        let timeout =
            SNAPSHOT_TIMEOUT + request.s3.as_ref().map_or(Duration::ZERO, |s3| s3.timeout);
        let data_dir = self.data_dir.clone().unwrap_or_else(|| {
            Layout::new(Distribution::Embedded, Role::Server, None).data_dir.into()
        });
        let token = match &self.token_file {
            Some(file) => {
                let text = files::read_private(file).map_err(|error| {
                    Failure::new(ExitCode::BadInput, format!("{}: {error}", file.display()))
                })?;
                text.map(Secret::new)
            }
            None => self.token.clone(),
        };
        let Some(token) = token else {
            let response = client::snapshot(&data_dir, &authority, request, timeout).await;
            return response.map_err(|error| client_failure(&error));
        };
        let token = Token::parse(token.expose())
            .map_err(|error| Failure::new(ExitCode::BadInput, error.to_string()))?;
        let request_failure = |error: String| {
            Failure::new(ExitCode::Error, format!("{authority}: {error}"))
                .hint("check that a server is running at that address, and see its log")
        };
        let trusted = trust::establish(&authority, &token).await;
        let trusted = trusted.map_err(|error| request_failure(chain(&error)))?;
        let body =
            serde_json::to_vec(request).map_err(|error| request_failure(error.to_string()))?;
        let header = k3sup_rs_node::node::http::basic("server", &token.password);
        let answer = trusted.connector_with_timeout(timeout);
        let answer = answer.ask(&authority, "POST", "/db/snapshot", Some(&header), &body).await;
        let answer = answer.map_err(|error| request_failure(chain(&error)))?;
        if answer.status >= 300 {
            return Err(Failure::new(ExitCode::Error, answer.text()));
        }
        answer.json().map_err(|error| request_failure(chain(&error)))
    }
}

/// Converts a client error into a failure, using the server's message if it refused the request.
fn client_failure(error: &ClientError) -> Failure {
    match error {
        ClientError::Refused { message, .. } => Failure::new(ExitCode::Error, message.clone()),
        other => Failure::new(ExitCode::Error, chain(other))
            .hint("snapshots require a running server: check that it is running, and see its log"),
    }
}
