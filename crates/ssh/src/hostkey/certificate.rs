//! Validates host certificates (OpenSSH's `PROTOCOL.certkeys`) for a given host and time. Performs
//! no I/O.

use russh::keys::{Algorithm, Certificate, HashAlg};

/// Returns why a certificate from a trusted authority is invalid for `host` at `now` (seconds since
/// the Unix epoch), or `None` if it is valid. As in OpenSSH, a certificate without principals is
/// valid for all hosts.
pub(super) fn rejection_reason(certificate: &Certificate, host: &str, now: u64) -> Option<String> {
    if !certificate.cert_type().is_host() {
        return Some("it is a user certificate".to_owned());
    }
    if certificate.signature().algorithm() == (Algorithm::Rsa { hash: None }) {
        return Some("it is signed with SHA-1".to_owned());
    }
    // The caller has already checked the signer. Only the signature's correctness and the validity
    // period matter here.
    let signer_fingerprint = certificate.signature_key().fingerprint(HashAlg::Sha256);
    if certificate.validate_at(certificate.valid_after(), [&signer_fingerprint]).is_err() {
        return Some("its signature is invalid".to_owned());
    }
    if certificate.validate_at(now, [&signer_fingerprint]).is_err() {
        return Some("it is not valid at this time".to_owned());
    }
    if let Some((option, _)) = certificate.critical_options().iter().next() {
        let option: String = option.chars().filter(char::is_ascii_graphic).take(64).collect();
        return Some(format!("it has the unknown critical option `{option}`"));
    }
    let names = certificate.valid_principals();
    if !names.is_empty() && !names.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        return Some("it was issued for other host names".to_owned());
    }
    None
}
