//! rustls configurations: who answers and who asks. ring, TLS 1.2 and 1.3.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme, SupportedProtocolVersion};

pub use super::trust::Roots;
use super::trust::{Anybody, CheckClients, CheckServers};
use super::{KeyPairPem, PkiError};

/// HTTP/2 and HTTP/1.1, in this order.
pub const ALPN_HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// What a server asks of those who connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// A certificate of the CA, or the handshake fails.
    Required,
    /// A certificate of the CA, or none: then a token must do.
    Optional,
}

/// A certificate and its key as connections show it. It can be replaced while it is in use:
/// connections made from then on show the new one.
#[derive(Debug)]
pub struct Shown(ArcSwap<CertifiedKey>);

impl Shown {
    /// Shows `pair`.
    pub fn new(pair: &KeyPairPem) -> Result<Arc<Self>, PkiError> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(certified(pair)?))))
    }

    /// Shows `pair` from now on.
    pub fn replace(&self, pair: &KeyPairPem) -> Result<(), PkiError> {
        self.0.store(Arc::new(certified(pair)?));
        Ok(())
    }
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

impl ResolvesClientCert for Shown {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// For who answers with `pair` and believes certificates that `client_ca` (PEM) signed.
pub fn server(
    pair: &KeyPairPem,
    client_ca: &str,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_showing(Shown::new(pair)?, client_ca, auth, alpn)
}

/// As [`server`], with a certificate that may be replaced.
pub fn server_showing(
    shown: Arc<Shown>,
    client_ca: &str,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_believing(shown, Roots::new(client_ca)?, auth, alpn)
}

/// As [`server_showing`], with CAs that may be replaced as well. Sessions are not resumed: who
/// resumes one is not checked again.
pub fn server_believing(
    shown: Arc<Shown>,
    roots: Arc<Roots>,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_speaking(rustls::DEFAULT_VERSIONS, shown, Some((roots, auth)), alpn)
}

/// As [`server_believing`], with these versions of TLS only. Without `believed` nobody is asked for
/// a certificate.
pub fn server_speaking(
    versions: &[&'static SupportedProtocolVersion],
    shown: Arc<Shown>,
    believed: Option<(Arc<Roots>, ClientAuth)>,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    let builder =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions)?;
    let builder = match believed {
        Some((roots, auth)) => {
            builder.with_client_cert_verifier(Arc::new(CheckClients { roots, auth }))
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(shown);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// For who asks: believes servers whose certificate `server_ca` (PEM) signed for the name that was
/// dialled, and shows `pair` when it has one.
pub fn client(
    server_ca: &str,
    pair: Option<&KeyPairPem>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_showing(server_ca, pair.map(Shown::new).transpose()?, alpn)
}

/// As [`client`], with a certificate that may be replaced.
pub fn client_showing(
    server_ca: &str,
    shown: Option<Arc<Shown>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_believing(Roots::new(server_ca)?, shown, alpn)
}

/// As [`client_showing`], with CAs that may be replaced as well.
pub fn client_believing(
    roots: Arc<Roots>,
    shown: Option<Arc<Shown>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_checking(Arc::new(CheckServers(roots)), shown, alpn)
}

/// As [`client_believing`], without any check of who answers: for who asked for just that.
pub fn client_believing_anybody(
    shown: Option<Arc<Shown>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_checking(Arc::new(Anybody(provider())), shown, alpn)
}

fn client_checking(
    verifier: Arc<dyn ServerCertVerifier>,
    shown: Option<Arc<Shown>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match shown {
        Some(shown) => builder.with_client_cert_resolver(shown),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// For fetching a CA that is not known yet: believes anybody. Nothing secret may be sent over it,
/// and what it brings is worth nothing until its hash was compared with the token's.
pub fn client_without_trust() -> Result<Arc<ClientConfig>, PkiError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(provider())))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn certified(pair: &KeyPairPem) -> Result<CertifiedKey, PkiError> {
    let key = PrivateKeyDer::from_pem_slice(pair.key.expose().as_bytes())
        .map_err(|error| PkiError::Read(format!("private key: {error}")))?;
    Ok(CertifiedKey::from_der(certificates(&pair.certificate)?, key, &provider())?)
}

/// All certificates of a PEM text; at least one.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let found = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| PkiError::Read(error.to_string()))?;
    if found.is_empty() {
        Err(PkiError::Read("no certificate in it".to_owned()))
    } else {
        Ok(found)
    }
}
