//! The trusted CAs of connections, and certificate verification.
//!
//! A server's own certificate may be configured as the trusted CA, as with those from
//! `openssl req -x509` or MinIO's generator. Such a certificate is marked as a CA, and webpki
//! rejects it as a server certificate. Go clients, including K3s and etcd, accept it, and so does
//! k3sup-rs.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

use super::PkiError;
use super::policy::ServerPolicy;
use super::tls::{ClientAuth, certificates, provider};

/// The CAs that connections trust. They can be replaced while in use: new connections are then
/// verified with the new CAs.
#[derive(Debug)]
pub struct TrustRoots {
    servers: ArcSwap<ServerTrust>,
    clients: ArcSwap<ClientTrust>,
}

/// The trusted servers: those with a CA-signed certificate, and those whose own certificate is
/// pinned.
#[derive(Debug)]
struct ServerTrust {
    ca_verifier: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
}

#[derive(Debug)]
struct ClientTrust(Arc<dyn ClientCertVerifier>);

impl TrustRoots {
    /// Trusts certificates signed by any of the CAs in `pem`.
    pub fn new(pem: &str) -> Result<Arc<Self>, PkiError> {
        let (servers, clients) = build_verifiers(roots(pem)?, certificates(pem)?)?;
        Ok(Arc::new(Self {
            servers: ArcSwap::from_pointee(servers),
            clients: ArcSwap::from_pointee(clients),
        }))
    }

    /// Trusts certificates signed by any CA in the system trust store.
    pub fn from_system_store() -> Result<Arc<Self>, PkiError> {
        let system_certs = rustls_native_certs::load_native_certs().certs;
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(system_certs.clone());
        let (servers, clients) = build_verifiers(store, system_certs)?;
        Ok(Arc::new(Self {
            servers: ArcSwap::from_pointee(servers),
            clients: ArcSwap::from_pointee(clients),
        }))
    }

    /// Replaces the trusted CAs with those in `pem`.
    pub fn replace(&self, pem: &str) -> Result<(), PkiError> {
        let (servers, clients) = build_verifiers(roots(pem)?, certificates(pem)?)?;
        self.servers.store(Arc::new(servers));
        self.clients.store(Arc::new(clients));
        Ok(())
    }
}

fn build_verifiers(
    roots: RootCertStore,
    pinned: Vec<CertificateDer<'static>>,
) -> Result<(ServerTrust, ClientTrust), PkiError> {
    let roots = Arc::new(roots);
    let ca_verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider()).build()?;
    let clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build()?;
    Ok((ServerTrust { ca_verifier, pinned }, ClientTrust(clients)))
}

/// Verifies clients against the current roots.
#[derive(Debug)]
pub(super) struct ReloadableClientVerifier {
    pub(super) roots: Arc<TrustRoots>,
    pub(super) auth: ClientAuth,
    pub(super) policy: ServerPolicy,
}

impl ClientCertVerifier for ReloadableClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.auth == ClientAuth::Required
    }

    /// Sends no hints, so a client presents whichever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified =
            self.roots.clients.load().0.verify_client_cert(end_entity, intermediates, now)?;
        let chain: Vec<_> = std::iter::once(end_entity).chain(intermediates).collect();
        self.policy.check_client(&chain).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.roots.clients.load().0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.roots.clients.load().0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.roots.clients.load().0.supported_verify_schemes()
    }
}

/// Verifies servers against the current roots.
#[derive(Debug)]
pub(super) struct ReloadableServerVerifier(pub(super) Arc<TrustRoots>);

impl ServerCertVerifier for ReloadableServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = self.0.servers.load();
        let result = servers.ca_verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match result {
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if servers.pinned.contains(end_entity) =>
            {
                check_pinned(end_entity, server_name, now)
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.servers.load().ca_verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.servers.load().ca_verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.servers.load().ca_verifier.supported_verify_schemes()
    }
}

/// Checks the name and validity period of a pinned certificate. The handshake signature proves that
/// the server holds its key.
fn check_pinned(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let bad_encoding = |_| Error::InvalidCertificate(CertificateError::BadEncoding);
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(bad_encoding)?;
    let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let now = ASN1Time::from_timestamp(seconds).map_err(|_| {
        Error::General("the system time is out of range for certificates".to_owned())
    })?;
    if now < parsed.validity().not_before {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > parsed.validity().not_after {
        return Err(CertificateError::Expired.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)?;
    Ok(ServerCertVerified::assertion())
}

fn roots(pem: &str) -> Result<RootCertStore, PkiError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(pem)? {
        store.add(certificate)?;
    }
    Ok(store)
}

/// Accepts any certificate, but still verifies that the peer holds its key.
#[derive(Debug)]
pub(super) struct AcceptAnyServerCert(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyServerCert {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
