//! What a check has found: its subject, its severity, and the ways forward.
//!
//! Every check, guard and review reports a [`Problem`]. [`refuse`] turns those that stop a command
//! into its error, and [`settle`] first lets the user accept those that have a [`Risk`]. Hosts send
//! problems as they are; the documented JSON is a rendering of them.

mod check;
mod stop;

pub use check::Check;
use serde::{Deserialize, Serialize};
pub use stop::{exit_code, refuse, settle};

use crate::advice::Remedy;
use crate::error::ExitCode;
use crate::object_ref::ObjectRef;
use crate::observed::ReadError;
use crate::risk::Risk;

/// What a problem is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// The whole cluster, or its inventory.
    Cluster,
    /// A host, by its name in the inventory. The message calls it "it".
    Host(String),
    /// A Kubernetes object. The message names it.
    Object(ObjectRef),
}

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The check passed.
    Good,
    /// The value was not measured.
    Unknown,
    /// The system works, but the problem should be fixed.
    Warning,
    /// The system does not work, or will soon stop working.
    Bad,
}

impl Severity {
    /// Returns the label used in tables.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Good => "ok",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }
}

/// The one option that lets a command go on in spite of a problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Waiver {
    /// The option of this risk, or a yes at a terminal.
    Risk(Risk),
    /// `--force`.
    Force,
    /// `--drain-force`, with what it does instead, such as "end it".
    DrainForce(String),
}

/// The result of a check. `C` names the checks of a judge whose callers tell its results apart,
/// such as the aspects of a cluster's health; [`Problem::under`] files such a result under a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem<C = Check> {
    /// The check that has found it.
    pub check: C,
    /// What it is about.
    pub subject: Subject,
    /// What is wrong and its likely cause, or why that is unknown; empty if the check passed.
    pub message: String,
    /// The severity.
    pub severity: Severity,
    /// A short form that scripts and settings may compare: a measurement, a state or a name.
    pub value: String,
    /// The way forward that loses the least.
    pub remedy: Remedy,
    /// Other ways forward.
    pub alternatives: Vec<Remedy>,
    /// The option that accepts it.
    pub waiver: Option<Waiver>,
    /// Whether it may end by itself, so that waiting can help.
    pub is_transient: bool,
    /// Whether `preflight --fix` repairs it.
    pub is_fixable: bool,
    /// Why it matters, if the check does not say so.
    pub impact: Option<String>,
    unchanged: Option<String>,
    code: ExitCode,
}

impl Problem {
    /// Creates a problem for which a command is refused. `remedy` is the way that loses the least.
    pub fn new(message: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self::of(Check::Command, Severity::Bad, message).advise(remedy)
    }

    /// Creates the result of a measurement, whose exit code follows from its check.
    fn measured(check: Check, severity: Severity, value: String, message: String) -> Self {
        let code = match check {
            Check::Reach => ExitCode::Unreachable,
            Check::Settings => ExitCode::BadInput,
            Check::Data | Check::Quorum => ExitCode::Refused,
            _ => ExitCode::HostFailed,
        };
        Self { value, code, ..Self::of(check, severity, message) }
    }

    /// Reports a `value` that is fine.
    pub fn passed(check: Check, value: impl Into<String>) -> Self {
        Self::measured(check, Severity::Good, value.into(), String::new())
    }

    /// Reports that nothing was measured, and why.
    pub fn unknown(check: Check, reason: impl Into<String>) -> Self {
        Self::measured(check, Severity::Unknown, "-".to_owned(), reason.into())
    }

    /// Reports a `value` that should be corrected.
    pub fn warning(check: Check, value: impl Into<String>, message: impl Into<String>) -> Self {
        Self::measured(check, Severity::Warning, value.into(), message.into())
    }

    /// Reports a `value` with which the cluster does not work.
    pub fn failure(check: Check, value: impl Into<String>, message: impl Into<String>) -> Self {
        Self::measured(check, Severity::Bad, value.into(), message.into())
    }
}

impl<C> Problem<C> {
    /// Creates a problem of the whole cluster, without advice. A command that it stops is refused.
    pub fn of(check: C, severity: Severity, message: impl Into<String>) -> Self {
        Self {
            check,
            subject: Subject::Cluster,
            message: message.into(),
            severity,
            value: String::new(),
            remedy: Remedy::default(),
            alternatives: Vec::new(),
            waiver: None,
            is_transient: false,
            is_fixable: false,
            impact: None,
            unchanged: None,
            code: ExitCode::Refused,
        }
    }

    /// Files the problem under another check. Its exit code stays.
    pub fn under<D>(self, check: D) -> Problem<D> {
        Problem {
            check,
            subject: self.subject,
            message: self.message,
            severity: self.severity,
            value: self.value,
            remedy: self.remedy,
            alternatives: self.alternatives,
            waiver: self.waiver,
            is_transient: self.is_transient,
            is_fixable: self.is_fixable,
            impact: self.impact,
            unchanged: self.unchanged,
            code: self.code,
        }
    }

