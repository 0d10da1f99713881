//! Holds back the disruption of a node until the replicated storage is healthy, and the inventory's
//! `maintenance_conditions` hold.
//!
//! A node that is down or under repair is never held back: its return may be what they need.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::{
    ApiAnswer, ApiError, ApiQuery, ConditionRequest, ConditionState, ObjectCondition,
};
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::json;

use super::node::{Kind, Node};
use super::{api, applies, drains};
use crate::Run;
use crate::node::settings_of;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The number of problems that a message lists.
const PROBLEMS_MAX: usize = 10;

/// The item of `maintenance_ignore` that stands for every condition.
const ALL: &str = "all";

/// A host's variables about the conditions.
#[derive(Debug, Default)]
pub struct ConditionSettings {
    /// The value of `maintenance_conditions`.
    pub listed: Vec<ObjectCondition>,
    /// The value of `maintenance_ignore`.
    ignored: Vec<String>,
}

impl ConditionSettings {
    /// Evaluates the variables. The error says which is invalid.
    pub fn of(engine: &Engine, vars: &Vars) -> Result<Self, Failure> {
        let mut settings = Self::default();
        if vars.get("maintenance_conditions").is_some() {
            let invalid = |reason: String| {
                let message = format!("`maintenance_conditions` is invalid: {reason}");
                Failure::new(ExitCode::BadInput, message)
            };
            let template = json!("{{ maintenance_conditions | default([], true) }}");
            let list = engine.evaluate(&template, vars).map_err(|it| invalid(it.to_string()))?;
            // The parser's message could quote a secret.
            settings.listed = serde_json::from_value(list.value)
                .map_err(|_| invalid("see docs/guide/storage.md".to_owned()))?;
        }
        let ignored = NodeSettings::of(vars).maintenance_ignore().join(",");
        let names = ignored.split([',', ' ']).filter(|name| !name.is_empty());
        settings.ignored = names.map(str::to_owned).collect();
        Ok(settings)
    }

    /// Returns whether the user accepts `problem` of the condition `state`.
    pub fn ignores(&self, state: &ConditionState, problem: &Problem) -> bool {
        let unqualified = problem.value.rsplit('/').next().unwrap_or_default();
        let names = [ALL, state.name.as_str(), problem.value.as_str(), unqualified];
        self.ignored.iter().any(|it| names.iter().any(|name| name.eq_ignore_ascii_case(it)))
    }
}

/// What a run has learnt from its earlier nodes.
#[derive(Default)]
pub(super) struct Gate {
    /// Whether the cluster has replicated storage, once that is known.
    has_storage: Option<bool>,
    has_disrupted: bool,
    /// Whether the last disruption stops pods, and its end has yet to be noted.
    stops_pods: bool,
    /// The end of the last disruption that has stopped pods.
    returned_at: Option<Instant>,
    warnings: BTreeSet<String>,
}

/// Returns whether `node` waits for the conditions.
pub(super) fn is_gated(run: &Run<'_>, node: &Node) -> bool {
    applies(run)
        && node.interrupts()
        && run.cluster.is_ready(&node.name)
        && !matches!(node.kind, Kind::Reload | Kind::Repair | Kind::Rollback)
}

/// Waits until the driver may disrupt `nodes`.
pub(super) async fn before_disruption(run: &mut Run<'_>, nodes: &[Node]) -> Result<(), Failure> {
    let gated: Vec<&Node> = nodes.iter().filter(|node| is_gated(run, node)).collect();
    for node in &gated {
        wait(run, node.index, false).await?;
    }
    if !run.context.options.check {
        let gate = &mut run.policy.transactions.gate;
        gate.has_disrupted |= !gated.is_empty();
        gate.stops_pods |= gated.iter().any(|it| it.request.drain || it.kind == Kind::Reboot);
    }
    Ok(())
}

