//! Reads a key file's public key and adjacent certificate without decrypting it.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use russh::keys::ssh_key::certificate::CertType;
use russh::keys::{Certificate, PrivateKey, PublicKey, decode_secret_key};
use zeroize::Zeroizing;

use super::offers::KeyFile;

/// Inspects a key file. The path may also name a public key whose private key is in an agent.
pub(super) fn inspect_key_file(path: PathBuf) -> KeyFile {
    let certificate = certificate(&with_suffix(&path, "-cert.pub"));
    KeyFile { key: public_key_of(&path), certificate, path }
}

/// Reads a user certificate.
pub(super) fn certificate(path: &Path) -> Option<Certificate> {
    let certificate = Certificate::from_openssh(read(path)?.trim()).ok()?;
    (certificate.cert_type() == CertType::User).then_some(certificate)
}

/// Returns the text that follows the name of a certificate outside its period of validity.
pub(super) fn validity_note(certificate: &Certificate) -> &'static str {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    if now >= certificate.valid_before() {
        " (it has expired)"
    } else if now < certificate.valid_after() {
        " (it is not valid yet)"
    } else {
        ""
    }
}

/// Returns the public key for `path`. A private key in OpenSSH format reveals it even if encrypted.
/// Other formats do so only if unencrypted, and otherwise the adjacent `.pub` file is used.
fn public_key_of(path: &Path) -> Option<PublicKey> {
    let parse_public = |text: &str| PublicKey::from_openssh(text.trim()).ok();
    let embedded_key = read(path).and_then(|text| {
        let private = PrivateKey::from_openssh(&*text).ok();
        let private = private.or_else(|| decode_secret_key(&text, None).ok());
        private.map(|key| key.public_key().clone()).or_else(|| parse_public(&text))
    });
    embedded_key.or_else(|| parse_public(&read(&with_suffix(path, ".pub"))?))
}

fn read(path: &Path) -> Option<Zeroizing<String>> {
    std::fs::read_to_string(path).map(Zeroizing::new).ok()
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
