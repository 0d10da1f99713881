//! An API client for the command line, the load generator and tests. It uses one channel to the
//! first reachable member and fails over when that member is lost.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use k3sup_rs_core::address::authority;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;

use super::pb::etcdserverpb as pb;
use super::session::Session;
pub use super::session::User;

/// The connection timeout for one member, after which the next is tried.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(2);

/// The idle time after which a member with outstanding requests is pinged.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The time to wait for a ping response before the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for hashing all keys on a member.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// The files of a client certificate, all PEM.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificates of the CA that signed the members' certificates.
    pub ca: PathBuf,
    /// The client certificate and any intermediate certificates.
    pub cert: PathBuf,
    /// The client's private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Returns the paths in a client bundle, which `k3sup-rs up` writes on the control node:
    /// `ca.crt`, `client.crt` and `client.key` in `dir`.
    pub fn in_bundle(dir: &Path) -> Self {
        let file = |name: &str| dir.join(name);
        Self { ca: file("ca.crt"), cert: file("client.crt"), key: file("client.key") }
    }
}

/// A failure to create a client.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The list of endpoints is empty.
    #[error("no endpoint is given; give at least one as https://host:2379")]
    NoEndpoint,
    /// An endpoint is malformed.
    #[error("endpoint {0:?} is not http(s)://host:port")]
    BadEndpoint(String),
    /// An `https` endpoint without certificates.
    #[error("endpoint {0:?} requires client certificate files")]
    NoTls(String),
    /// A certificate or key file cannot be used.
    #[error("{path}: {reason}")]
    BadFile {
        /// The file.
        path: PathBuf,
        /// The reason why the file cannot be used.
        reason: String,
    },
}

/// Clients for all services on one channel. Cheap to clone, and without a limit on response size.
#[derive(Clone, Debug)]
pub struct Client {
    /// The KV service.
    pub kv: KvClient<Session>,
    /// The Watch service.
    pub watch: WatchClient<Session>,
    /// The Lease service.
    pub lease: LeaseClient<Session>,
    /// The Cluster service, for members.
    pub cluster: ClusterClient<Session>,
    /// The Maintenance service, for status, alarms and snapshots.
    pub maintenance: MaintenanceClient<Session>,
    /// The Auth service, for users and roles.
    pub auth: AuthClient<Session>,
}

impl Client {
    /// Returns the revision and the hash of all keys at `revision`, or at the latest revision if it
    /// is 0. A linearizable read first ensures that the member has applied all earlier writes.
    /// Returns `None` if there is no response within a minute.
    pub async fn hash_at(&self, revision: i64) -> Option<Result<(i64, u32), tonic::Status>> {
        let call = async {
            let request =
                pb::RangeRequest { key: b"\0".as_slice().into(), ..pb::RangeRequest::default() };
            let header = self.kv.clone().range(request).await?.into_inner().header;
            let newest = header.map_or(0, |header| header.revision);
            let revision = if revision == 0 { newest } else { revision };
            let request = pb::HashKvRequest { revision };
            let response = self.maintenance.clone().hash_kv(request).await?;
            Ok((revision, response.into_inner().hash))
        };
        timeout(HASH_TIMEOUT, call).await.ok()
    }
}

/// Creates a client for the members at `endpoints` (`https://host:port`, `http://host:port`, or
/// `host:port`, which uses TLS if files are given). It connects on the first call and reconnects
/// when the connection is lost.
pub fn connect(endpoints: &[String], tls: Option<&TlsFiles>) -> Result<Client, ClientError> {
    connect_with(endpoints, tls.map(tls_config).transpose()?.map(Arc::new).as_ref(), None)
}

