//! The rules that decide whether a command may start. Each is a pure function of the command's
//! [`Intent`] and an [`Observation`], and is in one of the lists below.
//!
//! `doctor` and `preflight` apply the same rules, and report what a command would refuse.

mod addons;
mod arguments;
mod cluster_dns;
mod components;
mod disks;
mod domain;
mod drains;
mod eviction;
mod host_paths;
mod intent;
mod judge;
mod kubelet;
mod network_policies;
mod node_changes;
mod observation;
mod packaged_edits;
mod server_roles;
mod service_addresses;
mod settings;
mod start_files;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use intent::Intent;
pub use intent::RestartKind;
pub(crate) use judge::{enforce, judge, predict, require, unanswered};
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::{Check, Problem, Severity};
pub(crate) use network_policies::will_enforce;
use observation::Observation;
pub use start_files::require_files;

/// The rules for every command that changes a cluster.
pub(crate) const STATE: &[Rule] = &[Rule::new("the state of the nodes", state::is_known)];

/// The rules for applying the inventory, as `up` does.
pub(crate) const INVENTORY: &[Rule] = &[
    Rule::new("the disk of the snapshots", disks::snapshot_directory),
    Rule::new("the roles of the servers", server_roles::keep_components),
    Rule::new("the files that override settings", settings::take_effect),
    Rule::new("the addresses for Services", service_addresses::are_usable),
    Rule::new("the network policies", network_policies::start_to_apply),
    Rule::waivable("the enforcement of network policies", network_policies::stay_in_force),
    Rule::waivable("the port of the servers", settings::server_port),
    Rule::waivable("the range of the node ports", settings::node_port_range),
    Rule::waivable("the annotations of the nodes", settings::annotations),
    Rule::waivable("the DNS domain of the running pods", domain::stays),
    Rule::waivable("the use of the disabled components", components::are_unused),
    Rule::waivable("the data of the disabled manifests", addons::have_no_data),
    Rule::waivable("the pods of a node that loses its kubelet", kubelet::strands_no_pod),
    Rule::waivable("the arguments of the components", arguments::are_harmless),
];

/// The rules for the hosts on which a node is set up or started.
pub(crate) const HOSTS: &[Rule] = &[
    Rule::new("the DNS server of the pods", cluster_dns::is_in_cluster),
    Rule::new("the eviction thresholds", eviction::thresholds_are_met),
];

/// The rules for stopping a node. `doctor` has a finer diagnosis of the same inspection.
pub(crate) const START_FILES: &[Rule] =
    &[Rule::new("the files from which the nodes start", start_files::are_intact)];

/// The rules for what runs on a node that restarts.
pub(crate) const RESTARTS: &[Rule] = &[
    Rule::waivable("the pods that a restarted kubelet would end", kubelet::keeps_its_pods),
    Rule::new("the edits of K3s's ConfigMaps", packaged_edits::survive),
];

/// The rules for the drains of a command. Each problem that they find has its host as the subject.
pub(crate) const DRAINS: &[Rule] = &[Rule::new("the drains", drains::can_complete)];

/// The rule for a drain that only the control node can apply, because it compares hosts.
pub(crate) const HOST_PATHS: &[Rule] =
    &[Rule::new("the files that pods leave behind", drains::keep_host_paths)];

/// The rules for a node that leaves the cluster without a successor.
pub(crate) const DEPARTURES: &[Rule] =
    &[Rule::new("the labels that pods need", drains::keep_labels)];

/// The rules for erasing a node.
pub(crate) const ERASURE: &[Rule] = &[Rule::new("the disk of the store", disks::store_is_mounted)];

/// The problems that a rule has found. Those with [`Severity::Bad`] stop the command.
type Verdict = Result<Vec<Problem>, ReadError>;

type Judge = fn(&Intent, &Observation<'_, '_>) -> Verdict;

/// An entry of a list of rules.
pub(crate) struct Rule {
    /// What it checks, for the message that this is unknown.
    subject: &'static str,
    judge: Judge,
    /// Whether `--keep-changes` turns it off.
    is_waivable: bool,
}

impl Rule {
    const fn new(subject: &'static str, judge: Judge) -> Self {
        Self { subject, judge, is_waivable: false }
    }

    const fn waivable(subject: &'static str, judge: Judge) -> Self {
        Self { subject, judge, is_waivable: true }
    }
}

/// Returns a problem that stops nothing, because the user may ignore it for good.
fn notice(message: String) -> Problem {
    Problem::of(Check::Command, Severity::Warning, message)
}

/// Like `collect`, but makes all reads known before it fails, so that they share a round trip.
fn all<T>(results: impl Iterator<Item = Result<T, ReadError>>) -> Result<Vec<T>, ReadError> {
    Vec::from_iter(results).into_iter().collect()
}
