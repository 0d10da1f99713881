//! The health of a cluster of either distribution, from the store up to the pods.
//!
//! The runner collects [`HealthFacts`], and [`assess`] judges them. A fault is reported where its
//! cause is: what merely follows from another fault is left out.

mod advice;
mod control_plane;
mod dns;
mod facts;
mod network;
pub(crate) mod nodes;
mod objects;
mod probes;
#[cfg(test)]
mod tests;
mod workloads;

pub use facts::{HealthFacts, HealthSettings, HostHealthFacts};
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::health::{Aspect, NodeState, WorkloadState};
use k3sup_rs_protocol::view::ClusterView;
pub use nodes::lacks_kubelet;
pub(crate) use workloads::OUTAGES;

/// The extent of an observation. Each includes those before it, and takes one more round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthScope {
    /// The store, and each server's own API server. Only servers are contacted.
    ControlPlane,
    /// The Node objects and the controllers. Only servers are contacted.
    Nodes,
    /// Kubelets, pods, Services and DNS, from every node.
    #[default]
    Full,
}

fn good(aspect: Aspect) -> Problem<Aspect> {
    Problem::of(aspect, Severity::Good, "")
}

fn unknown(aspect: Aspect, reason: impl Into<String>) -> Problem<Aspect> {
    Problem::of(aspect, Severity::Unknown, reason)
}

fn warning(aspect: Aspect, message: impl Into<String>) -> Problem<Aspect> {
    Problem::of(aspect, Severity::Warning, message)
}

fn bad(aspect: Aspect, message: impl Into<String>) -> Problem<Aspect> {
    Problem::of(aspect, Severity::Bad, message)
}

/// Returns whether `fault` says that a Node is not Ready, or soon will not be.
pub(crate) fn is_loss_of_node(fault: &Problem<Aspect>) -> bool {
    fault.check == Aspect::Node && fault.value == nodes::NOT_READY
}

/// Returns whether `fault` follows from a deleted Node, which only the end of a command repairs.
pub(crate) fn follows_a_deleted_node(fault: &Problem<Aspect>) -> bool {
    fault.value == network::STALE_ADDRESSES
}

/// The health of a cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    /// The cluster as the best informed server sees it.
    pub store: Option<ClusterView>,
    /// The Node objects, if they were read.
    pub nodes: Option<Vec<NodeState>>,
    /// The applications, if they were read.
    pub workloads: Option<Vec<WorkloadState>>,
    /// The assessments, causes first. An aspect that does not apply has none.
    pub assessments: Vec<Problem<Aspect>>,
}

impl ClusterHealth {
    /// Returns what is broken, causes first.
    pub fn faults(&self) -> impl Iterator<Item = &Problem<Aspect>> {
        self.assessments.iter().filter(|it| it.severity == Severity::Bad)
    }

    /// Returns what is broken on `host`, causes first.
    pub fn faults_on<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Problem<Aspect>> {
        self.faults().filter(move |it| it.host() == Some(host))
    }

    /// Returns the most severe assessment of `aspect` on `host`.
    pub fn get(&self, host: &str, aspect: Aspect) -> Option<&Problem<Aspect>> {
        let on_host = self.assessments.iter().filter(|it| it.host() == Some(host));
        on_host.filter(|it| it.check == aspect).max_by_key(|it| it.severity)
    }

    /// Returns the Node called `name`.
    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.nodes.iter().flatten().find(|node| node.name == name)
    }

    /// Returns the hosts whose own API server is ready.
    pub fn ready_api_servers(&self) -> Vec<&str> {
        let is_ready =
            |it: &&Problem<Aspect>| it.check == Aspect::ApiServer && it.severity == Severity::Good;
        self.assessments.iter().filter(is_ready).filter_map(|it| it.host()).collect()
    }
}

/// Judges the observations of a cluster.
pub fn assess(facts: &HealthFacts) -> ClusterHealth {
    let mut health = ClusterHealth {
        store: facts.store().cloned(),
        nodes: facts.objects.as_ref().map(|objects| objects.nodes.clone()),
        workloads: facts.objects.as_ref().and_then(|objects| objects.workloads.clone()),
        assessments: control_plane::assess(facts),
    };
    if let Some(objects) = &facts.objects {
        health.assessments.extend(nodes::assess(facts, objects));
        health.assessments.extend(network::assess(facts, objects));
        let dns = dns::assess(facts, objects, &health);
        health.assessments.extend(dns);
        health.assessments.extend(objects::assess(facts, objects));
        health.assessments.extend(workloads::assess(objects));
        if health.faults().all(|it| {
            !matches!(it.check, Aspect::ServiceRules | Aspect::PodNetwork | Aspect::Endpoints)
        }) {
            health.assessments.extend(workloads::closed_services(facts));
        }
    }
    health.assessments.sort_by_key(|it| it.check);
    health
}
