//! Whom connections believe: the CAs, and how they check a certificate.
//!
//! A server's certificate may itself be named as the CA to believe: what `openssl req -x509` makes, and MinIO's own
//! generator. It says that it is a CA, and webpki takes no such certificate of a server; Go's clients, K3s's and
//! etcd's among them, do, and so does this program.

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
use super::tls::{ClientAuth, certificates, provider};

/// The CAs that connections believe. They can be replaced while they are in use: connections made
/// from then on are checked with the new ones.
#[derive(Debug)]
pub struct Roots {
    servers: ArcSwap<Servers>,
    clients: ArcSwap<Clients>,
}

/// Who may answer: what a CA signed, and the certificates that were named themselves.
#[derive(Debug)]
struct Servers {
    signed: Arc<WebPkiServerVerifier>,
    named: Vec<CertificateDer<'static>>,
}

#[derive(Debug)]
struct Clients(Arc<dyn ClientCertVerifier>);

impl Roots {
    /// Believes what any of the CAs in `pem` signed.
    pub fn new(pem: &str) -> Result<Arc<Self>, PkiError> {
        let (servers, clients) = verifiers(roots(pem)?, certificates(pem)?)?;
        Ok(Arc::new(Self {
            servers: ArcSwap::from_pointee(servers),
            clients: ArcSwap::from_pointee(clients),
        }))
    }

    /// Believes what any of the CAs signed that this host believes.
    pub fn of_this_host() -> Result<Arc<Self>, PkiError> {
        let found = rustls_native_certs::load_native_certs().certs;
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(found.clone());
        let (servers, clients) = verifiers(store, found)?;
        Ok(Arc::new(Self {
            servers: ArcSwap::from_pointee(servers),
            clients: ArcSwap::from_pointee(clients),
        }))
    }

    /// Believes these from now on.
    pub fn replace(&self, pem: &str) -> Result<(), PkiError> {
        let (servers, clients) = verifiers(roots(pem)?, certificates(pem)?)?;
        self.servers.store(Arc::new(servers));
        self.clients.store(Arc::new(clients));
        Ok(())
    }
}

fn verifiers(
    roots: RootCertStore,
    named: Vec<CertificateDer<'static>>,
) -> Result<(Servers, Clients), PkiError> {
    let roots = Arc::new(roots);
    let signed =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider()).build()?;
    let clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build()?;
    Ok((Servers { signed, named }, Clients(clients)))
}

/// Checks clients with the roots of the moment.
#[derive(Debug)]
pub(super) struct CheckClients {
    pub(super) roots: Arc<Roots>,
    pub(super) auth: ClientAuth,
}

impl ClientCertVerifier for CheckClients {
    fn client_auth_mandatory(&self) -> bool {
        self.auth == ClientAuth::Required
    }

    /// None: a client shows what it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.roots.clients.load().0.verify_client_cert(end_entity, intermediates, now)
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

/// Checks servers with the roots of the moment.
#[derive(Debug)]
pub(super) struct CheckServers(pub(super) Arc<Roots>);

impl ServerCertVerifier for CheckServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = self.0.servers.load();
        let signed = servers.signed.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match signed {
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if servers.named.contains(end_entity) =>
            {
                check_named(end_entity, server_name, now)
            }
            signed => signed,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.servers.load().signed.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.servers.load().signed.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.servers.load().signed.supported_verify_schemes()
    }
}

/// Checks the name and the dates of a certificate that is believed as it is. That the server holds its key the
/// handshake's signature proves.
fn check_named(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let bad = |_| Error::InvalidCertificate(CertificateError::BadEncoding);
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(bad)?;
    let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let now = ASN1Time::from_timestamp(seconds)
        .map_err(|_| Error::General("the clock is beyond all certificates".to_owned()))?;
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

/// Believes any certificate, but still checks that the other side holds its key.
#[derive(Debug)]
pub(super) struct Anybody(pub(super) Arc<CryptoProvider>);

impl ServerCertVerifier for Anybody {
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
