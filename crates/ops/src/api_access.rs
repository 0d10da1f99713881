//! Connects the Kubernetes client to an API server with the credentials of a kubeconfig.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::{KeyPairPem, PkiError, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_kube::{Client, DirectConnection};
use serde_json::Value as Json;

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

/// Returns a client of the API at `url` with the credentials of a kubeconfig. The certificate is
/// verified against the DNS name in `tls-server-name`, if there is one.
pub(crate) fn connect(kubeconfig: &Json, url: &str) -> Result<Client, KubeconfigError> {
    let name = kubeconfig.pointer("/clusters/0/cluster/tls-server-name").and_then(Json::as_str);
    let is_dns_name = |name: &&str| !name.is_empty() && name.parse::<IpAddr>().is_err();
    let Some(name) = name.filter(is_dns_name) else {
        return Ok(Client::new(DirectConnection::new(client(kubeconfig)?, url)));
    };
    let mut url = reqwest::Url::parse(url).map_err(|error| KubeconfigError::invalid(url, error))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    url.set_host(Some(name)).map_err(|error| KubeconfigError::invalid("tls-server-name", error))?;
    let http = client_builder(kubeconfig)?.dns_resolver(Arc::new(FixedHost(host))).build();
    Ok(Client::new(DirectConnection::new(http.map_err(KubeconfigError::Client)?, url.as_str())))
}
