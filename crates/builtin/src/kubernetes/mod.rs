//! Prepares a run on a cluster whose built-in nodes run Kubernetes.
//!
//! A host keeps each release in a directory of its own. The link `current` names the one to run.

mod addons;
mod network;
mod release;
mod versions;

use std::collections::BTreeMap;

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{HostPreparation, KubernetesNode, NodeInputs, Preparation, RunState};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_node::node::config::ClusterNetwork;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_protocol::{KubernetesApi, Read};
use k3sup_rs_template::Var;
use serde_json::json;

use self::release::{ReleaseResolver, ReleaseSettings};

const VERSION: &str = "kubernetes_version";

/// The newest series whose source has been compared with what this crate assumes.
const NEWEST_CHECKED: (u64, u64) = (1, 37);

/// The time that a node may take to start, which includes importing images on a slow host.
const START_TIMEOUT_SECONDS: u32 = 300;

/// The labels of a server's Node, from which `kubectl get nodes` shows its roles.
const SERVER_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane=true", "node-role.kubernetes.io/etcd=true"];

/// A server or agent that takes part in the run.
struct NodePlan {
    name: String,
    role: Role,
    is_read_only: bool,
    is_lab: bool,
    layout: Layout,
    architecture: String,
    runs_pods: bool,
    release: ReleaseSettings,
    /// The networks, on a server.
    network: Option<ClusterNetwork>,
    addons: k3sup_rs_addons::Settings,
}

impl NodePlan {
    /// Returns the programs that the node runs.
    fn programs(&self) -> Vec<&'static str> {
        let control_plane = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
        let control_plane = control_plane.into_iter().filter(|_| self.role == Role::Server);
        control_plane
            .chain(["kubelet", "kube-proxy"].into_iter().filter(|_| self.runs_pods))
            .collect()
    }
}

/// Returns the directory with a host's releases.
fn releases_dir(layout: &Layout) -> String {
    let prefix = layout.bin_dir.rsplit_once('/').map_or("", |(prefix, _)| prefix);
    format!("{prefix}/lib/k3sup/kubernetes")
}

/// Returns the read of the link to the release that a host runs.
pub(crate) fn current_release_read(layout: &Layout) -> Read {
    Read::Path { path: current_release_path(layout), follow: false, hash: false }
}

/// Returns the path of the link to the release that a host runs.
pub fn current_release_path(layout: &Layout) -> String {
    format!("{}/current", releases_dir(layout))
}

/// Describes the node's part in Kubernetes. Lab hosts share one machine, so they run no pods.
pub(crate) fn describe(node: NodeInputs<'_>) -> Option<KubernetesNode> {
    let settings = NodeSettings::of(node.vars);
    if node.role == Role::LoadBalancer || settings.kubernetes_version().is_none() {
        return None;
    }
    let kubeconfig = node.layout.admin_kubeconfig(Distribution::Embedded);
    Some(KubernetesNode {
        api: (node.role == Role::Server).then_some(KubernetesApi { kubeconfig, k3s: None }),
        has_kubelet: node.facts.lab_root.is_none() && !settings.disable_agent(),
    })
}

fn bad_input(reason: impl Into<String>) -> Failure {
    Failure::new(ExitCode::BadInput, reason.into())
}

