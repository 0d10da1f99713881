//! First contact with a cluster: the CA is fetched without verification, and is trusted only if its
//! hash matches the token. No secret is sent before that.

use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::pki::{PkiError, Token, TokenError, tls};
use rustls::ClientConfig;

use super::http::{Connector, HttpError};

/// The timeout for one request: 10 s, as in K3s.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a join request, during which the server adds a member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason that a cluster is not trusted.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The CA could not be fetched.
    #[error("failed to get CA certs: {0}")]
    Fetch(#[from] HttpError),
    /// The server responded with an unexpected status.
    #[error("failed to get CA certs: the server responded with status {0}")]
    Answer(u16),
    /// The CA does not match the token's hash.
    #[error(transparent)]
    Pin(#[from] TokenError),
    /// The response is not a CA certificate.
    #[error("CA cert validation failed: {0}")]
    Content(#[from] PkiError),
}

impl TrustError {
    /// Returns whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Fetch(_) | Self::Answer(_))
    }
}

/// A cluster whose CA matches the token.
#[derive(Clone)]
pub struct TrustedCluster {
    /// The CA, PEM.
    pub ca: String,
    /// A connector that verifies the cluster's servers against that CA and their host name.
    pub connector: Connector,
    config: Arc<ClientConfig>,
}

impl TrustedCluster {
    /// Returns a connector with a custom timeout.
    pub fn connector_with_timeout(&self, timeout: Duration) -> Connector {
        Connector::tls(Arc::clone(&self.config), timeout)
    }

    /// Returns a connector with the timeout for a join.
    pub fn join_connector(&self) -> Connector {
        Connector::tls(Arc::clone(&self.config), JOIN_TIMEOUT)
    }
}

/// Fetches the CA from `authority` (`host:port`) and checks it against the token. The hash is
/// always checked, regardless of the host's trust store.
pub async fn establish(authority: &str, token: &Token) -> Result<TrustedCluster, TrustError> {
    // Check this before contacting anyone: a token without a CA hash cannot verify a server.
    if token.ca_hash.is_none() {
        return Err(TokenError::NoHash.into());
    }
    let unverified = Connector::tls(tls::client_without_trust()?, TIMEOUT);
    let response = unverified.ask(authority, "GET", "/cacerts", None, b"").await?;
    if response.status != 200 {
        return Err(TrustError::Answer(response.status));
    }
    // The hash is over the bytes as they are in the file.
    let ca = String::from_utf8_lossy(&response.body).into_owned();
    token.check_ca(&ca)?;
    trust_saved_ca(ca)
}

/// Trusts a CA that was previously verified and saved.
pub fn trust_saved_ca(ca: String) -> Result<TrustedCluster, TrustError> {
    let config = tls::client(&ca, None, &[])?;
    Ok(TrustedCluster { ca, connector: Connector::tls(Arc::clone(&config), TIMEOUT), config })
}
