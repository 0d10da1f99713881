//! Read-only discovery of the nodes of a running cluster.
//!
//! `lab_root` is set only for a lab host (a host simulated in a directory on the control node),
//! which needs no privilege escalation.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_k3s::adopted::AdoptedNode;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role, external_installation};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Facts, Read};
use k3sup_rs_runner::reach::{InventoryConnector, LoginOptions};
use serde_json::{Map, Value as Json, json};

use super::parse_inventory;
use crate::client::{ClientError, ClientResult, ErrorCause, HostClient};
use crate::failures;

/// The number of attempts to query a server for its cluster before the next server is tried.
const QUERY_ATTEMPTS_MAX: usize = 3;

/// The connection settings of a host, as inventory variables.
type ConnectionVars = Map<String, Json>;

/// A running cluster, as its hosts describe it.
pub struct RunningCluster {
    /// The nodes, sorted by name.
    pub nodes: Vec<AdoptedNode>,
    pub(super) token: Secret,
    /// The nodes whose hosts could not be inspected, each with the reason.
    pub unseen: Vec<(String, String)>,
    /// Whether the cluster uses an external datastore.
    pub external: bool,
}

/// A host that was inspected.
struct InspectedHost {
    connection: ConnectionVars,
    facts: Facts,
    installed: K3sInstallation,
    client: HostClient<'static>,
}

/// Inspects the given hosts, queries a server for the remaining nodes, and inspects those too.
pub(super) async fn discover(
    initial_connections: Vec<ConnectionVars>,
    login: &LoginOptions,
    bin_dir: Option<&Path>,
) -> Result<RunningCluster, Failure> {
    let Some(base_connection) = initial_connections.first().cloned() else {
        return Err(Failure::new(ExitCode::BadInput, "no host was given"));
    };
    let inspector = HostInspector { login, bin_dir };
    let mut inspected = Vec::new();
    for result in
        join_all(initial_connections.into_iter().map(|connection| inspector.inspect(connection)))
            .await
    {
        inspected.push(result?);
    }
    if !inspected.iter().any(|host| host.installed.is_server) {
        let server = inspector.find_server(&mut inspected, &base_connection).await?;
        inspected.push(server);
    }
    let (view, token, external) = query_cluster(&mut inspected).await?;

    let mut nodes = nodes_of(&view);
    let mut unseen = Vec::new();
    let others = nodes.iter().filter(|node| !inspected.iter().any(|host| host.is_node(&node.name)));
    let connections: Vec<(String, ConnectionVars)> = others
        .map(|node| (node.name.clone(), with_address(&base_connection, &node.internal_ip)))
        .collect();
    let inspections = connections
        .iter()
        .map(async |(name, connection)| (name, inspector.inspect(connection.clone()).await));
    for (name, result) in join_all(inspections).await {
        match result {
            Ok(host) if host.is_node(name) => inspected.push(host),
            Ok(host) => {
                let reason =
                    format!("the node's address belongs to node {}", host.installed.node_name);
                unseen.push((name.clone(), reason));
            }
            Err(failure) => unseen.push((name.clone(), first_line(&failure))),
        }
    }
    for node in &mut nodes {
        match inspected.iter().find(|host| host.is_node(&node.name)) {
            Some(host) => {
                node.connection = host.connection.clone();
                node.installed = Some(host.installed.clone());
                node.default_address.clone_from(&host.facts.default_address);
                // K3s labels the node of a server only a while after it has joined.
                node.is_server = host.installed.is_server;
            }
            None => node.connection = with_address(&base_connection, &node.internal_ip),
        }
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(RunningCluster { nodes, token, unseen, external })
}

fn first_line(failure: &Failure) -> String {
    failure.message.lines().next().unwrap_or_default().to_owned()
}

/// Returns `base_connection` with the host replaced by `address`.
fn with_address(base_connection: &ConnectionVars, address: &str) -> ConnectionVars {
    let mut connection = base_connection.clone();
    connection.insert("ansible_host".to_owned(), address.into());
    connection
}

impl InspectedHost {
    fn is_node(&self, node: &str) -> bool {
        self.installed.node_name == node
    }

    fn layout(&self) -> Layout {
        Layout::on_host(Distribution::K3s, self.installed.role(), &self.facts)
    }

    /// Returns this server's view of the cluster, and the cluster's token.
    async fn query_cluster(&mut self) -> ClientResult<(ClusterView, Secret)> {
        let node = self.layout().k3s_node(Role::Server, &self.installed.node_name);
        // A small, busy server can be slow to respond.
        for _ in 0..QUERY_ATTEMPTS_MAX {
            let read = Read::K3sCluster { node: node.clone() };
            if let Some(view) = self.client.cluster_view(read).await? {
                let token_file = format!("{}/server/token", self.layout().data_dir);
                return Ok((view, Secret::new(self.client.read_text(token_file).await?.trim())));
            }
        }
        Err(self.client.error(ErrorCause::NodeUnresponsive))
    }
}

/// Returns the cluster view of the first server that responds, the cluster's token, and whether the
/// datastore is external.
async fn query_cluster(
    inspected: &mut [InspectedHost],
) -> Result<(ClusterView, Secret, bool), Failure> {
    let mut reasons = Vec::new();
    for host in inspected.iter_mut().filter(|host| host.installed.is_server) {
        match host.query_cluster().await {
            Ok((view, token)) => {
                let external = host.installed.setting("datastore-endpoint").is_some();
                return Ok((view, token, external));
            }
            Err(error) => {
                reasons
                    .push(ClientError { host: host.installed.node_name.clone(), ..error }.into());
            }
        }
    }
    let summary = "cannot read the cluster state from any server";
    Err(failures::combined(ExitCode::HostFailed, summary, &reasons).hint(
        "start K3s on these servers, or specify another server; only a running cluster \
             can be adopted",
    ))
}

/// Returns all nodes of the cluster, plus the servers that are etcd members but not Kubernetes
/// nodes.
fn nodes_of(view: &ClusterView) -> Vec<AdoptedNode> {
    let node = |node: &k3sup_rs_protocol::view::NodeView| AdoptedNode {
        name: node.name.clone(),
        is_server: node.roles.iter().any(|role| role != "worker"),
        version: node.version.clone(),
        internal_ip: node.internal_ip.clone(),
        ..AdoptedNode::default()
    };
    let mut nodes: Vec<AdoptedNode> = view.nodes.iter().map(node).collect();
    let version = nodes.first().map_or_default(|node| node.version.clone());
    for member in &view.members {
        let name = node_of(&member.name);
        if nodes.iter().any(|node| node.name == name) {
            continue;
        }
        let url = member.peer_urls.first().map_or_default(String::as_str);
        let endpoint = url.trim_start_matches("https://");
        let address = endpoint.rsplit_once(':').map_or(endpoint, |(address, _)| address);
        nodes.push(AdoptedNode {
            name: name.to_owned(),
            is_server: true,
            version: version.clone(),
            internal_ip: address.trim_matches(['[', ']']).to_owned(),
            ..AdoptedNode::default()
        });
    }
    nodes
}

struct HostInspector<'a> {
    login: &'a LoginOptions,
    bin_dir: Option<&'a Path>,
}

