//! Decisions about nodes that leave the cluster.

use crate::quorum::quorum;

/// Returns whether the `ready` ones among the `voters` are a quorum once those `leaving` have
/// stopped. A stopped voter counts towards the size of the quorum until its member is removed.
pub fn has_quorum_without(voters: &[String], leaving: &[String], ready: &[String]) -> bool {
    let remaining = voters.iter().filter(|name| ready.contains(name) && !leaving.contains(name));
    remaining.count() >= quorum(voters.len())
}

/// Chooses the server through which the `leaving` nodes are removed: the first that stays.
pub fn remaining_server(candidates: &[String], leaving: &[String]) -> Option<String> {
    candidates.iter().find(|name| !leaving.contains(name)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }

    #[test]
    fn only_ready_voters_that_stay_make_the_quorum() {
        for (voters, leaving, ready, expected) in [
            ("abc", "a", "abc", true),
            ("abc", "a", "ab", false),
            ("abc", "a", "abx", false),
            ("ab", "a", "ab", false),
            ("abcd", "ab", "abcd", false),
            ("abcde", "ab", "abcde", true),
            ("", "a", "ab", false),
        ] {
            let found = has_quorum_without(&names(voters), &names(leaving), &names(ready));
            assert_eq!(found, expected, "{voters} without {leaving}, {ready} ready");
        }
    }

    #[test]
    fn a_leaving_server_is_never_chosen() {
        assert_eq!(remaining_server(&names("cba"), &names("c")).as_deref(), Some("b"));
        assert_eq!(remaining_server(&names("a"), &names("a")), None);
    }
}
