//! The properties of each distribution that store maintenance and log reads depend on.

use k3sup_rs_cluster::k3s::log::SEARCHED_LINES;
use k3sup_rs_core::limits::K3S_METRICS_PORT;
use k3sup_rs_store::rpc::client::TlsFiles;

/// The locations of a node's credentials, metrics and failure messages.
pub(crate) struct NodeProfile {
    /// Returns the client credentials for the store, given the data directory.
    pub(crate) store_tls_files: fn(&str) -> TlsFiles,
    /// Returns the socket that serves the etcd API in place of a member, given the data directory.
    pub(crate) store_socket: fn(&str) -> Option<String>,
    /// The port on which the store serves its metrics without TLS.
    pub(crate) store_metrics_port: Option<u16>,
    /// The number of log lines to search for the cause of a failure.
    pub(crate) log_lines: u32,
}

static BUILT_IN: NodeProfile = NodeProfile {
    store_tls_files: k3sup_rs_builtin::host::tls_files,
    store_socket: |_| None,
    store_metrics_port: None,
    // The node logs little, and its log ends with the cause of a failure.
    log_lines: 20,
};

static K3S: NodeProfile = NodeProfile {
    store_tls_files: k3sup_rs_k3s::host::store_tls_files,
    store_socket: k3sup_rs_k3s::host::kine_socket,
    store_metrics_port: Some(K3S_METRICS_PORT),
    log_lines: SEARCHED_LINES,
};

/// Returns the profile for the `is_k3s` field of a request.
pub(crate) fn select(is_k3s: bool) -> &'static NodeProfile {
    if is_k3s { &K3S } else { &BUILT_IN }
}
