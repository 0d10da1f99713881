//! The observations from which health is judged.

use std::collections::BTreeMap;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{
    ClusterObjects, HealthProbe, HealthProbeResult, PolicyEnforcement,
};
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_protocol::view::ClusterView;

use super::HealthScope;
use crate::split_brain::best_view;

/// All observations of a cluster's health.
#[derive(Clone, Debug, Default)]
pub struct HealthFacts {
    /// The extent of the observation.
    pub scope: HealthScope,
    /// The parts that the cluster is configured to have.
    pub settings: HealthSettings,
    /// The servers and agents, in the inventory's order.
    pub hosts: Vec<HostHealthFacts>,
    /// The Kubernetes objects, if they were read.
    pub objects: Option<ClusterObjects>,
    /// The reason that a ready API server did not return the objects.
    pub objects_error: Option<String>,
    /// Whether a node connects to the Services of applications. A closed port takes seconds.
    pub tests_services: bool,
}

impl HealthFacts {
    pub(super) fn store(&self) -> Option<&ClusterView> {
        best_view(self.hosts.iter().filter(|it| it.is_server).filter_map(|it| it.view.as_ref()))
    }

    /// Returns the hosts whose Node is Ready, and whose service is not known to be down.
    pub(super) fn working_hosts(&self) -> impl Iterator<Item = &HostHealthFacts> {
        self.hosts.iter().filter(|host| self.is_working(host))
    }

    pub(super) fn is_working(&self, host: &HostHealthFacts) -> bool {
        let node = self.objects.as_ref().and_then(|objects| objects.node(&host.node_name));
        !host.is_down() && node.is_some_and(|node| node.problem.is_none())
    }

    /// Returns the host of the Node called `node`.
    pub(super) fn host_of(&self, node: &str) -> Option<&HostHealthFacts> {
        self.hosts.iter().find(|host| host.node_name == node)
    }

    /// Returns whether network policies have an effect.
    pub(super) fn enforces_policies(&self) -> bool {
        let mut nodes = self.objects.iter().flat_map(|objects| &objects.nodes);
        let is_built_in = match self.settings.distribution {
            Distribution::K3s => !self.settings.disables_policies,
            Distribution::Embedded => {
                nodes.all(|node| node.policies == PolicyEnforcement::Enforced)
            }
        };
        is_built_in
            || self.settings.has_custom_network
            || self.objects.as_ref().is_some_and(|objects| objects.has_policy_controller)
    }
}

/// The settings that decide what a healthy cluster has.
#[derive(Clone, Debug, Default)]
pub struct HealthSettings {
    /// The distribution.
    pub distribution: Distribution,
    /// The DNS domain of the Services.
    pub domain: String,
    /// Whether `up` applies the manifests of the cluster's DNS.
    pub applies_dns: bool,
    /// Whether the user provides the pod network.
    pub has_custom_network: bool,
    /// The UDP port through which the distribution tunnels the traffic of pods.
    pub overlay_port: Option<u16>,
    /// Whether the distribution is told not to enforce network policies.
    pub disables_policies: bool,
    /// Whether a controller runs without leader election, and so leaves its Lease alone.
    pub skips_leader_election: bool,
}

/// The observations of one server or agent.
#[derive(Clone, Debug, Default)]
pub struct HostHealthFacts {
    /// The name in the inventory.
    pub name: String,
    /// The name of its Node.
    pub node_name: String,
    /// Whether it is a server.
    pub is_server: bool,
    /// Whether it is a lab host, which has no network of its own.
    pub is_lab: bool,
    /// Whether it is known to run a kubelet.
    pub has_kubelet: bool,
    /// Whether kube-proxy is disabled on it.
    pub lacks_kube_proxy: bool,
    /// The outcome of contacting it; `None` if that was not tried.
    pub contact: Option<Result<(), String>>,
    /// The cluster as its node sees it, if that responds.
    pub view: Option<ClusterView>,
    /// The readiness of its own API server, if it should have one.
    pub api_server: Option<Result<(), ApiError>>,
    /// The results of [`HealthFacts::probes`].
    pub probes: BTreeMap<HealthProbe, HealthProbeResult>,
}

impl HostHealthFacts {
    /// Returns whether the host's own API server is ready.
    pub fn serves_api(&self) -> bool {
        match &self.api_server {
            // The API server responds, but does not offer its readiness to this client.
            Some(Err(error)) => error.is("NotFound") || error.is("Forbidden"),
            other => other.is_some(),
        }
    }

    /// Returns whether the host, its service or one of its components is known to be down.
    pub(super) fn is_down(&self) -> bool {
        match (&self.contact, &self.view) {
            (None, _) => false,
            (Some(Ok(())), Some(view)) => {
                view.kubernetes.as_ref().is_some_and(|it| it.problem.is_some())
            }
            _ => true,
        }
    }
}
