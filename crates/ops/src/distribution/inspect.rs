//! Access to the store, the log and the snapshot status of servers.

use async_trait::async_trait;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{MeasureRequest, StoreEndpoint};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::Context;
use crate::server::ServerSession;

/// Reads the state of servers.
#[async_trait(?Send)]
pub(crate) trait Inspect {
    /// Returns whether a server joins again by itself if it keeps running after its removal.
    fn removed_servers_rejoin(&self) -> bool;

    /// Returns the endpoint at which the executor on `server` reaches its store member. `retry_ms`
    /// is the time to keep retrying while the member is unavailable.
    fn store_endpoint(&self, server: &ServerSession, retry_ms: u64) -> StoreEndpoint;

    /// Returns the request for the recent log of `service`.
    fn log_request(&self, service: String) -> MeasureRequest;

    /// Adds the servers' newest snapshots to `view`, unless the nodes report them themselves.
    async fn add_snapshot_status(
        &self,
        _context: &Context,
        _inventory: &Inventory,
        _connector: &InventoryConnector,
        _view: &mut ClusterView,
    ) {
    }
}

/// Returns the address that the node on `server` listens on, without a port.
pub(super) fn node_address(server: &ServerSession) -> Vec<String> {
    let address = server.location.supervisor.rsplit_once(':');
    address.map(|(address, _)| address.to_owned()).into_iter().collect()
}
