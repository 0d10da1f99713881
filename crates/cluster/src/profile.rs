//! The properties of each distribution that paths and health checks depend on.

use k3sup_rs_core::limits::{KUBELET_PORT, VXLAN_PORT};

use crate::k3s::diagnose::{Diagnosis, diagnose};
use crate::k3s::installed::K3sInstallation;
use crate::layout::Distribution;
use crate::protocol::Facts;

/// A distribution's names, paths and requirements.
pub(crate) struct Profile {
    /// The name of a server's service. An agent's has the suffix `-agent`.
    pub(crate) service: &'static str,
    /// The file name of the node's binary.
    pub(crate) binary: &'static str,
    /// The default configuration directory.
    pub(crate) config_dir: &'static str,
    /// The default data directory.
    pub(crate) data_dir: &'static str,
    /// Returns the installations that were found on a host, whichever tool made them.
    pub(crate) installations: fn(&Facts) -> &[K3sInstallation],
    /// Whether hosts other than servers must reach the store's client port.
    pub(crate) all_hosts_need_client_port: bool,
    /// The UDP port of the overlay network between nodes.
    pub(crate) overlay_port: Option<u16>,
    /// The TCP port on which servers reach each node's kubelet.
    pub(crate) kubelet_port: Option<u16>,
    /// Whether a node fails to start without a default route.
    pub(crate) needs_default_route: bool,
    /// Whether a node needs control groups.
    pub(crate) needs_cgroups: bool,
    /// The advice for a CA that is about to expire.
    pub(crate) renew_ca_hint: &'static str,
    /// Returns the known cause of a failure in the node's log.
    pub(crate) diagnose: fn(&str) -> Option<Diagnosis>,
}

static BUILT_IN: Profile = Profile {
    service: "k3sup",
    binary: "k3sup-rs",
    config_dir: "/etc/k3sup",
    data_dir: "/var/lib/k3sup",
    installations: |_| &[],
    all_hosts_need_client_port: true,
    overlay_port: None,
    kubelet_port: None,
    needs_default_route: false,
    needs_cgroups: false,
    renew_ca_hint: "a CA cannot be renewed in place: save a snapshot and recreate the cluster \
        before it expires",
    diagnose: |_| None,
};

static K3S: Profile = Profile {
    service: "k3s",
    binary: "k3s",
    config_dir: "/etc/rancher/k3s",
    data_dir: "/var/lib/rancher/k3s",
    installations: |facts| &facts.k3s,
    all_hosts_need_client_port: false,
    overlay_port: Some(VXLAN_PORT),
    kubelet_port: Some(KUBELET_PORT),
    needs_default_route: true,
    needs_cgroups: true,
    renew_ca_hint: "run `k3s certificate rotate-ca` on a server; see K3s's documentation",
    diagnose,
};

impl Distribution {
    /// Returns the properties of this distribution.
    pub(crate) fn profile(self) -> &'static Profile {
        match self {
            Self::Embedded => &BUILT_IN,
            Self::K3s => &K3S,
        }
    }
}
