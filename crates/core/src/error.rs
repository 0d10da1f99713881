//! The exit codes, and the error type that the top level prints.
//!
//! Modules have their own error types; a command converts them into a [`Failure`] at its boundary.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Exit codes of the program. A documented contract: docs/reference/exit-codes.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum ExitCode {
    /// Success; nothing is left to do.
    Ok = 0,
    /// A failure that no other code covers.
    Error = 1,
    /// A task failed on at least one host.
    HostFailed = 2,
    /// At least one host could not be reached, or its key was refused.
    Unreachable = 4,
    /// The command line, inventory, playbook or configuration is invalid. Nothing was changed.
    BadInput = 5,
    /// A safety check refused the operation because it could lose quorum or data.
    Refused = 6,
    /// `--check` found changes that a run would make.
    WouldChange = 7,
    /// Another operator holds the cluster's lock, or a saved plan no longer holds.
    Locked = 8,
    /// The user declined a confirmation prompt.
    Declined = 9,
    /// The command has stopped at its deadline. The cluster is healthy, and the next run continues.
    Postponed = 10,
    /// Interrupted by a signal.
    Interrupted = 130,
}

/// A fatal command error: a message, hints on what to do, and the exit code.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The process exit code.
    pub code: ExitCode,
    /// The description of the failure, in lower case and without a final period. Several findings
    /// take one line each.
    pub message: String,
    /// Advice for the user. Each entry is printed as `hint: …` on its own line.
    pub hints: Vec<String>,
}

impl Failure {
    /// Creates a failure without hints.
    pub fn new(code: ExitCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hints: Vec::new() }
    }

    /// Adds a line of advice.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        for hint in &self.hints {
            write!(f, "\nhint: {hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

/// Formats an error and its causes on one line, outermost first, omitting a cause that its parent
/// already includes.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