/// Returns the reachable nodes, or none if the inventory has no Kubernetes.
fn node_plans(run: &dyn RunState) -> Result<Vec<NodePlan>, Failure> {
    if !run.hosts().iter().any(|host| host.inventory_vars.get(VERSION).is_some()) {
        return Ok(Vec::new());
    }
    let (engine, mut nodes, mut without) = (run.engine(), Vec::new(), Vec::new());
    for (host, vars) in run.hosts_with_vars() {
        let (Some(role @ (Role::Server | Role::Agent)), Some(facts), Some(layout)) =
            (host.role, host.facts, host.layout)
        else {
            continue;
        };
        let invalid = |reason: String| bad_input(format!("{}: {reason}", host.name));
        let Some(release) = ReleaseSettings::from_vars(engine, &vars).map_err(invalid)? else {
            without.push(host.name);
            continue;
        };
        let settings = NodeSettings::of(&vars);
        let network = (role == Role::Server).then(|| network::configured(settings));
        nodes.push(NodePlan {
            name: host.name.to_owned(),
            role,
            is_read_only: host.is_read_only,
            is_lab: facts.lab_root.is_some(),
            layout: layout.clone(),
            architecture: facts.architecture.clone(),
            runs_pods: facts.lab_root.is_none() && !settings.disable_agent(),
            release,
            network: network.transpose().map_err(invalid)?,
            addons: addons::configured(settings),
        });
    }
    if !nodes.is_empty() && !without.is_empty() {
        return Err(bad_input(format!("`{VERSION}` is not set for {}", without.join(", ")))
            .hint("set it for all servers and agents, in `all`"));
    }
    Ok(nodes)
}

/// Validates the settings. If the run `installs`, also selects and fetches each node's release.
pub(crate) async fn prepare(
    run: &mut dyn RunState,
    installs: bool,
) -> Result<Preparation, Failure> {
    let nodes = node_plans(run)?;
    let mut preparation =
        Preparation { differences: network::differences(&nodes), ..Preparation::default() };
    // `replace` must know that the new node can join before the old one leaves.
    let installs =
        (installs || run.extra_var("k3sup_joining_hosts").is_some()) && !nodes.is_empty();
    let versions = if installs { versions::choose(run, &nodes).await? } else { BTreeMap::new() };
    let mut releases = ReleaseResolver::new(run.is_check_mode());
    let network = nodes.iter().find_map(|node| node.network.as_ref());
    let nodes_without_pods = nodes.iter().filter(|node| !node.runs_pods).count();
    let mut planned = Vec::new();
    for node in &nodes {
        let values = json!({
            "releases_dir": releases_dir(&node.layout),
            "start_timeout": START_TIMEOUT_SECONDS,
            "runs_pods": node.runs_pods,
            "nodes_without_pods": nodes_without_pods,
            "cluster_cidr": network.map(|network| &network.cluster_cidr),
            "dns_address": network.map(|network| network.dns_address),
            "addons": addons::of(node, &nodes),
            "domain": network.map(|network| &network.domain),
        });
        let mut vars = BTreeMap::from([("kubernetes_node".to_owned(), Var::Plain(values))]);
        if let Some(choice) = versions.get(&node.name) {
            let source = releases.resolve(node, choice).await?;
            planned.extend(source.get("version").and_then(|it| Version::parse(it.as_str()?)));
            vars.insert("kubernetes_source".to_owned(), Var::Plain(source));
        }
        if node.role == Role::Server {
            vars.insert("k3sup_role_labels".to_owned(), Var::Plain(json!(SERVER_LABELS)));
        }
        let name = node.name.clone();
        preparation.hosts.push(HostPreparation {
            name,
            supervisor: None,
            disables_kubelet: false,
            vars,
        });
    }
    if let Some(warning) = Version::unchecked_warning(&planned, "Kubernetes", NEWEST_CHECKED) {
        run.warn(warning);
    }
    if let Some(error) = &releases.kubectl_error {
        run.warn(format!("the servers' kubectl is not installed or updated: {}", error.message));
    }
    if releases.would_download() {
        run.warn("without --check, a run would download Kubernetes first".to_owned());
    }
    if nodes.iter().any(|node| node.runs_pods) {
        preparation.manifests.push("coredns.yaml.j2");
    }
    Ok(preparation)
}

/// Refuses changes that `up` cannot make to a cluster that exists.
pub(crate) fn check_changes(run: &dyn RunState) -> Result<(), Failure> {
    let nodes = node_plans(run)?;
    versions::check_unchanged(run, !nodes.is_empty())?;
    network::check_unchanged(run, &nodes)
}