/// Waits before the first task that changes the node at `index` outside the driver, so that a refusal
/// leaves it as it was.
pub(super) async fn before_first_change(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    let has_begun = run.policy.transactions.open.get(&index).is_some_and(|it| it.has_begun);
    let is_repaired = run.hosts.get(index).is_some_and(crate::phases::repair::was_broken);
    if has_begun || is_repaired { Ok(()) } else { wait(run, index, false).await }
}

/// Waits before the playbook with which `remove`, `replace` or `reset` takes nodes out of the cluster.
pub(crate) async fn before_removal(run: &mut Run<'_>) -> Result<(), Failure> {
    if drains::resets_some_nodes(run) {
        for index in 0..run.hosts.len() {
            if run.hosts.get(index).is_some_and(|it| !it.observe_only && !it.is_out) {
                wait(run, index, true).await?;
            }
        }
        return Ok(());
    }
    let Some(Var::Plain(name)) = run.fleet.extra.get("leaving_host") else { return Ok(()) };
    let index = run.hosts.iter().position(|host| name.as_str() == Some(host.name()));
    match index {
        Some(index) if applies(run) => wait(run, index, true).await,
        _ => Ok(()),
    }
}

/// Returns whether any condition applies to the host at `index`, whether or not it holds.
pub(super) async fn any_applies(run: &mut Run<'_>, index: usize) -> bool {
    // The wait reports an invalid variable, and an API that does not respond.
    let Ok(settings) = settings(run, index) else { return true };
    if settings.listed.is_empty() && run.policy.transactions.gate.has_storage.is_none() {
        drop(observe(run, ConditionRequest::default()).await);
    }
    let has_any =
        !settings.listed.is_empty() || run.policy.transactions.gate.has_storage == Some(true);
    has_any && !settings.ignored.iter().any(|it| it.eq_ignore_ascii_case(ALL))
}

fn settings(run: &Run<'_>, index: usize) -> Result<ConditionSettings, Failure> {
    let Some(host) = run.hosts.get(index) else { return Ok(ConditionSettings::default()) };
    ConditionSettings::of(&run.context.engine, &host.fleet.vars).map_err(|failure| {
        let message = format!("{}: {}", host.name(), failure.message);
        Failure::new(failure.code, run.context.masker.mask(&message))
    })
}

fn timeout(run: &Run<'_>, index: usize) -> Duration {
    let seconds = run.hosts.get(index).and_then(|host| settings_of(host).maintenance_timeout());
    Duration::from_secs(seconds.unwrap_or_default())
}

fn warn_once(run: &mut Run<'_>, message: String) {
    if run.policy.transactions.gate.warnings.insert(message.clone()) {
        run.context.warn(message);
    }
}

async fn observe(
    run: &mut Run<'_>,
    mut request: ConditionRequest,
) -> Result<Option<Vec<ConditionState>>, ApiError> {
    let gate = &mut run.policy.transactions.gate;
    if std::mem::take(&mut gate.stops_pods) {
        gate.returned_at = Some(Instant::now());
    }
    request.status_age_max_ms =
        gate.returned_at.and_then(|it| it.elapsed().as_millis().try_into().ok());
    let listed = request.listed.len();
    let ApiAnswer::Conditions(states) = api::ask(run, ApiQuery::Conditions(request)).await? else {
        return Err(api::unexpected_reply());
    };
    let gate = &mut run.policy.transactions.gate;
    if let Some(states) = &states {
        gate.has_storage = Some(gate.has_storage == Some(true) || states.len() > listed);
    }
    Ok(states)
}

