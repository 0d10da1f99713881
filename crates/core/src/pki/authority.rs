//! Certificate authorities and the certificates that they issue. Keys are ECDSA P-256; CAs are
//! valid for ten years and leaves for one.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use time::{Duration, OffsetDateTime};

use super::PkiError;
use super::inspect::{CertificateInfo, validity};
use crate::secret::Secret;

/// The validity of a CA: ten years, as in K3s.
const AUTHORITY_DAYS: i64 = 3650;

/// The validity of a leaf certificate: 365 days, as in K3s.
pub const LEAF_DAYS: i64 = 365;

/// The amount by which certificates are backdated, so that a host whose clock is slightly behind
/// accepts them.
const BACKDATE: Duration = Duration::hours(1);

/// A certificate with its key, both PEM.
#[derive(Clone, Debug)]
pub struct KeyPairPem {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: Secret,
}

/// Generates a P-256 key, as K3s does. rcgen's default is P-384, whose signatures cost far more.
pub(super) fn p256_key() -> Result<KeyPair, PkiError> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

/// The permitted use of a leaf certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificatePurpose {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
    /// Both, because members act as server and client to each other.
    Peer,
}

/// The contents of a leaf certificate.
#[derive(Clone, Debug)]
pub struct LeafSpec {
    /// Subject's common name.
    pub common_name: String,
    /// Subject's organisations: K3s's groups, for example `system:masters`.
    pub organization: Option<String>,
    /// The host names and addresses that the certificate is valid for.
    pub sans: Vec<String>,
    /// The permitted use.
    pub purpose: CertificatePurpose,
}

/// A CA with its key.
#[derive(Clone, Debug)]
pub struct Authority {
    pair: KeyPairPem,
}

impl Authority {
    /// Creates a new CA. As in K3s, the name includes the time (`k3sup-server-ca@1700000000`), so
    /// that the CAs of two clusters are easy to tell apart.
    pub fn create(name: &str) -> Result<Self, PkiError> {
        let key = p256_key()?;
        let certificate = authority(name)?.self_signed(&key)?.pem();
        let key = Secret::new(key.serialize_pem());
        Ok(Self { pair: KeyPairPem { certificate, key } })
    }

    /// Loads an existing CA.
    pub fn from_pem(pair: KeyPairPem) -> Result<Self, PkiError> {
        let authority = Self { pair };
        authority.issuer()?;
        Ok(authority)
    }

    /// Returns the certificate and key.
    pub fn pair(&self) -> &KeyPairPem {
        &self.pair
    }

    /// Returns the certificate.
    pub fn certificate(&self) -> &str {
        &self.pair.certificate
    }

    /// Generates a key and issues a certificate for it.
    pub fn issue(&self, leaf: &LeafSpec) -> Result<KeyPairPem, PkiError> {
        let key = p256_key()?;
        let certificate = self.sign(leaf, &key)?;
        Ok(KeyPairPem { certificate, key: Secret::new(key.serialize_pem()) })
    }

    /// Issues a certificate for a key that was generated elsewhere. `public_key` is PEM
    /// (`BEGIN PUBLIC KEY`). The contents of the certificate come only from `leaf`.
    pub fn issue_for_public_key(
        &self,
        leaf: &LeafSpec,
        public_key: &str,
    ) -> Result<String, PkiError> {
        self.sign(leaf, &SubjectPublicKeyInfo::from_pem(public_key)?)
    }

    /// Issues a CA certificate with the name and key of `successor`. A server that adds it to a
    /// certificate from `successor` is accepted by clients that know only this CA.
    pub fn cross_sign(&self, successor: &Self) -> Result<String, PkiError> {
        let name = CertificateInfo::from_pem(successor.certificate())?.common_name;
        let mut params = authority(&name)?;
        params.distinguished_name = subject(&name, None);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::from_pem(successor.pair.key.expose())?;
        Ok(params.signed_by(&key, &self.issuer()?)?.pem())
    }

    fn sign(&self, leaf: &LeafSpec, key: &impl PublicKeyData) -> Result<String, PkiError> {
        let now = now()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(&leaf.common_name, leaf.organization.as_deref());
        params.subject_alt_names =
            leaf.sans.iter().map(|name| parse_san(name)).collect::<Result<_, _>>()?;
        // A leaf is valid from the start of its CA, so it stays valid when a clock is set back.
        params.not_before = self.valid_from().unwrap_or(now).min(now - BACKDATE);
        params.not_after = now + Duration::days(LEAF_DAYS);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match leaf.purpose {
            CertificatePurpose::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            CertificatePurpose::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            CertificatePurpose::Peer => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
        };
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer()?)?.pem())
    }

    fn valid_from(&self) -> Option<OffsetDateTime> {
        let start = i64::try_from(validity(self.certificate())?.start).ok()?;
        OffsetDateTime::from_unix_timestamp(start).ok()
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, PkiError> {
        let key = KeyPair::from_pem(self.pair.key.expose())?;
        Ok(Issuer::from_ca_cert_pem(&self.pair.certificate, key)?)
    }
}

/// Returns the certificate parameters of a new CA.
pub(super) fn authority(name: &str) -> Result<CertificateParams, PkiError> {
    let now = now()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&format!("{name}@{}", now.unix_timestamp()), None);
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    Ok(params)
}

/// Generates a private key and returns it with its public key as PEM, for
/// [`Authority::issue_for_public_key`].
pub fn generate_key() -> Result<(Secret, String), PkiError> {
    let key = p256_key()?;
    Ok((Secret::new(key.serialize_pem()), key.public_key_pem()))
}

/// Returns the public key of a private key, both as PEM.
pub fn public_key(key: &Secret) -> Result<String, PkiError> {
    Ok(KeyPair::from_pem(key.expose())?.public_key_pem())
}

/// Parses an IP address or a host name as a subject alternative name.
fn parse_san(name: &str) -> Result<SanType, PkiError> {
    Ok(match name.parse::<IpAddr>() {
        Ok(address) => SanType::IpAddress(address),
        Err(_) => SanType::DnsName(name.try_into()?),
    })
}

fn subject(common_name: &str, organization: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(organization) = organization {
        name.push(DnType::OrganizationName, organization);
    }
    name.push(DnType::CommonName, common_name);
    name
}

/// Returns the current time. Fails if the clock was evidently never set; like K3s, it rejects any
/// time before 1980.
fn now() -> Result<OffsetDateTime, PkiError> {
    let now = OffsetDateTime::now_utc();
    if now.year() < 1980 {
        Err(PkiError::Clock(format!("the current time is {now}, which is before 1980")))
    } else {
        Ok(now)
    }
}
