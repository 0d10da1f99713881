//! The properties of each distribution that health checks depend on.

use k3sup_rs_core::limits::{KUBELET_PORT, VXLAN_PORT};
use k3sup_rs_protocol::layout::Distribution;

use crate::k3s::causes::{LogCause, classify};

/// A distribution's requirements and known failures.
pub(crate) struct Profile {
    /// Whether hosts other than servers must reach the store's client port.
    pub(crate) all_hosts_need_client_port: bool,
    /// The UDP port of the overlay network between nodes.
    pub(crate) overlay_port: Option<u16>,
    /// The TCP port on which servers reach each node's kubelet.
    pub(crate) kubelet_port: Option<u16>,
    /// Whether a node fails to start without a default route.
    pub(crate) needs_default_route: bool,
    /// Whether a node needs control groups even if it runs no pods.
    pub(crate) needs_cgroups: bool,
    /// The certificates and keys that every server has, without their extensions.
    pub(crate) server_credentials: &'static [&'static str],
    /// The same for every agent that has registered.
    pub(crate) agent_credentials: &'static [&'static str],
    /// Whether a starting server replaces its own certificates and keys if it cannot parse them.
    pub(crate) replaces_damaged_credentials: bool,
    /// Parts of the messages with which a node refuses to start from a damaged store.
    pub(crate) damaged_store_messages: &'static [&'static str],
    /// Returns the known cause of a failure in the node's log.
    pub(crate) classify_log: fn(&str) -> Option<LogCause>,
}

static BUILT_IN: Profile = Profile {
    all_hosts_need_client_port: true,
    overlay_port: None,
    kubelet_port: None,
    needs_default_route: false,
    needs_cgroups: false,
    server_credentials: &[
        "server/tls/server-ca",
        "server/tls/client-ca",
        "server/tls/client-admin",
        "server/tls/client-supervisor",
        "server/tls/etcd/peer-ca",
        "server/tls/etcd/peer-server-client",
        "server/tls/etcd/server-client",
    ],
    agent_credentials: &["agent/client"],
    replaces_damaged_credentials: true,
    damaged_store_messages: &[" is damaged at byte ", "the write-ahead log is missing"],
    // It uses the words of K3s for this cause. For the others, its own errors have the advice.
    classify_log: |log| classify(log).filter(|cause| *cause == LogCause::NodePassword),
};

static K3S: Profile = Profile {
    all_hosts_need_client_port: false,
    overlay_port: Some(VXLAN_PORT),
    kubelet_port: Some(KUBELET_PORT),
    needs_default_route: true,
    needs_cgroups: true,
    // K3s recreates missing files when it starts, the CAs from its datastore.
    server_credentials: &[],
    agent_credentials: &[],
    replaces_damaged_credentials: false,
    // etcd also logs "failed to read WAL" when the disk is only full.
    damaged_store_messages: &[
        "crc mismatch",
        "wal: max entry size limit exceeded",
        "invalid database",
        "failed to recover v3 backend from snapshot",
        "Was the raft log corrupted",
    ],
    classify_log: classify,
};

impl Profile {
    pub(crate) fn of(distribution: Distribution) -> &'static Self {
        match distribution {
            Distribution::Embedded => &BUILT_IN,
            Distribution::K3s => &K3S,
        }
    }
}
