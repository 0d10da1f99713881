//! Performs the reads that rules ask for, and turns their problems into warnings and a refusal.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::observed::{Observed, ReadError};
use k3sup_rs_core::problem::{Check, Problem, Severity, settle};
use k3sup_rs_protocol::{ApiAnswer, ApiError, ApiQuery, HostError, Read, ReadResult};

use super::observation::{API, Answers, Gaps, Observation};
use super::{Intent, Rule, Verdict};
use crate::Run;
use crate::survey::survey_all;
use crate::transaction::api;

/// Fails unless the `lists` of rules let the run carry out `intent`.
pub(crate) async fn require(
    run: &mut Run<'_>,
    intent: &Intent,
    lists: &[&[Rule]],
) -> Result<(), Failure> {
    let problems = judge(run, intent, lists).await;
    enforce(run, problems)
}

/// Returns the problems for which [`require`] would fail, as findings with at most this `severity`.
pub(crate) async fn predict(
    run: &mut Run<'_>,
    intent: &Intent,
    lists: &[&[Rule]],
    severity: Severity,
) -> Vec<Problem> {
    let problems = judge(run, intent, lists).await.into_iter().filter(Problem::is_bad);
    let impact = if intent.draining.is_empty() {
        "`up` would refuse to go on"
    } else {
        "`reboot` and `upgrade` would refuse to drain the node"
    };
    let finding = |problem: Problem| {
        problem.under(Check::Settings).rated(severity).with_value("refused").with_impact(impact)
    };
    problems.map(finding).collect()
}

/// Shows the `problems` that stop nothing, and fails with the others unless the user accepts their risks.
/// This is the only place at which a run asks for that. A check ends as an unattended run would.
pub(crate) fn enforce(
    run: &Run<'_>,
    problems: impl IntoIterator<Item = Problem>,
) -> Result<(), Failure> {
    let (context, envelope) = (&run.context, run.policy.envelope());
    let (stopping, others): (Vec<_>, Vec<_>) = problems.into_iter().partition(Problem::is_bad);
    for problem in others {
        context.warn(problem.sentence());
    }
    let may_ask = !context.options.check && envelope.is_some_and(|envelope| !envelope.assume_yes);
    settle(
        stopping.into_iter().map(|problem| problem.map_message(|text| context.masker.mask(text))),
        envelope.map_or(&BTreeSet::new(), |envelope| &envelope.accepted_risks),
        |question| may_ask.then(|| context.prompt(question, true)).flatten(),
        |note| context.warn(note),
    )
}

/// Returns all problems that the `lists` of rules find with `intent`, and what they could not read.
pub(crate) fn judge<'a>(
    run: &'a mut Run<'_>,
    intent: &'a Intent,
    lists: &'a [&[Rule]],
) -> LocalBoxFuture<'a, Vec<Problem>> {
    Box::pin(apply_rules(run, intent, lists))
}

async fn apply_rules(run: &mut Run<'_>, intent: &Intent, lists: &[&[Rule]]) -> Vec<Problem> {
    let rules =
        lists.iter().copied().flatten().filter(|rule| !(rule.is_waivable && intent.keeps_changes));
    let mut open: Vec<(usize, &Rule)> = rules.enumerate().collect();
    let (mut answers, mut problems) = (first_answers(run, intent), BTreeMap::new());
    while !open.is_empty() {
        let (mut reads, mut queries) = (Vec::new(), Vec::new());
        open.retain(|(position, rule)| {
            let observation = Observation::new(run, &answers);
            let verdict = (rule.judge)(intent, &observation);
            let mut gaps = observation.into_gaps();
            let is_open = !gaps.reads.is_empty() || !gaps.queries.is_empty();
            reads.append(&mut gaps.reads);
            queries.append(&mut gaps.queries);
            if !is_open {
                problems.insert(*position, conclude(rule, intent, verdict, &gaps));
            }
            is_open
        });
        read_hosts(run, &mut answers, reads).await;
        ask_api(run, &mut answers, queries).await;
    }
    problems.into_values().flatten().collect()
}

