//! The file in which a host keeps its open transaction. `docs/storage.md` has the format.

use std::collections::BTreeMap;

use k3sup_rs_cluster::health::{ClusterHealth, lacks_kubelet};
use k3sup_rs_core::problem::{Problem, Severity, Subject};
use k3sup_rs_protocol::health::{Aspect, PolicyEnforcement, WorkloadState};
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{ApiBody, NodeMetadata, Read};
use serde::{Deserialize, Serialize};

use super::ports::Ports;

const FORMAT: u32 = 1;
const BYTES_MAX: u64 = 8 * 1024 * 1024;

/// What worked before a node was changed, and what undoes the change apart from its files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    format: u32,
    /// The name in the inventory.
    pub(super) host: String,
    pub(super) node: String,
    healthy: Vec<(Option<String>, Aspect)>,
    faulty: Vec<(Option<String>, Aspect)>,
    /// The aspects that report only faults, if an older fault may have kept them from being checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unknown: Vec<(Option<String>, Aspect)>,
    /// The warnings of the node's components.
    pub(super) warnings: Vec<String>,
    /// The workloads that had a ready pod on the node.
    pub(super) workloads: Vec<WorkloadState>,
    /// Whether the node was not Ready, or its kubelet did not answer. Like the pods' addresses, it is not stored.
    #[serde(skip)]
    lacks_kubelet: bool,
    /// Whether the labels and taints are being judged. They restart no pod in place, unlike a Node that has just
    /// registered again and got a new network.
    #[serde(skip)]
    pub(super) is_relabelled: bool,
    /// Whether a test pod has started on the node.
    pub(super) starts_pods: bool,
    /// Whether the control plane has acted on a test Deployment and Service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) replaces_pods: bool,
    /// The workloads whose next pod the node's API server has admitted, and whether it always pulls its images.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) admitted: BTreeMap<String, bool>,
    /// The ports of Services that have accepted a connection from the node.
    #[serde(default, skip_serializing_if = "Ports::is_empty")]
    pub(super) ports: Ports,
    /// A service account's token that the node's API server has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<ApiBody>,
    /// Whether the node starts to enforce network policies. Their harm shows on any node, so `workloads` has all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) isolates: bool,
    /// Whether the transaction may have cordoned the node.
    pub(super) cordons: bool,
    /// The previous labels and taints, if the transaction changes them.
    pub(super) metadata: Option<NodeMetadata>,
}

pub(super) fn path(layout: &Layout) -> String {
    format!("{}/k3sup-transaction.json", layout.data_dir)
}

/// Returns the read of a host's record.
pub(super) fn read(layout: &Layout) -> Read {
    Read::File { path: path(layout), bytes_max: BYTES_MAX }
}

pub(super) fn component_warnings(health: &ClusterHealth, host: &str) -> Vec<String> {
    let on_host = health.assessments.iter().filter(|it| it.host() == Some(host));
    on_host
        .filter(|it| (it.check, it.severity) == (Aspect::Components, Severity::Warning))
        .map(|it| it.message.clone())
        .collect()
}

/// Returns the workloads with a ready pod on a node that `is_watched`.
fn ready_workloads(
    health: &ClusterHealth,
    is_watched: impl Fn(&str) -> bool,
) -> Vec<WorkloadState> {
    let mut workloads = health.workloads.clone().unwrap_or_default();
    workloads
        .retain(|it| it.kind() != "Service" && it.ready_on.iter().any(|node| is_watched(node)));
    for workload in &mut workloads {
        // A container's last message may hold anything.
        workload.problem = None;
    }
    workloads
}

impl Record {
    pub(super) fn new(host: &str, node: &str, health: &ClusterHealth) -> Self {
        let aspects = |severity: Severity| {
            let all = health.assessments.iter().filter(|it| it.severity == severity);
            all.map(|it| (it.host().map(str::to_owned), it.check)).collect()
        };
        let is_unsure = |it: &Problem<Aspect>| match it.check {
            Aspect::Extensions => it.severity != Severity::Bad,
            aspect => aspect < Aspect::Extensions && it.severity == Severity::Bad,
        };
        let mut unknown = Vec::new();
        if health.workloads.is_none() || health.assessments.iter().any(is_unsure) {
            unknown =
                [Aspect::Extensions, Aspect::UpstreamDns, Aspect::HostPorts, Aspect::Endpoints]
                    .map(|aspect| (None, aspect))
                    .into();
        }
        Self {
            format: FORMAT,
            host: host.to_owned(),
            node: node.to_owned(),
            healthy: aspects(Severity::Good),
            faulty: aspects(Severity::Bad),
            unknown,
            warnings: component_warnings(health, host),
            workloads: ready_workloads(health, |other| other == node),
            lacks_kubelet: lacks_kubelet(health, host),
            is_relabelled: false,
            starts_pods: false,
            replaces_pods: false,
            admitted: BTreeMap::new(),
            ports: Ports::new(),
            token: None,
            isolates: false,
            cordons: false,
            metadata: None,
        }
    }

    /// Notes that the node will enforce network policies, which is a change if it has ignored some so far.
    pub(super) fn expect_policies(&mut self, health: &ClusterHealth) {
        let is_new =
            health.node(&self.node).is_some_and(|it| it.policies == PolicyEnforcement::Off);
        if is_new && health.assessments.iter().any(|it| it.check == Aspect::NetworkPolicies) {
            (self.isolates, self.workloads) = (true, ready_workloads(health, |_| true));
        }
    }

    /// Returns whether the recorded pods may have ended already. While a node has no working kubelet, for example since
    /// a power cut, its pods keep their last status.
    pub(super) fn may_have_stale_pods(&self) -> bool {
        self.lacks_kubelet && !self.starts_pods
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|record: &Self| record.format == FORMAT)
    }

    /// Leaves out the pods' addresses, which a reboot may change before the next run, the pods
    /// that have ended, and the fields that only Services use.
    pub(super) fn encode(&self) -> String {
        let mut record = serde_json::json!(self);
        let workloads = record.get_mut("workloads").and_then(|it| it.as_array_mut());
        for workload in workloads.into_iter().flatten().filter_map(|it| it.as_object_mut()) {
            workload.retain(|field, _| {
                field != "addresses" && field != "rejected" && !field.ends_with("ports")
            });
        }
        record.to_string()
    }

    /// Returns the recorded health, without its messages.
    pub(super) fn health(&self) -> ClusterHealth {
        let mut health = ClusterHealth::default();
        for (aspects, severity) in [
            (&self.healthy, Severity::Good),
            (&self.faulty, Severity::Bad),
            (&self.unknown, Severity::Unknown),
        ] {
            for (host, aspect) in aspects {
                let mut assessment = Problem::of(*aspect, severity, "");
                assessment.subject = host.clone().map_or(Subject::Cluster, Subject::Host);
                health.assessments.push(assessment);
            }
        }
        health
    }
}
