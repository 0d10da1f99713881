//! Implements `order: rolling`: the cluster is observed again before each wave (`serial` batch of
//! hosts), and [`ServerCondition::rank`] decides which server is next.

use k3sup_rs_cluster::health::HealthScope;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::rolling;
use k3sup_rs_cluster::rolling::ServerCondition;
use k3sup_rs_cluster::safety::SafetyFinding;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::advice::Refusal;
use k3sup_rs_core::error::Failure;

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
        let hosts = host_indices.iter().filter_map(|index| self.hosts.get(*index));
        let nodes: Vec<String> =
            hosts.map(|host| self.cluster.node_name(host.name()).to_owned()).collect();
        if is_first_wave && let Err(finding) = rolling::check_feasible(self.best_view(), &nodes) {
            return self.refuse(&[finding]);
        }
        let health = if guards_kubernetes(self) && host_indices.len() > 1 {
            Some(observe_health(self, HealthScope::ControlPlane).await)
        } else {
            None
        };
        host_indices.sort_by_cached_key(|index| {
            let host = self.hosts.get(*index)?.name();
            let mut server = ServerCondition::new(self.cluster.components(host))
                .in_view(self.best_view(), self.cluster.node_name(host));
            if let Some(health) = &health {
                (server.has_working_api, server.works) = rolling::gates::soundness(health, host);
                server.has_unverified_change = self.transactions.is_open(host);
            }
            Some(server.rank())
        });
        Ok(())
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
        let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
        let message = self.context.masker.mask(&format!("not safe: {}", lines.join("\n")));
        Err(Refusal::new(message, first.remedy()).into())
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
