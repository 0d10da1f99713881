//! Signed tokens that carry the user's identity (etcd's `--auth-token=jwt,…`). Any member with the
//! key can verify them, and no member stores them.
//!
//! The claims and validation rules are etcd's (`server/auth/jwt.go`). This module is independent of
//! users and permissions: whether the user exists is checked on each request.

mod keys;
mod method;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};

use self::keys::JwtKeys;
pub use self::method::Method;
use super::errors::ApiError;
use crate::store::types::Caller;

/// The options for signing and verifying tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    /// `sign-method`.
    pub method: Method,
    /// `pub-key`: a file with the public key, or with a certificate that contains it.
    pub public: Option<PathBuf>,
    /// `priv-key`: a file with the private key or, for HMAC, the raw secret.
    pub private: Option<PathBuf>,
    /// `ttl`: the lifetime of a token.
    pub ttl: Duration,
}

/// An error in the JWT options. The message prefixes match etcd's.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    /// A file cannot be read.
    #[error("auth: invalid auth options: {0}: {1}")]
    File(PathBuf, std::io::Error),
    /// No key at all, or HMAC without a secret.
    #[error("auth: missing key data: {0}")]
    Missing(&'static str),
    /// The public key does not match the private key.
    #[error("auth: public and private keys don't match: {0} is not the public key of {1}")]
    Mismatch(PathBuf, PathBuf),
    /// A file contains a key that the method cannot use.
    #[error("auth: invalid auth options: {path}: {why}; {method} requires {takes}")]
    Unfit {
        /// The file.
        path: PathBuf,
        /// The problem with the key.
        why: String,
        /// The method.
        method: Method,
        /// A description of the keys that the method accepts.
        takes: &'static str,
    },
}

/// Signs and verifies tokens.
pub struct Jwt {
    method: Method,
    ttl: Duration,
    keys: JwtKeys,
}

impl std::fmt::Debug for Jwt {
    /// Omits the keys, which must not be logged.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Reads the keys.
    ///
    /// # Errors
    /// Fails if a key is missing or unsuitable for the method.
    pub fn open(options: &JwtOptions) -> Result<Self, JwtError> {
        let public = options.public.as_deref().map(read).transpose()?.flatten();
        let private = options.private.as_deref().map(read).transpose()?.flatten();
        let keys = keys::load(options.method, private.as_ref(), public.as_ref())?;
        Ok(Self { method: options.method, ttl: options.ttl, keys })
    }

    /// Returns whether tokens can only be verified, because there is no private key.
    pub fn is_verify_only(&self) -> bool {
        self.keys.sign.is_none()
    }

    /// Issues a token for a user who authenticated at the given auth revision.
    pub(crate) fn issue(
        &self,
        user: &str,
        revision: u64,
        now: SystemTime,
    ) -> Result<String, ApiError> {
        let sign = self.keys.sign.as_ref().ok_or(ApiError::VERIFY_ONLY)?;
        let head = json!({ "alg": self.method.name(), "typ": "JWT" });
        let expires_at = (now + self.ttl).duration_since(SystemTime::UNIX_EPOCH);
        let expires_at = expires_at.map_or(0, |expires_at| expires_at.as_secs());
        // Claims are sorted by name, as Go writes them.
        let claims = json!({ "exp": expires_at, "revision": revision, "username": user });
        let part = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", part(&head), part(&claims));
        let signature = sign(signed.as_bytes()).ok_or(ApiError::UNSIGNED)?;
        Ok(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the caller if the token is valid, and logs the reason otherwise.
    pub(crate) fn caller(&self, token: &str, now: SystemTime) -> Option<Caller> {
        match self.verify(token, now) {
            Ok(caller) => Some(caller),
            Err(reason) => {
                tracing::warn!("failed to parse a JWT token: {reason}");
                None
            }
        }
    }

    fn verify(&self, token: &str, now: SystemTime) -> Result<Caller, &'static str> {
        let (signed, signature) =
            token.rsplit_once('.').ok_or("the token does not have three parts")?;
        let (head, claims) = signed.split_once('.').ok_or("the token does not have three parts")?;
        let head = object(head).ok_or("the header is not a JSON object")?;
        if head.get("alg").and_then(Value::as_str) != Some(self.method.name()) {
            return Err("invalid signing method");
        }
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature);
        if !(self.keys.verify)(
            signed.as_bytes(),
            &signature.map_err(|_| "the signature is not valid base64")?,
        ) {
            return Err("signature is invalid");
        }
        let claims = object(claims).ok_or("the claims are not a JSON object")?;
        check_times(&claims, unix_seconds(now))?;
        let user = claims
            .get("username")
            .and_then(Value::as_str)
            .ok_or("the token has no username claim")?;
        let revision = claims
            .get("revision")
            .and_then(Value::as_f64)
            .ok_or("the token has no revision claim")?;
        Ok(Caller { user: user.to_owned(), revision: truncate_to_u64(revision) })
    }
}

/// Reads a key file. As in etcd, an empty file counts as absent.
fn read(path: &Path) -> Result<Option<(&Path, Vec<u8>)>, JwtError> {
    match std::fs::read(path) {
        Ok(bytes) if bytes.is_empty() => Ok(None),
        Ok(bytes) => Ok(Some((path, bytes))),
        Err(error) => Err(JwtError::File(path.to_owned(), error)),
    }
}

/// Checks the time claims by etcd's rules (golang-jwt's `MapClaims.Valid`): all three are optional,
/// and an expiry of 0 means none.
fn check_times(claims: &Map<String, Value>, now: f64) -> Result<(), &'static str> {
    // A non-numeric claim becomes NaN and fails every comparison.
    let time =
        |name: &str| claims.get(name).map_or(0.0, |claim| claim.as_f64().unwrap_or(f64::NAN));
    let is_past = |time: f64| time == 0.0 || now >= time;
    let expiry = time("exp");
    let is_valid = expiry == 0.0 || now < expiry;
    if !is_valid {
        return Err("token is expired");
    }
    if !is_past(time("iat")) {
        return Err("token was used before it was issued");
    }
    if is_past(time("nbf")) { Ok(()) } else { Err("token is not valid yet") }
}

/// Truncates a JSON number to an integer, as etcd does for revisions.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "out-of-range values saturate to a bound that is never a revision"
)]
fn truncate_to_u64(number: f64) -> u64 {
    number as u64
}

fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

/// Decodes a token part as a JSON object.
fn object(part: &str) -> Option<Map<String, Value>> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(part).ok()?;
    match serde_json::from_slice(&bytes) {
        Ok(Value::Object(object)) => Some(object),
        _ => None,
    }
}
