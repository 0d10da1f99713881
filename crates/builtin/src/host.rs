//! Queries the data directory and supervisor of the node on this host, using the node's client. The
//! supervisor is the node's management API, and each `supervisor` parameter is its `address:port`.

use std::path::Path;
use std::time::Duration;

use k3sup_rs_core::error::chain;
use k3sup_rs_node::node::client;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::view::{ClusterView, DiskView};
use k3sup_rs_store::rpc::client::{TlsFiles, connect};

/// Handles [`k3sup_rs_protocol::Read::Disk`]. Blocks the thread.
pub fn disk(data_dir: &str) -> HostResult<Option<DiskView>> {
    client::disk_view(Path::new(data_dir)).map_err(|error| HostError::io("read", data_dir, &error))
}

/// Handles [`k3sup_rs_protocol::Read::LogEnd`]. Blocks the thread.
pub fn log_end(data_dir: &str) -> HostResult<Option<k3sup_rs_cluster::restore::LogEnd>> {
    let data = k3sup_rs_node::node::identity::DataDir::new(data_dir);
    let to_host_error = |error: std::io::Error| HostError::io("read the log of", data_dir, &error);
    k3sup_rs_store::raft::reset::log_end(&data.store(), &data.db()).map_err(to_host_error)
}

/// Returns the files of the administrator's client certificate on a server.
pub fn tls_files(data_dir: &str) -> TlsFiles {
    let tls = Path::new(data_dir).join("server/tls");
    let bundle = tls.join("server-ca-bundle.crt");
    TlsFiles {
        ca: if bundle.exists() { bundle } else { tls.join("server-ca.crt") },
        cert: tls.join("client-admin.crt"),
        key: tls.join("client-admin.key"),
    }
}

/// Handles [`k3sup_rs_protocol::Read::StoreHash`].
pub async fn store_hash(data_dir: &str, endpoint: &str, revision: i64) -> HostResult<(i64, u32)> {
    let to_host_error = |reason: String| {
        HostError::other(format!("cannot get the store hash from {endpoint}: {reason}"))
    };
    let client = connect(&[endpoint.to_owned()], Some(&tls_files(data_dir)));
    match client.map_err(|error| to_host_error(chain(&error)))?.hash_at(revision).await {
        Some(response) => response.map_err(|status| to_host_error(status.message().to_owned())),
        None => Err(to_host_error("no response".to_owned())),
    }
}

/// Handles [`k3sup_rs_protocol::Read::Cluster`].
pub async fn view(data_dir: &str, supervisor: &str) -> HostResult<Option<Box<ClusterView>>> {
    match client::host_view(Path::new(data_dir), supervisor).await {
        Ok(view) => Ok(view.map(Box::new)),
        Err(error) => Err(HostError::other(format!("cannot query the node: {}", chain(&error)))),
    }
}

/// Handles [`k3sup_rs_protocol::Read::Ready`].
pub async fn ready(data_dir: &str, supervisor: &str, timeout_ms: u64) -> Result<(), String> {
    client::wait_until_ready(Path::new(data_dir), supervisor, Duration::from_millis(timeout_ms))
        .await
}

/// Applies [`k3sup_rs_protocol::Change::RemoveMember`].
pub async fn remove_member(data_dir: &str, supervisor: &str, id: &str) -> HostResult<()> {
    client::remove_member(Path::new(data_dir), supervisor, id)
        .await
        .map_err(|error| HostError::other(format!("cannot remove member {id}: {}", chain(&error))))
}

/// Applies [`k3sup_rs_protocol::Change::HandOver`].
pub async fn hand_over(data_dir: &str, supervisor: &str) -> HostResult<()> {
    client::transfer_leadership(Path::new(data_dir), supervisor).await.map_err(|error| {
        HostError::other(format!("cannot transfer leadership to another server: {}", chain(&error)))
    })
}

/// Applies [`k3sup_rs_protocol::Change::ForgetNode`].
pub async fn forget_node(data_dir: &str, supervisor: &str, name: &str) -> HostResult<()> {
    client::delete_node(Path::new(data_dir), supervisor, name)
        .await
        .map_err(|error| HostError::other(format!("cannot delete node {name}: {}", chain(&error))))
}
