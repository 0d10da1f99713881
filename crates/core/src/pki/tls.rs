//! rustls configurations for servers and clients, using ring with TLS 1.2 and 1.3.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, NamedGroup, ServerConfig, SignatureScheme, SupportedProtocolVersion};

use super::policy::ServerPolicy;
pub use super::trust::TrustRoots;
use super::trust::{AcceptAnyServerCert, ReloadableClientVerifier, ReloadableServerVerifier};
use super::{KeyPairPem, PkiError};

/// HTTP/2 and HTTP/1.1, in this order.
pub const ALPN_HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The client authentication that a server requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// The handshake fails without a certificate signed by the CA.
    Required,
    /// A certificate signed by the CA is optional; a client without one needs a token.
    Optional,
}

/// The certificate and key that connections present. They can be replaced while in use: new
/// connections then present the new certificate.
#[derive(Debug)]
pub struct ReloadableCert(ArcSwap<CertifiedKey>);

impl ReloadableCert {
    /// Creates a resolver that presents `pair`.
    pub fn new(pair: &KeyPairPem) -> Result<Arc<Self>, PkiError> {
        Ok(Arc::new(Self(ArcSwap::from_pointee(certified_key(pair)?))))
    }

    /// Presents `pair` on all new connections.
    pub fn replace(&self, pair: &KeyPairPem) -> Result<(), PkiError> {
        self.0.store(Arc::new(certified_key(pair)?));
        Ok(())
    }
}

impl ResolvesServerCert for ReloadableCert {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

impl ResolvesClientCert for ReloadableCert {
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

/// Builds a server configuration that presents `pair` and trusts client certificates signed by
/// `client_ca` (PEM).
pub fn server(
    pair: &KeyPairPem,
    client_ca: &str,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_with_reloadable_cert(ReloadableCert::new(pair)?, client_ca, auth, alpn)
}

/// Like [`server`], with a replaceable certificate.
pub fn server_with_reloadable_cert(
    certificate: Arc<ReloadableCert>,
    client_ca: &str,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_with_roots(certificate, TrustRoots::new(client_ca)?, auth, alpn)
}

/// Like [`server_with_reloadable_cert`], with replaceable CAs as well. Session resumption is disabled, because a
/// resumed session is not verified again.
pub fn server_with_roots(
    certificate: Arc<ReloadableCert>,
    roots: Arc<TrustRoots>,
    auth: ClientAuth,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_with_versions(rustls::DEFAULT_VERSIONS, certificate, Some((roots, auth)), alpn)
}

/// Like [`server_with_roots`], restricted to these TLS versions. If `client_trust` is `None`, no
/// client certificate is requested.
pub fn server_with_versions(
    versions: &[&'static SupportedProtocolVersion],
    certificate: Arc<ReloadableCert>,
    client_trust: Option<(Arc<TrustRoots>, ClientAuth)>,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, PkiError> {
    server_with_policy(versions, certificate, client_trust, alpn, ServerPolicy::default())
}

/// Like [`server_with_versions`], with further restrictions.
pub fn server_with_policy(
    versions: &[&'static SupportedProtocolVersion],
    certificate: Arc<ReloadableCert>,
    client_trust: Option<(Arc<TrustRoots>, ClientAuth)>,
    alpn: &[&[u8]],
    policy: ServerPolicy,
) -> Result<Arc<ServerConfig>, PkiError> {
    let mut provider = Arc::unwrap_or_clone(provider());
    // rustls would demand P-384 of every client that knows it, in an extra round trip. RFC 8446
    // requires all of them to support P-256.
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    if let Some(suites) = &policy.cipher_suites {
        provider.cipher_suites.clone_from(suites);
    }
    let builder =
        ServerConfig::builder_with_provider(provider.into()).with_protocol_versions(versions)?;
    let builder = match client_trust {
        Some((roots, auth)) => builder
            .with_client_cert_verifier(Arc::new(ReloadableClientVerifier { roots, auth, policy })),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(certificate);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// Builds a client configuration that trusts server certificates signed by `server_ca` (PEM) for
/// the dialed name, and presents `pair` if given.
pub fn client(
    server_ca: &str,
    pair: Option<&KeyPairPem>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_with_reloadable_cert(server_ca, pair.map(ReloadableCert::new).transpose()?, alpn)
}

/// Like [`client`], with a replaceable certificate.
pub fn client_with_reloadable_cert(
    server_ca: &str,
    certificate: Option<Arc<ReloadableCert>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_with_roots(TrustRoots::new(server_ca)?, certificate, alpn)
}

/// Like [`client_with_reloadable_cert`], with replaceable CAs as well.
pub fn client_with_roots(
    roots: Arc<TrustRoots>,
    certificate: Option<Arc<ReloadableCert>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_with_verifier(Arc::new(ReloadableServerVerifier(roots)), certificate, alpn)
}

/// Like [`client_with_roots`], but without verifying the server. Only for users who explicitly
/// request that.
pub fn client_without_verification(
    certificate: Option<Arc<ReloadableCert>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    client_with_verifier(Arc::new(AcceptAnyServerCert(provider())), certificate, alpn)
}

fn client_with_verifier(
    verifier: Arc<dyn ServerCertVerifier>,
    certificate: Option<Arc<ReloadableCert>>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, PkiError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// Builds a client configuration that trusts any server, for fetching an unknown CA. No secret may
/// be sent over the connection, and the response is untrusted until its hash has been compared with
/// the token's.
pub fn client_without_trust() -> Result<Arc<ClientConfig>, PkiError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServerCert(provider())))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Returns the cryptography of all TLS connections.
#[expect(deprecated, reason = "docs/dependencies.md says why ring stays")]
pub fn provider() -> Arc<CryptoProvider> {
    // The default prefers P-384, whose key exchange costs more than the rest of a handshake.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}

fn certified_key(pair: &KeyPairPem) -> Result<CertifiedKey, PkiError> {
    let key = PrivateKeyDer::from_pem_slice(pair.key.expose().as_bytes())
        .map_err(|error| PkiError::Read(format!("invalid private key: {error}")))?;
    Ok(CertifiedKey::from_der(certificates(&pair.certificate)?, key, &provider())?)
}

/// Parses all certificates in a PEM string. Fails if there are none.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let parsed = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| PkiError::Read(error.to_string()))?;
    if parsed.is_empty() {
        Err(PkiError::Read("the PEM text contains no certificate".to_owned()))
    } else {
        Ok(parsed)
    }
}
