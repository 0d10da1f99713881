//! Recognizes that a host's kernel or loader rejected the executor. Performs no I/O.
//!
//! The exit status cannot tell: it depends on the shell, and sudo and su use the same ones for their
//! own refusals.

use crate::RemoteError;

/// Returns the error for a launch whose `output` says that the binary does not fit the host.
pub(super) fn diagnose(output: &str) -> Option<RemoteError> {
    // The same messages may be about another program, such as sudo.
    let says = |phrases: &[&str]| {
        let mut lines = output.split("; ").filter(|line| line.contains("/k3sup-rs"));
        lines.any(|line| phrases.iter().any(|phrase| line.contains(phrase)))
    };
    // If the kernel rejects the format, sudo, doas and some shells run the file as a script.
    let format =
        ["Exec format error", "cannot execute binary file", "Syntax error", "syntax error"];
    let (reason, hint) = if says(&format) {
        (
            "the host's kernel does not run binaries of this architecture (Exec format error)"
                .to_owned(),
            "check that `uname -m` on the host prints its real architecture, and that a binary in \
             --bin-dir is built for exactly that one",
        )
    } else if says(&["version `GLIBC_", "error while loading shared libraries"]) {
        (
            format!("a library of the host is missing or too old: {output}"),
            "install k3sup-rs from one of its packages, whose binaries need no library: see \
             docs/guide/install.md",
        )
    } else {
        return None;
    };
    Some(RemoteError::Executor {
        message: format!("the executor does not start: {reason}"),
        hint: Some(hint.to_owned()),
    })
}
