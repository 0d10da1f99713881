//! Checks through a K3s server whether pods can start on nodes.

use k3sup_rs_cluster::layout::K3sNode;
use k3sup_rs_cluster::protocol::PodProbe;
use k3sup_rs_kube::pod_probe;

/// Handles [`k3sup_rs_cluster::protocol::Read::K3sSandboxFailures`].
pub async fn sandbox_failures(server: &K3sNode) -> Option<Vec<String>> {
    pod_probe::sandbox_failures(&super::client(server)).await
}

/// Applies [`k3sup_rs_cluster::protocol::Change::ProbeK3sPods`].
pub async fn probe(
    server: &K3sNode,
    targets: Vec<String>,
    timeout_ms: u64,
) -> Vec<(String, PodProbe)> {
    pod_probe::probe(&super::client(server), targets, timeout_ms).await
}
