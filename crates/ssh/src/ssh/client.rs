//! The SSH handshake: algorithm negotiation (strong algorithms only), host key verification and
//! login.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use russh::client::{Config, Handle, Handler, Session};
use russh::keys::PublicKeyOrCertificate;
use russh::{Names, Preferred, cipher};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::algorithms::{CIPHERS, HOST_KEYS, KEY_EXCHANGES, order_host_key_algorithms};
use super::auth;
use super::channel::Connection;
use super::dial::{self, SshTransport, Stream, unreachable_error};
use super::greeting::{RecordingStream, ServerBanner};
use crate::hostkey::sources::{KeySources, OfferedKey};
use crate::hostkey::{HostKeys, KeyAcceptance, KeyPreferences, KnownHostsRecord};
use crate::target::{ConnectOptions, Progress, ProgressFn, SSH_PORT, SshTarget};
use crate::{RemoteError, Route};

/// The idle time after which a keep-alive is sent to the server.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The number of unanswered keep-alives after which the connection counts as lost.
const KEEPALIVE_MAX: usize = 3;

/// The timeout for the whole login, during which the user may have to touch a security key. It
/// matches OpenSSH's `LoginGraceTime`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);

/// A handshake error, from either the SSH library or our own checks.
#[derive(Debug)]
pub(super) enum ClientError {
    Ssh(russh::Error),
    Remote(RemoteError),
}

impl From<russh::Error> for ClientError {
    fn from(error: russh::Error) -> Self {
        Self::Ssh(error)
    }
}

/// The handler that makes decisions during the handshake.
pub(super) struct Client {
    key: HostKeyIdentity,
    has_offered_key: Arc<AtomicBool>,
    accepted: Option<tokio::sync::oneshot::Sender<KeyAcceptance>>,
}

/// The identity against which the host key is verified.
#[derive(Clone)]
struct HostKeyIdentity {
    host_keys: HostKeys,
    sources: KeySources,
    /// The name under which the key is recorded.
    name: String,
    /// The port under which the key is recorded.
    port: u16,
}

impl HostKeyIdentity {
    fn new(target: &SshTarget, route: &Route, options: &ConnectOptions) -> Self {
        let host_keys = target.host_keys.as_ref().unwrap_or(&options.host_keys).clone();
        let sources = route.key_sources.clone();
        match &target.host_key_alias {
            // An alias replaces the port too.
            Some(alias) => Self { host_keys, sources, name: alias.clone(), port: SSH_PORT },
            None => Self { host_keys, sources, name: target.address.clone(), port: target.port },
        }
    }

    fn records(&self, offered: Option<&OfferedKey>) -> Result<Vec<KnownHostsRecord>, RemoteError> {
        let mut records = self.host_keys.read(&self.name)?;
        records.extend(self.sources.records(&self.name, self.port, offered)?);
        Ok(records)
    }

    fn check(&self, offered: &OfferedKey) -> Result<KeyAcceptance, RemoteError> {
        let Self { host_keys, sources, name, port } = self;
        sources.check_revocation(name, offered)?;
        let records = self.records(Some(offered))?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        match &offered.certificate {
            Some(shown) => host_keys.check_certificate_against(&records, name, *port, shown, now),
            None => host_keys.check_against(&records, name, *port, &offered.key),
        }
    }

    /// Runs `operation` on a thread that may block on file I/O.
    async fn run_blocking<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Self) -> Result<T, RemoteError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let key = self.clone();
        tokio::task::spawn_blocking(move || operation(&key)).await.unwrap_or_else(|error| {
            let message = format!("the host's key cannot be checked: {error}");
            Err(RemoteError::HostKey { message, hint: None })
        })
    }
}

impl Handler for Client {
    type Error = ClientError;

