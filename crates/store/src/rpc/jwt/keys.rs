//! Builds the signing and verification functions for tokens from key files.

use std::path::Path;
use std::sync::Arc;

use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{self, KeyPair, RsaEncoding, RsaKeyPair, RsaParameters, UnparsedPublicKey};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::JwtError;
use super::method::Hash::{Sha256, Sha384, Sha512};
use super::method::{Hash, Method};

/// Signs data. Returns `None` on failure, without a reason.
pub(super) type SignFn = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// Returns whether the second argument is a valid signature of the first.
pub(super) type VerifyFn = Box<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

/// The signing and verification functions.
pub(super) struct JwtKeys {
    /// `None` if only a public key is configured.
    pub(super) sign: Option<SignFn>,
    pub(super) verify: VerifyFn,
}

/// The path and contents of a key file.
type JwtKeyFile<'a> = (&'a Path, Vec<u8>);

/// Builds the keys from the contents of the key files.
pub(super) fn load(
    method: Method,
    private: Option<&JwtKeyFile<'_>>,
    public: Option<&JwtKeyFile<'_>>,
) -> Result<JwtKeys, JwtError> {
    let unsuitable_key = |(path, _): &JwtKeyFile<'_>, reason: String| JwtError::Unfit {
        path: (*path).to_owned(),
        why: reason,
        method,
        takes: method.accepted_keys(),
    };
    if let Method::Hs(hash) = method {
        let (_, secret) = private
            .ok_or(JwtError::Missing("set priv-key=FILE to the file that contains the secret"))?;
        return Ok(hmac_keys(hash, secret));
    }
    let signer = match private {
        None => None,
        Some(file) => {
            let key = PrivateKeyDer::from_pem_slice(&file.1);
            let key = key
                .map_err(|error| unsuitable_key(file, format!("no private key in PEM: {error}")))?;
            Some(signer(method, &key).map_err(|reason| unsuitable_key(file, reason))?)
        }
    };
    let public_key = match public {
        None => None,
        Some(file) => {
            Some((file, raw_public_key(&file.1).map_err(|reason| unsuitable_key(file, reason))?))
        }
    };
    let (sign, point) = match (signer, public_key) {
        (Some((_, derived)), Some(((path, _), point))) if derived != point => {
            let private = private.map_or_default(|(path, _)| (*path).to_owned());
            return Err(JwtError::Mismatch((*path).to_owned(), private));
        }
        (Some((sign, derived)), _) => (Some(sign), derived),
        (None, Some((file, point))) => {
            check_public(method, &point).map_err(|reason| unsuitable_key(file, reason))?;
            (None, point)
        }
        (None, None) => {
            return Err(JwtError::Missing(
                "set priv-key=FILE, or pub-key=FILE to only verify tokens",
            ));
        }
    };
    let verify = verifier(method, &point).ok_or(JwtError::Missing("there is no public key"))?;
    Ok(JwtKeys { sign, verify })
}

fn hmac_keys(hash: Hash, secret: &[u8]) -> JwtKeys {
    let algorithm = match hash {
        Sha256 => hmac::HMAC_SHA256,
        Sha384 => hmac::HMAC_SHA384,
        Sha512 => hmac::HMAC_SHA512,
    };
    let key = hmac::Key::new(algorithm, secret);
    let signing = key.clone();
    JwtKeys {
        sign: Some(Box::new(move |data| Some(hmac::sign(&signing, data).as_ref().to_vec()))),
        verify: Box::new(move |data, signature| hmac::verify(&key, data, signature).is_ok()),
    }
}

/// Extracts the raw public key, without its algorithm identifier, from a PEM public key or
/// certificate.
fn raw_public_key(pem: &[u8]) -> Result<Vec<u8>, String> {
    if let Ok(key) = SubjectPublicKeyInfoDer::from_pem_slice(pem) {
        let (_, info) = SubjectPublicKeyInfo::from_der(&key)
            .map_err(|error| format!("invalid public key: {error}"))?;
        return Ok(info.subject_public_key.data.to_vec());
    }
    let certificate = CertificateDer::from_pem_slice(pem)
        .map_err(|error| format!("no public key or certificate in PEM: {error}"))?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&certificate)
        .map_err(|error| format!("invalid certificate: {error}"))?;
    Ok(certificate.public_key().subject_public_key.data.to_vec())
}

/// Returns the signing function for a private key, and the matching raw public key (called `point`
/// in this file, also for RSA keys).
fn signer(method: Method, key: &PrivateKeyDer<'_>) -> Result<(SignFn, Vec<u8>), String> {
    match method {
        Method::Rs(Sha256) => rsa(key, &signature::RSA_PKCS1_SHA256),
        Method::Rs(Sha384) => rsa(key, &signature::RSA_PKCS1_SHA384),
        Method::Rs(Sha512) => rsa(key, &signature::RSA_PKCS1_SHA512),
        Method::Ps(Sha256) => rsa(key, &signature::RSA_PSS_SHA256),
        Method::Ps(Sha384) => rsa(key, &signature::RSA_PSS_SHA384),
        Method::Ps(Sha512) => rsa(key, &signature::RSA_PSS_SHA512),
        Method::Es(Sha256) => curve_p256::signer(key),
        Method::Es(Sha384) => curve_p384::signer(key),
        Method::Es(Sha512) => curve_p521::signer(key),
        Method::Hs(_) => Err("HMAC does not use a private key".to_owned()),
    }
}

