//! The observations that extend [`super::HostObservation`]: the files and services of a host.

use std::collections::BTreeMap;

use k3sup_rs_protocol::ServiceFacts;

use super::link::LinkInspection;
use super::requirements::{KubeletInspection, Prerequisite};
use crate::fence::Fence;

/// The inspections of the reachable hosts, by inventory name.
pub type Inspections = BTreeMap<String, HostInspection>;

/// What is installed on one host. A value that was not read is `None` or empty.
#[derive(Clone, Debug, Default)]
pub struct HostInspection {
    /// Whether the node runs pods.
    pub has_kubelet: bool,
    /// Whether a host of K3s cannot load the kernel module `br_netfilter`.
    pub lacks_bridge_filter: bool,
    /// Whether the node should be a member of the store.
    pub has_store: bool,
    /// Whether another tool installed the node, so that `up` does not write its files.
    pub is_adopted: bool,
    /// The name that the node should have in the cluster.
    pub node_name: String,
    /// The files that keep the node from starting.
    pub file_faults: Vec<FileFault>,
    /// The drop-ins of the unit and of the configuration that `up` neither writes nor removes.
    pub foreign_drop_ins: Vec<String>,
    /// The drop-in of the unit because of which the node's pods end whenever its service stops.
    pub pod_killing_drop_in: Option<String>,
    /// A description of each setting of the inventory that such a drop-in replaces.
    pub overrides: Vec<String>,
    /// Each certificate and key, relative to the data directory, and whether it is well-formed.
    pub credentials: Option<Vec<(String, bool)>>,
    /// The reason that the member's data cannot be read.
    pub data_error: Option<String>,
    /// The fence of an unfinished restore.
    pub fence: Option<Fence>,
    /// The number of handlers, such as a restart, that an interrupted run has left pending.
    pub pending_handlers: usize,
    /// The process ID of the node or load balancer, if a signal or its cgroup has suspended it.
    pub frozen_pid: Option<u32>,
    /// The total and free inodes of the data directory's file system.
    pub inodes: Option<(u64, u64)>,
    /// A declared mount point that would hold the node's data, but is not mounted.
    pub missing_mount: Option<String>,
    /// The declaration of that mount point.
    pub missing_data_mount: Option<k3sup_rs_core::fs::local_mounts::DeclaredMount>,
    /// A declared mount point that would hold a server's snapshots, but is not mounted.
    pub missing_snapshot_mount: Option<String>,
    /// The mount points for which the node's service has been waiting since the boot.
    pub awaited_mounts: Vec<String>,
    /// The mount points that the node has started with, and that are no longer mounted.
    pub lost_mounts: Vec<String>,
    /// The namespace and the name of each pod that has started before one of those disks was mounted, and its mount point.
    pub pods_below_mounts: Vec<[String; 3]>,
    /// What the inventory needs from the operating system, and `up` cannot provide there.
    pub unmet_prerequisites: Vec<Prerequisite>,
    /// The mount points that the next boot would require, and whose devices are absent.
    pub absent_boot_disks: Vec<String>,
    /// The mount points that hold files of the node or its pods, and that the next boot would not mount.
    pub mounted_by_hand: Vec<String>,
    /// The mount point of the data directory's file system.
    pub data_mount: Option<String>,
    /// The link of the node's address.
    pub link: Option<LinkInspection>,
    /// The programs and libraries that the node still runs, although an update has replaced them.
    pub replaced_files: Vec<String>,
    /// How often the service manager has restarted the node, and the seconds since the last time.
    pub restarts: Option<(u32, u64)>,
    /// The interface that the node's settings name for the pod network, if the host lacks it, and those
    /// that the host has.
    pub missing_interface: Option<(String, Vec<String>)>,
    /// A server's snapshot directory, and the bytes that are free there.
    pub snapshot_space: Option<(String, u64)>,
    /// The content of `/proc/net/route`.
    pub route_table: String,
    /// The networks of pods and Services: the name of the setting, and a CIDR.
    pub cluster_networks: Vec<(&'static str, String)>,
    /// What the host offers to the kubelet, on a built-in node that runs pods.
    pub kubelet: Option<KubeletInspection>,
    /// The host's firewall, if one is active.
    pub firewall: Option<FirewallInspection>,
    /// The load balancer, if the host is one.
    pub balancer: Option<BalancerInspection>,
    /// The errors of the reads that failed.
    pub unread: Vec<String>,
}

impl HostInspection {
    /// Returns whether the node's files may be on a disk that is not mounted.
    pub(super) fn lacks_mount(&self) -> bool {
        !self.awaited_mounts.is_empty() || self.missing_mount.is_some()
    }
}

/// A file that keeps a node from starting. The first field is its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileFault {
    /// The file does not exist.
    Missing(String, FileKind),
    /// The file cannot be used, for this reason.
    Damaged(String, FileKind, String),
    /// The unit is a link to `/dev/null`.
    Masked(String),
    /// K3s's password file has changed, and the service does not backdate it.
    NewerPasswords(String),
}

impl FileFault {
    /// Returns whether a file of `kind` is missing or damaged.
    pub fn is_of(&self, kind: FileKind) -> bool {
        matches!(self, Self::Missing(_, own) | Self::Damaged(_, own, _) if *own == kind)
    }
}

/// The purpose of a node's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// The node's program.
    Binary,
    /// The service definition.
    Unit,
    /// The configuration file, or one of its drop-ins.
    Configuration,
    /// The token with which the node starts.
    Token,
    /// The secret that proves that an agent owns its name. Nothing else has a copy.
    NodePassword,
    /// A program of the container runtime, from a package of the same name.
    Runtime,
}

/// An active firewall.
#[derive(Clone, Debug, Default)]
pub struct FirewallInspection {
    /// `ufw` or `firewalld`.
    pub program: String,
    /// The program's listing of what it admits.
    pub rules: String,
    /// Whether `up` adds the cluster's rules.
    pub is_managed: bool,
}

/// The state of a load balancer.
#[derive(Clone, Debug, Default)]
pub struct BalancerInspection {
    /// `haproxy` or `nginx`.
    pub program: String,
    /// The program's service, and keepalived's if there is a virtual IP.
    pub services: Vec<(String, ServiceFacts)>,
    /// The reason that the program would not start with its configuration file.
    pub config_error: Option<String>,
    /// The servers that the configuration file lacks.
    pub missing_servers: Vec<String>,
    /// The balanced port that leads to the servers' supervisors.
    pub port: u16,
    /// The name of the process that listens on that port.
    pub listener: Option<String>,
    /// Whether connections to that port time out.
    pub is_blocked: bool,
    /// The reason that a request through that port failed.
    pub request_error: Option<String>,
    /// The virtual IP.
    pub virtual_ip: Option<String>,
}
