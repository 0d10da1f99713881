//! The temporary store of a rehearsal.

use std::path::Path;

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::etcd::config::Config;
use k3sup_rs_node::etcd::restore::EtcdRestoreOptions;
use k3sup_rs_node::etcd::server::Server;
use k3sup_rs_node::etcd::source;
use k3sup_rs_node::node::database::HashCheck;

use super::{Workspace, free_ports};

/// The largest quota that etcd recommends, so that a full store still accepts the API server's writes.
const QUOTA_BYTES: u64 = 8 << 30;

/// Restores `snapshot` into a member that runs in this process, and returns it with its client URL.
/// It requires a client certificate, because other users of this machine can reach its ports.
pub(super) async fn start(
    workspace: &Workspace,
    snapshot: &Path,
) -> Result<(Server, String), Failure> {
    let [client_url, peer_url] = free_ports()?.map(|port| format!("https://127.0.0.1:{port}"));
    let mut flags = vec![
        format!("--data-dir={}", workspace.path("store")),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=default={peer_url}"),
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
    ];
    for side in ["", "peer-"] {
        flags.extend([
            format!("--{side}cert-file={}", workspace.certificate),
            format!("--{side}key-file={}", workspace.key),
            format!("--{side}trusted-ca-file={}", workspace.ca),
            format!("--{side}client-cert-auth"),
        ]);
    }
    let config = Config::new(&source::gather(&flags, std::iter::empty())?)?;
    let snapshot = snapshot.to_owned();
    EtcdRestoreOptions { snapshot, check: HashCheck::IfThere, bump: 0, compact: false }
        .run(&config)?;
    let server = Server::start(config).await?;
    server.ready().await?;
    Ok((server, client_url))
}
