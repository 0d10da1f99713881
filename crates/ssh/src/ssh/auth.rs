//! SSH authentication with keys, certificates and a password, within a bounded number of attempts.
//! Agent forwarding is never requested.

use std::path::Path;
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use russh::client::{AuthResult, Handle, KeyboardInteractiveAuthResponse};
use russh::keys::agent::client::AgentClient;
use russh::keys::{HashAlg, PrivateKeyWithHashAlg, PublicKey};
use russh::{MethodKind, MethodSet};
use tokio::net::UnixStream;

use super::client::{Client, ClientError};
use super::keys::{KeyRing, read_unencrypted};
use super::offers::{AuthOffer, AvailableCredentials, PrivateKeySource, PublicCredential, order};
use super::public;
use super::signer::Signer;
use crate::RemoteError;
use crate::target::{Agent, SshTarget};

/// The maximum number of keys to offer if a password remains to be tried, which is one less than
/// OpenSSH's `MaxAuthTries`. Without a password, the server sets the limit.
const KEYS_MAX: usize = 5;

/// The maximum number of keyboard-interactive rounds before the login counts as refused.
const PROMPT_ROUNDS_MAX: usize = 5;

/// Authenticates, or returns an error that lists what was tried.
pub(super) async fn login(
    handle: &mut Handle<Client>,
    target: &SshTarget,
    keys: &KeyRing,
) -> Result<(), RemoteError> {
    let mut attempt = LoginAttempt { handle, target, tried: Vec::new(), offered: 0, methods: None };
    let result = attempt.try_all(keys).await;
    // russh decodes the banner inside the encrypted session, and ends that if it is not UTF-8.
    if attempt.handle.is_closed()
        && let Err(ClientError::Ssh(russh::Error::SshEncoding(_))) = (&mut *attempt.handle).await
    {
        return Err(RemoteError::Unreachable {
            message: format!(
                "{} sent a login banner or prompt that is not UTF-8, which k3sup-rs cannot read",
                target.address
            ),
            hint: Some(
                "convert the file that `Banner` names in the host's sshd_config, for example with \
                 `iconv -f latin1 -t utf-8`"
                    .to_owned(),
            ),
        });
    }
    match result {
        Ok(true) => Ok(()),
        Ok(false) => Err(attempt.authentication_error()),
        Err(error) => Err(RemoteError::Unreachable {
            message: format!("lost the connection to {} while logging in: {error}", target.address),
            hint: None,
        }),
    }
}

struct LoginAttempt<'a> {
    handle: &'a mut Handle<Client>,
    target: &'a SshTarget,
    /// The credentials tried so far, for the error message.
    tried: Vec<String>,
    offered: usize,
    /// The methods that the server still accepts, once it has listed them.
    methods: Option<MethodSet>,
}

