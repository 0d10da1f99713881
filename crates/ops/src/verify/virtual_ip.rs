//! Measures for how long the servers' virtual IP accepts no connection during a drill.

use std::net::SocketAddr;
use std::time::Duration;

use k3sup_rs_cluster::drill::{self, DrillClientLog, InjectedFailure};
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};

use super::{Drill, DrillState};

/// The interval between connection attempts. They overlap, so a lost one does not delay the next.
const INTERVAL: Duration = Duration::from_millis(50);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The availability of `api_vip` during a drill.
#[derive(Debug, Serialize)]
pub struct VirtualIpFailover {
    /// The virtual IP and the port of the API.
    pub address: SocketAddr,
    /// The longest time without a new connection during each of the verdict's failures.
    pub outages_ms: Vec<u64>,
}

/// A client that keeps opening connections to the virtual IP.
pub(super) struct VirtualIpProbe {
    address: SocketAddr,
    connected_ms: JoinHandle<Vec<u64>>,
}

impl VirtualIpProbe {
    /// Starts the client, if the cluster has a virtual IP that the control node can reach.
    pub(super) async fn start(drill: &Drill<'_>, state: DrillState) -> Option<Self> {
        let address = drill.inventory.servers().find_map(|host| {
            let address = host.settings().api_vip_address()?;
            Some(SocketAddr::new(address, host.settings().server_port()))
        })?;
        if connect(address, state.clone()).await.is_none() {
            drill.context.warning(&format!(
                "warning: the failover of `api_vip` is not measured: this machine cannot connect to {address}"
            ));
            return None;
        }
        let connected_ms = tokio::spawn(async move {
            let mut attempts = JoinSet::new();
            while !state.is_over() {
                attempts.spawn(connect(address, state.clone()));
                tokio::time::sleep(INTERVAL).await;
            }
            attempts.join_all().await.into_iter().flatten().collect()
        });
        Some(Self { address, connected_ms })
    }

    /// Evaluates the connections, once the drill is over.
    pub(super) async fn finish(self, failures: &[InjectedFailure]) -> VirtualIpFailover {
        let mut acknowledged_ms = self.connected_ms.await.unwrap_or_default();
        acknowledged_ms.sort_unstable();
        let logs = [DrillClientLog { balanced: true, acknowledged_ms, failed_ms: Vec::new() }];
        let rows = failures.iter().map(|failure| drill::evaluate_failure(failure, &logs, &[]));
        let outages_ms = rows.filter_map(|row| row.outage_ms).collect();
        VirtualIpFailover { address: self.address, outages_ms }
    }
}

/// Returns the time at which a new connection was established.
async fn connect(address: SocketAddr, state: DrillState) -> Option<u64> {
    tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
    Some(state.elapsed_ms())
}
