//! The SSH algorithms to offer, in order of preference. Only strong ones are included.

use russh::keys::ssh_key::Algorithm;
use russh::keys::{EcdsaCurve, HashAlg};
use russh::{cipher, kex};

/// Host key algorithms in order of preference. No SHA-1 (`ssh-rsa`).
pub(super) const HOST_KEYS: [Algorithm; 6] = [
    Algorithm::Ed25519,
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP384 },
    Algorithm::Ecdsa { curve: EcdsaCurve::NistP521 },
    Algorithm::Rsa { hash: Some(HashAlg::Sha512) },
    Algorithm::Rsa { hash: Some(HashAlg::Sha256) },
];

/// Ciphers in order of preference, without CBC. AES comes first because both sides almost always
/// have hardware support for it.
pub(super) const CIPHERS: [cipher::Name; 5] = [
    cipher::AES_256_GCM,
    cipher::CHACHA20_POLY1305,
    cipher::AES_256_CTR,
    cipher::AES_192_CTR,
    cipher::AES_128_CTR,
];

/// Key exchanges in order of preference: post-quantum, then X25519, then the NIST curves that FIPS
/// servers use instead, and finally the slow finite-field groups.
pub(super) const KEY_EXCHANGES: [kex::Name; 14] = [
    kex::MLKEM768X25519_SHA256,
    kex::CURVE25519,
    kex::CURVE25519_PRE_RFC_8731,
    kex::ECDH_SHA2_NISTP256,
    kex::ECDH_SHA2_NISTP384,
    kex::ECDH_SHA2_NISTP521,
    kex::DH_GEX_SHA256,
    kex::DH_G18_SHA512,
    kex::DH_G17_SHA512,
    kex::DH_G16_SHA512,
    kex::DH_G15_SHA512,
    kex::DH_G14_SHA256,
    kex::EXTENSION_SUPPORT_AS_CLIENT,
    kex::EXTENSION_OPENSSH_STRICT_KEX_AS_CLIENT,
];

/// Orders the host key algorithms with the recorded types first, so that a server with several keys
/// presents one that can be verified.
pub(super) fn order_host_key_algorithms(recorded: &[Algorithm]) -> Vec<Algorithm> {
    let is_recorded = |algorithm: &Algorithm| {
        recorded.iter().any(|recorded| match (recorded, algorithm) {
            (Algorithm::Rsa { .. }, Algorithm::Rsa { .. }) => true,
            (recorded, algorithm) => recorded == algorithm,
        })
    };
    let (mut first, rest): (Vec<_>, Vec<_>) = HOST_KEYS.iter().cloned().partition(is_recorded);
    first.extend(rest);
    first
}

#[cfg(test)]
mod tests {
    use russh::Preferred;

    use super::*;

    #[test]
    fn no_weak_algorithm_is_offered() {
        let offered = order_host_key_algorithms(&[]);
        assert!(!offered.contains(&Algorithm::Rsa { hash: None }));
        assert!(CIPHERS.iter().all(|cipher| !cipher.as_ref().contains("cbc")));
        let macs = Preferred::DEFAULT.mac;
        assert!(macs.iter().all(|mac| !mac.as_ref().contains("sha1")));
        assert!(KEY_EXCHANGES.iter().all(|kex| !kex.as_ref().ends_with("sha1")));
        let compression = Preferred::DEFAULT.compression;
        assert!(compression.iter().all(|name| name.as_ref() == "none"));
    }

    #[test]
    fn the_known_type_of_key_is_asked_for_first() {
        let rsa = Algorithm::Rsa { hash: Some(HashAlg::Sha512) };
        let known = order_host_key_algorithms(&[Algorithm::Rsa { hash: None }]);
        assert_eq!(known.first(), Some(&rsa));
        assert_eq!(known.len(), HOST_KEYS.len());
        assert_eq!(order_host_key_algorithms(&[]).first(), Some(&Algorithm::Ed25519));
    }
}
