//! Reads a certificate's subject, issuer, names and expiry.

use serde::{Deserialize, Serialize};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::PkiError;

/// A certificate on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateView {
    /// File, relative to the data directory.
    pub file: String,
    /// Subject's common name.
    pub subject: String,
    /// Issuer's common name.
    pub issuer: String,
    /// The expiry time, in seconds since the Unix epoch.
    pub not_after_unix_s: u64,
}

/// The parsed fields of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Subject's common name.
    pub common_name: String,
    /// Subject's organisation.
    pub organization: String,
    /// Issuer's common name.
    pub issuer: String,
    /// Host names and addresses, sorted.
    pub sans: Vec<String>,
    /// The expiry time, in seconds since the Unix epoch.
    pub not_after_unix_s: u64,
}

impl CertificateInfo {
    /// Parses the first certificate in a PEM string.
    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        Self::from_der(&first_der(pem)?)
    }

    /// Parses a DER certificate, as received over TLS.
    pub fn from_der(der: &[u8]) -> Result<Self, PkiError> {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|error| PkiError::Read(error.to_string()))?;
        let text = |value: Option<&x509_parser::x509::AttributeTypeAndValue<'_>>| {
            value.and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
        };
        let mut sans: Vec<String> = certificate
            .subject_alternative_name()
            .map_err(|error| PkiError::Read(error.to_string()))?
            .map_or_default(|extension| {
                extension.value.general_names.iter().filter_map(general_name).collect()
            });
        sans.sort();
        Ok(Self {
            common_name: text(certificate.subject().iter_common_name().next()),
            organization: text(certificate.subject().iter_organization().next()),
            issuer: text(certificate.issuer().iter_common_name().next()),
            sans,
            not_after_unix_s: u64::try_from(certificate.validity().not_after.timestamp())
                .unwrap_or(0),
        })
    }

    /// Returns the whole days of validity left at `now_unix_s`, or 0 if the certificate has
    /// expired.
    pub fn days_left(&self, now_unix_s: u64) -> u64 {
        self.not_after_unix_s.saturating_sub(now_unix_s) / 86_400
    }
}

/// Returns the period in which the first certificate in a PEM string is valid, in seconds since the
/// Unix epoch.
pub fn validity(pem: &str) -> Option<std::ops::Range<u64>> {
    let der = first_der(pem).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    let [start, end] = [certificate.validity().not_before, certificate.validity().not_after]
        .map(|time| u64::try_from(time.timestamp()).unwrap_or(0));
    Some(start..end)
}

/// Returns all organizations in the subject of a DER certificate, which Kubernetes reads as groups.
pub fn organizations(der: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Vec::new() };
    let values = certificate.subject().iter_organization();
    values.filter_map(|value| value.as_str().ok().map(str::to_owned)).collect()
}

/// Returns the DER encoding of the first certificate in a PEM string.
pub fn first_der(pem: &str) -> Result<Vec<u8>, PkiError> {
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes())
        .map_err(|error| PkiError::Read(error.to_string()))?;
    if block.label != "CERTIFICATE" {
        return Err(PkiError::Read(format!(
            "the PEM block is a {}, not a certificate",
            block.label.to_lowercase()
        )));
    }
    Ok(block.contents)
}

fn general_name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes)
                .ok()
                .map(|bytes| std::net::Ipv4Addr::from(bytes).to_string()),
            16 => <[u8; 16]>::try_from(*bytes)
                .ok()
                .map(|bytes| std::net::Ipv6Addr::from(bytes).to_string()),
            _ => None,
        },
        _ => None,
    }
}
