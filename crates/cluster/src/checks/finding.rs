//! The results of checks.

use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};
pub use k3sup_rs_core::problem::{Check, Severity};
use serde::Serialize;

/// The result of one check for one host or for the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The check that produced the finding.
    pub check: Check,
    /// The host; `None` for the whole cluster.
    pub host: Option<String>,
    /// The severity.
    pub severity: Severity,
    /// The measured value, in short form.
    pub value: String,
    /// The problem and its likely cause; empty if there is no problem.
    pub message: String,
    /// The reason that the check matters.
    pub why: &'static str,
    /// The recommended action.
    pub action: Option<String>,
    /// Whether the user can override the finding with `--force`.
    pub forceable: bool,
    /// Whether `preflight --fix` fixes the problem.
    pub fixable: bool,
}

impl Finding {
    fn new(check: Check, severity: Severity, value: String, message: String) -> Self {
        Self {
            check,
            host: None,
            severity,
            value,
            message,
            why: check.why(),
            action: None,
            forceable: false,
            fixable: false,
        }
    }

    /// Creates a passing finding.
    pub(super) fn passed(check: Check, value: impl Into<String>) -> Self {
        Self::new(check, Severity::Good, value.into(), String::new())
    }

    /// Creates a finding for a value that was not measured, with the reason.
    pub(super) fn unknown(check: Check, reason: impl Into<String>) -> Self {
        Self::new(check, Severity::Unknown, "-".to_owned(), reason.into())
    }

    /// Creates a finding for a problem that should be fixed.
    pub(super) fn warning(
        check: Check,
        value: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self::new(check, Severity::Warning, value.into(), message.into())
    }

    /// Creates a finding for a failure.
    pub(super) fn failure(
        check: Check,
        value: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self::new(check, Severity::Bad, value.into(), message.into())
    }

    /// Writes `remedy` into the finding.
    pub(super) fn with_action(mut self, remedy: Remedy) -> Self {
        self.action = Some(remedy.into());
        self
    }

    /// Allows `--force` to override the finding.
    pub(super) fn forceable(mut self) -> Self {
        self.forceable = true;
        self
    }

    /// Marks the problem as fixable by `preflight --fix`.
    pub(super) fn fixable(mut self) -> Self {
        self.fixable = true;
        self
    }

    /// Sets the host that the finding applies to.
    pub(super) fn for_host(mut self, host: &str) -> Self {
        self.host = Some(host.to_owned());
        self
    }

    /// Returns whether the finding stops a run. `force` is whether the user passed `--force`.
    pub fn stops(&self, force: bool) -> bool {
        self.severity == Severity::Bad && !(force && self.forceable)
    }

    /// Formats the problem as one line, prefixed with its host.
    pub fn line(&self) -> String {
        match &self.host {
            Some(host) => format!("{host}: {}", self.message),
            None => self.message.clone(),
        }
    }

    /// Returns the exit code of a run that this finding stops.
    pub fn exit_code(&self) -> ExitCode {
        match self.check {
            Check::Reach => ExitCode::Unreachable,
            Check::Settings => ExitCode::BadInput,
            Check::Data | Check::Quorum => ExitCode::Refused,
            _ if self.forceable => ExitCode::Refused,
            _ => ExitCode::HostFailed,
        }
    }
}

/// Builds the error for a run that these findings stop before it changes anything.
pub fn refusal(blocking: &[&Finding]) -> Failure {
    let lines: Vec<String> = blocking.iter().map(|finding| finding.line()).collect();
    let actions = blocking.iter().filter_map(|finding| finding.action.as_deref());
    let mut remedies = actions.map(Remedy::from_hint);
    let first = remedies.next().unwrap_or_else(|| Remedy::manual("remove the cause"));
    let mut refusal = remedies.fold(Refusal::new(lines.join("\n"), first), Refusal::or);
    if blocking.iter().all(|finding| finding.forceable) {
        refusal = refusal.or(Remedy::again_with("--force").to("continue anyway"));
    }
    let refusal = refusal
        .unchanged("nothing was changed on any host; fix this and run the same command again");
    Failure { code: exit_code(blocking), ..refusal.into() }
}

/// Returns the exit code of a run that these findings stop. Risk of data loss takes precedence,
/// then bad input, then host failures.
pub fn exit_code(findings: &[&Finding]) -> ExitCode {
    let order = [ExitCode::Refused, ExitCode::BadInput, ExitCode::HostFailed];
    let has = |code: &ExitCode| findings.iter().any(|finding| finding.exit_code() == *code);
    order.into_iter().find(has).unwrap_or(ExitCode::Unreachable)
}
