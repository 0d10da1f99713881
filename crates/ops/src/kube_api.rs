//! A minimal client of the Kubernetes API.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, header};
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::{KeyPairPem, PkiError, tls};
use k3sup_rs_core::secret::Secret;
use serde_json::Value as Json;

/// The timeout of one attempt, after which the next server is tried. K3s gives its etcd the same
/// time to elect a leader.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a kubeconfig yields no client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubeconfigError {
    #[error("the kubeconfig has no {0}")]
    MissingField(&'static str),
    #[error("the kubeconfig's `{list}` has no `{name}`")]
    MissingEntry { list: &'static str, name: String },
    /// A field, or the file or URL that it names, cannot be used.
    #[error("{subject}: {source}")]
    Invalid { subject: String, source: Box<dyn Error + Send + Sync> },
    #[error(transparent)]
    Credentials(#[from] PkiError),
    #[error("{}", chain(.0))]
    Client(reqwest::Error),
}

impl KubeconfigError {
    pub(crate) fn invalid(subject: &str, source: impl Error + Send + Sync + 'static) -> Self {
        Self::Invalid { subject: subject.to_owned(), source: Box::new(source) }
    }
}

/// A failed request to the API.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{}", chain(.0))]
    Transport(#[from] reqwest::Error),
    #[error("the API server responded with status {status}: {message}")]
    Status { status: u16, message: String },
}

impl RequestError {
    /// Returns the error for a response with an unwanted `status`.
    pub(crate) fn status(status: u16, body: &Json) -> Self {
        let message = body.get("message").and_then(Json::as_str).unwrap_or("no reason given");
        Self::Status { status, message: message.to_owned() }
    }
}

/// A client of one API server or load balancer.
pub(crate) struct Api {
    http: reqwest::Client,
    pub(crate) url: String,
}

/// Builds an HTTP client with the credentials of a kubeconfig. Uses the first cluster and user;
/// generated kubeconfigs have only one of each.
pub(crate) fn client(kubeconfig: &Json) -> Result<reqwest::Client, KubeconfigError> {
    client_builder(kubeconfig)?.build().map_err(KubeconfigError::Client)
}

fn client_builder(kubeconfig: &Json) -> Result<reqwest::ClientBuilder, KubeconfigError> {
    let data = |path: &'static str| {
        let text = kubeconfig.pointer(path).and_then(Json::as_str);
        let text = text.ok_or(KubeconfigError::MissingField(path))?;
        let bytes = STANDARD.decode(text).map_err(|error| KubeconfigError::invalid(path, error))?;
        String::from_utf8(bytes).map_err(|error| KubeconfigError::invalid(path, error))
    };
    let ca = data("/clusters/0/cluster/certificate-authority-data")?;
    let pair = KeyPairPem {
        certificate: data("/users/0/user/client-certificate-data")?,
        key: Secret::new(data("/users/0/user/client-key-data")?),
    };
    let tls = tls::client(&ca, Some(&pair), &[])?;
    Ok(k3sup_rs_http::direct_builder(Arc::unwrap_or_clone(tls)))
}

/// Resolves every name to the addresses of one host.
struct FixedHost(String);

impl reqwest::dns::Resolve for FixedHost {
    fn resolve(&self, _: reqwest::dns::Name) -> reqwest::dns::Resolving {
        let host = self.0.clone();
        Box::pin(async move {
            let addresses: reqwest::dns::Addrs =
                Box::new(tokio::net::lookup_host((host, 0)).await?);
            Ok(addresses)
        })
    }
}

impl Api {
    /// Returns a client of the API at `url` with the credentials of a kubeconfig. The certificate is
    /// verified against the DNS name in `tls-server-name`, if there is one.
    pub(crate) fn from_kubeconfig(kubeconfig: &Json, url: &str) -> Result<Self, KubeconfigError> {
        let name = kubeconfig.pointer("/clusters/0/cluster/tls-server-name").and_then(Json::as_str);
        let is_dns_name = |name: &&str| !name.is_empty() && name.parse::<IpAddr>().is_err();
        let Some(name) = name.filter(is_dns_name) else {
            return Ok(Self::new(&client(kubeconfig)?, url));
        };
        let mut url =
            reqwest::Url::parse(url).map_err(|error| KubeconfigError::invalid(url, error))?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        url.set_host(Some(name))
            .map_err(|error| KubeconfigError::invalid("tls-server-name", error))?;
        let http = client_builder(kubeconfig)?.dns_resolver(Arc::new(FixedHost(host))).build();
        Ok(Self::new(&http.map_err(KubeconfigError::Client)?, url.as_str().trim_end_matches('/')))
    }

    /// Returns a client of the API at `url` (`https://host:port`).
    pub(crate) fn new(http: &reqwest::Client, url: &str) -> Self {
        Self { http: http.clone(), url: url.to_owned() }
    }

    /// Sends a GET request for `path`, and returns the response's status and body.
    pub(crate) async fn get(&self, path: &str) -> Result<(u16, Json), RequestError> {
        self.request(Method::GET, path, None, ATTEMPT_TIMEOUT).await
    }

    /// Sends a request, and returns the response's status and JSON body.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        object: Option<&Json>,
        timeout: Duration,
    ) -> Result<(u16, Json), RequestError> {
        let mut request = self.http.request(method, format!("{}{path}", self.url)).timeout(timeout);
        if let Some(object) = object {
            let text = object.to_string();
            request = request.header(header::CONTENT_TYPE, "application/json").body(text);
        }
        let response = request.send().await?;
        let status = response.status().as_u16();
        let body = response.bytes().await?;
        // A body that is not JSON is ignored; only the status counts.
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}
