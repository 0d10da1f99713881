//! Reads the findings of `doctor`, and follows their advice as a user would.

use std::fmt;

use serde::Deserialize;

use super::faults::Fault;
use super::testbed::Testbed;

/// The checks that measure the load of the machine that runs the tests.
const LOAD_CHECKS: [&str; 3] = ["cpus", "fsync", "rtt"];

/// The commands that only inspect a cluster, and may fail while it is broken.
const INSPECTIONS: [&str; 4] = ["doctor", "status", "nodes", "logs"];

/// A warning or bad finding.
#[derive(Clone, Deserialize)]
pub struct Problem {
    check: String,
    host: Option<String>,
    severity: String,
    message: String,
    action: Option<String>,
}

impl Problem {
    pub fn is_bad(&self) -> bool {
        self.severity == "bad"
    }

    fn concerns(&self, host: &str) -> bool {
        self.host.as_deref() == Some(host) || self.message.contains(host)
    }

    fn names(&self, fault: &Fault, host: Option<&str>) -> bool {
        (self.is_bad() || fault.is_latent)
            && host.is_none_or(|host| self.concerns(host))
            && mentions(&format!("{}: {}", self.check, self.message), fault.named_by)
    }

    fn advice(&self) -> &str {
        self.action.as_deref().unwrap_or_default()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.as_deref().unwrap_or("cluster");
        write!(f, "{} {host} {}: {} => {}", self.severity, self.check, self.message, self.advice())
    }
}

/// Parses the output of `doctor --output json`.
pub fn parse_problems(output: &str) -> Option<Vec<Problem>> {
    #[derive(Deserialize)]
    struct Report {
        findings: Vec<Problem>,
    }
    let mut findings = serde_json::from_str::<Report>(output).ok()?.findings;
    findings.retain(|finding| finding.is_bad() || finding.severity == "warning");
    findings.retain(|finding| !LOAD_CHECKS.contains(&finding.check.as_str()));
    Some(findings)
}

/// Returns whether `text` has one of the lower-case `words`, which `|` separates.
fn mentions(text: &str, words: &str) -> bool {
    let text = text.to_lowercase();
    words.split('|').any(|word| text.contains(word))
}

/// Returns the arguments of the k3sup-rs commands in `advice`, up to the first alternative.
fn commands(advice: &str) -> Vec<&str> {
    let alternatives = [". If ", ". Otherwise"].iter().filter_map(|start| advice.find(start));
    let quoted = advice[..alternatives.min().unwrap_or(advice.len())].split('`').skip(1).step_by(2);
    quoted.filter_map(|command| command.strip_prefix("k3sup-rs ")).collect()
}

impl Testbed {
    pub fn doctor(&mut self) -> Vec<Problem> {
        let problems = parse_problems(&self.run("doctor --output json").stdout);
        problems.unwrap_or_else(|| panic!("[{}] doctor printed no report", self.label))
    }

    /// Waits until `doctor` names the fault, and returns that finding. Returns `None` if the node
    /// has repaired the fault by itself.
    pub fn diagnose(&mut self, fault: &Fault, host: &str) -> Option<Problem> {
        let named_host = fault.target.is_a_host().then_some(host);
        self.eventually(|testbed| {
            let problems = testbed.doctor();
            let Some(problem) = problems.iter().find(|it| it.names(fault, named_host)) else {
                let is_gone = fault.is_gone.is_some_and(|is_gone| is_gone(testbed, host));
                let error = format!("doctor does not name {} ({})", fault.name, fault.named_by);
                return is_gone.then_some(None).ok_or(error);
            };
            match problems.iter().find(|problem| problem.is_bad()) {
                Some(first) if named_host.is_some_and(|host| !first.concerns(host)) => {
                    Err(format!("doctor puts a symptom before the cause: {first}"))
                }
                _ => Ok(Some(problem.clone())),
            }
        })
    }

    /// Does the part of the repair that needs a person, provided that the advice asks for it.
    pub fn repair_by_hand(&mut self, fault: &Fault, host: &str, problem: &Problem) {
        let advice = problem.advice().replace("-i inventory.yaml", "");
        if let Some((_, repair)) = fault.by_hand.filter(|(words, _)| mentions(&advice, words)) {
            repair(self, host);
        }
    }

    /// Runs the commands of a finding's advice, which must succeed.
    pub fn run_advice(&mut self, problem: &Problem) {
        for line in commands(problem.advice()) {
            let may_fail = INSPECTIONS.iter().any(|command| line.starts_with(command));
            let is_success = self.run(line).is_success();
            assert!(is_success || may_fail, "[{}] the advice failed: {problem}", self.label);
        }
    }

    /// Follows the advice for one finding after another, until none is left. An operation that ran
    /// during the fault may have repaired it, or may be unfinished; the hint of a command that
    /// refuses to run is therefore followed too.
    pub fn run_all_advice(&mut self, fault: &Fault, host: &str) {
        self.eventually(|testbed| {
            let mut problems = testbed.doctor().into_iter();
            let Some(problem) = problems.find(|it| it.is_bad() || it.names(fault, Some(host)))
            else {
                return Ok(());
            };
            for line in commands(problem.advice()) {
                let errors = testbed.run(line).stderr;
                let mut hints =
                    errors.lines().filter(|line| line.starts_with("hint:")).flat_map(commands);
                if let Some(hint) = hints.next() {
                    testbed.run(hint);
                }
            }
            Err(format!("the advice does not help: {problem}"))
        });
    }
}

#[test]
#[ignore = "part of the fault table: run `cargo xtask test`"]
fn advice_yields_its_commands_without_the_alternatives() {
    let advice = "free space (`df`), then run `k3sup-rs defrag` and `k3sup-rs up -i a.yaml`. \
        If the disk is lost, run `k3sup-rs replace s1`";
    assert_eq!(commands(advice), ["defrag", "up -i a.yaml"]);
}
