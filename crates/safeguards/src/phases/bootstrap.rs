//! The decision whether each server bootstraps, joins or starts.

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::safety::{SafetyRule, describe};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;

use super::Phase;
use super::demand::phases_of_step;
use crate::Run;
use crate::envelope::Participation;
use crate::observe::ClusterRun as _;
use k3sup_rs_runner::variables::vars::PlayVars;

/// Makes the decision from the observed state, or records what prevents it.
pub(super) fn plan_bootstrap(run: &mut Run<'_>) {
    run.policy.bootstrap_obstacles =
        run.cluster.plan_bootstrap(&run.hosts).err().unwrap_or_default();
    if let Some(plan) = &run.cluster.plan {
        run.report_findings(&plan.warnings, false);
    }
}

/// Refuses the run if the decision could not be made.
pub(super) fn check_bootstrap(run: &Run<'_>) -> Result<(), Failure> {
    let findings = &run.policy.bootstrap_obstacles;
    let envelope = run.policy.participation.map(Participation::envelope);
    let mut remedies = findings.iter().map(|finding| {
        envelope
            .and_then(|it| it.remedy_for(finding.check))
            .unwrap_or_else(|| finding.remedy.clone())
    });
    let Some(first) = remedies.next() else { return Ok(()) };
    // A server that could not be inspected is the cause, and the finding only its consequence.
    let lacks_facts = findings.iter().all(|finding| finding.check == SafetyRule::MayHaveData);
    let servers = || run.hosts.iter().filter(|host| host.is_server());
    let causes = servers()
        .filter(|_| lacks_facts)
        .filter_map(|host| Some(format!("{}: {}", host.name(), host.lost_reason.as_ref()?)));
    let mut lines: Vec<String> = causes.collect();
    let is_blind =
        lacks_facts && servers().all(|host| host.recap.unreachable > 0 || host.recap.failed > 0);
    let advice = servers().find_map(|host| host.lost_hint.as_deref()).filter(|_| is_blind);
    if lines.is_empty() {
        lines.push("it is not safe to continue".to_owned());
    }
    if advice.is_none() {
        lines.extend(findings.iter().map(describe));
    }
    let first = advice.map_or(first, Remedy::manual);
    let refusal = remedies.fold(Problem::new(lines.join("\n"), first), Problem::or);
    let mut failure = Failure::from(refusal.unchanged("the data of these servers was not changed"));
    if is_blind {
        let any_failed = run.hosts.iter().any(|host| host.recap.failed > 0);
        failure.code = if any_failed { ExitCode::HostFailed } else { ExitCode::Unreachable };
    }
    run.report_findings(findings, true);
    Err(failure)
}

/// Returns whether `step` depends on the bootstrap decision and that decision has changed. A
/// node that an earlier run started may have joined since it was observed, in which case its
/// member must not be treated as one that lost its disk.
pub(crate) fn bootstrap_plan_changed(
    run: &mut Run<'_>,
    step: &TaskStep,
    vars: &PlayVars,
    hosts: &[usize],
) -> bool {
    if !phases_of_step(run, step, vars, hosts).contains(&Phase::CheckBootstrap) {
        return false;
    }
    let before = run.cluster.plan.clone();
    run.cluster.plan_bootstrap(&run.hosts).is_ok() && run.cluster.plan != before
}
