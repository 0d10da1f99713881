//! Sends requests with the credentials in a kubeconfig on this machine.
//!
//! Requests use HTTPS directly, because starting `k3s kubectl` takes up to a second each time. On
//! K3s, kubectl is the fallback for a kubeconfig or certificate that only it can parse.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::{KeyPairPem, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::{ApiBody, ApiError, ApiRequest, ApiVerb, KubernetesApi};
use reqwest::header::{CONTENT_TYPE, HeaderValue, WARNING};
use reqwest::{Method, StatusCode};
use serde_json::Value as Json;
use tokio::io::AsyncWriteExt as _;

use crate::Transport;
use crate::client::Chunks;

/// The timeout for a read.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a write, which may wait for admission webhooks, and for a run of kubectl.
const SLOW_TIMEOUT: Duration = Duration::from_secs(35);

const TIMED_OUT: &str = "the request to the API server timed out";

/// The body and the warnings of a successful response.
type Response = (ApiBody, Vec<String>);

/// The transport of a process on a host.
pub struct LocalTransport {
    api: KubernetesApi,
    direct: Option<DirectConnection>,
}

impl LocalTransport {
    /// Reads the kubeconfig of `api`. Each request reports a problem with it.
    pub fn open(api: &KubernetesApi) -> Self {
        Self { api: api.clone(), direct: DirectConnection::from_kubeconfig(&api.kubeconfig) }
    }

    async fn deliver(&self, request: &ApiRequest) -> Result<Response, ApiError> {
        // A K3s without its binary counts as not installed, even if it is still running.
        let mut files = self.api.k3s.iter().chain([&self.api.kubeconfig]);
        if let Some(missing) = files.find(|file| !Path::new(file).exists()) {
            return Err(ApiError::other(format!("{missing} does not exist")));
        }
        let reason = match &self.direct {
            Some(direct) => match direct.exchange(request).await {
                Ok(response) => return response,
                Err(reason) => reason,
            },
            None => format!("{} has no usable client certificate", self.api.kubeconfig),
        };
        let verb = match request.verb {
            ApiVerb::Get => Some("get"),
            ApiVerb::Create => Some("create"),
            ApiVerb::Update => Some("replace"),
            ApiVerb::Delete => Some("delete"),
            // kubectl cannot send a raw patch.
            ApiVerb::Apply => None,
        };
        let Some((k3s, verb)) = self.api.k3s.as_deref().zip(verb) else {
            return Err(ApiError::other(reason));
        };
        let run = kubectl(k3s, &self.api.kubeconfig, verb, request);
        let output = tokio::time::timeout(SLOW_TIMEOUT, run)
            .await
            .map_err(|_| ApiError::other(TIMED_OUT))?
            .map_err(|error| ApiError::other(format!("cannot run {k3s}: {error}")))?;
        if output.status.success() {
            return Ok((ApiBody(String::from_utf8_lossy_owned(output.stdout)), Vec::new()));
        }
        Err(match String::from_utf8_lossy(&output.stderr).trim().lines().next_back() {
            Some(line) => parse_kubectl_error(line),
            None => ApiError::other(format!("kubectl failed: {}", output.status)),
        })
    }
}

impl Transport for LocalTransport {
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
        Box::pin(async move { Ok(self.deliver(&request).await?.0) })
    }

    fn send_with_warnings(&self, request: ApiRequest) -> BoxFuture<'_, Result<Response, ApiError>> {
        Box::pin(async move { self.deliver(&request).await })
    }

    fn watch<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Option<Chunks>> {
        Box::pin(async move {
            let DirectConnection { client, url } = self.direct.as_ref()?;
            let request = client.get(format!("{url}{path}")).send();
            let response = tokio::time::timeout(READ_TIMEOUT, request).await.ok()?.ok()?;
            let chunks = stream::unfold(response.error_for_status().ok()?, |mut body| async {
                Some((body.chunk().await.ok()??.into(), body))
            });
            Some(chunks.boxed())
        })
    }
}

