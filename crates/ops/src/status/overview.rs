//! Adds Kubernetes' view, and the causes of silent members, to a server's view of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_cluster::health::{ClusterHealth, HealthScope};
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::health::{Aspect, NodeState};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::{ClusterView, NodeView};
use k3sup_rs_runner::reach::InventoryConnector;
use serde::Serialize;
use tokio::time::timeout;

use super::outage;
use crate::kubernetes;
use crate::logs::KnownSecrets;
use crate::membership::cluster_node_name;

/// The time after which the status is shown without Kubernetes' view.
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a cluster's store and of its Kubernetes.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// The cluster's name in the inventory.
    pub cluster_name: String,
    /// The cluster as a server's node sees it.
    pub view: ClusterView,
    /// The API servers; empty without Kubernetes.
    pub api_servers: Vec<ApiServerStatus>,
    /// The Node objects, if they could be read.
    pub kubernetes_nodes: Option<Vec<NodeState>>,
    /// What is broken or could not be checked, causes first. Each begins with its host, if it has one.
    pub problems: Vec<String>,
    /// The built-in servers, by the SHA-256 of their installed program. Only [`overview`](super::overview())
    /// reads them.
    pub builds: BTreeMap<String, Vec<String>>,
}

/// The state of one server's own API server.
#[derive(Clone, Debug, Serialize)]
pub struct ApiServerStatus {
    /// The host's name in the inventory.
    pub host: String,
    /// Whether it is ready; `None` if it could not be asked.
    pub ready: Option<bool>,
}

impl Overview {
    /// Returns whether the cluster has API servers, and none of them is known to be ready.
    pub fn lacks_api(&self) -> bool {
        let has = |ready| self.api_servers.iter().any(|server| server.ready == Some(ready));
        has(false) && !has(true)
    }

    /// Returns the Node object of `node`.
    pub fn kubernetes_node(&self, node: &NodeView) -> Option<&NodeState> {
        self.kubernetes_nodes.iter().flatten().find(|state| state.name == node.name)
    }

    /// Returns the status of `node` as `kubectl get nodes` prints it, or `Unknown` without an API.
    pub fn node_status(&self, node: &NodeView) -> String {
        let state = self.kubernetes_node(node);
        let is_ready = node.ready
            && !self.is_unregistered(node)
            && state.is_none_or(|it| it.problem.is_none());
        let status = match (is_ready, &self.view.kubernetes, &self.kubernetes_nodes) {
            (false, ..) => "NotReady",
            (true, Some(_), None) => "Unknown",
            _ => "Ready",
        };
        let cordon =
            if state.is_some_and(|it| it.is_cordoned) { ",SchedulingDisabled" } else { "" };
        format!("{status}{cordon}")
    }

    /// Returns the view with the readiness and the versions that Kubernetes reports for the nodes.
    pub fn kubernetes_view(&self) -> ClusterView {
        let mut view = self.view.clone();
        for node in &mut view.nodes {
            node.ready = !self.node_status(node).starts_with("NotReady");
            if let Some(state) = self.kubernetes_node(node) {
                node.version.clone_from(&state.version);
            } else if self.view.kubernetes.is_some() {
                // The node's own version is that of k3sup-rs.
                "<none>".clone_into(&mut node.version);
            }
        }
        view
    }

    /// Returns whether an agent lacks its Node. A server may run no kubelet, and no lab host does.
    fn is_unregistered(&self, node: &NodeView) -> bool {
        let runs_kubelets = self.view.nodes.iter().any(|it| self.kubernetes_node(it).is_some());
        runs_kubelets && node.roles.is_empty() && self.kubernetes_node(node).is_none()
    }

