//! Logging in: keys and certificates, the password; a bounded number of tries. Agent forwarding is never asked for.

use std::path::Path;

use russh::client::{AuthResult, Handle, KeyboardInteractiveAuthResponse};
use russh::keys::agent::client::AgentClient;
use russh::keys::{HashAlg, PublicKey};
use russh::{MethodKind, MethodSet};
use tokio::net::UnixStream;

use super::client::Client;
use super::keys::KeyRing;
use super::offers::{Holder, Known, Offer, Shown, order};
use super::public;
use super::signer::Signer;
use crate::RemoteError;
use crate::target::{Agent, SshTarget};
use k3sup_rs_core::secret::Secret;

/// Keys that are offered at most when there is a password to try after them: one less than OpenSSH's
/// `MaxAuthTries`. Without one it is for the server to say when it is enough.
const KEYS_MAX: usize = 5;

/// Questions in a row that a server may ask before a login counts as refused.
const QUESTIONS_MAX: usize = 5;

/// Logs in or says what was tried.
pub(super) async fn login(
    handle: &mut Handle<Client>,
    target: &SshTarget,
    keys: &KeyRing,
) -> Result<(), RemoteError> {
    let mut attempt = Attempt { handle, target, tried: Vec::new(), offered: 0, methods: None };
    match attempt.all(keys).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(attempt.refused()),
        Err(error) => Err(RemoteError::Unreachable {
            message: format!("lost {} while logging in: {error}", target.address),
            hint: None,
        }),
    }
}

struct Attempt<'a> {
    handle: &'a mut Handle<Client>,
    target: &'a SshTarget,
    /// For the message when all fails.
    tried: Vec<String>,
    offered: usize,
    /// What the server still accepts, once it has said.
    methods: Option<MethodSet>,
}

