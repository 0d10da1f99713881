//! The decision whether each server bootstraps, joins or starts.

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::Phase;
use crate::Run;
use crate::variables::vars::PlayVars;

impl Run<'_> {
    /// Makes the decision from the observed state, or records what prevents it.
    pub(super) fn plan_bootstrap(&mut self) {
        self.bootstrap_obstacles =
            self.cluster.plan_bootstrap(&self.hosts).err().unwrap_or_default();
        if let Some(plan) = &self.cluster.plan {
            self.report_findings(&plan.warnings, false);
        }
    }

    /// Refuses the run if the decision could not be made.
    pub(super) fn check_bootstrap(&self) -> Result<(), Failure> {
        let findings = &self.bootstrap_obstacles;
        if findings.is_empty() {
            return Ok(());
        }
        let mut failure = Failure::new(ExitCode::Refused, "it is not safe to continue");
        // If no server is reachable at all, report that as the problem to fix.
        let mut servers = self.hosts.iter().filter(|host| host.is_server());
        let any_failed = self.hosts.iter().any(|host| host.recap.failed > 0);
        if servers.all(|host| host.recap.unreachable > 0 || host.recap.failed > 0)
            && findings.iter().all(|finding| finding.rule == SafetyRule::MayHaveData)
        {
            failure.code = if any_failed { ExitCode::HostFailed } else { ExitCode::Unreachable };
        }
        self.report_findings(findings, true);
        for finding in findings {
            failure.message = format!("{}\n{finding}", failure.message);
            failure.hints.extend(finding.hint.clone());
        }
        Err(failure)
    }

    /// Returns whether `step` depends on the bootstrap decision and that decision has changed. A
    /// node that an earlier run started may have joined since it was observed, in which case its
    /// member must not be treated as one that lost its disk.
    pub(crate) fn bootstrap_plan_changed(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        hosts: &[usize],
    ) -> bool {
        if !self.phases_of_step(step, vars, hosts).contains(&Phase::CheckBootstrap) {
            return false;
        }
        let before = self.cluster.plan.clone();
        self.cluster.plan_bootstrap(&self.hosts).is_ok() && self.cluster.plan != before
    }
}
