//! Creates the successor of a K3s-generated CA, cross-signed so that old and new nodes trust each
//! other.
//!
//! The certificate file has four certificates, in the order given in K3s's `certificate rotate-ca`
//! documentation: the signing CA, its new root, that root signed by the old root, and the old root.
//! The key file has the keys of the first two.

use p256::SecretKey;
use p256::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, LineEnding};
use rcgen::{Issuer, KeyPair};

use super::authority::{authority, p256_key};
use super::inspect::first_der;
use super::{KeyPairPem, PkiError};
use crate::secret::Secret;

/// Creates the successor of `old`. `kind` is the CA's purpose, such as `server` or `etcd-peer`.
/// Returns `None` if the root key is not included: the CA is then externally managed, and its
/// issuer must create the next one.
pub fn successor(kind: &str, old: &KeyPairPem) -> Result<Option<KeyPairPem>, PkiError> {
    let mut pairs =
        blocks(&old.certificate, "CERTIFICATE").zip(blocks(old.key.expose(), "PRIVATE KEY"));
    let Some((old_root, old_key)) = pairs.find(|(certificate, _)| is_root(certificate)) else {
        return Ok(None);
    };
    let old_issuer = Issuer::from_ca_cert_pem(&old_root, read_key(&Secret::new(old_key))?)?;
    let (root_key, key) = (p256_key()?, p256_key()?);
    let mut root = authority(&format!("k3s-{kind}-root"))?;
    let mut signing = authority(&format!("k3s-{kind}-ca"))?;
    // K3s treats a certificate without this extension as a root.
    root.use_authority_key_identifier_extension = true;
    signing.use_authority_key_identifier_extension = true;
    let certificates = [
        signing.signed_by(&key, &Issuer::from_params(&root, &root_key))?.pem(),
        root.self_signed(&root_key)?.pem(),
        root.signed_by(&root_key, &old_issuer)?.pem(),
        old_root,
    ];
    let key = Secret::new([to_sec1_pem(&key)?.expose(), to_sec1_pem(&root_key)?.expose()].concat());
    Ok(Some(KeyPairPem { certificate: certificates.concat(), key }))
}

/// Returns the PEM blocks whose label ends with `label`.
fn blocks(text: &str, label: &str) -> impl Iterator<Item = String> {
    let end = format!("{label}-----");
    let blocks = text.split("-----BEGIN ").skip(1).map(str::trim_end);
    blocks.filter(move |block| block.ends_with(&end)).map(|block| format!("-----BEGIN {block}\n"))
}

fn is_root(certificate: &str) -> bool {
    let der = first_der(certificate).unwrap_or_default();
    x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, it)| it.subject() == it.issuer())
}

/// Parses a private key. K3s writes keys in SEC 1 format, which ring cannot read.
fn read_key(pem: &Secret) -> Result<KeyPair, PkiError> {
    match SecretKey::from_sec1_pem(pem.expose()) {
        Ok(key) => Ok(KeyPair::from_pem(&key.to_pkcs8_pem(LineEnding::LF).map_err(invalid_key)?)?),
        Err(_) => Ok(KeyPair::from_pem(pem.expose())?),
    }
}

/// Encodes a key in SEC 1 format, as K3s does.
fn to_sec1_pem(key: &KeyPair) -> Result<Secret, PkiError> {
    let key = SecretKey::from_pkcs8_der(key.serialized_der()).map_err(invalid_key)?;
    Ok(Secret::new(key.to_sec1_pem(LineEnding::LF).map_err(invalid_key)?.as_str()))
}

fn invalid_key(error: impl std::fmt::Display) -> PkiError {
    PkiError::Read(format!("invalid private key: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::Authority;

    #[test]
    fn each_successor_keeps_the_root_before_it() {
        let first = Authority::create("k3s-server-ca").unwrap().pair().clone();
        let second = successor("server", &first).unwrap().unwrap();
        let third = successor("server", &second).unwrap().unwrap();
        let all = |pair: &KeyPairPem| blocks(&pair.certificate, "CERTIFICATE").collect::<Vec<_>>();
        let roots: Vec<bool> = all(&second).iter().map(|it| is_root(it)).collect();
        assert_eq!(roots, [false, true, false, true]);
        assert_eq!(all(&second)[3], first.certificate);
        assert_eq!(all(&third)[3], all(&second)[1]);
        assert_eq!(third.key.expose().matches("BEGIN EC PRIVATE KEY").count(), 2);
    }

    #[test]
    fn externally_managed_ca_has_no_successor() {
        let first = Authority::create("company").unwrap();
        let mut theirs = successor("server", first.pair()).unwrap().unwrap();
        let key = blocks(theirs.key.expose(), "PRIVATE KEY").next().unwrap();
        theirs.key = Secret::new(key);
        assert!(successor("server", &theirs).unwrap().is_none());
    }
}