    async fn check_server_key(
        &mut self,
        offered: &PublicKeyOrCertificate,
    ) -> Result<bool, Self::Error> {
        self.has_offered_key.store(true, Ordering::Relaxed);
        let offered =
            OfferedKey { key: offered.public_key(), certificate: offered.certificate().cloned() };
        let check = move |identity: &HostKeyIdentity| identity.check(&offered);
        let accepted = self.key.run_blocking(check).await.map_err(ClientError::Remote)?;
        if let Some(sender) = self.accepted.take() {
            // A dropped receiver means that the caller has given up.
            let _ = sender.send(accepted);
        }
        Ok(true)
    }

    async fn kex_done(
        &mut self,
        _secret: Option<&[u8]>,
        names: &Names,
        _session: &mut Session,
    ) -> Result<(), Self::Error> {
        // Without strict key exchange, this cipher lets an attacker remove messages undetected
        // (CVE-2023-48795, "Terrapin").
        let ciphers = [names.client_cipher, names.server_cipher];
        if ciphers.contains(&cipher::CHACHA20_POLY1305) && !names.strict_kex() {
            return Err(ClientError::Remote(RemoteError::Unreachable {
                message: format!(
                    "{}: the server offers {} without strict key exchange (CVE-2023-48795)",
                    self.key.name,
                    cipher::CHACHA20_POLY1305.as_ref()
                ),
                hint: Some("update the host's SSH server, or enable AES-GCM on it".to_owned()),
            }));
        }
        Ok(())
    }
}

