//! The queries that a K3s drill runs on the servers, where the etcd credentials are: the current
//! leader, and the hashes of the members' data.

use std::time::Duration;

use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::Read;
use k3sup_rs_runner::reach::InventoryConnector;

use crate::client::ClientResult;
use crate::kubernetes;
use crate::server::ServerSession;
use crate::verify::{DrillState, MemberHashes};

/// The interval between leader queries. Each query runs `kubectl` once or twice on the server.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);

/// The number of comparisons before the members count as different. A member's hash differs briefly
/// while it compacts its history.
const COMPARISONS: usize = 3;

/// The delay between two comparisons.
const COMPARISON_PAUSE: Duration = Duration::from_secs(2);

/// Connects to the servers that run etcd.
pub(super) async fn connect(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> ClientResult<Vec<ServerSession>> {
    let mut servers = Vec::new();
    for host in kubernetes::store_servers(inventory) {
        servers.push(ServerSession::open(inventory, connector, host).await?);
    }
    Ok(servers)
}

/// Records each leader change. Polls one server, and moves on to the next when that one stops
/// responding.
pub(super) async fn watch_leader(mut servers: Vec<ServerSession>, state: DrillState) {
    let mut current = 0;
    while !state.is_over() {
        let count = servers.len().max(1);
        let Some(server) = servers.get_mut(current) else { return };
        match server.cluster_view().await.ok().flatten() {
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
) -> ClientResult<MemberHashes> {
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

async fn compare(servers: &mut [ServerSession]) -> ClientResult<MemberHashes> {
    let mut member_hashes = MemberHashes::default();
    for server in servers {
        let data_dir = server.location.layout.data_dir.clone();
        let read = Read::K3sStoreHash { data_dir, revision: member_hashes.revision };
        let (revision, hash) = server.client.store_hash(read).await?;
        member_hashes.revision = revision;
        member_hashes.hashes.push((server.name.clone(), hash));
    }
    Ok(member_hashes)
}
