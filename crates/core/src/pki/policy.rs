//! Restrictions that a TLS server applies in addition to verifying certificates against its CAs.

use std::path::{Path, PathBuf};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, SupportedCipherSuite};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use super::PkiError;
use super::inspect::CertificateInfo;

/// The restrictions of a server. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerPolicy {
    /// The cipher suites to offer, or `None` for all of rustls's.
    pub cipher_suites: Option<Vec<SupportedCipherSuite>>,
    /// A client certificate must be valid for one of these names, unless there are none.
    pub allowed_names: Vec<ServerName<'static>>,
    /// A client certificate must have one of these organizations, unless there are none.
    pub allowed_organizations: Vec<String>,
    /// The file with the revocation list. As in etcd, it is read for each connection, so that a
    /// revocation takes effect at once.
    pub revocation_list: Option<PathBuf>,
}

// rustls compares cipher suites by their IDs, but does not declare `Eq`.
impl Eq for ServerPolicy {}

impl ServerPolicy {
    /// Checks the chain of a client, which starts with its own certificate.
    pub(super) fn check_client(&self, chain: &[&CertificateDer<'_>]) -> Result<(), Error> {
        if let (Some(own), [_, ..]) = (chain.first(), self.allowed_names.as_slice()) {
            let parsed = ParsedCertificate::try_from(*own)?;
            let is_valid_for = |name| rustls::client::verify_server_name(&parsed, name).is_ok();
            if !self.allowed_names.iter().any(is_valid_for) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        if let (Some(own), [_, ..]) = (chain.first(), self.allowed_organizations.as_slice()) {
            let info = CertificateInfo::from_der(own).map_err(|_| CertificateError::BadEncoding)?;
            if !self.allowed_organizations.contains(&info.organization) {
                return Err(CertificateError::ApplicationVerificationFailure.into());
            }
        }
        let Some(path) = &self.revocation_list else { return Ok(()) };
        // A list that cannot be read must not admit revoked clients.
        let revoked = revoked_serials(path).map_err(|error| Error::General(error.to_string()))?;
        for der in chain {
            let (_, certificate) =
                X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
            if revoked.iter().any(|serial| serial == certificate.raw_serial()) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

/// Reads the serial numbers from a file with one revocation list in DER, or any number in PEM.
pub fn revoked_serials(path: &Path) -> Result<Vec<Vec<u8>>, PkiError> {
    let bytes = std::fs::read(path).map_err(|error| PkiError::Read(error.to_string()))?;
    let mut lists = CertificateRevocationListDer::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| PkiError::Read(error.to_string()))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut serials = Vec::new();
    for der in &lists {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|_| PkiError::Read("not a certificate revocation list".to_owned()))?;
        serials.extend(list.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec()));
    }
    Ok(serials)
}
