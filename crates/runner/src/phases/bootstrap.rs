//! The decision whether each server bootstraps, joins or starts.

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::__private::Refusal;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::Phase;
use super::demand::phases_of_step;
use crate::Run;
use crate::envelope::Participation;
use crate::variables::vars::PlayVars;

/// Makes the decision from the observed state, or records what prevents it.
pub(super) fn plan_bootstrap(run: &mut Run<'_>) {
    run.bootstrap_obstacles = run.cluster.plan_bootstrap(&run.hosts).err().unwrap_or_default();
    if let Some(plan) = &run.cluster.plan {
        run.report_findings(&plan.warnings, false);
    }
}

/// Refuses the run if the decision could not be made.
pub(super) fn check_bootstrap(run: &Run<'_>) -> Result<(), Failure> {
    let findings = &run.bootstrap_obstacles;
    let envelope = run.context.participation.map(Participation::envelope);
    let mut remedies = findings.iter().map(|finding| {
        envelope.and_then(|it| it.remedy_for(finding.rule)).unwrap_or_else(|| finding.remedy())
    });
    let Some(first) = remedies.next() else { return Ok(()) };
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    let message = format!("it is not safe to continue\n{}", lines.join("\n"));
    let refusal = remedies.fold(Refusal::new(message, first), Refusal::or);
    let mut failure = Failure::from(refusal.unchanged("the data of these servers was not changed"));
    // If no server is reachable at all, report that as the problem to fix.
    let mut servers = run.hosts.iter().filter(|host| host.is_server());
    let any_failed = run.hosts.iter().any(|host| host.recap.failed > 0);
    if servers.all(|host| host.recap.unreachable > 0 || host.recap.failed > 0)
        && findings.iter().all(|finding| finding.rule == SafetyRule::MayHaveData)
    {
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
