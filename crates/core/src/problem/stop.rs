//! How problems stop a command, and the only way past them: the user's consent to that one risk.
//! Silence and `--yes` accept nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::{Problem, Subject, Waiver};
use crate::advice::Remedy;
use crate::error::{ExitCode, Failure};
use crate::risk::Risk;

/// Returns the exit code of a command that `problems` stop. Risk of data loss takes precedence, then
/// bad input, then host failures.
pub fn exit_code<'a, C: 'a>(problems: impl IntoIterator<Item = &'a Problem<C>>) -> ExitCode {
    let code = |problem: &Problem<C>| match problem.code {
        ExitCode::HostFailed if problem.is_forceable() => ExitCode::Refused,
        code => code,
    };
    let codes: Vec<ExitCode> = problems.into_iter().map(code).collect();
    let order = [ExitCode::Refused, ExitCode::BadInput, ExitCode::HostFailed];
    let worst = order.into_iter().find(|code| codes.contains(code));
    worst.or(codes.first().copied()).unwrap_or(ExitCode::Ok)
}

/// Fails with all `problems`, if there are any.
pub fn refuse<C>(problems: impl IntoIterator<Item = Problem<C>>) -> Result<(), Failure> {
    Problem::merge(problems).map_or(Ok(()), |problem| Err(problem.into()))
}

/// Fails unless the user accepts all `problems`, as in [`Problem::require_consent`]. Each risk takes
/// one question, and none is asked if a problem without a risk stops the command anyway.
pub fn settle<C>(
    problems: impl IntoIterator<Item = Problem<C>>,
    accepted: &BTreeSet<Risk>,
    mut ask: impl FnMut(&str) -> Option<String>,
    mut note: impl FnMut(String),
) -> Result<(), Failure> {
    let mut by_risk: BTreeMap<Option<Risk>, Vec<Problem<C>>> = BTreeMap::new();
    for problem in problems {
        by_risk.entry(problem.risk()).or_default().push(problem);
    }
    let mut groups = by_risk.into_values().filter_map(Problem::merge);
    groups.try_for_each(|group| group.require_consent(accepted, &mut ask, &mut note))
}

/// Returns the advice to pass the options that accept `problems`.
fn waivers<C>(problems: &[Problem<C>]) -> Vec<Remedy> {
    let (mut remedies, mut effects) = (Vec::new(), Vec::new());
    for waiver in problems.iter().filter_map(|problem| problem.waiver.as_ref()) {
        match waiver {
            Waiver::Risk(risk) => remedies.push(risk.remedy()),
            Waiver::DrainForce(effect) if !effects.contains(&effect.as_str()) => {
                effects.push(effect.as_str());
            }
            Waiver::DrainForce(_) | Waiver::Force => {}
        }
    }
    if !effects.is_empty() {
        remedies.push(Remedy::again_with("`--drain-force`").to(&effects.join(" and ")));
    }
    if problems.iter().all(Problem::is_forceable) {
        remedies.push(Remedy::again_with("--force").to("continue anyway"));
    }
    remedies
}

impl<C> Problem<C> {
    /// Combines `problems` into one, with a line for each and every remedy once. It keeps a risk that
    /// all of them have; other options become its last remedies.
    pub fn merge(problems: impl IntoIterator<Item = Self>) -> Option<Self> {
        let problems = Vec::from_iter(problems);
        let risk = problems.first()?.risk();
        let risk = risk.filter(|_| problems.iter().all(|problem| problem.risk() == risk));
        let options = if risk.is_some() { Vec::new() } else { waivers(&problems) };
        let lines: Vec<String> = problems.iter().map(Self::line).collect();
        let code = exit_code(&problems);
        let mut merged = problems.into_iter().reduce(|mut merged, problem| {
            merged.severity = merged.severity.max(problem.severity);
            merged.is_transient &= problem.is_transient;
            merged.unchanged = merged.unchanged.or(problem.unchanged);
            problem.alternatives.into_iter().fold(merged.or(problem.remedy), Self::or)
        })?;
        if merged.remedy.is_empty() {
            merged.remedy = Remedy::manual("remove the cause");
        }
        Some(Self {
            subject: Subject::Cluster,
            message: lines.join("\n"),
            waiver: risk.map(Waiver::Risk),
            code,
            ..options.into_iter().fold(merged, Self::or)
        })
    }

