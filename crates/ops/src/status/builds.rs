//! Finds out which build of this program each built-in server has installed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use tokio::time::timeout;

use super::overview::member_health;
use crate::distribution;
use crate::server::ServerSession;

/// The time after which the status is shown without a server's build.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the servers by the SHA-256 of their program, or by `unknown` if it cannot be read. Only
/// healthy members of `view` are asked, because a host that is down would make every status slow.
pub(super) async fn read(
    inventory: &Inventory,
    connector: &InventoryConnector,
    view: &ClusterView,
) -> BTreeMap<String, Vec<String>> {
    let mut builds: BTreeMap<String, Vec<String>> = BTreeMap::new();
    if !distribution::select(inventory.distribution).descriptor().is_this_program {
        return builds;
    }
    let is_healthy = |host: &&Host| member_health(inventory, view, host).any(|healthy| healthy);
    let servers: Vec<&Host> = inventory.servers().filter(is_healthy).collect();
    let reads = servers.iter().map(|host| timeout(TIMEOUT, read_one(inventory, connector, host)));
    for (host, build) in servers.iter().zip(join_all(reads).await) {
        let build = build.ok().flatten().unwrap_or_else(|| "unknown".to_owned());
        builds.entry(build).or_default().push(host.name.clone());
    }
    builds
}

async fn read_one(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> Option<String> {
    let mut server = ServerSession::open(inventory, connector, host).await.ok()?;
    server.client.sha256(server.location.layout.binary).await.ok()?
}