/// Like [`connect`], but with an existing TLS configuration, whose ALPN protocol must be `h2`.
/// Calls are made as `user`.
pub fn connect_with(
    endpoints: &[String],
    config: Option<&Arc<ClientConfig>>,
    user: Option<User>,
) -> Result<Client, ClientError> {
    let targets = endpoints
        .iter()
        .map(|text| DialTarget::parse(text, config))
        .collect::<Result<Vec<_>, _>>()?;
    let first = targets.first().ok_or(ClientError::NoEndpoint)?;
    // The scheme names only the inner protocol; the connector handles TLS.
    let uri = format!("http://{}", authority(&first.host, first.port));
    let endpoint = Endpoint::from_shared(uri)
        .map_err(|_| ClientError::BadEndpoint(endpoints.join(",")))?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let dialer = Arc::new(FailoverDialer { targets, last_connected: AtomicUsize::new(0) });
    let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let dialer = dialer.clone();
        async move { dialer.dial().await.map(TokioIo::new) }
    }));
    let session = Session::new(channel, user);
    let new_session = || session.clone();
    Ok(Client {
        kv: KvClient::new(new_session()).max_decoding_message_size(usize::MAX),
        watch: WatchClient::new(new_session()).max_decoding_message_size(usize::MAX),
        lease: LeaseClient::new(new_session()).max_decoding_message_size(usize::MAX),
        cluster: ClusterClient::new(new_session()).max_decoding_message_size(usize::MAX),
        maintenance: MaintenanceClient::new(new_session()).max_decoding_message_size(usize::MAX),
        auth: AuthClient::new(new_session()).max_decoding_message_size(usize::MAX),
    })
}

/// Builds a TLS 1.2 or 1.3 configuration with the client certificate that trusts only the given CA.
fn tls_config(files: &TlsFiles) -> Result<ClientConfig, ClientError> {
    let file_error =
        |path: &Path, reason: String| ClientError::BadFile { path: path.into(), reason };
    let certificates = |path: &Path| -> Result<Vec<CertificateDer<'static>>, ClientError> {
        CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| file_error(path, error.to_string()))
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&files.ca)? {
        roots.add(certificate).map_err(|error| file_error(&files.ca, error.to_string()))?;
    }
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|error| file_error(&files.key, error.to_string()))?;
    let provider = k3sup_rs_core::pki::tls::provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| file_error(&files.ca, error.to_string()))?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&files.cert)?, key)
        .map_err(|error| file_error(&files.cert, error.to_string()))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// The address and TLS settings of one member.
struct DialTarget {
    host: String,
    port: u16,
    tls: Option<(TlsConnector, ServerName<'static>)>,
}

impl DialTarget {
    fn parse(text: &str, tls: Option<&Arc<ClientConfig>>) -> Result<Self, ClientError> {
        let endpoint_error = || ClientError::BadEndpoint(text.to_owned());
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme, rest),
            None if tls.is_some() => ("https", text),
            None => ("http", text),
        };
        let (host, port) =
            rest.trim_end_matches('/').rsplit_once(':').ok_or_else(endpoint_error)?;
        let port = port.parse().map_err(|_| endpoint_error())?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let tls = match scheme {
            "http" => None,
            "https" => {
                let config = tls.ok_or_else(|| ClientError::NoTls(text.to_owned()))?;
                let name = ServerName::try_from(host.clone()).map_err(|_| endpoint_error())?;
                Some((TlsConnector::from(config.clone()), name))
            }
            _ => return Err(endpoint_error()),
        };
        Ok(Self { host, port, tls })
    }

    async fn dial(&self) -> io::Result<Box<dyn Transport>> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            None => Box::new(stream),
            Some((connector, name)) => Box::new(connector.connect(name.clone(), stream).await?),
        })
    }
}

/// A connection, with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Transport for T {}

/// Tries the members in turn.
struct FailoverDialer {
    targets: Vec<DialTarget>,
    /// The index of the most recently connected target.
    last_connected: AtomicUsize,
}

impl FailoverDialer {
    /// Connects to the most recently used member, or else to the next reachable one.
    async fn dial(&self) -> io::Result<Box<dyn Transport>> {
        let start = self.last_connected.load(Ordering::Relaxed);
        let mut failure = io::Error::from(io::ErrorKind::NotFound);
        for (index, target) in self.targets.iter().enumerate().cycle().skip(start) {
            match timeout(ENDPOINT_TIMEOUT, target.dial()).await.unwrap_or_else(|e| Err(e.into())) {
                Ok(stream) => {
                    self.last_connected.store(index, Ordering::Relaxed);
                    return Ok(stream);
                }
                Err(error) => {
                    let reason = format!("{}: {error}", authority(&target.host, target.port));
                    failure = io::Error::new(error.kind(), reason);
                }
            }
            if (index + 1) % self.targets.len() == start % self.targets.len() {
                break;
            }
        }
        Err(failure)
    }
}
