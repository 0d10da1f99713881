//! Implements `order: rolling`: the cluster is observed again before each wave (`serial` batch of
//! hosts). Broken servers go first, and the current leader goes last.

use k3sup_rs_cluster::health::HealthScope;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::rolling;
use k3sup_rs_cluster::safety::{SafetyFinding, node_of};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};

use crate::Run;
use crate::event::Event;
use crate::health::observe_health;
use crate::phases::api_servers::guards_kubernetes;
use crate::phases::{CLUSTER_STATE, add_phases};

impl Run<'_> {
    /// Sorts the remaining hosts of a play. Before the first wave, also checks that the whole
    /// rollout is feasible.
    ///
    /// # Errors
    /// Returns an error, before anything is stopped, if the rollout is not feasible.
    pub(crate) async fn sort_rolling(
        &mut self,
        host_indices: &mut [usize],
        is_first_wave: bool,
    ) -> Result<(), Failure> {
        add_phases(self, CLUSTER_STATE).await?;
        if !is_first_wave && !self.context.options.check {
            self.reobserve_cluster().await;
        }
        let node =
            |host: &crate::hosts::host::HostRun| self.cluster.node_name(host.name()).to_owned();
        let name = |index: &usize| self.hosts.get(*index).map(node);
        let mut names: Vec<String> = host_indices.iter().filter_map(name).collect();
        if is_first_wave && let Err(finding) = rolling::check_feasible(self.best_view(), &names) {
            return self.refuse(&[finding]);
        }
        rolling::order(self.best_view(), &mut names);
        host_indices.sort_by_cached_key(|index| {
            let host = self.hosts.get(*index);
            host.and_then(|host| names.iter().position(|name| *name == node(host)))
        });
        if guards_kubernetes(self) && host_indices.len() > 1 {
            self.sort_broken_first(host_indices).await;
        }
        Ok(())
    }

    /// A member that is down stays ahead of all others, because their stop needs its vote.
    async fn sort_broken_first(&mut self, host_indices: &mut [usize]) {
        let health = observe_health(self, HealthScope::ControlPlane).await;
        host_indices.sort_by_cached_key(|index| {
            let host = self.hosts.get(*index)?.name();
            let mut members = self.best_view().into_iter().flat_map(|view| &view.members);
            let is_down =
                members.any(|it| !it.healthy && node_of(&it.name) == self.cluster.node_name(host));
            // A change that an earlier run has left unjudged must not reach a further node.
            Some((
                !is_down,
                rolling::gates::soundness(&health, host),
                !self.transactions.is_open(host),
            ))
        });
    }

    /// Rereads the servers' disk and node state.
    pub(crate) async fn reobserve_cluster(&mut self) {
        for host in &mut self.hosts {
            if let Some(index) = self.cluster.locations.get(host.name())
                && host.fleet.role == Some(Role::Server)
            {
                host.invalidate_reads(&index.state_reads());
            }
        }
        self.refresh_cluster().await;
    }

    /// Returns the cluster view of a server that sees a leader, or else that of any server.
    pub(crate) fn best_view(&self) -> Option<&ClusterView> {
        // An agent's view does not list the nodes, so it is the last resort.
        let (servers, agents): (Vec<_>, Vec<_>) =
            self.hosts.iter().partition(|host| host.fleet.role == Some(Role::Server));
        let views = servers.into_iter().chain(agents).filter_map(|host| self.cluster.view(host));
        k3sup_rs_cluster::split_brain::best_view(views)
    }

    /// Reports `findings` as blocking.
    ///
    /// # Errors
    /// Returns an error if there are any findings.
    pub(crate) fn refuse(&self, findings: &[SafetyFinding]) -> Result<(), Failure> {
        self.report_findings(findings, true);
        let Some(first) = findings.first() else { return Ok(()) };
        let mut failure = Failure::new(ExitCode::Refused, format!("not safe: {first}"));
        failure.hints.extend(first.hint.clone());
        Err(failure)
    }

    /// Reports `findings`. `refuses` says whether they end the run.
    pub(crate) fn report_findings(&self, findings: &[SafetyFinding], refuses: bool) {
        for finding in findings {
            let message = self.context.masker.mask(&finding.message);
            let rule = finding.rule.name().to_owned();
            self.context.emit(&Event::Safety { rule, message, refuses });
        }
    }
}
