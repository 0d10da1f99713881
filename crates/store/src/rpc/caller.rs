//! Identifies callers by token or client certificate, and expires this member's tokens.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tonic::Request;
use tonic::metadata::MetadataMap;

use super::errors::ApiError;
use super::jwt::Jwt;
use super::member::Member;
use crate::store::auth::{Auth, AuthError, TokenHash};
use crate::store::lease::Leases;
use crate::store::types::{Caller, Command};

/// The interval between sweeps for expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The authentication settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginSettings {
    /// The lifetime of a token after its last use on a member (etcd's `--auth-token-ttl`).
    pub token_ttl: Duration,
    /// The bcrypt cost, as the logarithm of the number of rounds: 4 to 31 (etcd's `--bcrypt-cost`).
    pub bcrypt_cost: u32,
    /// Whether the common name of a client certificate is used as the user name (as in etcd with
    /// `--client-cert-auth`).
    pub by_certificate: bool,
}

impl Default for LoginSettings {
    /// Returns etcd's defaults for a server that requires client certificates.
    fn default() -> Self {
        Self { token_ttl: Duration::from_secs(300), bcrypt_cost: 10, by_certificate: true }
    }
}

/// The kind of token issued for a password login (etcd's `--auth-token`).
#[derive(Clone, Debug, Default)]
pub enum TokenProvider {
    /// Random tokens that are stored on all members.
    #[default]
    Simple,
    /// Signed JWTs, which need no server-side state.
    Signed(Arc<Jwt>),
    /// No tokens: users authenticate only with certificates.
    None,
}

/// The common name in the client certificate of a connection.
#[derive(Clone, Debug)]
pub(crate) struct CertificateName(pub(crate) Arc<str>);

/// The time at which each token was last used on this member.
#[derive(Default)]
pub(crate) struct TokenUse(Mutex<HashMap<TokenHash, Instant>>);

/// The credentials of a call. They must not be logged.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    token: Option<String>,
    certificate: Option<CertificateName>,
}

impl Credentials {
    /// Extracts the credentials from a request.
    pub(crate) fn from_request<T>(request: &Request<T>) -> Self {
        Self {
            token: token(request.metadata()),
            certificate: request.extensions().get::<CertificateName>().cloned(),
        }
    }
}

fn token(metadata: &MetadataMap) -> Option<String> {
    let header_value = metadata.get("token").or_else(|| metadata.get("authorization"))?;
    let header_value = header_value.to_str().unwrap_or_default();
    Some(header_value.trim_prefix("Bearer ").to_owned())
}

/// Hashes a token for storage, so that it cannot be recovered from a member's log or memory.
pub(crate) fn token_hash(token: &str) -> TokenHash {
    Sha256::digest(token.as_bytes()).into()
}

impl Member {
    /// Identifies the caller. Returns `None` if authentication is disabled or the request has no
    /// credentials.
    pub(crate) async fn caller<T>(&self, request: &Request<T>) -> Result<Option<Caller>, ApiError> {
        if !self.state.auth_enabled() {
            return Ok(None);
        }
        // Extract the credentials before any await, because not every request type is `Sync`.
        let credentials = Credentials::from_request(request);
        self.caller_with(&credentials).await
    }

    /// Identifies the caller from previously extracted `credentials`.
    pub(crate) async fn caller_with(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Caller>, ApiError> {
        if !self.state.auth_enabled() {
            return Ok(None);
        }
        if let Some(token) = &credentials.token {
            let invalid = ApiError::INVALID_AUTH_TOKEN;
            return match &self.tokens {
                TokenProvider::Simple => self.caller_from_token(token).await.map(Some),
                TokenProvider::Signed(jwt) => {
                    jwt.caller(token, SystemTime::now()).ok_or(invalid).map(Some)
                }
                TokenProvider::None => Err(invalid),
            };
        }
        let revision = self.state.with_auth(|auth, _| auth.revision);
        let certificate_name = credentials.certificate.as_ref();
        Ok(certificate_name.map(|name| Caller { user: name.0.to_string(), revision }))
    }

    /// Resolves a simple token. The token names the log entry that created it, so this waits (with
    /// `barrier`) if that entry is not yet applied.
    async fn caller_from_token(&self, token: &str) -> Result<Caller, ApiError> {
        let invalid = ApiError::INVALID_AUTH_TOKEN;
        let (name, index) = token.split_once('.').ok_or(invalid)?;
        let index: u64 = index.parse().map_err(|_| invalid)?;
        let hash = token_hash(name);
        let look_up_caller = || {
            self.state.with_auth(|auth, _| {
                let user = auth.token_user(&hash)?.to_owned();
                Some(Caller { user, revision: auth.revision })
            })
        };
        let mut caller = look_up_caller();
        if caller.is_none() && index > self.state.applied_index() {
            self.barrier().await?;
            caller = look_up_caller();
        }
        let caller = caller.ok_or(invalid)?;
        self.token_use.0.lock().insert(hash, Instant::now());
        Ok(caller)
    }

    /// Runs a permission check, unless authentication is disabled.
    pub(crate) fn permit(
        &self,
        check: impl FnOnce(&Auth, &Leases) -> Result<(), AuthError>,
    ) -> Result<(), ApiError> {
        if !self.state.auth_enabled() {
            return Ok(());
        }
        Ok(self.state.with_auth(check)?)
    }

    /// Refuses a caller who is not root.
    pub(crate) fn permit_root(&self, caller: Option<&Caller>) -> Result<(), ApiError> {
        self.permit(|auth, _| auth.permit_admin(caller))
    }

    /// Rejects an anonymous caller.
    pub(crate) fn permit_authenticated(&self, caller: Option<&Caller>) -> Result<(), ApiError> {
        self.permit(|_, _| caller.map(drop).ok_or(AuthError::UserEmpty))
    }

    /// Fails if users or roles changed while the response was being built.
    pub(crate) fn check_auth_revision(&self, caller: Option<&Caller>) -> Result<(), ApiError> {
        self.permit(|auth, _| match caller {
            Some(caller) if caller.revision != auth.revision => Err(AuthError::OldRevision),
            _ => Ok(()),
        })
    }

    /// Expires idle tokens until the server stops.
    pub(crate) async fn expire_tokens(self) {
        loop {
            tokio::select! {
                () = crate::timer::aligned_sleep(SWEEP_INTERVAL) => {}
                () = self.stop.cancelled() => return,
            }
            let tokens: Vec<TokenHash> =
                self.state.with_auth(|auth, _| auth.tokens().copied().collect());
            let now = Instant::now();
            let mut last_used = self.token_use.0.lock();
            last_used.retain(|token, _| tokens.contains(token));
            for token in tokens {
                let since = *last_used.entry(token).or_insert(now);
                if now.duration_since(since) > self.login.token_ttl {
                    self.state.forget_token(&token);
                }
            }
        }
    }
}

/// Wraps a command with the identity of its caller, if any.
pub(crate) fn with_caller(caller: Option<Caller>, command: Command) -> Command {
    match caller {
        None => command,
        Some(caller) => Command::As { caller, command: Box::new(command) },
    }
}
