//! A running server's certificates and the CAs that it trusts.
//!
//! All of them can be replaced at run time: new connections use the new certificates and CAs, while
//! open connections are unaffected. Certificates are renewed automatically before they expire.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::rollover::Believed;
use k3sup_rs_core::pki::tls::Roots;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_core::pki::tree::{Authorities, Leaves, Owner};
use k3sup_rs_core::pki::{PkiError, Tree, TreeError, files, tls};
use k3sup_rs_core::secret::Secret;
use parking_lot::Mutex;

use super::bundle;
use super::config::ServerConfig;
use super::identity::DataDir;
use super::join::plain;

/// The interval at which certificate expiry is checked.
const INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// An error from replacing certificates.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// An error with the files under `server/tls`.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// An error with other files.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The certificates that the server presents.
struct Shown {
    /// The certificate for the client API and the supervisor.
    serving: Arc<tls::Shown>,
    /// The certificate for connections between members.
    peer: Arc<tls::Shown>,
    /// The client certificate for other servers' supervisors.
    supervisor: Arc<tls::Shown>,
}

/// The CAs that the server's connections trust.
struct Trusted {
    server: Arc<Roots>,
    client: Arc<Roots>,
    peer: Arc<Roots>,
}

/// The certificates and CAs of one server.
pub struct Keys {
    config: ServerConfig,
    data: DataDir,
    owner: Owner,
    authorities: ArcSwap<Authorities>,
    believed: ArcSwap<Believed>,
    shown: Shown,
    trusted: Trusted,
    /// Serializes changes.
    changing: Mutex<()>,
}

impl Keys {
    /// Loads the certificates, issues those that are missing or due for renewal, and writes the
    /// user-facing files.
    pub fn open(
        config: ServerConfig,
        data: DataDir,
        authorities: Authorities,
        owner: Owner,
    ) -> Result<Self, KeysError> {
        let tree = data.tree();
        let authorities = if tree.finish_exchange()? {
            tree.authorities()?.unwrap_or(authorities)
        } else {
            authorities
        };
        let leaves = tree.leaves(&authorities, &owner)?;
        let believed = tree.believed(&authorities)?;
        let keys = Self {
            shown: Shown {
                serving: tls::Shown::new(&leaves.serving)?,
                peer: tls::Shown::new(&leaves.peer)?,
                supervisor: tls::Shown::new(&leaves.supervisor)?,
            },
            trusted: Trusted {
                server: Roots::new(&believed.server)?,
                client: Roots::new(&believed.client)?,
                peer: Roots::new(&believed.peer)?,
            },
            authorities: ArcSwap::from_pointee(authorities),
            believed: ArcSwap::from_pointee(believed),
            config,
            data,
            owner,
            changing: Mutex::new(()),
        };
        keys.tell(&leaves)?;
        Ok(keys)
    }

    /// Returns the signing CAs.
    pub fn authorities(&self) -> Arc<Authorities> {
        self.authorities.load_full()
    }

    /// Returns the trusted CAs.
    pub fn believed(&self) -> Arc<Believed> {
        self.believed.load_full()
    }

    /// Returns the certificate directory.
    pub fn tree(&self) -> Tree {
        self.data.tree()
    }