    /// Makes `host` the subject.
    pub fn on(self, host: &str) -> Self {
        Self { subject: Subject::Host(host.to_owned()), ..self }
    }

    /// Makes `object` the subject.
    pub fn about(self, object: ObjectRef) -> Self {
        Self { subject: Subject::Object(object), ..self }
    }

    /// Sets the severity.
    pub fn rated(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    /// Sets the short form.
    pub fn with_value(self, value: impl Into<String>) -> Self {
        Self { value: value.into(), ..self }
    }

    /// Says why the problem matters.
    pub fn with_impact(self, impact: &str) -> Self {
        Self { impact: Some(impact.to_owned()), ..self }
    }

    /// Sets the exit code of a command that the problem stops.
    pub fn exits_with(self, code: ExitCode) -> Self {
        Self { code, ..self }
    }

    /// Appends `steps` to the remedy. A text is a step that k3sup-rs cannot take.
    pub fn advise(self, steps: impl Into<Remedy>) -> Self {
        Self { remedy: self.remedy.then(steps.into()), ..self }
    }

    /// Adds another way, or the remedy for a further obstacle, unless it is given already.
    pub fn or(mut self, remedy: Remedy) -> Self {
        if self.remedy.is_empty() {
            self.remedy = remedy;
        } else if !remedy.is_empty() && self.remedies().all(|given| *given != remedy) {
            self.alternatives.push(remedy);
        }
        self
    }

    /// Lets the user accept the problem as `risk`.
    pub fn accepted_as(self, risk: Risk) -> Self {
        Self { waiver: Some(Waiver::Risk(risk)), ..self }
    }

    /// Lets `--force` override the problem.
    pub fn forceable(self) -> Self {
        Self { waiver: Some(Waiver::Force), ..self }
    }

    /// Lets `--drain-force` override the problem, with this `effect`.
    pub fn or_force(self, effect: impl Into<String>) -> Self {
        Self { waiver: Some(Waiver::DrainForce(effect.into())), ..self }
    }

    /// Says that the problem may end by itself.
    pub fn transient(self) -> Self {
        Self { is_transient: true, ..self }
    }

    /// Says that `preflight --fix` repairs the problem.
    pub fn fixable(self) -> Self {
        Self { is_fixable: true, ..self }
    }

    /// Says what was left as it is, such as "no node was stopped". This is the last hint.
    pub fn unchanged(self, statement: impl Into<String>) -> Self {
        Self { unchanged: Some(statement.into()), ..self }
    }

    /// Says that nothing was changed.
    pub fn nothing_changed(self) -> Self {
        self.unchanged("nothing was changed")
    }

    /// Puts the line `heading` before the message.
    pub fn headed(self, heading: &str) -> Self {
        Self { message: format!("{heading}\n{}", self.message), ..self }
    }

    /// Rewrites the message, for example to mask secrets.
    pub fn map_message(self, rewrite: impl FnOnce(&str) -> String) -> Self {
        Self { message: rewrite(&self.message), ..self }
    }

    /// Returns the host, if that is the subject.
    pub fn host(&self) -> Option<&str> {
        match &self.subject {
            Subject::Host(host) => Some(host),
            Subject::Cluster | Subject::Object(_) => None,
        }
    }

    /// Returns the ways forward, the best first.
    pub fn remedies(&self) -> impl Iterator<Item = &Remedy> {
        std::iter::once(&self.remedy).chain(&self.alternatives).filter(|way| !way.is_empty())
    }

    /// Returns the risk as which the user can accept the problem.
    pub fn risk(&self) -> Option<Risk> {
        match self.waiver {
            Some(Waiver::Risk(risk)) => Some(risk),
            _ => None,
        }
    }

    /// Returns whether the severity is [`Severity::Bad`].
    pub fn is_bad(&self) -> bool {
        self.severity == Severity::Bad
    }

    /// Returns whether `--force` overrides the problem.
    pub fn is_forceable(&self) -> bool {
        self.waiver == Some(Waiver::Force)
    }

    /// Returns whether the problem stops a run. `force` is whether the user passed `--force`.
    pub fn stops(&self, force: bool) -> bool {
        self.is_bad() && !(force && self.is_forceable())
    }

    /// Returns the message, after its host.
    pub fn line(&self) -> String {
        match self.host() {
            Some(host) => format!("{host}: {}", self.message),
            None => self.message.clone(),
        }
    }

    /// Returns the line with its advice, for a warning or a task's error, which have no hints.
    pub fn sentence(&self) -> String {
        let ways = self.remedies().map(Remedy::to_string);
        let text = std::iter::once(self.line()).chain(ways).collect::<Vec<_>>().join("; ");
        match &self.waiver {
            Some(Waiver::DrainForce(effect)) => {
                format!("{text}, or pass `--drain-force` to {effect}")
            }
            _ => text,
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        let remedy = Remedy::run("doctor").which("names the repair").then_again();
        Self::new(error.to_string(), remedy).rated(Severity::Unknown).with_value("-")
    }
}