impl LoginAttempt<'_> {
    async fn try_all(&mut self, keys: &KeyRing) -> Result<bool, russh::Error> {
        let socket = match &self.target.agent {
            Agent::Usual => keys.agent(),
            Agent::None => None,
            Agent::At(socket) => Some(socket.as_path()),
        };
        let mut agent = self.agent(socket).await;
        let credentials = self.collect_credentials(keys, agent.as_mut()).await;
        for offer in order(&credentials) {
            if !self.may_offer() {
                break;
            }
            if self.offer(keys, agent.as_mut(), &offer).await? {
                return Ok(true);
            }
        }
        if self.handle.is_closed() {
            self.tried.push(
                "(the server allows no more attempts, or the account has expired)".to_owned(),
            );
            return Ok(false);
        }
        if let Some(password) = &self.target.password {
            return self.password(password).await;
        }
        // Some servers rely on network-level authentication and accept the `none` method.
        let result = self.handle.authenticate_none(self.target.user.clone()).await;
        Ok(result.is_ok_and(|result| self.record_result(result)))
    }

    /// Collects all available credentials.
    async fn collect_credentials(
        &mut self,
        keys: &KeyRing,
        agent: Option<&mut AgentClient<UnixStream>>,
    ) -> AvailableCredentials {
        let configured_keys = &self.target.keys;
        let mut files =
            if configured_keys.is_empty() { keys.default_files() } else { configured_keys.clone() };
        let mut certificates = Vec::new();
        for path in &self.target.certificates {
            match public::certificate(path) {
                Some(certificate) => certificates.push((path.clone(), certificate)),
                None => self.tried.push(format!("({} is not a user certificate)", path.display())),
            }
        }
        // An `IdentityFile` may be a certificate, whose key is in another one or in the agent.
        files.retain(|path| {
            let Some(certificate) = public::certificate(path) else { return true };
            certificates.push((path.clone(), certificate));
            false
        });
        AvailableCredentials {
            certificates,
            files: files.into_iter().map(public::inspect_key_file).collect(),
            has_configured_files: !configured_keys.is_empty(),
            identities_only: self.target.identities_only,
            agent: match agent {
                Some(agent) => agent.request_identities().await.unwrap_or_default(),
                None => Vec::new(),
            },
        }
    }

    /// Connects to the agent and binds it to this session if it supports that, so that
    /// destination-constrained keys can be used. The `false` passed to `bind_session` means that
    /// the agent is not forwarded.
    async fn agent(&self, socket: Option<&Path>) -> Option<AgentClient<UnixStream>> {
        let socket = socket?;
        let mut agent = AgentClient::connect_uds(socket).await.ok()?;
        if let Some(binding) = self.handle.agent_session_binding()
            && agent.bind_session(binding, false).await.is_err()
        {
            // An older agent has no such keys anyway. Reconnect, because the connection may be out
            // of sync.
            return AgentClient::connect_uds(socket).await.ok();
        }
        Some(agent)
    }

    async fn offer(
        &mut self,
        keys: &KeyRing,
        agent: Option<&mut AgentClient<UnixStream>>,
        offer: &AuthOffer,
    ) -> Result<bool, russh::Error> {
        // Asking first whether the server accepts a key costs a round trip. That only pays if
        // signing is slow or needs the user.
        if let (PublicCredential::Key(public), PrivateKeySource::File(path)) =
            (&offer.credential, &offer.private_key)
            && !public.algorithm().is_rsa()
            && let Some(key) = read_unencrypted(path)
        {
            self.record_offer(offer.name.clone());
            let key = PrivateKeyWithHashAlg::new(Arc::new(key), None);
            let result = self.handle.authenticate_publickey(self.target.user.clone(), key).await;
            // The server disconnects after too many attempts, which the caller reports.
            return Ok(result.is_ok_and(|result| self.record_result(result)));
        }
        let credential = match (&offer.credential, &offer.private_key) {
            // The public key is unknown until the file is decrypted.
            (PublicCredential::Encrypted, PrivateKeySource::File(path)) => {
                match keys.load(path).await {
                    Ok(key) => PublicCredential::Key(key.public_key().clone()),
                    Err(reason) => {
                        self.tried.push(format!("({reason})"));
                        return Ok(false);
                    }
                }
            }
            (credential, _) => credential.clone(),
        };
        let mut signer = match (&offer.private_key, agent) {
            (PrivateKeySource::File(path), _) => Signer::File(keys, path),
            (PrivateKeySource::Agent(identity), Some(agent)) => Signer::Agent(agent, identity),
            (PrivateKeySource::Agent(_), None) => return Ok(false),
        };
        let user = self.target.user.clone();
        let result = match credential {
            PublicCredential::Encrypted => return Ok(false),
            PublicCredential::Key(key) => {
                let Some(hash) = self.hash_for(&key).await? else { return Ok(false) };
                self.record_offer(offer.name.clone());
                self.handle.authenticate_publickey_with(user, key, hash, &mut signer).await
            }
            PublicCredential::Certificate(certificate) => {
                let key = PublicKey::from(certificate.public_key().clone());
                let Some(hash) = self.hash_for(&key).await? else { return Ok(false) };
                self.record_offer(format!("{}{}", offer.name, public::validity_note(&certificate)));
                let certificate = *certificate;
                self.handle
                    .authenticate_certificate_with(user, certificate, hash, &mut signer)
                    .await
            }
        };
        match result {
            Ok(result) => Ok(self.record_result(result)),
            Err(error) => {
                self.tried.push(format!("({error})"));
                Ok(false)
            }
        }
    }

    async fn password(&mut self, password: &Secret) -> Result<bool, russh::Error> {
        if self.allows(MethodKind::Password) {
            self.tried.push("password".to_owned());
            let user = self.target.user.clone();
            let result = self.handle.authenticate_password(user, password.expose()).await?;
            if self.record_result(result) {
                return Ok(true);
            }
            // If the password was wrong, do not try it again. If the method was refused, the
            // password was never checked.
            if self.allows(MethodKind::Password) {
                return Ok(false);
            }
        }
        if self.allows(MethodKind::KeyboardInteractive) {
            self.tried.push("password (keyboard-interactive)".to_owned());
            return self.keyboard_interactive(password).await;
        }
        self.tried.push("(the server does not accept passwords)".to_owned());
        Ok(false)
    }

    /// Performs keyboard-interactive authentication, answering a single non-echoing prompt with the
    /// password. Any other prompt fails the attempt.
    async fn keyboard_interactive(&mut self, password: &Secret) -> Result<bool, russh::Error> {
        let user = self.target.user.clone();
        let mut response = self.handle.authenticate_keyboard_interactive_start(user, None).await?;
        let mut password_sent = false;
        for _ in 0..PROMPT_ROUNDS_MAX {
            let prompt_responses = match response {
                KeyboardInteractiveAuthResponse::Success => return Ok(true),
                KeyboardInteractiveAuthResponse::Failure { .. } => return Ok(false),
                KeyboardInteractiveAuthResponse::InfoRequest { prompts, .. } => {
                    match prompts.as_slice() {
                        [] => Vec::new(),
                        [only] if !only.echo && !password_sent => {
                            password_sent = true;
                            vec![password.expose().to_owned()]
                        }
                        _ => return Ok(false),
                    }
                }
            };
            response =
                self.handle.authenticate_keyboard_interactive_respond(prompt_responses).await?;
        }
        Ok(false)
    }

    /// Returns the hash algorithm to sign with, or `None` for an RSA key if the server accepts only
    /// SHA-1.
    async fn hash_for(&mut self, key: &PublicKey) -> Result<Option<Option<HashAlg>>, russh::Error> {
        if !key.algorithm().is_rsa() {
            return Ok(Some(None));
        }
        match self.handle.best_supported_rsa_hash().await? {
            Some(None) => {
                self.tried.push("(an RSA key: the server accepts only SHA-1 for it)".to_owned());
                Ok(None)
            }
            Some(hash) => Ok(Some(hash)),
            None => Ok(Some(Some(HashAlg::Sha512))),
        }
    }

    fn record_offer(&mut self, description: String) {
        self.offered += 1;
        self.tried.push(description);
    }

    fn may_offer(&self) -> bool {
        let limit_reached = self.target.password.is_some() && self.offered >= KEYS_MAX;
        !limit_reached && !self.handle.is_closed() && self.allows(MethodKind::PublicKey)
    }

    fn allows(&self, method: MethodKind) -> bool {
        self.methods.as_ref().is_none_or(|methods| methods.contains(&method))
    }

    fn record_result(&mut self, result: AuthResult) -> bool {
        match result {
            AuthResult::Success => true,
            AuthResult::Failure { remaining_methods, .. } => {
                self.methods = Some(remaining_methods);
                false
            }
        }
    }

    fn authentication_error(&self) -> RemoteError {
        let login_name = format!("{}@{}", self.target.user, self.target.address);
        let tried = match self.tried.as_slice() {
            [] => "there is no key and no password to try".to_owned(),
            tried => format!("tried {}", tried.join(", ")),
        };
        RemoteError::Authentication {
            message: format!("authentication failed for {login_name}: {tried}"),
            hint: Some(
                "check ansible_user and ansible_ssh_private_key_file, or add the key to ssh-agent"
                    .to_owned(),
            ),
        }
    }
}
