//! K3s tokens: the short hash that identifies a token without revealing it, and validation of new
//! tokens for rotation.

use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use sha2::{Digest, Sha256};

/// The number of hash digits that K3s shows.
const SHORT_HASH_DIGITS: usize = 12;

/// The lengths of a bootstrap token's two parts, as in `abcdef.0123456789abcdef`.
const BOOTSTRAP_PARTS: (usize, usize) = (6, 16);

/// Returns the first twelve hex digits of the hash of a token's `password`. K3s puts them after
/// `/bootstrap/` in the key of the bootstrap data that the token encrypts
/// (`pkg/cluster/encrypt.go`, `storageKey`), and in snapshot annotations.
pub fn short_hash(password: &Secret) -> String {
    let mut hash = hex::encode(Sha256::digest(password.expose().as_bytes()));
    hash.truncate(SHORT_HASH_DIGITS);
    hash
}

/// Checks that K3s can rotate to `token`.
///
/// # Errors
/// Fails if the token has the form of a bootstrap token, which K3s misinterprets so that no node
/// can join (k3s-io/k3s#13004), or if it is an agent-only token.
pub fn check_new(token: &Token) -> Result<(), &'static str> {
    if token.user == k3sup_rs_core::pki::token::AGENT_USER {
        return Err("it is a token for agents alone, with which servers cannot join");
    }
    let is_bootstrap_part = |text: &str, length| {
        let is_allowed = |letter: u8| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        text.len() == length && text.bytes().all(is_allowed)
    };
    match token.password.expose().split_once('.') {
        Some((id, secret))
            if is_bootstrap_part(id, BOOTSTRAP_PARTS.0)
                && is_bootstrap_part(secret, BOOTSTRAP_PARTS.1) =>
        {
            Err("it has the form of a bootstrap token, and K3s would treat it as one")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_the_password_alone() {
        // printf secret | sha256sum
        assert_eq!(short_hash(&"secret".into()), "2bb80d537b1d");
    }

    #[test]
    fn tokens_that_k3s_would_misread_are_refused() {
        let check = |text: &str| check_new(&Token::parse(text).unwrap());
        let full = |credentials: &str| format!("K10{}::{credentials}", "ab".repeat(32));
        for good in ["0123456789abcdef", "abc.def", "abcdef.0123456789ABCDEF", &full("server:x")] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        let bootstrap = "abcdef.0123456789abcdef";
        for bad in [bootstrap, &full(&format!("server:{bootstrap}"))] {
            assert!(check(bad).unwrap_err().contains("bootstrap"), "{bad}");
        }
        assert!(check(&full("node:x")).unwrap_err().contains("agents alone"));
    }
}
