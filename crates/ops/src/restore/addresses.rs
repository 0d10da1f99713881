//! The servers of a restore whose addresses have changed.

use k3sup_rs_cluster::addresses::{
    AddressPlan, ClusterAddresses, NodeAddresses, ObstacleKind, refuse,
};
use k3sup_rs_core::error::Failure;

use super::job::RestoreJob;
use super::server::RestoreServer;
use super::servers::RestoreServers;

/// Finds the changed addresses.
pub(super) async fn plan(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<AddressPlan, Failure> {
    let mut nodes = Vec::new();
    for server in &mut servers.connected {
        nodes.push(server.addresses(job).await?);
    }
    let cluster = ClusterAddresses {
        has_fixed_members: servers.connected.iter().any(|it| it.location.k3s.is_some()),
        unreachable_servers: job.inventory.servers().count().saturating_sub(nodes.len()),
        ..ClusterAddresses::default()
    };
    Ok(AddressPlan::new(&nodes, &cluster))
}

/// Refuses the addresses that a reset cannot apply, and returns a note for each that changes.
pub(super) fn check(plan: &AddressPlan) -> Result<Vec<String>, Failure> {
    refuse(plan.obstacles.iter().filter(|obstacle| obstacle.check != ObstacleKind::NeedsReset))?;
    Ok(plan.changes.iter().map(ToString::to_string).collect())
}

impl RestoreServer {
    /// Reads the addresses that the node has and should have.
    pub(crate) async fn addresses(
        &mut self,
        job: &RestoreJob<'_>,
    ) -> Result<NodeAddresses, Failure> {
        let Some(host) = job.inventory.host(&self.name) else {
            return Ok(NodeAddresses::default());
        };
        let config = self.client.read_file(self.location.layout.config_file.clone()).await?;
        let disk =
            if self.has_damaged_identity { None } else { self.client.disk(&self.location).await? };
        let (config, disk) = (config.as_deref(), disk.as_ref());
        let mut node = self.location.addresses(&self.name, &host.vars, &self.facts, config, disk);
        node.ready = self.view.as_ref().map(|view| view.ready);
        if self.location.k3s.is_some() {
            node.on_disk = self.client.k3s_peer_address(self.data_path("server/db/etcd")).await?;
        }
        Ok(node)
    }
}