/// Returns the problems for which `host` must wait. Warns about those that do not count.
async fn problems(
    run: &mut Run<'_>,
    host: &str,
    settings: &ConditionSettings,
    leaves: bool,
) -> Vec<Problem> {
    let (listed, node) = (settings.listed.clone(), Some(run.cluster.node_name(host).to_owned()));
    let request = ConditionRequest { listed, node, leaves, status_age_max_ms: None };
    let states = match observe(run, request).await {
        Ok(Some(states)) => states,
        Ok(None) => {
            let note =
                "is out of service already, so it does not wait for the maintenance conditions";
            warn_once(run, format!("{host} {note}"));
            return Vec::new();
        }
        Err(error) => {
            let message = format!("the maintenance conditions cannot be checked: {error}");
            let has_any = !settings.listed.is_empty()
                || run.policy.transactions.gate.has_storage == Some(true);
            // Without any API, the disruption may be its repair.
            if !(has_any && run.cluster.has_working_api()) {
                warn_once(run, message);
                return Vec::new();
            }
            let problems = vec![Problem::failure(Check::Workloads, ALL, message).transient()];
            vec![ConditionState { name: ALL.to_owned(), description: String::new(), problems }]
        }
    };
    let mut due = Vec::new();
    for state in &states {
        if run.context.options.check && state.problems.is_empty() {
            warn_once(run, format!("a node waits until {}, which holds now", state.description));
        }
        for problem in &state.problems {
            if settings.ignores(state, problem) {
                warn_once(run, format!("`maintenance_ignore` accepts that {}", problem.message));
            } else {
                due.push(problem.clone());
            }
        }
    }
    due
}

/// Waits until the host at `index` may be disrupted. A check only names what it would wait for. The
/// future is boxed because every task may await it.
fn wait<'a>(
    run: &'a mut Run<'_>,
    index: usize,
    leaves: bool,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let (host, settings) = (run.host_names(&[index]).concat(), settings(run, index)?);
        let has_none =
            settings.listed.is_empty() && run.policy.transactions.gate.has_storage == Some(false);
        if has_none || !run.cluster.is_ready(&host) {
            return Ok(());
        }
        let mut waiter = Waiter::new(&host, timeout(run, index), POLL_INTERVAL);
        loop {
            let due = problems(run, &host, &settings, leaves).await;
            let Some(first) = due.first() else { return Ok(()) };
            // After a disruption, an object may be missing only until it is recreated.
            if !run.policy.transactions.gate.has_disrupted
                && due.iter().any(|problem| !problem.is_transient)
            {
                return Err(refusal(run, &host, &settings, &due));
            }
            if run.context.options.check {
                for problem in &due {
                    warn_once(run, format!("{host} would wait, because {}", problem.message));
                }
                return Ok(());
            }
            crate::envelope::deadline::require_time(run, &[index])?;
            if !waiter.retry(&*run.context, &first.message).await? {
                return Err(refusal(run, &host, &settings, &due));
            }
        }
    })
}

fn refusal(
    run: &Run<'_>,
    host: &str,
    settings: &ConditionSettings,
    problems: &[Problem],
) -> Failure {
    let mut lines = vec![format!("the maintenance conditions of {host} do not hold")];
    lines.extend(problems.iter().take(PROBLEMS_MAX).map(|it| it.message.clone()));
    let unlisted = problems.len().saturating_sub(PROBLEMS_MAX);
    lines.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
    // The option replaces the inventory's list.
    let mut names: BTreeSet<&str> = settings.ignored.iter().map(String::as_str).collect();
    names.extend(problems.iter().map(|it| it.value.as_str()));
    let names = if unlisted > 0 { ALL.to_owned() } else { Vec::from_iter(names).join(",") };
    let mask = |text: String| run.context.masker.mask(&text);
    let repair =
        Remedy::manual("remove the cause, or raise `maintenance_timeout` if it is only slow");
    let ignore = Remedy::again_with(&mask(format!("`-e maintenance_ignore={names}`")))
        .which("applies to every node of the run")
        .when("you accept that risk, or only this disruption can help");
    Problem::new(mask(lines.join("\n")), repair.then_again())
        .or(ignore)
        .unchanged(format!("{host} was not disrupted"))
        .into()
}
