//! A running server's certificates and the CAs that it trusts.
//!
//! All of them can be replaced at run time: new connections use the new certificates and CAs, while
//! open connections are unaffected. Certificates are renewed automatically before they expire.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use k3sup_rs_core::pki::policy::ServerPolicy;
use k3sup_rs_core::pki::rollover::TrustedCas;
use k3sup_rs_core::pki::tls::TrustRoots;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_core::pki::tree::{ADMIN_GROUP, Authorities, LeafCertificates, LeafIdentity};
use k3sup_rs_core::pki::{PkiError, TlsDirectory, TlsDirectoryError, files, tls};
use k3sup_rs_core::secret::Secret;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::bundle;
use super::config::ServerConfig;
use super::identity::DataDir;
use super::join::token_password;
use super::kubernetes::cross_certificates;

/// An error from replacing certificates.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// An error with the files under `server/tls`.
    #[error(transparent)]
    Tree(#[from] TlsDirectoryError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// An error with other files.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The certificates that the server presents.
struct PresentedCertificates {
    /// The certificate for the client API and the supervisor.
    serving: Arc<tls::ReloadableCert>,
    /// The certificate for connections between members.
    peer: Arc<tls::ReloadableCert>,
    /// The client certificate for other servers' supervisors.
    supervisor: Arc<tls::ReloadableCert>,
}

/// The CAs that the server's connections trust.
struct ServerTrustRoots {
    server: Arc<TrustRoots>,
    client: Arc<TrustRoots>,
    peer: Arc<TrustRoots>,
}

/// The certificates and CAs of one server.
pub struct ServerKeys {
    config: ServerConfig,
    data: DataDir,
    owner: LeafIdentity,
    authorities: ArcSwap<Authorities>,
    trusted_cas: ArcSwap<TrustedCas>,
    presented: PresentedCertificates,
    trusted: ServerTrustRoots,
    /// Serializes changes.
    change_lock: Mutex<()>,
    /// Counts the changes of the serving certificate and of the trusted CAs.
    generation: watch::Sender<u64>,
    /// The serving certificate and the CAs of the current generation.
    published: Mutex<(String, TrustedCas)>,
}

impl ServerKeys {
    /// Loads the certificates, issues those that are missing or due for renewal, and writes the
    /// user-facing files.
    pub fn open(
        config: ServerConfig,
        data: DataDir,
        authorities: Authorities,
        owner: LeafIdentity,
    ) -> Result<Self, KeysError> {
        let tree = data.tree();
        let authorities = if tree.finish_exchange()? {
            tree.authorities()?.unwrap_or(authorities)
        } else {
            authorities
        };
        let leaves = tree.leaves(&authorities, &owner)?;
        let trusted_cas = tree.trusted_cas(&authorities)?;
        let keys = Self {
            presented: PresentedCertificates {
                serving: tls::ReloadableCert::new(&cross_certificates::with_chain(
                    &tree,
                    &leaves.serving,
                )?)?,
                peer: tls::ReloadableCert::new(&leaves.peer)?,
                supervisor: tls::ReloadableCert::new(&leaves.supervisor)?,
            },
            trusted: ServerTrustRoots {
                server: TrustRoots::new(&trusted_cas.server)?,
                client: TrustRoots::new(&trusted_cas.client)?,
                peer: TrustRoots::new(&trusted_cas.peer)?,
            },
            authorities: ArcSwap::from_pointee(authorities),
            trusted_cas: ArcSwap::from_pointee(trusted_cas),
            config,
            data,
            owner,
            change_lock: Mutex::new(()),
            generation: watch::Sender::default(),
            published: Mutex::default(),
        };
        keys.write_client_files(&leaves)?;
        Ok(keys)
    }

    /// Returns the signing CAs.
    pub fn authorities(&self) -> Arc<Authorities> {
        self.authorities.load_full()
    }

    /// Returns the trusted CAs.
    pub fn trusted_cas(&self) -> Arc<TrustedCas> {
        self.trusted_cas.load_full()
    }

    /// Returns the certificate directory.
    pub fn tree(&self) -> TlsDirectory {
        self.data.tree()
    }

    pub(super) fn data(&self) -> &DataDir {
        &self.data
    }

    /// Returns a counter that advances when credentials derived from these keys become outdated.
    pub(super) fn generation(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Makes the Kubernetes components start over with new credentials.
    pub(super) fn advance_generation(&self) {
        self.generation.send_modify(|generation| *generation += 1);
    }

    /// Stores the cluster's cross-certificates, and presents those that apply.
    pub(super) fn add_cross_certificates(&self, certificates: &str) -> Result<(), KeysError> {
        if cross_certificates::add(&self.tree(), certificates)? { self.renew() } else { Ok(()) }
    }

    /// Returns the TLS server configuration for the client API. With Kubernetes, the client CA also
    /// signs the certificates of kubelets and users, who must not bypass RBAC.
    pub(super) fn store_tls(&self) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        let mut policy = ServerPolicy::default();
        if self.config.node.kubernetes.is_some() {
            policy.allowed_organizations = vec![ADMIN_GROUP.to_owned()];
        }
        let trust = Some((Arc::clone(&self.trusted.client), tls::ClientAuth::Required));
        let certificate = Arc::clone(&self.presented.serving);
        tls::server_with_policy(
            rustls::DEFAULT_VERSIONS,
            certificate,
            trust,
            &tls::ALPN_HTTP,
            policy,
        )
    }

    /// Returns the TLS server configuration for the supervisor.
    pub(super) fn server_tls(
        &self,
        auth: tls::ClientAuth,
    ) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        let (certificate, roots) =
            (Arc::clone(&self.presented.serving), Arc::clone(&self.trusted.client));
        tls::server_with_roots(certificate, roots, auth, &tls::ALPN_HTTP)
    }

    /// Returns the TLS client configuration for other servers' supervisors.
    pub(super) fn client_tls(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        let certificate = Some(Arc::clone(&self.presented.supervisor));
        tls::client_with_roots(Arc::clone(&self.trusted.server), certificate, &[])
    }

    /// Returns the TLS server and client configurations for connections between members.
    pub(super) fn peer_tls(
        &self,
    ) -> Result<(Arc<rustls::ServerConfig>, Arc<rustls::ClientConfig>), PkiError> {
        let (certificate, roots) = (&self.presented.peer, &self.trusted.peer);
        let auth = tls::ClientAuth::Required;
        let server = tls::server_with_roots(Arc::clone(certificate), Arc::clone(roots), auth, &[])?;
        Ok((server, tls::client_with_roots(Arc::clone(roots), Some(Arc::clone(certificate)), &[])?))
    }

    /// Reissues the certificates that expire soon, and leaves the others unchanged.
    pub(super) fn renew(&self) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        let leaves = self.tree().leaves(&self.authorities(), &self.owner)?;
        self.install_leaves(&leaves)
    }

    /// Reissues all certificates. The old ones remain valid until they expire; only a new CA
    /// invalidates them.
    pub(super) fn rotate(&self) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        let leaves = self.tree().new_leaves(&self.authorities(), &self.owner)?;
        self.install_leaves(&leaves)
    }

    /// Writes the token file with this secret, unless it is already up to date.
    pub(super) fn store_token(&self, password: &Secret) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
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
        Ok(text.map(|text| token_password(&Secret::new(text))))
    }

    /// Returns whether the stored agent token is the one that this server was started with.
    pub(super) fn has_agent_token(&self) -> Result<bool, KeysError> {
        Ok(self.agent_token()? == self.config.agent_token.as_ref().map(token_password))
    }

    /// Stores the agent token.
    pub(super) fn store_agent_token(&self, password: Option<&Secret>) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        self.write_agent_token(password)
    }

    fn write_agent_token(&self, password: Option<&Secret>) -> Result<(), KeysError> {
        let ca = self.authorities();
        Ok(bundle::write_agent_token(&self.data, ca.server.certificate(), password)?)
    }

    /// Additionally trusts the upcoming CAs: the given ones, or newly generated ones. Existing
    /// upcoming CAs are left unchanged.
    pub(super) fn trust_next(&self, next_cas: Option<&Authorities>) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        let tree = self.tree();
        if tree.next()?.is_none() {
            tree.prepare_next(next_cas)?;
        }
        self.reload_trust()?;
        let leaves = tree.leaves(&self.authorities(), &self.owner)?;
        self.write_client_files(&leaves)
    }

    /// Switches signing to the upcoming CAs, and presents certificates issued by them.
    pub(super) fn sign_with_next(&self) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        let tree = self.tree();
        tree.exchange(&self.authorities())?;
        if let Some(authorities) = tree.authorities()? {
            self.authorities.store(Arc::new(authorities));
        }
        self.reload_trust()?;
        let authorities = self.authorities();
        let leaves = tree.leaves(&authorities, &self.owner)?;
        if let Some(text) = files::read_private(&self.data.token())? {
            let ca = authorities.server.certificate();
            bundle::write_token(&self.data, ca, &token_password(&Secret::new(text)))?;
        }
        if let Some(agent_token) = self.agent_token()? {
            self.write_agent_token(Some(&agent_token))?;
        }
        self.install_leaves(&leaves)
    }

    /// Stops trusting the previous CAs.
    pub(super) fn forget_previous(&self) -> Result<(), KeysError> {
        let _guard = self.change_lock.lock();
        let tree = self.tree();
        tree.forget_previous()?;
        self.reload_trust()?;
        let leaves = tree.leaves(&self.authorities(), &self.owner)?;
        self.write_client_files(&leaves)
    }

    /// Returns this server's rollover status.
    pub(super) fn rollover_status(&self) -> Result<CaRolloverStatus, KeysError> {
        let tree = self.tree();
        let hash = |pem: &str| ca_hash(pem);
        Ok(CaRolloverStatus {
            signing: hash(self.authorities().server.certificate()),
            next: tree.next()?.map(|next| hash(next.server.certificate())),
            previous: tree.previous()?.map(|[server, ..]| hash(&server)),
        })
    }

    fn reload_trust(&self) -> Result<(), KeysError> {
        let trusted_cas = self.tree().trusted_cas(&self.authorities())?;
        self.trusted.server.replace(&trusted_cas.server)?;
        self.trusted.client.replace(&trusted_cas.client)?;
        self.trusted.peer.replace(&trusted_cas.peer)?;
        self.trusted_cas.store(Arc::new(trusted_cas));
        Ok(())
    }

    fn install_leaves(&self, leaves: &LeafCertificates) -> Result<(), KeysError> {
        self.presented
            .serving
            .replace(&cross_certificates::with_chain(&self.tree(), &leaves.serving)?)?;
        self.presented.peer.replace(&leaves.peer)?;
        self.presented.supervisor.replace(&leaves.supervisor)?;
        self.write_client_files(leaves)
    }

    /// Writes the files for users and tools.
    fn write_client_files(&self, leaves: &LeafCertificates) -> Result<(), KeysError> {
        let trusted = self.trusted_cas();
        bundle::write(&self.config, &self.data, &trusted.server, leaves)?;
        let current = (leaves.serving.certificate.clone(), TrustedCas::clone(&trusted));
        if std::mem::replace(&mut *self.published.lock(), current.clone()) != current {
            self.advance_generation();
        }
        Ok(())
    }
}

/// The CA rollover status of a server, as server CA hashes in the form used in tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CaRolloverStatus {
    /// The signing CA.
    pub signing: String,
    /// The upcoming CA, which is already trusted.
    pub next: Option<String>,
    /// The previous CA, which is still trusted.
    pub previous: Option<String>,
}

impl CaRolloverStatus {
    /// Returns whether certificates from the CA with this hash are trusted.
    pub fn trusts(&self, hash: &str) -> bool {
        let others = [self.next.as_deref(), self.previous.as_deref()];
        self.signing == hash || others.contains(&Some(hash))
    }
}
