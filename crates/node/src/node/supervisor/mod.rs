//! The supervisor: HTTPS on port 6443 for joining, registration, heartbeats and status.
//!
//! A caller authenticates with a certificate from the client CA, or with a token in basic
//! authentication. Bodies, handshakes, requests and connections are all bounded, and the response
//! to a wrong secret is delayed. The serving certificate's names come only from the configuration;
//! a handshake never adds one.

mod caller;
mod join;
mod nodes;
pub mod rotation;
mod routes;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use caller::{LongRequests, RequestOrigin};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use k3sup_rs_core::pki::inspect::CertificateInfo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use super::context::{ServerContext, canonical};

/// The timeout for a TLS handshake, and for a request's headers.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum lifetime of a connection. No endpoint streams, so this also closes idle connections.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The maximum number of concurrent connections. Further ones wait in the kernel's accept queue.
const CONNECTIONS_MAX: usize = 512;

/// The grace period for in-flight requests at shutdown.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Serves on all listeners until `stop`.
pub async fn serve(
    listeners: Vec<TcpListener>,
    tls: Arc<rustls::ServerConfig>,
    context: Arc<ServerContext>,
    stop: CancellationToken,
) {
    let tracker = TaskTracker::new();
    let supervisor = SupervisorService {
        router: routes::router(context),
        acceptor: TlsAcceptor::from(tls),
        connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        stop: stop.clone(),
    };
    for listener in listeners {
        tracker.spawn(accept(listener, supervisor.clone(), tracker.clone()));
    }
    stop.cancelled().await;
    tracker.close();
    // Requests that do not finish in time are cut off when the process exits.
    let _ = timeout(STOP_GRACE, tracker.wait()).await;
}

#[derive(Clone)]
struct SupervisorService {
    router: Router,
    acceptor: TlsAcceptor,
    connections: Arc<Semaphore>,
    stop: CancellationToken,
}

async fn accept(listener: TcpListener, supervisor: SupervisorService, tracker: TaskTracker) {
    loop {
        let Ok(permit) = Arc::clone(&supervisor.connections).acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = supervisor.stop.cancelled() => return,
        };
        match accepted {
            Ok((stream, address)) => {
                let (supervisor, source) = (supervisor.clone(), canonical(address.ip()));
                tracker.spawn(async move {
                    let _permit = permit;
                    if let Err(error) = supervisor.handle_connection(stream, source).await {
                        tracing::debug!(%source, %error, "a connection to the supervisor failed");
                    }
                });
            }
            // Out of file descriptors, for example: others may be freed soon.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

impl SupervisorService {
    async fn handle_connection(
        self,
        stream: TcpStream,
        source: std::net::IpAddr,
    ) -> Result<(), String> {
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let stream = timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream))
            .await
            .map_err(|_| "the TLS handshake timed out".to_owned())?
            .map_err(|error| error.to_string())?;
        let certificates = stream.get_ref().1.peer_certificates();
        let certificate = certificates
            .and_then(|chain| chain.first())
            .and_then(|leaf| CertificateInfo::from_der(leaf).ok());
        let long_requests = LongRequests::default();
        let certificate = certificate.map(Arc::new);
        let origin = RequestOrigin { source, certificate, long_requests: long_requests.clone() };
        let service = self.router.map_request(move |mut request: http::Request<_>| {
            request.extensions_mut().insert(origin.clone());
            request
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
        builder.http2().timer(TokioTimer::new()).max_concurrent_streams(64);
        let connection =
            builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
        tokio::pin!(connection);
        let mut stopping = false;
        let deadline = tokio::time::sleep(CONNECTION_TIMEOUT);
        tokio::pin!(deadline);
        loop {
            tokio::select! {
                result = connection.as_mut() => return result.map_err(|error| error.to_string()),
                () = self.stop.cancelled(), if !stopping => {
                    stopping = true;
                    connection.as_mut().graceful_shutdown();
                }
                () = deadline.as_mut() => {
                    if !long_requests.any_in_flight() {
                        return Err("the connection exceeded its maximum lifetime".to_owned());
                    }
                    deadline.as_mut().reset(tokio::time::Instant::now() + CONNECTION_TIMEOUT);
                }
            }
        }
    }
}
