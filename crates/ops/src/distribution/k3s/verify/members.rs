//! The queries that a K3s drill runs on the servers, where the etcd credentials are: the current
//! leader, and the hashes of the members' data.

use std::time::Duration;

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{Read, ReadResult};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

use crate::server;
use crate::verify::{DrillState, MemberHashes};

/// The interval between leader queries. Each query runs `kubectl` once or twice on the server.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);

/// The number of comparisons before the members count as different. A member's hash differs briefly
/// while it compacts its history.
const COMPARISONS: usize = 3;

/// The delay between two comparisons.
const COMPARISON_PAUSE: Duration = Duration::from_secs(2);

/// A server with a session.
pub(super) struct DrillServer {
    name: String,
    location: NodeLocation,
    session: Box<dyn Session>,
}

/// Connects to all servers.
pub(super) async fn connect(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<Vec<DrillServer>, String> {
    let mut servers = Vec::new();
    for host in inventory.servers() {
        let with_host = |reason: String| format!("{}: {reason}", host.name);
        let session = server::session(connector, host).await;
        // The failure message already names the host.
        let mut session = session.map_err(|failure: Failure| failure.message)?;
        let facts = server::facts(session.as_mut()).await.map_err(with_host)?;
        let (engine, kind) = (Engine::new(), inventory.distribution);
        let location =
            NodeLocation::locate(&engine, &host.name, Role::Server, &host.vars, &facts, kind);
        servers.push(DrillServer { name: host.name.clone(), location, session });
    }
    Ok(servers)
}

impl DrillServer {
    async fn read(&mut self, read: Read) -> Result<Option<ReadResult>, String> {
        let responses = self.session.read(vec![read]).await.map_err(|error| error.to_string())?;
        responses.into_iter().next().transpose().map_err(|error| error.to_string())
    }

    /// Returns this server's view of the cluster, if its node responds.
    async fn view(&mut self) -> Option<Box<ClusterView>> {
        match self.read(self.location.cluster_read()).await {
            Ok(Some(ReadResult::Cluster(view))) => view,
            _ => None,
        }
    }

    /// Returns the hash of the member's data at `revision`; 0 is the latest revision.
    async fn hash(&mut self, revision: i64) -> Result<(i64, u32), String> {
        let data_dir = self.location.layout.data_dir.clone();
        match self.read(Read::K3sStoreHash { data_dir, revision }).await {
            Ok(Some(ReadResult::StoreHash(revision, hash))) => Ok((revision, hash)),
            Ok(_) => Err(format!("{}: unexpected reply to the store hash request", self.name)),
            Err(reason) => Err(format!("{}: {reason}", self.name)),
        }
    }
}

/// Records each leader change. Polls one server, and moves on to the next when that one stops
/// responding.
pub(super) async fn watch_leader(mut servers: Vec<DrillServer>, state: DrillState) {
    let mut current = 0;
    while !state.is_over() {
        let count = servers.len().max(1);
        let Some(server) = servers.get_mut(current) else { return };
        match server.view().await {
            Some(view) => {
                if let Some(leader) = view.leader_id {
                    state.record_leader(view.term, leader);
                }
            }
            None => current = (current + 1) % count,
        }
        tokio::time::sleep(LEADER_INTERVAL).await;
    }
}

/// Returns the hashes of the members' data at one revision.
pub(super) async fn hashes(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<MemberHashes, String> {
    let mut servers = connect(inventory, connector).await?;
    let mut member_hashes = compare(&mut servers).await?;
    for _ in 1..COMPARISONS {
        if member_hashes.is_same() {
            break;
        }
        tokio::time::sleep(COMPARISON_PAUSE).await;
        member_hashes = compare(&mut servers).await?;
    }
    Ok(member_hashes)
}

async fn compare(servers: &mut [DrillServer]) -> Result<MemberHashes, String> {
    let mut member_hashes = MemberHashes::default();
    for server in servers {
        let (revision, hash) = server.hash(member_hashes.revision).await?;
        member_hashes.revision = revision;
        member_hashes.hashes.push((server.name.clone(), hash));
    }
    Ok(member_hashes)
}