impl Attempt<'_> {
    async fn all(&mut self, keys: &KeyRing) -> Result<bool, russh::Error> {
        let socket = match &self.target.agent {
            Agent::Usual => keys.agent(),
            Agent::None => None,
            Agent::At(socket) => Some(socket.as_path()),
        };
        let mut agent = self.agent(socket).await;
        let known = self.known(keys, agent.as_mut()).await;
        for offer in order(&known) {
            if !self.may_offer() {
                break;
            }
            if self.offer(keys, agent.as_mut(), &offer).await? {
                return Ok(true);
            }
        }
        if self.handle.is_closed() {
            self.tried.push("(the server takes no more tries)".to_owned());
            return Ok(false);
        }
        if let Some(password) = &self.target.password {
            return self.password(password).await;
        }
        // Some servers let in whom the network vouches for.
        let result = self.handle.authenticate_none(self.target.user.clone()).await;
        Ok(result.is_ok_and(|result| self.accepted(result)))
    }

    /// All that there is to log in with.
    async fn known(
        &mut self,
        keys: &KeyRing,
        agent: Option<&mut AgentClient<UnixStream>>,
    ) -> Known {
        let named = &self.target.keys;
        let files = if named.is_empty() { keys.usual() } else { named.clone() };
        let mut certificates = Vec::new();
        for path in &self.target.certificates {
            match public::certificate(path) {
                Some(certificate) => certificates.push((path.clone(), certificate)),
                None => self.tried.push(format!("({} is no user certificate)", path.display())),
            }
        }
        Known {
            certificates,
            files: files.into_iter().map(public::look).collect(),
            is_named: !named.is_empty(),
            only_named: self.target.identities_only,
            agent: match agent {
                Some(agent) => agent.request_identities().await.unwrap_or_default(),
                None => Vec::new(),
            },
        }
    }

    /// The running agent, bound to this session where it knows how, so that keys that are limited
    /// to a destination can be used.
    async fn agent(&self, socket: Option<&Path>) -> Option<AgentClient<UnixStream>> {
        let socket = socket?;
        let mut agent = AgentClient::connect_uds(socket).await.ok()?;
        if let Some(binding) = self.handle.agent_session_binding()
            && agent.bind_session(binding, false).await.is_err()
        {
            // An older agent: it has no such keys either. Its connection may be out of step.
            return AgentClient::connect_uds(socket).await.ok();
        }
        Some(agent)
    }

    async fn offer(
        &mut self,
        keys: &KeyRing,
        agent: Option<&mut AgentClient<UnixStream>>,
        offer: &Offer,
    ) -> Result<bool, russh::Error> {
        let shown = match (&offer.shown, &offer.holder) {
            // Only its passphrase shows which key it is.
            (Shown::Closed, Holder::File(path)) => match keys.load(path).await {
                Ok(key) => Shown::Key(key.public_key().clone()),
                Err(reason) => {
                    self.tried.push(format!("({reason})"));
                    return Ok(false);
                }
            },
            (shown, _) => shown.clone(),
        };
        let mut signer = match (&offer.holder, agent) {
            (Holder::File(path), _) => Signer::File(keys, path),
            (Holder::Agent(identity), Some(agent)) => Signer::Agent(agent, identity),
            (Holder::Agent(_), None) => return Ok(false),
        };
        let user = self.target.user.clone();
        let result = match shown {
            Shown::Closed => return Ok(false),
            Shown::Key(key) => {
                let Some(hash) = self.hash_for(&key).await? else { return Ok(false) };
                self.note(offer.name.clone());
                self.handle.authenticate_publickey_with(user, key, hash, &mut signer).await
            }
            Shown::Certificate(certificate) => {
                let key = PublicKey::from(certificate.public_key().clone());
                let Some(hash) = self.hash_for(&key).await? else { return Ok(false) };
                self.note(offer.name.clone());
                let certificate = *certificate;
                self.handle
                    .authenticate_certificate_with(user, certificate, hash, &mut signer)
                    .await
            }
        };
        match result {
            Ok(result) => Ok(self.accepted(result)),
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
            if self.accepted(result) {
                return Ok(true);
            }
            // Refused as wrong, it is not tried again; refused as a way, it was not looked at.
            if self.allows(MethodKind::Password) {
                return Ok(false);
            }
        }
        if self.allows(MethodKind::KeyboardInteractive) {
            self.tried.push("password (keyboard-interactive)".to_owned());
            return self.converse(password).await;
        }
        self.tried.push("(the server takes no password)".to_owned());
        Ok(false)
    }

    /// Answers the one question that hides what is typed with the password; another is not ours to
    /// answer.
    async fn converse(&mut self, password: &Secret) -> Result<bool, russh::Error> {
        let user = self.target.user.clone();
        let mut response = self.handle.authenticate_keyboard_interactive_start(user, None).await?;
        let mut given = false;
        for _ in 0..QUESTIONS_MAX {
            let answers = match response {
                KeyboardInteractiveAuthResponse::Success => return Ok(true),
                KeyboardInteractiveAuthResponse::Failure { .. } => return Ok(false),
                KeyboardInteractiveAuthResponse::InfoRequest { prompts, .. } => {
                    match prompts.as_slice() {
                        [] => Vec::new(),
                        [only] if !only.echo && !given => {
                            given = true;
                            vec![password.expose().to_owned()]
                        }
                        _ => return Ok(false),
                    }
                }
            };
            response = self.handle.authenticate_keyboard_interactive_respond(answers).await?;
        }
        Ok(false)
    }

    /// `Some` of the hash to sign with; `None` for an RSA key where the server takes only SHA-1.
    async fn hash_for(&mut self, key: &PublicKey) -> Result<Option<Option<HashAlg>>, russh::Error> {
        if !key.algorithm().is_rsa() {
            return Ok(Some(None));
        }
        match self.handle.best_supported_rsa_hash().await? {
            Some(None) => {
                self.tried.push("(an RSA key: the server takes only SHA-1 for it)".to_owned());
                Ok(None)
            }
            Some(hash) => Ok(Some(hash)),
            None => Ok(Some(Some(HashAlg::Sha512))),
        }
    }

    fn note(&mut self, what: String) {
        self.offered += 1;
        self.tried.push(what);
    }

    fn may_offer(&self) -> bool {
        let is_enough = self.target.password.is_some() && self.offered >= KEYS_MAX;
        !is_enough && !self.handle.is_closed() && self.allows(MethodKind::PublicKey)
    }

    fn allows(&self, method: MethodKind) -> bool {
        self.methods.as_ref().is_none_or(|methods| methods.contains(&method))
    }

    fn accepted(&mut self, result: AuthResult) -> bool {
        match result {
            AuthResult::Success => true,
            AuthResult::Failure { remaining_methods, .. } => {
                self.methods = Some(remaining_methods);
                false
            }
        }
    }

    fn refused(&self) -> RemoteError {
        let who = format!("{}@{}", self.target.user, self.target.address);
        let tried = match self.tried.as_slice() {
            [] => "there is no key and no password to try".to_owned(),
            tried => format!("tried {}", tried.join(", ")),
        };
        RemoteError::Authentication {
            message: format!("{who} is not let in: {tried}"),
            hint: Some(
                "check ansible_user and ansible_ssh_private_key_file, or add the key to ssh-agent"
                    .to_owned(),
            ),
        }
    }
}
