//! Advice as data: the steps that follow a refusal or a finding, and their one wording.
//!
//! ```text
//! [to PURPOSE, | if CONDITION, ]STEP[, REMARK][; then STEP[, REMARK]]...[. ALTERNATIVE]...
//! ```
//!
//! The tests that follow advice read this grammar from the program's output.

use std::fmt;

use serde::{Deserialize, Serialize};

const THEN: &str = "; then ";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Action {
    /// Something that k3sup-rs cannot do.
    Manual(String),
    /// A k3sup-rs command, by its arguments.
    Command(String),
    /// The refused command, with these further options.
    Again(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Step {
    action: Action,
    remark: Option<String>,
}

impl Step {
    /// Returns whether the step does without k3sup-rs. Another program's hint may name a command.
    fn is_manual(&self) -> bool {
        matches!(&self.action, Action::Manual(text) if !text.contains("`k3sup-rs "))
    }

    fn is_up(&self) -> bool {
        matches!(&self.action, Action::Command(arguments) if arguments == "up")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            Action::Manual(text) => f.write_str(text),
            Action::Command(arguments) => write!(f, "run `k3sup-rs {arguments}`"),
            Action::Again(options) if options.is_empty() => f.write_str("run the command again"),
            Action::Again(options) => write!(f, "add {options}"),
        }?;
        self.remark.iter().try_for_each(|remark| write!(f, ", {remark}"))
    }
}

/// The steps that lead from a fault or a refusal to the user's goal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Remedy {
    /// The purpose of the steps, or the condition under which they apply.
    premise: Option<String>,
    steps: Vec<Step>,
    alternatives: Vec<Self>,
}

impl Remedy {
    fn of(action: Action) -> Self {
        Self { steps: vec![Step { action, remark: None }], ..Self::default() }
    }

    /// Advises a step that k3sup-rs cannot take.
    pub fn manual(step: impl Into<String>) -> Self {
        Self::of(Action::Manual(step.into()))
    }

    /// Advises running kubectl with `arguments` in `namespace`.
    pub fn kubectl(namespace: &str, arguments: &str) -> Self {
        Self::manual(format!("run `kubectl -n {namespace} {arguments}`"))
    }

    /// Advises deleting an object. `name` may be followed by options.
    pub fn delete_object(namespace: &str, kind: &str, name: &str) -> Self {
        Self::kubectl(namespace, &format!("delete {} {name}", kind.to_lowercase()))
    }

    /// Advises replacing the pods of a workload one at a time.
    pub fn restart_workload(namespace: &str, kind: &str, name: &str) -> Self {
        Self::kubectl(namespace, &format!("rollout restart {}/{name}", kind.to_lowercase()))
    }

    /// Advises running k3sup-rs with `arguments`. The inventory is added when the advice is printed.
    pub fn run(arguments: &str) -> Self {
        Self::of(Action::Command(arguments.to_owned()))
    }

    /// Advises running the refused command with these further `options`.
    pub fn again_with(options: &str) -> Self {
        Self::of(Action::Again(options.to_owned()))
    }

    /// Advises `up`.
    pub fn up() -> Self {
        Self::run("up")
    }

    /// Advises a restart of the node on `host`.
    pub fn restart(host: &str) -> Self {
        Self::run(&format!("restart --limit {host}"))
    }

    /// Advises setting `host` up with new data.
    pub fn replace(host: &str) -> Self {
        Self::run(&format!("replace {host}"))
    }

    /// Advises the repair of a full store.
    pub fn defrag() -> Self {
        Self::run("defrag").because("that compacts the store and clears the alarm")
    }

    /// Appends the steps and alternatives of `next`.
    pub fn then(mut self, next: Self) -> Self {
        if self.is_empty() {
            self.premise = self.premise.or(next.premise);
        }
        self.steps.extend(next.steps);
        self.alternatives.extend(next.alternatives);
        self
    }

    /// Appends the refused command, for which the steps have cleared the way.
    pub fn then_again(self) -> Self {
        self.then(Self::again_with(""))
    }

    /// States what the steps achieve.
    pub fn to(self, purpose: &str) -> Self {
        Self { premise: Some(format!("to {purpose}")), ..self }
    }

    /// States the situation in which the steps apply.
    pub fn when(self, condition: &str) -> Self {
        Self { premise: Some(format!("if {condition}")), ..self }
    }

    /// Gives the reason for the last step.
    pub fn because(self, reason: &str) -> Self {
        self.with_remark(format!("because {reason}"))
    }

    /// Describes the effect of the last step.
    pub fn which(self, effect: &str) -> Self {
        self.with_remark(format!("which {effect}"))
    }

    fn with_remark(mut self, remark: String) -> Self {
        if let Some(step) = self.steps.last_mut() {
            step.remark = Some(remark);
        }
        self
    }

    /// Adds `alternative` as a later sentence. It should state its condition.
    pub fn or(mut self, alternative: Self) -> Self {
        self.alternatives.push(alternative);
        self
    }

    /// Adds the sentence "If `alternative`".
    pub fn or_if(self, alternative: impl Into<String>) -> Self {
        self.or(Self::manual(format!("if {}", alternative.into())))
    }

    /// Returns whether there is no step.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns whether a plain `up` is the only step.
    pub fn is_only_up(&self) -> bool {
        matches!(self.steps.as_slice(), [step] if step.is_up())
    }

    /// Adds `up` to a manual repair, because the node may have stopped or missed changes meanwhile.
    pub fn end_with_up(&mut self) {
        if !self.is_empty() && self.steps.iter().all(Step::is_manual) {
            self.steps.extend(Self::up().steps);
        }
    }

    /// Puts `other` in the place of `up`, of the steps after it and of its alternatives.
    pub fn replace_up(&mut self, other: &Self) {
        if let Some(index) = self.steps.iter().position(Step::is_up) {
            let steps = self.steps.drain(..index).collect();
            let premise = self.premise.take().filter(|_| index > 0);
            *self = Self { premise, steps, alternatives: Vec::new() }.then(other.clone());
        }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.premise.iter().try_for_each(|premise| write!(f, "{premise}, "))?;
        f.write_str(&self.steps.iter().map(Step::to_string).collect::<Vec<_>>().join(THEN))?;
        self.alternatives.iter().try_for_each(|alternative| {
            let mut sentence = alternative.to_string();
            if let Some(initial) = sentence.get_mut(..1) {
                initial.make_ascii_uppercase();
            }
            write!(f, ". {sentence}")
        })
    }
}

impl From<&str> for Remedy {
    fn from(step: &str) -> Self {
        Self::manual(step)
    }
}

impl From<String> for Remedy {
    fn from(step: String) -> Self {
        Self::manual(step)
    }
}

impl From<Remedy> for String {
    fn from(remedy: Remedy) -> Self {
        remedy.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_is_added_before_the_alternatives_and_replaced_with_them() {
        let mut remedy = Remedy::manual("mount it").or(Remedy::run("remove s1").when("it is lost"));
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
    fn a_step_that_names_a_command_gets_no_up() {
        let mut remedy = Remedy::manual("start it: `k3sup-rs lab start s1`");
        remedy.end_with_up();
        assert_eq!(remedy.to_string(), "start it: `k3sup-rs lab start s1`");
    }
}