    /// Fails unless the problem has a risk that is among the `accepted` ones, or to which the user says
    /// yes. `ask` returns `None` if nobody can answer. `note` records what an option has accepted.
    pub fn require_consent(
        self,
        accepted: &BTreeSet<Risk>,
        ask: impl FnOnce(&str) -> Option<String>,
        note: impl FnOnce(String),
    ) -> Result<(), Failure> {
        let (risk, refusal) = (self.risk(), Failure::from(self));
        let Some(risk) = risk else { return Err(refusal) };
        if accepted.contains(&risk) {
            note(format!("accepted: {}", refusal.message));
            return Ok(());
        }
        let answer = ask(&format!("{}\n{} [y/N]", refusal.message, risk.question()));
        match answer.map(|answer| answer.trim().to_ascii_lowercase()).as_deref() {
            None => Err(refusal),
            Some("y" | "yes") => Ok(()),
            Some(_) => Err(Failure {
                code: ExitCode::Declined,
                message: "not confirmed".into(),
                ..refusal
            }),
        }
    }
}

impl<C> From<Problem<C>> for Failure {
    fn from(problem: Problem<C>) -> Self {
        let options = waivers(std::slice::from_ref(&problem));
        let problem = options.into_iter().fold(problem, Problem::or);
        let hints = problem.remedies().map(Remedy::to_string).chain(problem.unchanged.clone());
        Self { code: exit_code([&problem]), message: problem.line(), hints: hints.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::ReadError;
    use crate::problem::Check;

    #[test]
    fn a_refusal_gives_each_remedy_once_and_then_what_is_unchanged() {
        let start = || Remedy::up().which("starts s1").then_again();
        let force = Remedy::again_with("--force").to("skip s1");
        let refusal = Problem::new("s1 is down", start()).nothing_changed().or(force).or(start());
        let failure = Failure::from(refusal);
        assert_eq!(failure.code, ExitCode::Refused);
        assert_eq!(
            failure.hints,
            [
                "run `k3sup-rs up`, which starts s1; then run the command again",
                "to skip s1, add --force",
                "nothing was changed",
            ]
        );
    }

    #[test]
    fn the_worst_problem_decides_the_exit_code_and_force_must_cover_all() {
        let lost = || Problem::failure(Check::Reach, "no", "it is lost").on("s1");
        let full = || Problem::failure(Check::Disk, "0", "it is full").on("s2").advise("free it");
        let failure = |problems: &[Problem]| refuse(problems.to_vec()).unwrap_err();
        assert_eq!(failure(&[lost()]).code, ExitCode::Unreachable);
        assert_eq!(failure(&[lost(), full()]).code, ExitCode::HostFailed);
        assert_eq!(failure(&[ReadError::new("pods", "timeout").into()]).code, ExitCode::Refused);
        let mixed = failure(&[lost(), full().forceable()]);
        assert_eq!(mixed.code, ExitCode::Refused);
        assert_eq!(mixed.to_string(), "error: s1: it is lost\ns2: it is full\nhint: free it");
        let forceable = failure(&[full().forceable(), full().forceable()]);
        assert_eq!(forceable.hints, ["free it", "to continue anyway, add --force"]);
    }

    #[test]
    fn only_the_option_of_that_risk_or_a_yes_is_consent() {
        let harm = || Problem::new("harm", Remedy::up()).accepted_as(Risk::OldCas);
        let outcome = |accepted: Risk, answer: Option<&str>| {
            let ask = |_: &str| answer.map(str::to_owned);
            settle([harm()], &[accepted].into(), ask, drop).map_err(|failure| failure.code)
        };
        assert_eq!(outcome(Risk::OldCas, None), Ok(()));
        assert_eq!(outcome(Risk::Slip, Some(" Yes\n")), Ok(()));
        assert_eq!(outcome(Risk::Slip, None), Err(ExitCode::Refused));
        assert_eq!(outcome(Risk::Slip, Some("")), Err(ExitCode::Declined));
        let problems = [harm(), Problem::new("down", Remedy::up())];
        let refused = settle(problems, &BTreeSet::new(), |_| panic!("asked in vain"), drop);
        assert_eq!(refused.unwrap_err().message, "down");
    }
}
