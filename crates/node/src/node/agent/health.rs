//! The agent's health endpoint: plain HTTP on loopback. `/readyz` and `/livez` are open to all
//! local users; `/v1-k3sup/status` requires the secret from the data directory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::{HeaderMap, StatusCode, header};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::token::{ca_hash, split};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::view::{CertificateView, ClusterView};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::AgentState;
use crate::node::wire::StatusQuery;

/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 32;

pub(super) async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot listen on {address}: {error}"))
    })
}

pub(super) async fn serve(listener: TcpListener, shared: Arc<AgentState>, stop: CancellationToken) {
    let router = Router::new()
        .route("/livez", get(async || "ok"))
        .route("/readyz", get(readyz))
        .route("/v1-k3sup/status", get(status))
        .route("/v1-k3sup/certificate-rotate", post(rotate))
        .with_state(shared);
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&connections).acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        let Ok((stream, _)) = accepted else {
            // Out of file descriptors, for example: others may be freed soon.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let _permit = permit;
            let mut builder = auto::Builder::new(TokioExecutor::new());
            builder.http1().timer(TokioTimer::new()).header_read_timeout(CONNECTION_TIMEOUT);
            let connection = builder.serve_connection(TokioIo::new(stream), service);
            if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
                tracing::debug!(%error, "a connection to the health endpoint failed");
            }
        });
    }
}

async fn readyz(State(shared): State<Arc<AgentState>>) -> Response {
    match shared.readiness() {
        Ok(()) => "ok".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
    }
}

/// Returns whether the caller presented the secret from the data directory.
fn has_local_token(shared: &AgentState, headers: &HeaderMap) -> bool {
    let offered = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .and_then(|value| value.strip_prefix("Bearer "));
    offered.map(Secret::from).as_ref() == Some(&shared.files.local_token)
}

fn unauthorized() -> Response {
    (
        StatusCode::UNAUTHORIZED,
        "this endpoint requires the agent's local token (agent/local-token in the data directory)",
    )
        .into_response()
}

async fn status(
    State(shared): State<Arc<AgentState>>,
    Query(query): Query<StatusQuery>,
    headers: HeaderMap,
) -> Response {
    if !has_local_token(&shared, &headers) {
        return unauthorized();
    }
    axum::Json(cluster_view(&shared, query).await).into_response()
}

async fn rotate(State(shared): State<Arc<AgentState>>, headers: HeaderMap) -> Response {
    if !has_local_token(&shared, &headers) {
        return unauthorized();
    }
    match shared.reissue_certificate(true).await {
        Ok(()) => axum::Json(()).into_response(),
        Err(failure) => (StatusCode::SERVICE_UNAVAILABLE, failure.message).into_response(),
    }
}

/// Returns a server's view of the cluster, with this node's own readiness.
async fn cluster_view(shared: &AgentState, query: StatusQuery) -> ClusterView {
    let response = shared.request("GET", query.path(), b"").await;
    let server_view = response.ok().filter(|response| response.status == 200);
    let server_view = server_view.and_then(|response| response.json::<ClusterView>().ok());
    let readiness = match &server_view {
        Some(_) => shared.readiness(),
        None => Err("no server responds".to_owned()),
    };
    let certificate = shared.files.certificate_info().map(|info| CertificateView {
        file: "agent/client.crt".to_owned(),
        subject: info.common_name,
        issuer: info.issuer,
        not_after_unix_s: info.not_after_unix_s,
    });
    ClusterView {
        member_id: String::new(),
        node_name: shared.config.node.name.clone(),
        ready: readiness.is_ok(),
        not_ready_reason: readiness.err(),
        ca_hash: split(&shared.ca.lock()).first().map_or_default(|ca| ca_hash(ca)),
        certificates: certificate.into_iter().collect(),
        kubernetes: shared.kubernetes.as_ref().map(|kubernetes| kubernetes.view(false)),
        ..server_view.unwrap_or_default()
    }
}