async fn kubectl(
    k3s: &str,
    kubeconfig: &str,
    verb: &str,
    request: &ApiRequest,
) -> std::io::Result<std::process::Output> {
    let mut command = tokio::process::Command::new(k3s);
    // Without `--cache-dir`, kubectl leaves its discovery cache in the home directory.
    command.args([
        "kubectl",
        "--kubeconfig",
        kubeconfig,
        "--request-timeout=10s",
        "--cache-dir=/dev/null",
    ]);
    command
        .args([verb, "--raw", &request.path])
        .args(request.body.as_ref().map(|_| "--filename=-"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    if let (Some(mut stdin), Some(body)) = (child.stdin.take(), &request.body) {
        // If kubectl exits early, its own message says why.
        let _ = stdin.write_all(body.0.as_bytes()).await;
    }
    child.wait_with_output().await
}

fn parse_kubectl_error(line: &str) -> ApiError {
    match line.strip_prefix("Error from server (").and_then(|rest| rest.split_once("): ")) {
        Some((reason, message)) => {
            ApiError { reason: Some(reason.to_owned()), message: message.to_owned() }
        }
        None => ApiError::other(line),
    }
}

/// The API server that a kubeconfig names, and an HTTP client with its credentials.
pub struct DirectConnection {
    client: reqwest::Client,
    url: String,
}

impl Transport for DirectConnection {
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
        Box::pin(async move { Ok(self.exchange(&request).await.map_err(ApiError::other)??.0) })
    }
}

impl DirectConnection {
    /// Sends the requests to `url` (`https://host:port`) with `client`.
    pub fn new(client: reqwest::Client, url: &str) -> Self {
        Self { client, url: url.trim_end_matches('/').to_owned() }
    }

    /// Reads a kubeconfig with one cluster, and one user with a client certificate. The PEM data may
    /// be inline or in files.
    fn from_kubeconfig(kubeconfig: &str) -> Option<Self> {
        let text = std::fs::read_to_string(kubeconfig).ok()?;
        let config = k3sup_rs_core::yaml::parse(kubeconfig, &text).ok()?.root().to_json();
        let single_entry = |list: &str, key: &str| match config.get(list)?.as_array()?.as_slice() {
            [entry] => entry.get(key),
            _ => None,
        };
        let (cluster, user) =
            (single_entry("clusters", "cluster")?, single_entry("users", "user")?);
        let pem = |section: &Json, key: &str| {
            if let Some(data) = section.get(format!("{key}-data")) {
                return String::from_utf8(STANDARD.decode(data.as_str()?).ok()?).ok();
            }
            let file = Path::new(kubeconfig).parent()?.join(section.get(key)?.as_str()?);
            std::fs::read_to_string(file).ok()
        };
        let pair = KeyPairPem {
            certificate: pem(user, "client-certificate")?,
            key: Secret::new(pem(user, "client-key")?),
        };
        let tls = tls::client(&pem(cluster, "certificate-authority")?, Some(&pair), &[]).ok()?;
        let client = k3sup_rs_http::direct_builder(Arc::unwrap_or_clone(tls))
            .user_agent(k3sup_rs_http::USER_AGENT);
        Some(Self::new(client.build().ok()?, cluster.get("server")?.as_str()?))
    }

    /// Returns the outcome of the request. The outer error is a failed handshake, after which the
    /// request has not been sent.
    async fn exchange(&self, request: &ApiRequest) -> Result<Result<Response, ApiError>, String> {
        let (method, content_type) = match request.verb {
            ApiVerb::Get => (Method::GET, "application/json"),
            ApiVerb::Create => (Method::POST, "application/json"),
            ApiVerb::Update => (Method::PUT, "application/json"),
            ApiVerb::Apply => (Method::PATCH, "application/apply-patch+yaml"),
            ApiVerb::Delete => (Method::DELETE, "application/json"),
        };
        let timeout = if method == Method::GET { READ_TIMEOUT } else { SLOW_TIMEOUT };
        let url = format!("{}{}", self.url, request.path);
        let mut builder = self.client.request(method, url).timeout(timeout);
        if let Some(body) = &request.body {
            builder = builder.header(CONTENT_TYPE, content_type).body(body.0.clone());
        }
        let exchange = async {
            let response = builder.send().await?;
            let warnings: Vec<String> =
                response.headers().get_all(WARNING).iter().map(warning_text).collect();
            Ok::<_, reqwest::Error>((response.status(), warnings, response.bytes().await?))
        };
        let reason = match exchange.await {
            Ok((status, warnings, body)) => {
                let text = String::from_utf8_lossy(&body).into_owned();
                return Ok(if status.is_success() {
                    Ok((ApiBody(text), warnings))
                } else {
                    Err(rejection(status, &text))
                });
            }
            Err(error) if error.is_timeout() => TIMED_OUT.to_owned(),
            Err(error) if k3sup_rs_http::is_refused(&error) => {
                format!("the connection to the server {} was refused", self.url)
            }
            Err(error) if error.is_connect() => return Err(chain(&error)),
            Err(error) => chain(&error),
        };
        Ok(Err(ApiError::other(reason)))
    }
}

/// Returns the text in a header of the form `299 - "text"`.
fn warning_text(header: &HeaderValue) -> String {
    let header = String::from_utf8_lossy(header.as_bytes());
    let quoted = header.splitn(3, ' ').last().unwrap_or_default();
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned())
}

/// Reads a failure, whose body is usually a `Status` object.
fn rejection(status: StatusCode, body: &str) -> ApiError {
    let failure: Json = serde_json::from_str(body).unwrap_or_default();
    let field = |key: &str| failure.get(key).and_then(Json::as_str).filter(|text| !text.is_empty());
    let implied_reason = match status {
        StatusCode::NOT_FOUND => "NotFound",
        StatusCode::TOO_MANY_REQUESTS => "TooManyRequests",
        StatusCode::INTERNAL_SERVER_ERROR => "InternalError",
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE => "ServiceUnavailable",
        _ => status.as_str(),
    };
    ApiError {
        reason: Some(field("reason").unwrap_or(implied_reason).to_owned()),
        message: field("message").unwrap_or(body.trim()).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_transports_report_the_servers_reason() {
        let status =
            r#"{"kind": "Status", "reason": "NotFound", "message": "pods \"a\" not found"}"#;
        let direct = rejection(StatusCode::NOT_FOUND, status);
        assert_eq!(parse_kubectl_error(&direct.to_string()), direct);
        assert!(rejection(StatusCode::NOT_FOUND, "404 page not found").is("NotFound"));
        assert_eq!(parse_kubectl_error("Unable to connect to the server").reason, None);
    }
}
