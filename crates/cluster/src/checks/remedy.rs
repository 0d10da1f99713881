//! The advice of a finding, as steps that can still be added to and replaced.
//!
//! Advice first says what only a person can do, and then gives complete commands in backticks. An
//! alternative is a later sentence that starts with "If".

use std::fmt;
use std::ops::Deref;

use super::cluster_facts::ClusterFacts;
use super::finding::Finding;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Something that k3sup-rs cannot do.
    Manual(String),
    /// A plain `up`.
    Up,
    /// An instruction that names any other k3sup-rs command.
    Command(String),
}

impl Step {
    fn text(&self) -> &str {
        match self {
            Self::Manual(text) | Self::Command(text) => text,
            Self::Up => "run `k3sup-rs up`",
        }
    }
}

/// The steps that repair a fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remedy {
    steps: Vec<Step>,
    /// The reason for the last step.
    reason: Option<&'static str>,
    alternatives: Vec<String>,
}

impl Remedy {
    fn of(step: Step) -> Self {
        Self { steps: vec![step], ..Self::default() }
    }

    /// Advises a step that k3sup-rs cannot take.
    pub(crate) fn manual(step: impl Into<String>) -> Self {
        Self::of(Step::Manual(step.into()))
    }

    /// Advises `up`.
    pub(crate) fn up() -> Self {
        Self::of(Step::Up)
    }

    /// Advises running k3sup-rs with `arguments`.
    pub(crate) fn run(arguments: &str) -> Self {
        Self::of(Step::Command(format!("run `k3sup-rs {arguments}`")))
    }

    /// Advises a restart of the node on `host`.
    pub(crate) fn restart(host: &str) -> Self {
        Self::run(&format!("restart --limit {host}"))
    }

    /// Advises setting `host` up with new data.
    pub(super) fn replace(host: &str) -> Self {
        Self::run(&format!("replace {host}"))
    }

    /// Advises the repair of a full store.
    pub(super) fn defrag() -> Self {
        Self::run("defrag").because("that compacts the store and clears the alarm")
    }

    /// Takes over advice that exists only as text, because errors print it as their hint too.
    pub(super) fn from_hint(hint: &str) -> Self {
        let step = |text: &str| match text {
            _ if text == Step::Up.text() => Step::Up,
            _ if text.contains("`k3sup-rs ") => Step::Command(text.to_owned()),
            _ => Step::Manual(text.to_owned()),
        };
        Self { steps: hint.split("; then ").map(step).collect(), ..Self::default() }
    }

    /// Appends the steps and alternatives of `next`.
    pub(crate) fn then(mut self, next: Self) -> Self {
        self.steps.extend(next.steps);
        self.alternatives.extend(next.alternatives);
        Self { reason: next.reason, ..self }
    }

    pub(super) fn because(self, reason: &'static str) -> Self {
        Self { reason: Some(reason), ..self }
    }

    /// Adds the sentence "If `alternative`".
    pub(crate) fn or_if(mut self, alternative: impl Into<String>) -> Self {
        self.alternatives.push(alternative.into());
        self
    }

    pub(super) fn is_only_up(&self) -> bool {
        self.steps == [Step::Up]
    }

    /// Adds `up` to a manual repair, because the node may have stopped or missed changes meanwhile.
    pub(super) fn end_with_up(&mut self) {
        if !self.steps.is_empty() && self.steps.iter().all(|it| matches!(it, Step::Manual(_))) {
            self.steps.push(Step::Up);
        }
    }

    /// Puts `other` in the place of `up`, of the steps after it and of its alternatives.
    pub(super) fn replace_up(&mut self, other: &Self) {
        if let Some(index) = self.steps.iter().position(|step| *step == Step::Up) {
            let steps = self.steps.drain(..index).collect();
            *self = Self { steps, ..Self::default() }.then(other.clone());
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.steps.iter().map(Step::text).collect::<Vec<_>>().join("; then "))?;
        if let Some(reason) = self.reason {
            write!(f, ", because {reason}")?;
        }
        self.alternatives.iter().try_for_each(|alternative| write!(f, ". If {alternative}"))
    }
}

/// A finding whose advice is not written out yet.
#[derive(Clone, Debug)]
pub(crate) struct Diagnostic {
    pub(super) finding: Finding,
    pub(super) remedy: Remedy,
}

impl Diagnostic {
    pub(super) fn for_host(self, host: &str) -> Self {
        Self { finding: self.finding.for_host(host), ..self }
    }

    /// Writes the advice into the finding.
    pub(crate) fn finish(self, cluster: &ClusterFacts) -> Finding {
        let has_advice = !self.remedy.steps.is_empty();
        let action = has_advice.then(|| cluster.complete_commands(&self.remedy.to_string()));
        Finding { action, ..self.finding }
    }
}

impl Finding {
    pub(crate) fn with_remedy(self, remedy: Remedy) -> Diagnostic {
        Diagnostic { finding: self, remedy }
    }
}

impl From<Finding> for Diagnostic {
    fn from(mut finding: Finding) -> Self {
        let remedy = finding.action.take().as_deref().map(Remedy::from_hint).unwrap_or_default();
        Self { finding, remedy }
    }
}

impl Deref for Diagnostic {
    type Target = Finding;

    fn deref(&self) -> &Finding {
        &self.finding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_is_added_before_the_alternatives_and_replaced_with_them() {
        let mut remedy = Remedy::manual("mount it").or_if("it is lost, run `k3sup-rs remove s1`");
        remedy.end_with_up();
        assert_eq!(
            remedy.to_string(),
            "mount it; then run `k3sup-rs up`. If it is lost, run `k3sup-rs remove s1`"
        );
        remedy.replace_up(&Remedy::run("recover").because("one is left"));
        assert_eq!(
            remedy.to_string(),
            "mount it; then run `k3sup-rs recover`, because one is left"
        );
    }

    #[test]
    fn a_hint_keeps_its_steps() {
        let remedy = Remedy::manual("mount it").then(Remedy::up()).then(Remedy::replace("s1"));
        assert_eq!(Remedy::from_hint(&remedy.to_string()), remedy);
    }
}
