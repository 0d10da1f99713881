//! The listeners: TCP, TLS and HTTP, with gRPC and plain HTTP on one port.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use prometheus::IntCounter;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::io::{InspectReader, InspectWriter};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tower::Service;

use super::auth::AuthService;
use super::authority::AuthorityRepair;
use super::caller::CertificateName;
use super::cluster::ClusterService;
use super::deadline;
use super::election::ElectionService;
use super::gateway::{self, Gateway, HttpAccess};
use super::health::HealthService;
use super::http::{monitoring_router, router};
use super::kv::KvService;
use super::lease::LeaseService;
use super::limits::Limits;
use super::lock::LockService;
use super::maintenance::MaintenanceService;
use super::member::Member;
use super::metrics::Metrics;
use super::pb::grpc::health::v1::health_server::HealthServer;
use super::pb::{etcdserverpb as pb, v3electionpb, v3lockpb};
use super::ping_limited_stream::PingLimitedStream;
use super::watch::{self, WatchService};
use super::write_batching::batch_writes;

/// The timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of concurrent handshakes. Other clients wait in the kernel's queue, so that a
/// flood of half-open connections cannot exhaust memory.
const HANDSHAKES_MAX: usize = 256;

/// Receive window per stream, in bytes: most requests arrive without waiting for an update.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// Receive window per connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// The time that active calls have to finish at shutdown.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// The part of the API that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiScope {
    /// The whole API.
    Everything,
    /// Only metrics, health and version, for monitoring. No keys are exposed.
    Observation,
}

/// A client listener and its configuration.
#[derive(Debug)]
pub struct ClientListener {
    /// The listening socket.
    pub listener: TcpListener,
    /// The TLS configuration, or `None` for plain TCP. If set, every connection must use TLS. Its
    /// ALPN protocols must be `h2` and `http/1.1`, and it determines which client certificates are
    /// required.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// The part of the API to serve.
    pub offer: ApiScope,
}

impl ClientListener {
    /// Configures each of `listeners` to serve the whole API.
    pub fn with_full_api(
        listeners: Vec<TcpListener>,
        tls: Option<&Arc<rustls::ServerConfig>>,
    ) -> Vec<Self> {
        let to_client_listener =
            |listener| Self { listener, tls: tls.cloned(), offer: ApiScope::Everything };
        listeners.into_iter().map(to_client_listener).collect()
    }
}

/// Serves the API until `shutdown`. Then ends streams with etcd's "server stopped" error, gives
/// active calls a short grace period, and returns.
pub fn serve(
    listeners: Vec<ClientListener>,
    member: Member,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    // Without the box, every crate that awaits this would compile all of HTTP again.
    Box::pin(serve_all(listeners, member, shutdown))
}

async fn serve_all(listeners: Vec<ClientListener>, member: Member, shutdown: CancellationToken) {
    let tracker = TaskTracker::new();
    let api = Api::new(member.clone());
    for ClientListener { listener, tls, offer } in listeners {
        let acceptor = ClientAcceptor {
            api: match offer {
                ApiScope::Everything => api.clone(),
                ApiScope::Observation => api.monitoring_only(member.clone()),
            },
            tls: tls.map(TlsAcceptor::from),
            by_certificate: member.login.by_certificate,
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            shutdown: shutdown.clone(),
            tracker: tracker.clone(),
        };
        tracker.spawn(acceptor.accept(listener));
    }
    tracker.spawn(member.clone().watch_leader());
    tracker.spawn(member.clone().watch_space());
    tracker.spawn(member.clone().expire_tokens());
    shutdown.cancelled().await;
    member.stop.cancel();
    tracker.close();
    tracker.wait().await;
}

/// The accept loop of one listener, and the state its connections share.
#[derive(Clone)]
struct ClientAcceptor {
    api: Api,
    tls: Option<TlsAcceptor>,
    /// Whether client certificates identify users.
    by_certificate: bool,
    handshakes: Arc<Semaphore>,
    shutdown: CancellationToken,
    tracker: TaskTracker,
}

