//! Resets and rollbacks of K3s servers whose addresses have changed.

use std::net::IpAddr;
use std::time::Duration;

use k3sup_rs_cluster::fence::{FenceOperation, backup_dir_name};
use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::limits::PEER_PORT;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::settings::server_url;
use k3sup_rs_protocol::Change;

use crate::client::HostClient;
use crate::restore::check::UNTOUCHED;
use crate::restore::execution::Execution;
use crate::restore::job::RestoreJob;
use crate::restore::server::RestoreServer;
use crate::restore::servers::RestoreServers;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The update of a member's peer URL while its reset runs. Recent releases of K3s do this
/// themselves (`pkg/etcd/etcd.go`, `Reset`); in older ones, the reset would never end.
pub(super) struct PeerUrlUpdate {
    /// A second session, because the first one waits for the reset.
    client: HostClient<'static>,
    action: Change,
}

impl PeerUrlUpdate {
    /// Returns the update, if the server's data from before the reset has another address.
    pub(super) async fn prepare(
        execution: &Execution<'_>,
        server: &mut RestoreServer,
    ) -> Result<Option<Self>, Failure> {
        // A snapshot is restored without its members.
        if execution.intent.operation != FenceOperation::Recover {
            return Ok(None);
        }
        let job = execution.job;
        let mut node = server.addresses(job).await?;
        node.on_disk = server.backup_address(execution.fence.stamp()).await?.or(node.on_disk);
        let installed = node.installed.unwrap_or_default();
        // Without a managed `node-ip`, K3s may use any address of the host.
        let is_outdated = |old: IpAddr| {
            Some(old) != node.desired
                && (installed.address.is_some() || !node.on_host.contains(&old))
        };
        let address = node.desired.filter(|_| node.on_disk.is_some_and(is_outdated));
        let Some((address, host)) = address.zip(job.inventory.host(&server.name)) else {
            return Ok(None);
        };
        let client = HostClient::connect(&job.context.connector(&job.inventory)?, host).await?;
        let data_dir = server.location.layout.data_dir.clone();
        let url = server_url(&address.to_string(), PEER_PORT);
        Ok(Some(Self { client, action: Change::SetK3sPeerUrl { data_dir, url } }))
    }

    /// Retries until the reset has started etcd and removed the other members.
    pub(super) async fn apply(mut self) {
        while self.client.apply(vec![self.action.clone()]).await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

impl RestoreServer {
    /// Returns the member's address in the data that the restore with this `stamp` has set aside.
    async fn backup_address(&mut self, stamp: &str) -> Result<Option<IpAddr>, Failure> {
        let backup = self.data_path(&format!("server/db/{}", backup_dir_name(stamp)));
        Ok(self.client.k3s_peer_address(backup).await?)
    }
}

/// Refuses to return to data with which K3s cannot start at the host's address.
pub(super) async fn check_rollback(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    states: &[RestoreServerState],
) -> Result<(), Failure> {
    for server in &mut servers.connected {
        let unfinished = states.iter().find_map(|state| state.fence.clone());
        let Some(fence) = unfinished.or_else(|| server.restored.clone()) else { continue };
        let node = server.addresses(job).await?;
        let old = server.backup_address(fence.stamp()).await?.or(node.on_disk);
        if let Some(old) = old.filter(|old| !old.is_loopback() && !node.on_host.contains(old)) {
            let name = &server.name;
            let message =
                format!("{name}: its old data works only at {old}, which is no longer its address");
            let remedy = Remedy::manual("give the servers their old addresses first").then_again();
            return Err(Problem::new(message, remedy)
                .or(Remedy::run("restore latest").to("restore a snapshot instead"))
                .unchanged(UNTOUCHED)
                .into());
        }
    }
    Ok(())
}
