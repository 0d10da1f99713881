//! Decisions about token files and K3s's password file.

use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// The seconds within which K3s creates `passwd` and `ipsec.psk`.
const CREATION_SECONDS: f64 = 2.0;

/// A result of the module `stat`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct FileStatus {
    exists: bool,
    checksum: String,
    mtime: f64,
}

impl From<&k3sup_rs_protocol::PathFacts> for FileStatus {
    fn from(facts: &k3sup_rs_protocol::PathFacts) -> Self {
        let modified = std::time::Duration::from_nanos(facts.inode.modified_ns.unsigned_abs());
        let checksum = facts.sha256.clone().unwrap_or_default();
        Self { exists: true, checksum, mtime: modified.as_secs_f64() }
    }
}

/// Returns whether `file`, whose checksum is a SHA-256, consists of the line `token`.
pub fn holds_token(file: &FileStatus, token: &str) -> bool {
    file.checksum == hex::encode(Sha256::digest(format!("{token}\n")))
}

/// Returns `token` without the CA hash and the user of its full form.
pub fn token_secret(token: &str) -> &str {
    let secret = || {
        let rest = token.strip_prefix("K10")?.trim_start_matches(|it: char| it.is_ascii_hexdigit());
        Some(rest.strip_prefix("::")?.split_once(':')?.1)
    };
    secret().unwrap_or(token)
}

/// Returns whether a built-in agent must join with the servers' token, given the HTTP status of the
/// list of removed nodes. A release without that list does not know the derived agent token either.
pub fn needs_server_token(list_status: Option<i64>, has_agent_token: bool) -> bool {
    list_status == Some(404) && !has_agent_token
}

/// Returns whether agents are known to use the servers' token, given whether each observed server
/// has a separate agent token.
pub fn agents_share_token(has_agent_token: &[bool]) -> bool {
    !has_agent_token.is_empty() && !has_agent_token.contains(&true)
}

/// Returns whether K3s has rewritten `passwd` since it created the cluster. It creates `ipsec.psk`
/// right afterwards and never changes it, and both keep their times when they reach other servers.
pub fn is_passwd_modified(passwd: &FileStatus, ipsec_psk: &FileStatus) -> bool {
    passwd.exists && ipsec_psk.exists && passwd.mtime > ipsec_psk.mtime + CREATION_SECONDS
}

/// Returns whether a file that existed `before` has been written again. Backdating does not count.
pub fn is_rewritten_since(now: &FileStatus, before: &FileStatus) -> bool {
    before.exists && now.exists && (now.checksum != before.checksum || now.mtime > before.mtime)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str, mtime: f64) -> FileStatus {
        FileStatus { exists: true, checksum: hex::encode(Sha256::digest(text)), mtime }
    }

    #[test]
    fn a_token_is_recognized_by_its_checksum() {
        assert!(holds_token(&file("a\n", 0.0), "a"));
        assert!(!holds_token(&file("b\n", 0.0), "a") && !holds_token(&FileStatus::default(), ""));
    }

    #[test]
    fn only_the_prefix_of_a_full_token_is_removed() {
        assert_eq!(token_secret(&format!("K10{}::node:a::b:c", "f".repeat(64))), "a::b:c");
        for bare in ["a::b:c", "K10x::b:c", "K10ff::abcdef.0123"] {
            assert_eq!(token_secret(bare), bare);
        }
    }

    #[test]
    fn agents_get_the_servers_token_only_on_evidence() {
        assert!(needs_server_token(Some(404), false) && !needs_server_token(Some(404), true));
        for status in [None, Some(-1), Some(200), Some(503)] {
            assert!(!needs_server_token(status, false));
        }
        assert!(agents_share_token(&[false, false]));
        assert!(!agents_share_token(&[false, true]) && !agents_share_token(&[]));
    }

    #[test]
    fn a_new_or_backdated_password_file_is_not_a_change() {
        let (original, missing) = (file("a", 100.0), FileStatus::default());
        assert!(is_passwd_modified(&file("a", 102.5), &original));
        assert!(!is_passwd_modified(&file("a", 102.0), &original));
        assert!(!is_passwd_modified(&original, &missing));
        assert!(is_rewritten_since(&file("b", 100.0), &original));
        assert!(is_rewritten_since(&file("a", 101.0), &original));
        assert!(!is_rewritten_since(&file("a", 1.0), &original));
        assert!(
            !is_rewritten_since(&original, &missing) && !is_rewritten_since(&missing, &original)
        );
    }
}