impl ClientAcceptor {
    async fn accept(self, listener: TcpListener) {
        loop {
            let Ok(permit) = self.handshakes.clone().acquire_owned().await else { return };
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.shutdown.cancelled() => return,
            };
            match accepted {
                Ok((stream, _)) => {
                    let acceptor = self.clone();
                    self.tracker.spawn(async move {
                        match acceptor.handshake(stream).await {
                            Ok(connection) => {
                                drop(permit);
                                connection.await;
                            }
                            Err(error) => tracing::debug!(%error, "a client's handshake failed"),
                        }
                    });
                }
                Err(error) => {
                    // Most likely out of file descriptors, so an immediate retry would fail too.
                    tracing::warn!(%error, "cannot accept a client connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    /// Performs the TLS handshake, if any, and returns a future that serves the connection.
    async fn handshake(&self, stream: TcpStream) -> io::Result<BoxFuture<'static, ()>> {
        stream.set_nodelay(true)?;
        let (mut api, shutdown) = (self.api.clone(), self.shutdown.clone());
        let Some(tls) = &self.tls else {
            let (reader, writer) = stream.into_split();
            let stream = tokio::io::join(AuthorityRepair::new(reader), writer);
            return Ok(Box::pin(serve_connection(metered(stream, &api.metrics), api, shutdown)));
        };
        let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
        let name = self.by_certificate.then(|| name(stream.get_ref().1)).flatten();
        api.peer = ClientInfo { tls: true, name };
        Ok(Box::pin(serve_connection(metered(stream, &api.metrics), api, shutdown)))
    }
}

/// A client's connection, with or without TLS. It is boxed, so that HTTP is compiled only once.
trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> ClientStream for S {}

/// Wraps a stream to count the plaintext bytes sent and received.
fn metered(stream: impl ClientStream, metrics: &Metrics) -> Box<dyn ClientStream> {
    let count = |counter: &IntCounter| {
        let counter = counter.clone();
        move |bytes: &[u8]| counter.inc_by(bytes.len() as u64)
    };
    let stream = InspectWriter::new(stream, count(&metrics.client_sent));
    Box::new(InspectReader::new(stream, count(&metrics.client_received)))
}

/// Serves one connection until it ends or the shutdown grace period expires.
async fn serve_connection(stream: Box<dyn ClientStream>, api: Api, shutdown: CancellationToken) {
    let limits = api.limits;
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(limits.keepalive_interval)
        .keep_alive_timeout(limits.keepalive_timeout);
    let (stream, batcher) = batch_writes(stream);
    let stream = TokioIo::new(PingLimitedStream::new(stream, limits.ping_interval));
    let mut connection =
        std::pin::pin!(builder.serve_connection_with_upgrades(stream, api).into_owned());
    let serving = async {
        tokio::select! {
            result = connection.as_mut() => result,
            () = shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                timeout(STOP_GRACE, connection).await.unwrap_or(Ok(()))
            }
        }
    };
    if let Err(error) = batcher.drive(serving).await.unwrap_or_else(|error| Err(error.into())) {
        tracing::debug!(error, "a client connection failed");
    }
}

/// The client at the other end of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientInfo {
    /// Whether the connection uses TLS.
    tls: bool,
    /// The common name in the client certificate, if there is one and certificates identify users.
    name: Option<CertificateName>,
}

/// Returns the common name in the verified client certificate, or an empty name if it has none.
fn name(connection: &rustls::ServerConnection) -> Option<CertificateName> {
    let presented = connection.peer_certificates()?.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(presented).ok()?;
    let mut names = certificate.subject().iter_common_name();
    let name = names.next().and_then(|name| name.as_str().ok()).unwrap_or_default();
    Some(CertificateName(name.into()))
}

/// Dispatches requests to the services.
///
/// It matches on the path instead of using a router, because the names are fixed and this is the
/// hot path.
#[derive(Clone)]
struct Api {
    kv: pb::kv_server::KvServer<KvService>,
    lease: pb::lease_server::LeaseServer<LeaseService>,
    cluster: pb::cluster_server::ClusterServer<ClusterService>,
    auth: pb::auth_server::AuthServer<AuthService>,
    lock: v3lockpb::lock_server::LockServer<LockService>,
    election: v3electionpb::election_server::ElectionServer<ElectionService>,
    maintenance: pb::maintenance_server::MaintenanceServer<MaintenanceService>,
    watch: WatchService,
    health: HealthServer<HealthService>,
    gateway: Gateway,
    access: Arc<HttpAccess>,
    metrics: Arc<Metrics>,
    http: axum::Router,
    scope: ApiScope,
    peer: ClientInfo,
    limits: Limits,
}

/// Configures a service with the message size limit and gzip support.
macro_rules! offered {
    ($service:expr, $limits:expr) => {
        $service
            .max_decoding_message_size($limits.message_bytes())
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip)
    };
}

impl Api {
    fn new(member: Member) -> Self {
        let m = || member.clone();
        let limits = member.settings.limits;
        let lock = LockService::new(&member);
        let election = ElectionService::new(&member);
        Self {
            kv: offered!(pb::kv_server::KvServer::new(KvService(m())), limits),
            lease: offered!(pb::lease_server::LeaseServer::new(LeaseService(m())), limits),
            cluster: offered!(pb::cluster_server::ClusterServer::new(ClusterService(m())), limits),
            maintenance: offered!(
                pb::maintenance_server::MaintenanceServer::new(MaintenanceService(m())),
                limits
            ),
            auth: offered!(pb::auth_server::AuthServer::new(AuthService(m())), limits),
            lock: offered!(v3lockpb::lock_server::LockServer::new(lock), limits),
            election: offered!(
                v3electionpb::election_server::ElectionServer::new(election),
                limits
            ),
            watch: WatchService(m()),
            health: offered!(HealthServer::new(HealthService(m())), limits),
            gateway: Gateway::new(&member),
            access: member.access.clone(),
            metrics: member.metrics.clone(),
            peer: ClientInfo::default(),
            limits,
            http: router(member),
            scope: ApiScope::Everything,
        }
    }