fn rsa(
    key: &PrivateKeyDer<'_>,
    encoding: &'static dyn RsaEncoding,
) -> Result<(SignFn, Vec<u8>), String> {
    let pair = match key {
        PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()),
        PrivateKeyDer::Pkcs8(key) => RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()),
        _ => return Err("the key is not an RSA key".to_owned()),
    };
    let pair = pair.map_err(|error| format!("the key was rejected ({error})"))?;
    let public = pair.public_key().as_ref().to_vec();
    let random = SystemRandom::new();
    let sign = move |data: &[u8]| {
        let mut signature = vec![0; pair.public().modulus_len()];
        pair.sign(encoding, &random, data, &mut signature).ok()?;
        Some(signature)
    };
    Ok((Box::new(sign), public))
}

/// Rejects a public key that cannot verify signatures of this method.
fn check_public(method: Method, point: &[u8]) -> Result<(), String> {
    let is_valid = match method {
        Method::Es(_) => verifier(method, point).is_some(),
        Method::Rs(_) | Method::Ps(_) => is_rsa_public(point),
        Method::Hs(_) => true,
    };
    if is_valid { Ok(()) } else { Err("the key has the wrong type or size".to_owned()) }
}

/// Returns whether `der` is an RSA public key of a supported size.
fn is_rsa_public(der: &[u8]) -> bool {
    x509_parser::public_key::RSAPublicKey::from_der(der)
        .is_ok_and(|(_, key)| (2048..=8192).contains(&key.key_size()))
}

/// Returns the verification function for a public key, or `None` if the key is for another curve.
fn verifier(method: Method, point: &[u8]) -> Option<VerifyFn> {
    let rsa = |parameters: &'static RsaParameters| {
        let key = UnparsedPublicKey::new(parameters, point.to_vec());
        let check = move |data: &[u8], signature: &[u8]| key.verify(data, signature).is_ok();
        Some(Box::new(check) as VerifyFn)
    };
    match method {
        Method::Rs(Sha256) => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        Method::Rs(Sha384) => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        Method::Rs(Sha512) => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        Method::Ps(Sha256) => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        Method::Ps(Sha384) => rsa(&signature::RSA_PSS_2048_8192_SHA384),
        Method::Ps(Sha512) => rsa(&signature::RSA_PSS_2048_8192_SHA512),
        Method::Es(Sha256) => curve_p256::verifier(point),
        Method::Es(Sha384) => curve_p384::verifier(point),
        Method::Es(Sha512) => curve_p521::verifier(point),
        Method::Hs(_) => None,
    }
}

/// Implements ECDSA for one curve. This is a macro because the curve crates' types share only their
/// names. `to_sec1_point(false)` encodes the public key uncompressed.
macro_rules! curve {
    ($module:ident, $curve:ident, $name:literal) => {
        mod $module {
            use $curve::ecdsa::signature::{Signer, Verifier};
            use $curve::ecdsa::{Signature, SigningKey, VerifyingKey};
            use $curve::pkcs8::DecodePrivateKey;

            use super::{Arc, PrivateKeyDer, SignFn, VerifyFn};

            pub(super) fn signer(key: &PrivateKeyDer<'_>) -> Result<(SignFn, Vec<u8>), String> {
                let secret = match key {
                    PrivateKeyDer::Sec1(key) => {
                        $curve::SecretKey::from_sec1_der(key.secret_sec1_der()).ok()
                    }
                    PrivateKeyDer::Pkcs8(key) => {
                        $curve::SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()
                    }
                    _ => None,
                };
                let secret = secret.ok_or(concat!("the key is not on curve ", $name))?;
                let key = Arc::new(SigningKey::from(&secret));
                let public = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
                let sign = move |data: &[u8]| {
                    let signature: Signature = key.try_sign(data).ok()?;
                    Some(signature.to_bytes().to_vec())
                };
                Ok((Box::new(sign), public))
            }

            pub(super) fn verifier(point: &[u8]) -> Option<VerifyFn> {
                let key = VerifyingKey::from_sec1_bytes(point).ok()?;
                let check = move |data: &[u8], signature: &[u8]| {
                    let signature = Signature::from_slice(signature);
                    signature.is_ok_and(|signature| key.verify(data, &signature).is_ok())
                };
                Some(Box::new(check))
            }
        }
    };
}

curve!(curve_p256, p256, "P-256");
curve!(curve_p384, p384, "P-384");
curve!(curve_p521, p521, "P-521");
