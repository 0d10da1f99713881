//! Checks that the planned changes of a task leave the cluster its quorum and an API server.

use k3sup_rs_ansible::plan;
use k3sup_rs_ansible::plan::QuorumHazard;
use k3sup_rs_cluster::protocol::Change;
use k3sup_rs_cluster::safety::SafetyFinding;
use k3sup_rs_core::error::Failure;

use super::CLUSTER_STATE;
use crate::Run;
use crate::execution::job::Job;

impl Run<'_> {
    /// Acquires the lock and returns the safety findings for the combined plan, before anything is
    /// sent. Returns `None` if no change can be dangerous. Otherwise the cluster has been observed
    /// again.
    pub(crate) async fn check_safety(
        &mut self,
        jobs: &[Job],
    ) -> Result<Option<Vec<SafetyFinding>>, Failure> {
        let changes_by_host: Vec<(usize, Vec<&Change>)> =
            jobs.iter().map(|job| (job.target, job.changes().collect())).collect();
        // Playbooks request a daemon reload on every run, and it cannot disturb another operator.
        let mut changes = changes_by_host.iter().flat_map(|(_, changes)| changes);
        if changes.all(|change| matches!(change, Change::ReloadUnits)) {
            return Ok(None);
        }
        let changed = changes_by_host.iter().filter(|(_, changes)| !changes.is_empty());
        self.observe_servers(&changed.map(|(index, _)| *index).collect::<Vec<_>>()).await?;
        let mut hazards: Vec<(String, QuorumHazard)> = Vec::new();
        let mut stopping = Vec::new();
        for (host_index, changes) in &changes_by_host {
            let Some(host) = self.hosts.get(*host_index) else { continue };
            let Some(location) = self.cluster.locations.get(host.name()) else { continue };
            let service = &location.layout.service;
            let host_hazards =
                changes.iter().filter_map(|change| QuorumHazard::from_change(change, service));
            // A server that has lost its address cannot serve the cluster until it is stopped.
            let has_lost_address = self.cluster.addresses.is_lost(host.name());
            let host_hazards =
                host_hazards.filter(|hazard| !(has_lost_address && *hazard == QuorumHazard::Stops));
            let stops = |hazard| matches!(hazard, QuorumHazard::Stops | QuorumHazard::Restarts);
            if host.is_server() && host_hazards.clone().any(stops) {
                stopping.push(*host_index);
            }
            let node = self.cluster.node_name(host.name());
            hazards.extend(
                host_hazards.filter(|_| host.is_server()).map(|hazard| (node.to_owned(), hazard)),
            );
        }
        let affects_quorum = !hazards.is_empty() && !self.context.options.ends_cluster;
        if affects_quorum {
            self.add_phases(CLUSTER_STATE).await?;
        }
        // Two runs that each stop another server would both pass the check.
        if affects_quorum || !self.context.options.unlocked {
            self.lock.acquire(&self.context, &mut self.hosts).await?;
        }
        self.record_disruptions(jobs).await;
        if !affects_quorum {
            return Ok(None);
        }
        self.reobserve_cluster().await;
        let named_hazards: Vec<(&str, QuorumHazard)> =
            hazards.iter().map(|(name, hazard)| (name.as_str(), hazard.clone())).collect();
        let mut findings = plan::check(&named_hazards, self.best_view());
        if findings.is_empty() {
            findings.extend(self.check_api_remains(&stopping).await);
        }
        Ok(Some(findings))
    }
}
