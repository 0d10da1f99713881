//! The observations that all checks take as input. A value that was not measured is `None` or
//! empty.

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::view::{CertificateView, ClusterView, DiskView, MemberView};
use k3sup_rs_protocol::{DiskSpeed, Facts, ProbeOutcome, ServiceFacts, Vitals};

use super::counters::Counters;
use crate::k3s::log::is_store_full;
use crate::rolling::skew::Version;
use crate::safety::SafetyRule;
use crate::safety::node_of;

/// All observations of a cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    /// The distribution that is provisioned.
    pub distribution: Distribution,
    /// The hosts, in the inventory's order.
    pub hosts: Vec<HostObservation>,
    /// The CA hash contained in the known token.
    pub ca_hash: Option<String>,
    /// The safety findings of the bootstrap decision.
    pub safety: Vec<Problem<SafetyRule>>,
    /// Descriptions of the settings that must be equal on all servers but differ.
    pub differences: Vec<String>,
    /// The current time on the control node, in seconds since the Unix epoch.
    pub now_unix_s: u64,
}

impl ClusterFacts {
    /// Returns the hosts with the server role.
    pub(super) fn servers(&self) -> impl Iterator<Item = &HostObservation> {
        self.hosts.iter().filter(|host| host.is_server())
    }

    /// Returns whether a server is ready, which implies a quorum.
    pub(super) fn has_ready_server(&self) -> bool {
        self.servers().any(HostObservation::is_ready)
    }

    /// Returns the host with this name, or whose node has it.
    pub(super) fn host_of(&self, name: &str) -> Option<&HostObservation> {
        let runs_it = |host: &&HostObservation| {
            host.view.as_ref().is_some_and(|view| !name.is_empty() && view.node_name == name)
        };
        self.hosts.iter().find(|host| host.name == name).or_else(|| self.hosts.iter().find(runs_it))
    }

    /// Returns the host of a member. An adopted node need not be named after its host.
    pub(super) fn host_of_member(&self, member: &MemberView) -> Option<&HostObservation> {
        let has_its_data = |host: &&HostObservation| {
            host.disk.as_ref().is_some_and(|disk| disk.member_id == member.id)
        };
        self.host_of(node_of(&member.name)).or_else(|| self.servers().find(has_its_data))
    }

    /// Returns the unreachable servers that are no members of a cluster that has replaced another.
    pub(super) fn left_out_servers(&self) -> Vec<&str> {
        let is_restored = |host: &&HostObservation| {
            host.is_ready() && host.disk.as_ref().is_some_and(|disk| disk.restore_id.is_some())
        };
        let view = self.servers().find(is_restored).and_then(|host| host.view.as_ref());
        let members = view.and_then(|view| {
            view.members.iter().map(|it| self.host_of_member(it)).collect::<Option<Vec<_>>>()
        });
        let is_left_out = |host: &&HostObservation| {
            host.lost.is_some()
                && members.as_ref().is_some_and(|all| all.iter().all(|it| it.name != host.name))
        };
        self.servers().filter(is_left_out).map(|host| host.name.as_str()).collect()
    }
}

/// The observations of one host.
#[derive(Clone, Debug, Default)]
pub struct HostObservation {
    /// The inventory name.
    pub name: String,
    /// The host's role.
    pub role: Option<Role>,
    /// The reason that the host is unreachable.
    pub lost: Option<String>,
    /// A hint for making the host reachable, if one is known.
    pub lost_hint: Option<String>,
    /// Whether the unreachable host answers, but no session can be opened on it.
    pub refuses_login: bool,
    /// The machine's facts.
    pub facts: Option<Facts>,
    /// The host's address in the cluster.
    pub node_ip: Option<String>,
    /// The name of the node's service.
    pub service_name: String,
    /// The node's data directory.
    pub data_dir: String,
    /// The host's clock offset.
    pub clock: Option<ClockOffset>,
    /// Load and memory.
    pub vitals: Option<Vitals>,
    /// The speed of the data disk, or the reason that it could not be measured.
    pub disk_speed: Option<Result<DiskSpeed, String>>,
    /// The free space at each path that is or will be written.
    pub spaces: Vec<SpaceObservation>,
    /// The ports that the node needs; `None` if they were not checked.
    pub ports: Option<Vec<PortObservation>>,
    /// The results of probing other hosts from this one.
    pub probes: Vec<ProbeObservation>,
    /// The state of the data directory.
    pub disk: Option<DiskView>,
    /// The cluster as the host's node sees it.
    pub view: Option<ClusterView>,
    /// The state of the node's service.
    pub service: Option<ServiceFacts>,
    /// The last log lines of a service that is not running.
    pub last_words: Option<String>,
    /// The node's metrics.
    pub counters: Option<Counters>,
    /// The certificates on the host's disk.
    pub certificates: Vec<CertificateView>,
    /// The newest snapshots of a K3s server. The built-in node reports its own in `view`.
    pub snapshots: Option<ServerSnapshotStatus>,
    /// The version of the host's K3s binary or Kubernetes release, if a check depends on it.
    pub k3s_version: Option<Version>,
}

impl HostObservation {
    pub(super) fn is_server(&self) -> bool {
        self.role == Some(Role::Server)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.ready)
    }

    pub(super) fn has_service(&self) -> bool {
        self.service.as_ref().is_some_and(|service| service.exists)
    }

    /// Returns whether the server is running but not responding, and its log reports a full store.
    pub(super) fn logs_full_store(&self) -> bool {
        self.is_server()
            && self.is_running()
            && self.view.is_none()
            && self.last_words.as_deref().is_some_and(is_store_full)
    }

    /// Returns whether the service is running, starting or restarting.
    pub(super) fn is_running(&self) -> bool {
        self.service.as_ref().is_some_and(|service| service.active || service.starting)
    }

    /// Returns whether this is a simulated lab host rather than a real machine.
    pub fn is_lab(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.lab_root.is_some())
    }
}

/// A host's clock offset from the control node's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    /// The amount by which the clock is ahead, in milliseconds.
    pub ahead_ms: i64,
    /// The measurement uncertainty in milliseconds: half the duration of the request.
    pub error_ms: u64,
}

impl ClockOffset {
    /// Computes the offset from the host's reported time and the control node's times before and
    /// after the request, all in milliseconds since the Unix epoch.
    pub fn new(host_ms: u64, before_ms: u64, after_ms: u64) -> Self {
        let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let error_ms = after_ms.saturating_sub(before_ms).div_ceil(2);
        let middle_ms = before_ms.saturating_add(error_ms);
        Self { ahead_ms: signed(host_ms).saturating_sub(signed(middle_ms)), error_ms }
    }
}

/// The space on a file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceObservation {
    /// The path that is written.
    pub path: String,
    /// Bytes that will be written there.
    pub needed_bytes: u64,
    /// Bytes free.
    pub free_bytes: u64,
    /// Size of the file system in bytes.
    pub total_bytes: u64,
    /// The reason that the path is not writable.
    pub not_writable: Option<String>,
    /// Whether the path holds the node's data, which grows.
    pub grows: bool,
}

/// A port that the node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortObservation {
    /// The port number.
    pub port: u16,
    /// The other process that is using the port.
    pub taken_by: Option<String>,
}

/// The result of probing a port on another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeObservation {
    /// The other host.
    pub to: String,
    /// The address that was tried.
    pub address: String,
    /// The port.
    pub port: u16,
    /// Whether the port is UDP rather than TCP.
    pub udp: bool,
    /// The outcome of the probe.
    pub reached: ProbeOutcome,
}
