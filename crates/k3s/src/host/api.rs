//! Requests to the Kubernetes API with the credentials of the host's K3s node.
//!
//! Requests use HTTPS directly, because starting `k3s kubectl` takes up to a second each time.
//! kubectl is the fallback for a kubeconfig or certificate that only it can parse. Errors use
//! kubectl's wording in both cases.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_cluster::layout::K3sNode;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::{KeyPairPem, tls};
use k3sup_rs_core::secret::Secret;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method};
use serde_json::Value as Json;

/// The timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The prefix of the error message for a request that the API server rejected.
pub(super) const SERVER_ERROR: &str = "Error from server";

/// Returns the object or list at `path`.
pub(super) async fn get(node: &K3sNode, path: &str) -> Result<Json, String> {
    request(node, Method::GET, path, None).await
}

/// Creates `object` in the collection at `path`, and returns it as it was stored.
pub(super) async fn create(node: &K3sNode, path: &str, object: &Json) -> Result<Json, String> {
    request(node, Method::POST, path, Some(object)).await
}

/// Deletes the object or collection at `path`. A missing object is not an error.
pub(super) async fn delete(node: &K3sNode, path: &str) -> Result<(), String> {
    match request(node, Method::DELETE, path, None).await {
        Err(error) if !has_reason(&error, "NotFound") => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether `error` is the API server's failure with this reason, for example `NotFound`.
pub(super) fn has_reason(error: &str, reason: &str) -> bool {
    error.starts_with(&format!("{SERVER_ERROR} ({reason})"))
}

async fn request(
    node: &K3sNode,
    method: Method,
    path: &str,
    body: Option<&Json>,
) -> Result<Json, String> {
    // A node without its binary counts as not installed, even if it is still running. The kubectl
    // fallback reports that.
    let endpoint = ApiServerClient::from_kubeconfig(&node.kubeconfig)
        .filter(|_| Path::new(&node.binary).exists());
    let direct_response = match endpoint {
        Some(endpoint) => endpoint.send(method.clone(), path, body).await?,
        None => None,
    };
    let text = match direct_response {
        Some(text) => text,
        None => request_with_kubectl(node, &method, path, body).await?,
    };
    serde_json::from_str(&text).map_err(|error| format!("invalid response to {path}: {error}"))
}

async fn request_with_kubectl(
    node: &K3sNode,
    method: &Method,
    path: &str,
    body: Option<&Json>,
) -> Result<String, String> {
    let args: &[&str] = match *method {
        Method::POST => &["create", "--raw", path, "--filename=-"],
        Method::DELETE => &["delete", "--raw", path],
        _ => &["get", "--raw", path],
    };
    super::kubectl_with_input(node, args, body.map(|body| body.to_string().into())).await
}

/// The API server that a kubeconfig names, and a client with its credentials.
struct ApiServerClient {
    client: Client,
    url: String,
}

impl ApiServerClient {
    /// Reads a kubeconfig as K3s writes it: one cluster, and one user with a client certificate.
    /// The administrator's kubeconfig has the PEM data inline, while the kubelet's refers to files.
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
        let client = k3sup_rs_http::direct_builder(Arc::unwrap_or_clone(tls)).timeout(TIMEOUT);
        let url = cluster.get("server")?.as_str()?.trim_end_matches('/').to_owned();
        Some(Self { client: client.build().ok()?, url })
    }

    /// Returns the response body, or `None` if the request was not sent and should be retried with
    /// kubectl.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<Option<String>, String> {
        let mut request = self.client.request(method, format!("{}{path}", self.url));
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
        }
        let response = match request.send().await {
            Ok(response) => response,
            Err(error) if error.is_timeout() => {
                return Err("the request to the API server timed out".to_owned());
            }
            Err(error) if k3sup_rs_http::is_refused(&error) => {
                return Err(format!("the connection to the server {} was refused", self.url));
            }
            Err(error) if error.is_connect() => return Ok(None),
            Err(error) => return Err(chain(&error)),
        };
        let status = response.status();
        let body = response.bytes().await.map_err(|error| chain(&error))?;
        let text = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() {
            return Ok(Some(text));
        }
        let failure: Json = serde_json::from_str(&text).unwrap_or_default();
        let field = |key: &str| failure.get(key).and_then(Json::as_str);
        let reason = field("reason").unwrap_or(status.as_str());
        Err(format!("{SERVER_ERROR} ({reason}): {}", field("message").unwrap_or(text.trim())))
    }
}
