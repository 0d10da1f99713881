//! Tokens in K3s's format: `K10<sha256 of the CA's PEM>::<user>:<password>`, or only the password.
//!
//! The error messages match K3s's (`pkg/clientaccess/token.go`), because users search for them.

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::secret::Secret;

/// The prefix of a full token.
const PREFIX: &str = "K10";

/// Length of a CA hash in hex digits.
const HASH_DIGITS: usize = 64;

/// User of a token that admits servers and agents.
pub const SERVER_USER: &str = "server";

/// User of a token that admits agents only.
pub const AGENT_USER: &str = "node";

/// The number of random bytes in a generated password: 16 as in K3s, written as 32 hex digits.
const PASSWORD_BYTES: usize = 16;

/// The reason that a token is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is empty.
    #[error("token must not be empty")]
    Empty,
    /// `K10` without 64 hex digits.
    #[error("invalid token CA hash length")]
    HashLength,
    /// The token is malformed in another way.
    #[error("invalid token format")]
    Format,
    /// The token lacks a required CA hash.
    #[error(
        "failed to normalize server token; must be in format K10<CA-HASH>::<USERNAME>:<PASSWORD>: \
         a token without a CA hash cannot prove which cluster it is for"
    )]
    NoHash,
    /// The token belongs to a different cluster than the remote one.
    #[error("token CA hash does not match the Cluster CA certificate hash: {token} != {found}")]
    WrongCa {
        /// The hash in the token.
        token: String,
        /// The hash of the CA that the server presented.
        found: String,
    },
    /// The system's random number generator failed.
    #[error("cannot generate a token: no random numbers from the system")]
    Random,
}

/// A parsed token. Its `Debug` output does not reveal the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// SHA-256 of the cluster CA's PEM in lower-case hex; `None` in a short token.
    pub ca_hash: Option<String>,
    /// `server`, `node`, or empty in a short token.
    pub user: String,
    /// The secret part.
    pub password: Secret,
}

impl Token {
    /// Parses a token. Surrounding whitespace, such as a file's final newline, is ignored.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(TokenError::Empty);
        }
        let Some(rest) = text.strip_prefix(PREFIX) else {
            return Self::parse_short(text);
        };
        let Some((hash, credentials)) = rest.split_once("::") else {
            // A password that happens to start with K10 is still a short token.
            return if rest.len() >= HASH_DIGITS {
                Err(TokenError::Format)
            } else {
                Self::parse_short(text)
            };
        };
        if hash.len() != HASH_DIGITS || !hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(TokenError::HashLength);
        }
        let (user, password) = credentials.split_once(':').ok_or(TokenError::Format)?;
        if user.is_empty() || password.is_empty() || has_whitespace_or_control(password) {
            return Err(TokenError::Format);
        }
        Ok(Self {
            ca_hash: Some(hash.to_ascii_lowercase()),
            user: user.to_owned(),
            password: Secret::new(password),
        })
    }

    fn parse_short(text: &str) -> Result<Self, TokenError> {
        if has_whitespace_or_control(text) || text.contains("::") {
            return Err(TokenError::Format);
        }
        // `user:password` is accepted by K3s as well; the user does not matter without a hash.
        let (user, password) = text.split_once(':').unwrap_or(("", text));
        if password.is_empty() {
            return Err(TokenError::Format);
        }
        Ok(Self { ca_hash: None, user: user.to_owned(), password: Secret::new(password) })
    }

    /// Creates a full token for the cluster whose CA is `ca_pem`.
    pub fn full(ca_pem: &str, user: &str, password: Secret) -> Self {
        Self { ca_hash: Some(ca_hash(ca_pem)), user: user.to_owned(), password }
    }

    /// Returns the token in its text form, which is secret.
    pub fn text(&self) -> Secret {
        Secret::new(match &self.ca_hash {
            Some(hash) => format!("{PREFIX}{hash}::{}:{}", self.user, self.password.expose()),
            None => self.password.expose().to_owned(),
        })
    }

    /// Checks that the token matches one of the CAs in `pem`. During a rollover there are two.
    pub fn check_any_ca(&self, pem: &str) -> Result<(), TokenError> {
        let mut result = self.check_ca(pem);
        for certificate in split(pem) {
            if result.is_err() {
                result = self.check_ca(certificate);
            }
        }
        result
    }

    /// Checks that the token matches the CA `ca_pem`. This check always precedes sending a secret,
    /// regardless of the system trust store.
    pub fn check_ca(&self, ca_pem: &str) -> Result<(), TokenError> {
        let token = self.ca_hash.clone().ok_or(TokenError::NoHash)?;
        let found = ca_hash(ca_pem);
        if token.as_bytes().ct_eq(found.as_bytes()).into() {
            Ok(())
        } else {
            Err(TokenError::WrongCa { token, found })
        }
    }
}

/// Returns the SHA-256 of a CA's PEM in hex, as used in a full token and shown by `status`.
pub fn ca_hash(ca_pem: &str) -> String {
    hex::encode(Sha256::digest(ca_pem.as_bytes()))
}

/// Splits a PEM string into certificates. Each keeps its line ending, which is part of the CA hash.
pub fn split(pem: &str) -> Vec<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    let (mut certificates, mut rest) = (Vec::new(), pem);
    while let Some(index) = rest.find(END) {
        let (_, after_marker) = rest.split_at(index + END.len());
        let line_end = after_marker.len() - after_marker.trim_prefix('\r').len();
        let after = after_marker.split_at(line_end).1;
        let line_end = line_end + usize::from(after.starts_with('\n'));
        let (certificate, remainder) = rest.split_at(index + END.len() + line_end);
        certificates.push(certificate);
        rest = remainder;
    }
    certificates
}

/// Generates a password of 128 random bits, in hex.
pub fn generate_password() -> Result<Secret, TokenError> {
    let mut bytes = zeroize::Zeroizing::new([0_u8; PASSWORD_BYTES]);
    getrandom::fill(bytes.as_mut_slice()).map_err(|_| TokenError::Random)?;
    Ok(Secret::new(hex::encode(bytes.as_slice())))
}

/// Returns the password with which agents join a cluster that has no `agent-token`.
///
/// It is derived from the servers' password, so it needs no backup and changes with every rotation.
/// The derivation is slow, because an agent could use it to guess a password that a user chose.
pub fn derive_agent_password(server_password: &Secret) -> Secret {
    const ROUNDS: std::num::NonZeroU32 = std::num::NonZeroU32::MIN.saturating_add(19_999);
    let mut bytes = zeroize::Zeroizing::new([0_u8; PASSWORD_BYTES]);
    ring::pbkdf2::derive(
        ring::pbkdf2::PBKDF2_HMAC_SHA256,
        ROUNDS,
        b"k3sup-rs agent token",
        server_password.expose().as_bytes(),
        bytes.as_mut_slice(),
    );
    Secret::new(hex::encode(bytes.as_slice()))
}

fn has_whitespace_or_control(text: &str) -> bool {
    text.chars().any(|letter| letter.is_whitespace() || letter.is_control())
}
