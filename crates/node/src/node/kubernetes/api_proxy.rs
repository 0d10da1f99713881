//! Forwards Kubernetes requests from the supervisor's port to an API server.
//!
//! The supervisor terminates TLS, so it passes the user of a client certificate on in headers, as an
//! authenticating proxy. Bearer tokens pass through. While this server's own API server is not
//! ready, requests go to another server's.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper_util::rt::TokioIo;
use k3sup_rs_core::pki::{KeyPairPem, tls};
use serde_json::json;
use tokio::sync::watch;

/// The time that a request waits for an API server to become ready.
const UPSTREAM_WAIT: Duration = Duration::from_secs(5);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The headers that concern one connection only. `Connection` and `Upgrade` are passed on for
/// `kubectl exec` and `port-forward`.
const CONNECTION_HEADERS: [&str; 5] =
    ["host", "keep-alive", "proxy-connection", "te", "transfer-encoding"];

/// The user and groups of a verified client certificate.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    pub(crate) user: String,
    pub(crate) groups: Vec<String>,
    pub(crate) not_after_unix_s: u64,
}

/// The HTTP clients of the API servers.
#[derive(Clone)]
pub(super) struct Upstream {
    /// Presents the front proxy's certificate, and so may name a user.
    trusted: reqwest::Client,
    anonymous: reqwest::Client,
}

impl Upstream {
    pub(super) fn new(server_cas: &str, front_proxy: &KeyPairPem) -> Result<Self, String> {
        let client = |pair| {
            let tls = tls::client(server_cas, pair, &[]).map_err(|error| error.to_string())?;
            let builder = k3sup_rs_http::direct_builder(Arc::unwrap_or_clone(tls));
            builder.connect_timeout(CONNECT_TIMEOUT).build().map_err(|error| error.to_string())
        };
        Ok(Self { trusted: client(Some(front_proxy))?, anonymous: client(None)? })
    }
}

/// The route to a ready API server.
#[derive(Default)]
pub(crate) struct ApiProxy(watch::Sender<Option<(Upstream, String)>>);

impl ApiProxy {
    /// Sends new requests to the API server at an endpoint, or makes them wait for one.
    pub(super) fn route_to(&self, route: Option<(Upstream, String)>) {
        self.0.send_replace(route);
    }

    pub(crate) async fn forward(
        &self,
        mut request: Request,
        identity: Option<&ClientIdentity>,
        source: IpAddr,
    ) -> Response {
        // A connection can outlast its certificate.
        if identity
            .is_some_and(|identity| identity.not_after_unix_s < crate::node::records::unix_now())
        {
            return failure(
                StatusCode::UNAUTHORIZED,
                "Unauthorized",
                "the client certificate has expired",
            );
        }
        let mut routes = self.0.subscribe();
        let route = tokio::time::timeout(UPSTREAM_WAIT, routes.wait_for(Option::is_some)).await;
        let Some((upstream, endpoint)) = route.ok().and_then(|route| route.ok()?.clone()) else {
            return unavailable("no API server is ready");
        };
        let client_upgrade = hyper::upgrade::on(&mut request);
        let (parts, body) = request.into_parts();
        let Some(headers) = upstream_headers(parts.headers, identity, source) else {
            return failure(
                StatusCode::UNAUTHORIZED,
                "Unauthorized",
                "the certificate's subject is not valid",
            );
        };
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        if !path.starts_with('/') {
            return failure(StatusCode::BAD_REQUEST, "BadRequest", "the request has no path");
        }
        let client = if identity.is_some() { upstream.trusted } else { upstream.anonymous };
        let request =
            client.request(parts.method, format!("https://{endpoint}{path}")).headers(headers);
        let response = match request.body(reqwest::Body::wrap(SyncBody::new(body))).send().await {
            Ok(response) => response,
            Err(error) => {
                return unavailable(&format!(
                    "the API server does not respond: {}",
                    k3sup_rs_http::root_cause(&error)
                ));
            }
        };
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let mut response = http::Response::from(response).map(Body::new);
            remove_connection_headers(response.headers_mut());
            return response;
        }
        let headers = response.headers().clone();
        tokio::spawn(async move {
            if let (Ok(client), Ok(mut server)) = futures::join!(client_upgrade, response.upgrade())
            {
                // Errors concern only the two ends, which see them too.
                let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut server).await;
            }
        });
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Returns the headers for the API server. Whatever identity the client claims is dropped.
fn upstream_headers(
    mut headers: HeaderMap,
    identity: Option<&ClientIdentity>,
    source: IpAddr,
) -> Option<HeaderMap> {
    remove_connection_headers(&mut headers);
    let claimed: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with("x-remote-")).cloned().collect();
    for name in claimed {
        headers.remove(name);
    }
    headers.append("x-forwarded-for", HeaderValue::from_str(&source.to_string()).ok()?);
    if let Some(identity) = identity {
        // HTTP drops spaces around a value, which would turn ` admin` into `admin`.
        let value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes()).ok().filter(|_| text == text.trim())
        };
        headers.insert("x-remote-user", value(&identity.user)?);
        for group in &identity.groups {
            headers.append("x-remote-group", value(group)?);
        }
    }
    Some(headers)
}

fn remove_connection_headers(headers: &mut HeaderMap) {
    for name in CONNECTION_HEADERS {
        headers.remove(name);
    }
    headers.remove(header::CONNECTION);
    if headers.contains_key(header::UPGRADE) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
}

/// Kubernetes clients retry a request whose response has `Retry-After`.
fn unavailable(message: &str) -> Response {
    (
        [(header::RETRY_AFTER, "1")],
        failure(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", message),
    )
        .into_response()
}

fn failure(status: StatusCode, reason: &str, message: &str) -> Response {
    let body = json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": status.as_u16(), "reason": reason, "message": message,
    });
    (status, Json(body)).into_response()
}

/// Makes a request body `Sync`, as the HTTP client requires.
struct SyncBody(parking_lot::Mutex<Body>);

impl SyncBody {
    fn new(body: Body) -> Self {
        Self(parking_lot::Mutex::new(body))
    }
}

impl hyper::body::Body for SyncBody {
    type Data = bytes::Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<hyper::body::Frame<Self::Data>, Self::Error>>> {
        std::pin::Pin::new(self.get_mut().0.get_mut()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.0.lock().size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_names_the_user() {
        let claims = [
            ("x-remote-user", "admin"),
            ("x-remote-group", "system:masters"),
            ("x-remote-extra-a", "b"),
            ("connection", "x-remote-user"),
        ];
        let headers: HeaderMap = claims
            .into_iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        let forwarded = |identity: Option<&ClientIdentity>| {
            let headers =
                upstream_headers(headers.clone(), identity, IpAddr::from([192, 0, 2, 1]))?;
            let mut lines: Vec<String> = headers
                .iter()
                .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
                .collect();
            lines.sort();
            Some(lines.join(" "))
        };
        assert_eq!(forwarded(None).unwrap(), "x-forwarded-for=192.0.2.1");
        let identity = |groups: &[&str]| ClientIdentity {
            user: "ann".to_owned(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            not_after_unix_s: 0,
        };
        assert_eq!(
            forwarded(Some(&identity(&["dev", "ops"]))).unwrap(),
            "x-forwarded-for=192.0.2.1 x-remote-group=dev x-remote-group=ops x-remote-user=ann"
        );
        assert_eq!(forwarded(Some(&identity(&["system:masters "]))), None);
    }
}