/// Connects and logs in.
pub(super) async fn login(
    target: &SshTarget,
    route: &Route,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<Connection, RemoteError> {
    let SshTransport { stream, peer, distance, via, proxy } =
        dial::dial(target, route, options, progress).await?;
    let login = Box::pin(login_over(stream, target, route, options, progress));
    let (handle, proxy) = if let Some(proxy) = proxy {
        let result = tokio::select! {
            result = login => result,
            never = proxy.stderr.relay(progress) => match never {},
        };
        match result {
            Ok(handle) => (handle, Some(Arc::new(proxy))),
            Err(error) => return Err(proxy.explain(error).await),
        }
    } else {
        (login.await?, via.as_ref().and_then(|via| via.proxy.clone()))
    };
    let (handle, next_channel) = (Arc::new(handle), Arc::default());
    Ok(Connection { handle, peer, distance, _via: via.map(Box::new), proxy, next_channel })
}

async fn login_over(
    stream: Box<dyn Stream>,
    target: &SshTarget,
    route: &Route,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<Handle<Client>, RemoteError> {
    let limit = dial::limit(target, route, options);
    let (accepted, mut acceptance) = tokio::sync::oneshot::channel();
    let key = HostKeyIdentity::new(target, route, options);
    let config = config(&key).await?;
    let has_offered_key = Arc::new(AtomicBool::new(false));
    let client =
        Client { key, has_offered_key: Arc::clone(&has_offered_key), accepted: Some(accepted) };
    let greeting = ServerBanner::default();
    let stream = RecordingStream::new(stream, greeting.clone());
    let handshake = russh::client::connect_stream(Arc::new(config), stream, client);
    let handshake = async {
        let announce = async {
            greeting.arrived().await;
            progress(Progress::Answered);
            std::future::pending::<std::convert::Infallible>().await
        };
        tokio::select! {
            biased;
            never = announce => match never {},
            handle = handshake => handle,
        }
    };
    let mut handle: Handle<Client> =
        match limit_handshake(limit, &has_offered_key, Box::pin(handshake)).await {
            Ok(Ok(handle)) => handle,
            Ok(Err(ClientError::Remote(error))) => return Err(error),
            Ok(Err(ClientError::Ssh(error))) => {
                return Err(match greeting.rejection_text() {
                    Some(banner) => rejected_by_server(target, &banner),
                    None => handshake_error(target, &error),
                });
            }
            Err(_) => {
                let reason = format!("no SSH handshake within {} s", limit.as_secs_f32());
                return Err(unreachable_error(target, &reason, None));
            }
        };
    match acceptance.try_recv() {
        Ok(KeyAcceptance::Learned { fingerprint }) => progress(Progress::Learned { fingerprint }),
        Ok(KeyAcceptance::Unchecked { warning }) => progress(Progress::Warning(warning)),
        Ok(KeyAcceptance::Known) | Err(_) => {}
    }
    let authentication = auth::login(&mut handle, target, &options.keys);
    timeout(LOGIN_TIMEOUT, authentication).await.map_err(|_| RemoteError::Authentication {
        message: format!(
            "{}@{}: login timed out after {} s",
            target.user,
            target.address,
            LOGIN_TIMEOUT.as_secs()
        ),
        hint: None,
    })??;
    Ok(handle)
}

/// Gives the server `limit` to offer its key. Checking and recording the key depends on the control
/// node's disk and commands, whose slowness does not make the host unreachable.
async fn limit_handshake<T>(
    limit: Duration,
    has_offered_key: &AtomicBool,
    mut handshake: impl Future<Output = T> + Unpin,
) -> Result<T, Elapsed> {
    match timeout(limit, &mut handshake).await {
        Err(_) if has_offered_key.load(Ordering::Relaxed) => {
            timeout(LOGIN_TIMEOUT, handshake).await
        }
        result => result,
    }
}

async fn config(key: &HostKeyIdentity) -> Result<Config, RemoteError> {
    let records = key.run_blocking(|identity| identity.records(None)).await?;
    let preferences = KeyPreferences::of(&records, &key.name, key.port);
    let preferred = Preferred {
        key: Cow::Owned(order_host_key_algorithms(&preferences.algorithms)),
        host_key_certificates: Cow::Borrowed(if preferences.certificate {
            &HOST_KEYS
        } else {
            &[]
        }),
        kex: Cow::Borrowed(&KEY_EXCHANGES),
        cipher: Cow::Borrowed(&CIPHERS),
        ..Preferred::DEFAULT
    };
    let mut config = Config::default();
    config.preferred = preferred;
    config.keepalive_interval = Some(KEEPALIVE_INTERVAL);
    config.keepalive_max = KEEPALIVE_MAX;
    config.inactivity_timeout = None;
    config.nodelay = true;
    Ok(config)
}

/// Builds the error for a server that sent something other than the SSH version line and
/// disconnected.
fn rejected_by_server(target: &SshTarget, banner: &str) -> RemoteError {
    let hint = if banner.contains("Not allowed at this time") {
        Some(
            "OpenSSH temporarily blocks an address after failed logins: wait a minute, or \
                 set PerSourcePenaltyExemptList in the host's sshd_config",
        )
    } else if banner.contains("MaxStartups") {
        Some(
            "too many concurrent logins: try again, or raise MaxStartups in the host's \
             sshd_config",
        )
    } else {
        None
    };
    unreachable_error(
        target,
        &format!("the server sent `{banner}` and closed the connection"),
        hint,
    )
}

fn handshake_error(target: &SshTarget, error: &russh::Error) -> RemoteError {
    match error {
        russh::Error::NoCommonAlgo { kind, theirs, .. } => {
            // This text reaches the user's terminal, so keep only the characters that are valid in
            // algorithm names.
            let theirs: Vec<String> = theirs
                .iter()
                .map(|name| name.chars().filter(char::is_ascii_graphic).take(64).collect())
                .collect();
            let reason = format!(
                "no secure {kind:?} algorithm in common; the server offers {}",
                theirs.join(", ")
            );
            let hint = "update the host's SSH server: SHA-1 signatures and CBC are not supported";
            unreachable_error(target, &reason, Some(hint))
        }
        _ => unreachable_error(target, &format!("the SSH handshake failed: {error}"), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_wait_for_the_server_counts_against_the_limit() {
        let (offered, silent) = (AtomicBool::new(true), AtomicBool::new(false));
        let slow_check = Box::pin(tokio::time::sleep(Duration::from_millis(50)));
        assert!(limit_handshake(Duration::ZERO, &offered, slow_check).await.is_ok());
        let no_answer = std::future::pending::<()>();
        assert!(limit_handshake(Duration::ZERO, &silent, no_answer).await.is_err());
    }
}