    /// Completes `view`. `unreachable` are the hosts that are not tried again, and their errors.
    pub(super) async fn observe(
        inventory: &Inventory,
        connector: &InventoryConnector,
        view: ClusterView,
        unreachable: &[(String, String)],
    ) -> Self {
        let has_failed = |host: &Host| unreachable.iter().any(|(name, _)| *name == host.name);
        let is_silent =
            |host: &Host| member_health(inventory, &view, host).any(|is_healthy| !is_healthy);
        // Waiting for a server that is known to be down would make every status slow.
        let skipped: Vec<&Host> =
            inventory.servers().filter(|it| has_failed(it) || is_silent(it)).collect();
        let silent = skipped.iter().filter(|host| !has_failed(host));
        let causes =
            join_all(silent.map(|host| outage::explain_member(inventory, connector, host)));
        let has_kubernetes = view.kubernetes.is_some() || kubernetes::is_enabled(inventory);
        let health = async {
            if has_kubernetes {
                Some(read_health(inventory, connector, &skipped).await)
            } else {
                None
            }
        };
        let (mut problems, health) = tokio::join!(causes, health);
        problems.extend(unreachable.iter().map(|(host, error)| format!("{host}: {error}")));
        problems.extend(absent_agents(inventory, &view).into_iter().map(|name| {
            let remedy = Remedy::up().or_if("you have removed it, delete it from the inventory");
            format!("{name}: the cluster has no such node; {remedy}")
        }));
        let cluster_name = inventory.cluster_name.clone();
        let mut overview = Self { cluster_name, view, problems, ..Self::default() };
        if let Some(health) = health {
            overview.add_health(inventory, &health);
        }
        // Problems quote logs.
        let own = overview.view.kubernetes.iter_mut().filter_map(|it| it.problem.as_mut());
        KnownSecrets::on_control_node(inventory).mask(overview.problems.iter_mut().chain(own));
        overview
    }

    fn add_health(&mut self, inventory: &Inventory, health: &ClusterHealth) {
        self.kubernetes_nodes.clone_from(&health.nodes);
        for Host { name, .. } in inventory.servers() {
            let ready = health.get(name, Aspect::ApiServer).map(|it| it.severity == Severity::Good);
            // A server that responds, but has no such assessment, runs only etcd.
            if ready.is_some() || health.get(name, Aspect::Service).is_none() {
                self.api_servers.push(ApiServerStatus { host: name.clone(), ready });
            }
        }
        let mut hosts = Vec::new();
        for fault in health.faults().filter(|fault| fault.host().is_some()) {
            if !hosts.contains(&fault.host()) {
                hosts.push(fault.host());
                self.problems.push(fault.line());
            }
        }
        let unregistered = self.view.nodes.iter().filter(|node| self.is_unregistered(node));
        let unregistered = unregistered
            .map(|it| format!("{0}: Kubernetes has no Node {0}; run `k3sup-rs up`", it.name));
        let unchecked = health.assessments.iter().filter(|it| it.severity == Severity::Unknown);
        let more: Vec<String> = unregistered.chain(unchecked.map(Problem::line)).collect();
        self.problems.extend(more);
    }
}

/// Returns the inventory's agents that have not joined, or whose K3s Node was deleted.
fn absent_agents<'a>(inventory: &'a Inventory, view: &ClusterView) -> Vec<&'a str> {
    let node_name =
        |host: &Host| cluster_node_name(inventory, view, &host.name).unwrap_or_default();
    let names: Vec<String> = inventory.hosts.iter().map(node_name).collect();
    // A node without a host may be such an agent under another name, which only the agent can tell.
    if view.nodes.is_empty() || view.nodes.iter().any(|node| !names.contains(&node.name)) {
        return Vec::new();
    }
    let is_absent = |(host, name): &(&Host, &String)| {
        host.role() == Some(Role::Agent) && view.nodes.iter().all(|node| node.name != **name)
    };
    inventory.hosts.iter().zip(&names).filter(is_absent).map(|(host, _)| &*host.name).collect()
}

/// Returns whether each member of the store that belongs to `host` is healthy.
pub(super) fn member_health<'a>(
    inventory: &Inventory,
    view: &'a ClusterView,
    host: &Host,
) -> impl Iterator<Item = bool> + use<'a> {
    let name = cluster_node_name(inventory, view, &host.name).unwrap_or_default();
    view.members.iter().filter(move |it| node_of(&it.name) == name).map(|member| member.healthy)
}

async fn read_health(
    inventory: &Inventory,
    connector: &InventoryConnector,
    skipped: &[&Host],
) -> ClusterHealth {
    let inventory = skipped.iter().fold(inventory.clone(), |rest, host| rest.without(&host.name));
    let health = kubernetes::health::observe(&inventory, connector, HealthScope::Nodes);
    let reason = match timeout(KUBERNETES_TIMEOUT, health).await {
        Ok(Ok(health)) => return health,
        Ok(Err(failure)) => failure.message,
        Err(_) => format!("no response within {} s", KUBERNETES_TIMEOUT.as_secs()),
    };
    let message = format!("Kubernetes was not checked: {reason}");
    let mut health = ClusterHealth::default();
    health.assessments.push(Problem::of(Aspect::Node, Severity::Unknown, message));
    health
}
