//! Builds common failures, and failures from others without losing their hints.

use k3sup_rs_core::error::{ExitCode, Failure};

/// Returns the failure for an invalid argument or setting.
pub(crate) fn bad_input(message: impl Into<String>) -> Failure {
    Failure::new(ExitCode::BadInput, message)
}

/// Returns the failure for a control node without a home directory.
pub(crate) fn no_home(error: impl std::fmt::Display) -> Failure {
    Failure::new(ExitCode::Error, format!("cannot determine the home directory: {error}"))
        .hint("set HOME to a directory that this user can write to")
}

/// Returns `failure` with `prefix` and a colon before its message.
pub(crate) fn prefixed(prefix: &str, failure: Failure) -> Failure {
    Failure { message: format!("{prefix}: {}", failure.message), ..failure }
}

/// Returns a failure that lists `causes` below `summary`, and gives each of their hints once.
pub(crate) fn combined(code: ExitCode, summary: &str, causes: &[Failure]) -> Failure {
    let mut failure = Failure::new(code, summary);
    for cause in causes {
        failure.message.push('\n');
        failure.message.push_str(&cause.message);
        for hint in &cause.hints {
            if !failure.hints.contains(hint) {
                failure.hints.push(hint.clone());
            }
        }
    }
    failure
}

/// Returns the message of each failure, for the results that list their problems as text.
pub(crate) fn messages(failures: &[Failure]) -> Vec<String> {
    failures.iter().map(|failure| failure.message.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_of_several_hosts_is_given_once() {
        let cause = |host| prefixed(host, Failure::new(ExitCode::Error, "refused").hint("log in"));
        let failure = combined(ExitCode::Unreachable, "no server", &["s1", "s2"].map(cause));
        assert_eq!(failure.to_string(), "error: no server\ns1: refused\ns2: refused\nhint: log in");
    }
}
