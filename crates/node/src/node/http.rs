//! A small HTTP client for the supervisor and for health checks, bounded in time and size.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use k3sup_rs_core::secret::Secret;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use zeroize::Zeroizing;

/// The maximum size of a response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of requests on a kept connection. Only a new connection shows that the server still
/// accepts clients, and that its certificate is valid.
const REQUESTS_MAX: u32 = 10;

/// The failure of an HTTP request.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The connection failed.
    #[error("cannot connect: {0}")]
    Connect(std::io::Error),
    /// TLS failed, most often because the certificate is from another CA or lacks the name.
    #[error("TLS: {0}")]
    Tls(std::io::Error),
    /// The authority is not a host name or address.
    #[error("not a host name: {0}")]
    Name(String),
    /// The request timed out.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The response is not valid HTTP, or was truncated.
    #[error("invalid response: {0}")]
    Broken(String),
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct SupervisorResponse {
    /// HTTP status.
    pub status: u16,
    /// Body.
    pub body: Bytes,
}

impl SupervisorResponse {
    /// Returns the body as text, without surrounding whitespace.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Parses the body as JSON.
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body).map_err(|error| HttpError::Broken(error.to_string()))
    }
}

/// The connection settings for requests.
#[derive(Clone)]
pub struct Connector {
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
}

impl Connector {
    /// Creates a TLS connector. `timeout` applies to a whole request.
    pub fn tls(config: Arc<ClientConfig>, timeout: Duration) -> Self {
        Self { tls: Some(config), timeout }
    }

    /// Creates a connector without TLS, for loopback only.
    pub fn plain(timeout: Duration) -> Self {
        Self { tls: None, timeout }
    }

    /// Sends one request to `authority` (`host:port`). `authorization` is sent only after the
    /// server's certificate has been accepted.
    pub async fn ask(
        &self,
        authority: &str,
        method: &str,
        path: &str,
        authorization: Option<&HeaderValue>,
        body: &[u8],
    ) -> Result<SupervisorResponse, HttpError> {
        let mut request = request(authority, method, path, authorization, body)?;
        request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        let round_trip = async { self.connect(authority).await?.send(request).await };
        timeout(self.timeout, round_trip).await.map_err(|_| HttpError::Timeout(self.timeout))?
    }

    /// Sends a GET request on the `kept` connection if that still works, and otherwise on a new one.
    /// Only a connection that has responded is kept for the next call.
    pub(crate) async fn get_reusing(
        &self,
        kept: &mut Option<Connection>,
        authority: &str,
        path: &str,
    ) -> Result<SupervisorResponse, HttpError> {
        let request = request(authority, "GET", path, None, b"")?;
        let round_trip = async {
            if let Some(mut connection) = kept.take().filter(|it| it.requests < REQUESTS_MAX)
                && let Ok(response) = connection.send(request.clone()).await
            {
                *kept = Some(connection);
                return Ok(response);
            }
            let mut connection = self.connect(authority).await?;
            let response = connection.send(request).await?;
            *kept = Some(connection);
            Ok(response)
        };
        timeout(self.timeout, round_trip).await.map_err(|_| HttpError::Timeout(self.timeout))?
    }

    async fn connect(&self, authority: &str) -> Result<Connection, HttpError> {
        let stream = TcpStream::connect(authority).await.map_err(HttpError::Connect)?;
        // Otherwise the request waits 40 ms for the acknowledgement of the last handshake message.
        stream.set_nodelay(true).map_err(HttpError::Connect)?;
        let Some(config) = &self.tls else { return Connection::open(stream).await };
        let handshake =
            TlsConnector::from(Arc::clone(config)).connect(server_name(authority)?, stream);
        Connection::open(handshake.await.map_err(HttpError::Tls)?).await
    }
}

/// Builds an `Authorization: Basic …` value, marked as sensitive.
pub fn basic(user: &str, password: &Secret) -> HeaderValue {
    let credentials = Zeroizing::new(format!("{user}:{}", password.expose()));
    sensitive(&format!("Basic {}", STANDARD.encode(credentials.as_bytes())))
}

/// Builds an `Authorization: Bearer …` value, marked as sensitive.
pub fn bearer(token: &Secret) -> HeaderValue {
    sensitive(&format!("Bearer {}", token.expose()))
}

/// Builds a sensitive header value. Invalid text yields an empty value, which no server accepts.
fn sensitive(text: &str) -> HeaderValue {
    let mut value = HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""));
    value.set_sensitive(true);
    value
}

fn request(
    authority: &str,
    method: &str,
    path: &str,
    authorization: Option<&HeaderValue>,
    body: &[u8],
) -> Result<Request<Full<Bytes>>, HttpError> {
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, authority)
        .header(header::CONTENT_TYPE, "application/json");
    if let Some(value) = authorization {
        request = request.header(header::AUTHORIZATION, value);
    }
    let body = Full::new(Bytes::copy_from_slice(body));
    request.body(body).map_err(|error| HttpError::Broken(error.to_string()))
}

/// An HTTP connection, which closes when it is dropped.
pub(crate) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// The number of requests that were sent.
    requests: u32,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl Connection {
    async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, HttpError> {
        let (sender, driver) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|it| broken(&it))?;
        Ok(Self { sender, requests: 0, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }

    async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<SupervisorResponse, HttpError> {
        self.requests += 1;
        let response = self.sender.send_request(request).await.map_err(|it| broken(&it))?;
        let status = response.status().as_u16();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| HttpError::Broken(error.to_string()))?;
        Ok(SupervisorResponse { status, body: body.to_bytes() })
    }
}

fn broken(error: &hyper::Error) -> HttpError {
    HttpError::Broken(k3sup_rs_core::error::chain(error))
}

/// Returns the host of `host:port` as a TLS server name.
fn server_name(authority: &str) -> Result<ServerName<'static>, HttpError> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).map_err(|_| HttpError::Name(host.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn a_connection_is_reused_until_the_server_closes_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            for name in ["a", "b"] {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                for _ in 0..2 {
                    while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{name}");
                    lines.get_mut().write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        let (connector, mut kept) = (Connector::plain(Duration::from_secs(60)), None);
        for name in ["a", "a", "b", "b"] {
            assert_eq!(
                connector.get_reusing(&mut kept, &authority, "/").await.unwrap().text(),
                name
            );
        }
    }

    #[tokio::test]
    async fn a_server_that_accepts_no_connections_fails_despite_a_kept_one() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            drop(listener);
            while let Ok(Some(line)) = lines.next_line().await {
                if line.is_empty() {
                    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
                    lines.get_mut().write_all(response).await.unwrap();
                }
            }
        });
        let (connector, mut kept) = (Connector::plain(Duration::from_secs(60)), None);
        for _ in 0..REQUESTS_MAX {
            connector.get_reusing(&mut kept, &authority, "/").await.unwrap();
        }
        let result = connector.get_reusing(&mut kept, &authority, "/").await;
        assert_matches!(result, Err(HttpError::Connect(_)));
    }
}