pub(super) fn first_answers(run: &Run<'_>, intent: &Intent) -> Answers {
    let listed = intent.applications.clone().map(|applications| {
        (
            ApiQuery::Applications,
            Observed::Known(ReadResult::Kubernetes(ApiAnswer::Applications(applications))),
        )
    });
    Answers {
        hosts: run
            .hosts
            .iter()
            .map(|host| (host.name().to_owned(), HostState::default()))
            .collect(),
        api: listed.into_iter().collect(),
        // A drain comes between a command's changes, which may have repaired the API.
        lacks_api: intent.draining.is_empty()
            && !run.hosts.iter().any(|host| run.cluster.serves_api(host)),
    }
}

/// Adds to a rule's problems what it could not read.
pub(super) fn conclude(
    rule: &Rule,
    intent: &Intent,
    verdict: Verdict,
    gaps: &Gaps,
) -> Vec<Problem> {
    let failure = unknown(rule.subject, &gaps.failures, intent.tolerates_unknowns)
        .map(|problem| if problem.is_bad() { problem.nothing_changed() } else { problem });
    // A cluster that does not exist yet has nothing to lose.
    let tolerated = unknown(rule.subject, &gaps.tolerated, true).filter(|_| !intent.is_new);
    verdict.into_iter().flatten().chain(failure).chain(tolerated).collect()
}

/// Judges the `error` of a check of `subject` that is no rule, because it comes between a command's changes.
pub(crate) async fn unanswered(
    run: &mut Run<'_>,
    subject: &str,
    error: ApiError,
) -> Option<Problem> {
    let is_tolerated = Intent::of(run).tolerates_unknowns || !api::is_ready(run).await;
    unknown(subject, &[ReadError::new(API, error)], is_tolerated)
}

/// Says that `subject` is unknown because of `errors`. That stops the command, unless it `is_tolerated`.
fn unknown(subject: &str, errors: &[ReadError], is_tolerated: bool) -> Option<Problem> {
    errors.first()?;
    let reasons: BTreeSet<String> =
        errors.iter().map(|error| format!("{}: {}", error.what, error.reason)).collect();
    let message = format!("cannot check {subject}: {}", Vec::from_iter(reasons).join("; "));
    if is_tolerated {
        return Some(Problem::unknown(Check::Command, message));
    }
    let problem = Problem::new(message, Remedy::manual("remove that cause").then_again());
    Some(problem.or(Remedy::again_with("--keep-changes").to("go on without that check")))
}

/// Performs `reads` in one round trip. Each gets an answer, if only that its host is lost.
async fn read_hosts(run: &mut Run<'_>, answers: &mut Answers, reads: Vec<(String, Read)>) {
    let mut by_host: BTreeMap<String, Vec<Read>> = BTreeMap::new();
    for (host, read) in reads {
        let reads = by_host.entry(host).or_default();
        reads.extend((!reads.contains(&read)).then_some(read));
    }
    let reads: Vec<Vec<Read>> =
        run.hosts.iter().map(|host| by_host.remove(host.name()).unwrap_or_default()).collect();
    let results = survey_all(run, reads.clone()).await;
    for ((host, reads), results) in run.hosts.iter().zip(reads).zip(results) {
        let state = answers.hosts.entry(host.name().to_owned()).or_default();
        for read in reads {
            let lost = || Err(HostError::other("it cannot be reached"));
            let answer = results.host_state.answer(&read).cloned().unwrap_or_else(lost);
            state.insert(read, answer);
        }
    }
}

async fn ask_api(run: &mut Run<'_>, answers: &mut Answers, mut queries: Vec<ApiQuery>) {
    let mut asked = HashSet::new();
    queries.retain(|query| asked.insert(query.clone()));
    let results = api::read_all(run, &queries).await.into_iter().map(|result| match result {
        Ok(ReadResult::Kubernetes(ApiAnswer::Response(Err(error)))) if !error.is("NotFound") => {
            Err(error)
        }
        result => result,
    });
    let results: Vec<_> = results.collect();
    // A node can be ready while its API server is not.
    answers.lacks_api |= results.iter().any(Result::is_err) && !api::is_ready(run).await;
    let results = results.into_iter().map(|result| Observed::read(API, result));
    answers.api.extend(queries.into_iter().zip(results));
}
