//! Compares what the hosts are with what the inventory says they are. Performs no I/O.
//!
//! A host's record is one piece of evidence. Its data and the cluster's live members are others, and
//! they outrank the record, so the comparison also works on hosts that have none.

mod compare;
mod discrepancy;

pub(super) use compare::compare;
pub(crate) use discrepancy::{Discrepancy, DiscrepancyKind};
use k3sup_rs_cluster::addresses::NodeAddresses;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::ClusterView;
use serde::{Deserialize, Serialize};

/// A cluster. Its CA and its store's ID change in rotations and restores, so neither identifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterIdentity {
    /// A random ID, in hex.
    pub(super) id: String,
    pub(super) name: String,
    /// The number of renames, which tells the current name if a host has missed one.
    pub(super) renames: u32,
}

/// The record of what a host is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostIdentity {
    pub(super) cluster: ClusterIdentity,
    pub(super) node: String,
    pub(super) role: Role,
}

/// The evidence from one reachable host.
#[derive(Clone, Debug)]
pub(super) struct HostEvidence<'a> {
    /// The role in the inventory.
    pub(super) role: Role,
    /// The node that the host should have, and the one that it has.
    pub(super) node: NodeAddresses,
    /// The role of the node that is installed, according to its service.
    pub(super) installed_role: Option<Role>,
    pub(super) record: Option<&'a HostIdentity>,
    /// The record of a node of the other distribution.
    pub(super) other_distribution: Option<&'a HostIdentity>,
    /// The hash of the CA that the node has or trusts.
    pub(super) ca_hash: Option<String>,
    /// The cluster as the host's own node sees it.
    pub(super) view: Option<&'a ClusterView>,
}

/// A node of the inventory that is unreachable or outside `--limit`.
#[derive(Clone, Debug)]
pub(super) struct UnobservedHost {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) is_server: bool,
}

/// The input of [`compare()`].
#[derive(Clone, Debug)]
pub(super) struct Evidence<'a> {
    /// The cluster's name in the inventory; `None` if the user has not written the inventory.
    pub(super) cluster_name: Option<&'a str>,
    pub(super) hosts: Vec<HostEvidence<'a>>,
    pub(super) unobserved: Vec<UnobservedHost>,
    /// Whether a member is always named after its node. Older K3s releases used the host name.
    pub(super) members_have_node_names: bool,
}

/// The result of [`compare()`].
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// The cluster that the hosts record, under its recorded name.
    pub(super) cluster: Option<ClusterIdentity>,
    pub(super) discrepancies: Vec<Discrepancy>,
}