impl HostInspector<'_> {
    /// Logs in, becomes root if necessary, and detects the K3s installation. The connector's
    /// `false` argument leaves stopped lab hosts stopped.
    async fn inspect(&self, mut connection: ConnectionVars) -> Result<InspectedHost, Failure> {
        let address =
            connection.get("ansible_host").and_then(Json::as_str).unwrap_or_default().to_owned();
        // An IPv6 address is not a valid inventory host name.
        let host = if address.contains(':') { "host".to_owned() } else { address.clone() };
        let text = json!({ "all": { "hosts": { (host.as_str()): connection } } }).to_string();
        let inventory = parse_inventory(&address, &text)?;
        let connector = InventoryConnector::new(&inventory, self.login, false, Arc::new(|_, _| {}))
            .with_binaries(self.bin_dir);
        let connect = async |user: Option<&str>| match connector.session(&host, user).await {
            Ok(session) => Ok(HostClient::new(&address, session)),
            Err(error) => {
                Err(ClientError { host: address.clone(), cause: ErrorCause::Connection(error) })
            }
        };
        let mut client = connect(None).await?;
        let mut facts = client.facts().await?;
        if !facts.is_root && facts.lab_root.is_none() {
            client = connect(Some("root")).await?;
            facts = client.facts().await?;
            connection.insert("ansible_become".to_owned(), true.into());
        }
        let Some(installed) = facts.k3s.first().cloned() else {
            let message = format!("{address}: no K3s service found in systemd or OpenRC");
            return Err(Failure::new(ExitCode::HostFailed, message)
                .hint("install K3s with `k3sup-rs up`; see docs/guide/k3s.md"));
        };
        // If the host has two services, use the one that a playbook run would select.
        let installed = external_installation(Distribution::K3s, Role::Server, &facts)
            .cloned()
            .unwrap_or(installed);
        Ok(InspectedHost { connection, facts, installed, client })
    }

    /// Finds a server through the addresses that `agents` connect to.
    async fn find_server(
        &self,
        agents: &mut [InspectedHost],
        base_connection: &ConnectionVars,
    ) -> Result<InspectedHost, Failure> {
        let mut reasons = Vec::new();
        for agent in agents {
            let state_path =
                format!("{}/agent/etc/k3s-agent-load-balancer.json", agent.layout().data_dir);
            let text = agent.client.read_text(state_path).await.unwrap_or_default();
            let balancer_state: Json = serde_json::from_str(&text).unwrap_or_default();
            let listed = balancer_state.get("ServerAddresses").and_then(Json::as_array);
            let listed = listed.into_iter().flatten().filter_map(Json::as_str);
            let url = agent.installed.setting("server").unwrap_or_default();
            for endpoint in listed.chain([url.trim_start_matches("https://")]) {
                let address = endpoint.rsplit_once(':').map_or(endpoint, |(address, _)| address);
                let address = address.trim_matches(['[', ']']);
                match self.inspect(with_address(base_connection, address)).await {
                    Ok(server) if server.installed.is_server => return Ok(server),
                    Ok(_) => reasons.push(format!("{address} is not a K3s server")),
                    Err(failure) => reasons.push(first_line(&failure)),
                }
            }
        }
        let message = format!(
            "cannot discover the cluster: only agents were given, and none of their \
                 servers could be inspected\n{}",
            reasons.join("\n")
        );
        Err(Failure::new(ExitCode::Unreachable, message).hint("specify a server of the cluster"))
    }
}
