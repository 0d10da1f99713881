//! A problem as `preflight` and `doctor` report it. The fields are the documented JSON.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};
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
    pub why: String,
    /// The recommended action.
    pub action: Option<String>,
    /// Whether the user can override the finding with `--force`.
    pub forceable: bool,
    /// Whether `preflight --fix` fixes the problem.
    pub fixable: bool,
    /// What the other fields render.
    #[serde(skip)]
    pub problem: Problem,
}

impl Finding {
    /// Renders `problem`. The commands in its advice get `-i inventory`, unless that is empty.
    pub fn new(problem: Problem, inventory: &str) -> Self {
        let complete = |text: &str| match text.strip_prefix("k3sup-rs ") {
            Some(command) if !inventory.is_empty() && !command.starts_with("lab ") => {
                format!("{text} -i {inventory}")
            }
            _ => text.to_owned(),
        };
        let advice = problem.remedies().cloned().reduce(Remedy::or).map(String::from);
        Self {
            check: problem.check,
            host: problem.host().map(str::to_owned),
            severity: problem.severity,
            value: problem.value.clone(),
            message: problem.message.clone(),
            why: problem.impact.as_deref().unwrap_or(problem.check.why()).to_owned(),
            action: advice.map(|text| text.split('`').map(complete).collect::<Vec<_>>().join("`")),
            forceable: problem.is_forceable(),
            fixable: problem.is_fixable,
            problem,
        }
    }
}
