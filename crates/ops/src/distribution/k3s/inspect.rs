//! Reads the state of K3s servers.
//!
//! `lab_root` is set only for a lab host (a host simulated on the control node), which is reached
//! at its own node address.

use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{MeasureRequest, StoreEndpoint};
use k3sup_rs_runner::reach::InventoryConnector;

use super::K3s;
use crate::Context;
use crate::client::{ClientError, ErrorCause};
use crate::distribution::inspect::{Inspect, node_address};
use crate::server::ServerSession;

/// The timeout for a K3s server to report its snapshots, which includes listing S3.
const SNAPSHOTS_TIMEOUT: Duration = Duration::from_secs(15);

#[async_trait(?Send)]
impl Inspect for K3s {
    fn removed_servers_rejoin(&self) -> bool {
        true
    }

    fn store_endpoint(&self, server: &ServerSession, retry_ms: u64) -> StoreEndpoint {
        // K3s's etcd always listens on loopback, which is `::1` in an IPv6-only cluster.
        let addresses = match server.facts.lab_root {
            None => vec!["127.0.0.1".to_owned(), "[::1]".to_owned()],
            Some(_) => node_address(server),
        };
        let data_dir = server.location.layout.data_dir.clone();
        StoreEndpoint { data_dir, is_k3s: true, addresses, retry_ms }
    }

    fn log_request(&self, service: String) -> MeasureRequest {
        MeasureRequest::NodeLog { service, is_k3s: true }
    }

    async fn add_snapshot_status(
        &self,
        context: &Context,
        inventory: &Inventory,
        connector: &InventoryConnector,
        view: &mut ClusterView,
    ) {
        if !view.members.is_empty() {
            let queries = inventory
                .servers()
                .map(|host| newest_snapshots(context, inventory, connector, host));
            view.snapshots = join_all(queries).await.into_iter().flatten().collect();
        }
    }
}

/// Returns the newest snapshots of a K3s server, or `None` if it has no etcd member or cannot be
/// reached, which the status reports anyway.
async fn newest_snapshots(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> Option<ServerSnapshotStatus> {
    let query = async {
        let mut server = ServerSession::open(inventory, connector, host).await?;
        let Some(node) = server.location.k3s.clone() else { return Ok(None) };
        server.client.k3s_snapshot_status(node).await
    };
    let late =
        |_| Err(ClientError { host: host.name.clone(), cause: ErrorCause::NodeUnresponsive });
    let status = match tokio::time::timeout(SNAPSHOTS_TIMEOUT, query).await.unwrap_or_else(late) {
        Err(ClientError { cause: ErrorCause::Connection(_), .. }) => return None,
        status => context.or_warn(status, "the snapshots of a server are unknown")??,
    };
    Some(ServerSnapshotStatus { node: host.name.clone(), ..*status })
}