    /// Returns the TLS server configuration for the client API and the supervisor.
    pub(super) fn answering(
        &self,
        auth: tls::ClientAuth,
    ) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        let (shown, roots) = (Arc::clone(&self.shown.serving), Arc::clone(&self.trusted.client));
        tls::server_believing(shown, roots, auth, &tls::ALPN_HTTP)
    }

    /// Returns the TLS client configuration for other servers' supervisors.
    pub(super) fn asking(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        let shown = Some(Arc::clone(&self.shown.supervisor));
        tls::client_believing(Arc::clone(&self.trusted.server), shown, &[])
    }

    /// Returns the TLS server and client configurations for connections between members.
    pub(super) fn peering(
        &self,
    ) -> Result<(Arc<rustls::ServerConfig>, Arc<rustls::ClientConfig>), PkiError> {
        let (shown, roots) = (&self.shown.peer, &self.trusted.peer);
        let auth = tls::ClientAuth::Required;
        let server = tls::server_believing(Arc::clone(shown), Arc::clone(roots), auth, &[])?;
        Ok((server, tls::client_believing(Arc::clone(roots), Some(Arc::clone(shown)), &[])?))
    }

    /// Renews certificates as needed, checking once a day until the future is dropped.
    pub(super) async fn keep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let keys = Arc::clone(&self);
            match tokio::task::spawn_blocking(move || keys.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::error!("certificates cannot be renewed: {}", chain(&error));
                }
                Err(error) => tracing::error!(%error, "certificates cannot be renewed"),
            }
        }
    }

    /// Reissues the certificates that expire soon, and leaves the others unchanged.
    fn renew(&self) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let leaves = self.tree().leaves(&self.authorities(), &self.owner)?;
        self.show(&leaves)
    }

    /// Reissues all certificates. The old ones remain valid until they expire; only a new CA
    /// invalidates them.
    pub(super) fn rotate(&self) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let leaves = self.tree().new_leaves(&self.authorities(), &self.owner)?;
        self.show(&leaves)
    }

    /// Writes the token file with this secret, unless it is already up to date.
    pub(super) fn keep_token(&self, password: &Secret) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let ca = self.authorities();
        Ok(bundle::write_token(&self.data, ca.server.certificate(), password)?)
    }

    /// Returns the agent-only token stored on this server, if any.
    pub(super) fn agent_token(&self) -> Result<Option<Secret>, KeysError> {
        let path = self.data.agent_token();
        if std::fs::read_link(&path).is_ok() {
            return Ok(None);
        }
        let text = files::read_private(&path)?;
        Ok(text.map(|text| plain(&Secret::new(text))))
    }

    /// Returns whether the stored agent token is the one that this server was started with.
    pub(super) fn has_agent_token(&self) -> Result<bool, KeysError> {
        Ok(self.agent_token()? == self.config.agent_token.as_ref().map(plain))
    }

    /// Stores the agent token.
    pub(super) fn keep_agent_token(&self, password: Option<&Secret>) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        self.write_agent_token(password)
    }

    fn write_agent_token(&self, password: Option<&Secret>) -> Result<(), KeysError> {
        let ca = self.authorities();
        Ok(bundle::write_agent_token(&self.data, ca.server.certificate(), password)?)
    }

    /// Additionally trusts the upcoming CAs: the given ones, or newly generated ones. Existing
    /// upcoming CAs are left unchanged.
    pub(super) fn believe_next(&self, given: Option<&Authorities>) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let tree = self.tree();
        if tree.next()?.is_none() {
            tree.prepare_next(given)?;
        }
        self.believe()?;
        let leaves = tree.leaves(&self.authorities(), &self.owner)?;
        self.tell(&leaves)
    }

    /// Switches signing to the upcoming CAs, and presents certificates issued by them.
    pub(super) fn sign_with_next(&self) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let tree = self.tree();
        tree.exchange(&self.authorities())?;
        if let Some(authorities) = tree.authorities()? {
            self.authorities.store(Arc::new(authorities));
        }
        self.believe()?;
        let authorities = self.authorities();
        let leaves = tree.leaves(&authorities, &self.owner)?;
        if let Some(text) = files::read_private(&self.data.token())? {
            let ca = authorities.server.certificate();
            bundle::write_token(&self.data, ca, &plain(&Secret::new(text)))?;
        }
        if let Some(own) = self.agent_token()? {
            self.write_agent_token(Some(&own))?;
        }
        self.show(&leaves)
    }

    /// Stops trusting the previous CAs.
    pub(super) fn forget_previous(&self) -> Result<(), KeysError> {
        let _changing = self.changing.lock();
        let tree = self.tree();
        tree.forget_previous()?;
        self.believe()?;
        let leaves = tree.leaves(&self.authorities(), &self.owner)?;
        self.tell(&leaves)
    }

    /// Returns this server's rollover status.
    pub(super) fn standing(&self) -> Result<Standing, KeysError> {
        let tree = self.tree();
        let hash = |pem: &str| ca_hash(pem);
        Ok(Standing {
            signing: hash(self.authorities().server.certificate()),
            next: tree.next()?.map(|next| hash(next.server.certificate())),
            previous: tree.previous()?.map(|[server, ..]| hash(&server)),
        })
    }

    fn believe(&self) -> Result<(), KeysError> {
        let believed = self.tree().believed(&self.authorities())?;
        self.trusted.server.replace(&believed.server)?;
        self.trusted.client.replace(&believed.client)?;
        self.trusted.peer.replace(&believed.peer)?;
        self.believed.store(Arc::new(believed));
        Ok(())
    }

    fn show(&self, leaves: &Leaves) -> Result<(), KeysError> {
        self.shown.serving.replace(&leaves.serving)?;
        self.shown.peer.replace(&leaves.peer)?;
        self.shown.supervisor.replace(&leaves.supervisor)?;
        self.tell(leaves)
    }

    /// Writes the files for users and tools.
    fn tell(&self, leaves: &Leaves) -> Result<(), KeysError> {
        let ca = &self.believed().server;
        Ok(bundle::write(&self.config, &self.data, ca, leaves)?)
    }
}

/// The CA rollover status of a server, as server CA hashes in the form used in tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Standing {
    /// The signing CA.
    pub signing: String,
    /// The upcoming CA, which is already trusted.
    pub next: Option<String>,
    /// The previous CA, which is still trusted.
    pub previous: Option<String>,
}

impl Standing {
    /// Returns whether certificates from the CA with this hash are trusted.
    pub fn believes(&self, hash: &str) -> bool {
        let others = [self.next.as_deref(), self.previous.as_deref()];
        self.signing == hash || others.contains(&Some(hash))
    }
}