    /// Returns a copy that serves only the monitoring routes.
    fn monitoring_only(&self, member: Member) -> Self {
        Self { http: monitoring_router(member), scope: ApiScope::Observation, ..self.clone() }
    }

    /// Handles plain HTTP requests and calls to unknown gRPC services.
    fn serve_fallback(&self, request: Request<Incoming>) -> ApiResponseFuture {
        let grpc = request.headers().get(http::header::CONTENT_TYPE);
        if grpc.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            let service = request.uri().path().split('/').nth(1).unwrap_or_default();
            let status = Status::unimplemented(format!("unknown service {service}"));
            return Box::pin(async { Ok(status.into_http()) });
        }
        if let Some(host) = self.disallowed_host(&request) {
            let mut response = Response::new(Body::new(gateway::unknown_host_body(host)));
            *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
            return Box::pin(async { Ok(response) });
        }
        let origin = request.headers().get(http::header::ORIGIN).cloned();
        let access = self.access.clone();
        let answer: ApiResponseFuture = if request.method() == Method::OPTIONS {
            Box::pin(async { Ok(Response::new(Body::default())) })
        } else if self.scope == ApiScope::Everything
            && gateway::procedure(request.uri().path()).is_some()
        {
            let gateway = self.gateway.clone();
            Box::pin(async { Ok(gateway.serve(request).await) })
        } else {
            let answer = self.http.clone().call(request);
            Box::pin(async { answer.await.map(|response| response.map(Body::new)) })
        };
        Box::pin(async move {
            let mut response = answer.await?;
            access.allow_origin(origin.as_ref(), response.headers_mut());
            Ok(response)
        })
    }

    /// Returns the requested host if it is not allowed. The check is skipped with TLS, where the
    /// client has verified the member's certificate.
    fn disallowed_host<'a>(&self, request: &'a Request<Incoming>) -> Option<&'a str> {
        if self.peer.tls {
            return None;
        }
        let host_header =
            request.headers().get(http::header::HOST).and_then(|host| host.to_str().ok());
        let host = gateway::host_name(host_header.or(request.uri().host()).unwrap_or_default());
        (!self.access.allows_host(host)).then_some(host)
    }
}

type ApiResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

impl hyper::service::Service<Request<Incoming>> for Api {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ApiResponseFuture;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        if self.scope == ApiScope::Observation {
            return self.serve_fallback(request);
        }
        let version = request.headers().get("client-api-version");
        let version = version.and_then(|version| version.to_str().ok());
        let started_call = self.metrics.call_started(request.uri().path(), version);
        let response = self.serve_with_deadline(request);
        match started_call {
            None => response,
            Some(timer) => Box::pin(async move {
                let response = response.await;
                drop(timer);
                response
            }),
        }
    }
}

impl Api {
    /// Serves one call and enforces its deadline, if any.
    fn serve_with_deadline(&self, mut request: Request<Incoming>) -> ApiResponseFuture {
        if let Some(name) = &self.peer.name {
            request.extensions_mut().insert(name.clone());
        }
        // Like etcd's gRPC library, compress a response only if the request was compressed.
        let encoding = request.headers().get("grpc-encoding");
        if encoding.is_none_or(|encoding| encoding != "gzip") {
            request.headers_mut().remove("grpc-accept-encoding");
        }
        let Some(time_limit) = deadline::from_headers(request.headers()) else {
            return self.serve(request);
        };
        let json = gateway::procedure(request.uri().path()).is_some();
        let response = self.serve(request);
        Box::pin(async move {
            timeout(time_limit, response).await.unwrap_or_else(|_| {
                let status = deadline::exceeded_status();
                Ok(if json { gateway::error_response(&status) } else { status.into_http() })
            })
        })
    }

    /// Dispatches one call to its service.
    fn serve(&self, request: Request<Incoming>) -> ApiResponseFuture {
        let path = request.uri().path();
        let service = path.strip_prefix('/').and_then(|path| path.split_once('/'));
        match service.map(|(service, _)| service) {
            Some("etcdserverpb.KV") => self.kv.clone().call(request),
            Some("etcdserverpb.Watch") if path == watch::PATH => {
                let (service, bytes_max) = (self.watch.clone(), self.limits.message_bytes());
                Box::pin(async move { Ok(service.serve(request, bytes_max).await) })
            }
            Some("etcdserverpb.Lease") => self.lease.clone().call(request),
            Some("etcdserverpb.Cluster") => self.cluster.clone().call(request),
            Some("etcdserverpb.Auth") => self.auth.clone().call(request),
            Some("v3lockpb.Lock") => self.lock.clone().call(request),
            Some("v3electionpb.Election") => self.election.clone().call(request),
            Some("etcdserverpb.Maintenance") => self.maintenance.clone().call(request),
            Some("grpc.health.v1.Health") => self.health.clone().call(request),
            _ => self.serve_fallback(request),
        }
    }
}
