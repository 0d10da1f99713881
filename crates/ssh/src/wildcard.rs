//! Matches OpenSSH patterns (`ssh_config(5)`, PATTERNS), as used in `known_hosts` and `ssh_config`.
//! Performs no I/O.

use wildmatch::WildMatch;

/// Returns whether `text` matches a list of patterns. If a pattern prefixed with `!` matches, the
/// whole list does not match.
pub(super) fn list_matches<'a>(patterns: impl IntoIterator<Item = &'a str>, text: &str) -> bool {
    let matches = |pattern| WildMatch::new(pattern).matches(text);
    let mut matched = false;
    for pattern in patterns {
        match pattern.strip_prefix('!') {
            Some(pattern) if matches(pattern) => return false,
            Some(_) => {}
            None => matched |= matches(pattern),
        }
    }
    matched
}
