//! The name, components and listeners of a K3s node, and the reads that observe it.

use k3sup_rs_core::limits::{
    AGENT_LB_PORT, CLIENT_PORT, K3S_METRICS_PORT, KUBELET_PORT, PEER_PORT,
};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::{NodeInputs, NodeReads};
use k3sup_rs_inventory::{NodeSettings, can_name_node, is_named_by_hostname};
use k3sup_rs_protocol::k3s::flags;
use k3sup_rs_protocol::layout::{
    Distribution, K3sNode, Layout, Role, ServerComponents, external_installation,
};
use k3sup_rs_protocol::{Facts, MeasureRequest, MetricsSource, Read};
use k3sup_rs_template::{Engine, Vars};
use serde_json::{Value as Json, json};

/// Builds the reads that observe a K3s node.
pub struct K3sReads<'a> {
    /// The node's paths.
    pub layout: &'a Layout,
    /// The node.
    pub node: &'a K3sNode,
}

impl NodeReads for K3sReads<'_> {
    fn disk(&self) -> Read {
        Read::K3sDisk { data_dir: self.layout.data_dir.clone() }
    }

    fn log_end(&self) -> Read {
        Read::K3sLogEnd { data_dir: self.layout.data_dir.clone() }
    }

    fn cluster(&self) -> Read {
        Read::K3sCluster { node: self.node.clone() }
    }

    fn installed_release(&self) -> Option<Read> {
        None
    }

    fn token_check(&self, _password: &Secret) -> Option<Read> {
        Some(Read::K3sTokenHash { data_dir: self.layout.data_dir.clone() })
    }

    fn ready(&self, timeout_ms: u64) -> Read {
        Read::K3sReady { node: self.node.clone(), timeout_ms }
    }

    fn metrics(&self, node_ip: &str, is_lab: bool) -> MetricsSource {
        // A lab host's loopback address is its node's address.
        let loopback = if is_lab { node_ip } else { "127.0.0.1" };
        MetricsSource::Plain { authority: format!("{loopback}:{K3S_METRICS_PORT}") }
    }

    fn service_log(&self) -> MeasureRequest {
        MeasureRequest::NodeLog { service: self.layout.service.clone(), is_k3s: true }
    }

    fn snapshots(&self) -> Option<MeasureRequest> {
        self.node.is_server.then(|| MeasureRequest::K3sSnapshots(self.node.clone()))
    }

    fn includes_kubernetes(&self) -> bool {
        true
    }
}

/// Describes the K3s node on a host. An adopted node (one that k3sup-rs did not install) keeps its
/// existing name. The node's `duties` are the server components that it runs.
pub(crate) fn describe_node(inputs: NodeInputs<'_>) -> K3sNode {
    let NodeInputs { engine, vars, facts, name, role, layout, .. } = inputs;
    let node = match external_installation(Distribution::K3s, role, facts) {
        Some(adopted) => K3sNode {
            has_kubelet: !adopted.is_on("disable-agent"),
            ..layout.k3s_node(role, &adopted.node_name)
        },
        None => layout.k3s_node(role, &own_node_name(vars, name, facts)),
    };
    K3sNode { duties: server_components(engine, vars), ..node }
}

/// Returns the name of a node that k3sup-rs installs on the host `name`. A node that is named after
/// its machine, or by a flag, keeps the name that it was installed with.
fn own_node_name(vars: &Vars, name: &str, facts: &Facts) -> String {
    let given = NodeSettings::of(vars).given_node_name();
    if given.is_none() && !is_named_by_hostname(name, vars) {
        return name.to_owned();
    }
    // K3s converts every name to lower case.
    let hostname = facts.hostname.to_lowercase();
    match (facts.k3s.iter().find(|installed| installed.is_own), given) {
        (Some(own), _) if own.node_name == name || own.setting("node-name").is_some() => {
            own.node_name.clone()
        }
        // User data for such a host sets no name, so K3s has taken the host name, whatever it is.
        (Some(_), _) if !can_name_node(name) && !hostname.is_empty() => hostname,
        (_, Some(given)) => given.to_lowercase(),
        _ if can_name_node(&hostname) && !hostname.starts_with("localhost") => hostname,
        _ => name.to_lowercase(),
    }
}

/// Returns the components that a K3s server runs, according to `server_role` and its settings.
pub fn server_components(engine: &Engine, vars: &Vars) -> ServerComponents {
    let evaluated = engine.evaluate(&json!("{{ config | default({}) }}"), vars);
    let config = evaluated
        .ok()
        .and_then(|evaluated| evaluated.value.as_object().cloned())
        .unwrap_or_default();
    let role = configured_role(vars);
    let role_settings = flags::settings_for_server_role(&role).unwrap_or_default().iter();
    let role_settings = role_settings.map(|key| ((*key).to_owned(), Json::Bool(true)));
    flags::server_components(&config.into_iter().chain(role_settings).collect())
}

/// Returns the variable `server_role`, which defaults to `all`.
pub(crate) fn configured_role(vars: &Vars) -> String {
    NodeSettings::of(vars).server_role().unwrap_or_else(|| "all".to_owned())
}

/// Returns the addresses and ports that a K3s node listens on, including the kubelet's. `is_lab` is
/// set for a host simulated by `k3sup-rs lab`, where a server binds `node_ip` instead of the
/// wildcard address and an agent has no listeners.
pub(crate) fn k3s_listeners(
    settings: NodeSettings<'_>,
    role: Role,
    is_lab: bool,
    node_ip: &str,
) -> Vec<(String, u16)> {
    let wildcard = if is_lab { node_ip } else { "0.0.0.0" };
    let listener = |address: &str, port: u16| (address.to_owned(), port);
    let mut listeners = match role {
        Role::LoadBalancer => Vec::new(),
        Role::Agent => vec![listener("127.0.0.1", AGENT_LB_PORT)],
        Role::Server => vec![listener(wildcard, settings.server_port())],
    };
    if role == Role::Server && settings.datastore_endpoint().is_none() {
        listeners.extend([listener(node_ip, CLIENT_PORT), listener(node_ip, PEER_PORT)]);
    }
    if role != Role::LoadBalancer {
        listeners.push(listener(wildcard, KUBELET_PORT));
    }
    if is_lab && role == Role::Agent { Vec::new() } else { listeners }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::k3s::installed::K3sInstallation;
    use k3sup_rs_template::Var;

    use super::*;

    fn node_name(group: &str, host: &str, hostname: &str, installed: Option<&str>) -> String {
        let mut vars = Vars::new();
        vars.set("groups", Var::Plain(json!({ group: [host] })));
        let installation = |name: &str| K3sInstallation {
            is_own: true,
            node_name: name.to_owned(),
            settings: [("node-name".to_owned(), vec![name.to_owned()])].into_iter().collect(),
            ..K3sInstallation::default()
        };
        let k3s = installed.map(installation).into_iter().collect();
        let facts = Facts { hostname: hostname.to_owned(), k3s, ..Facts::default() };
        own_node_name(&vars, host, &facts)
    }

    #[test]
    fn new_nodes_of_k3s_ansible_get_their_host_names_and_existing_ones_keep_theirs() {
        for (group, host, hostname, installed, expected) in [
            ("servers", "one", "Pi", None, "one"),
            ("servers", "192.0.2.1", "Pi", None, "pi"),
            ("k3s_cluster", "one.example.com", "Pi", None, "pi"),
            ("k3s_cluster", "one", "localhost.localdomain", None, "one"),
            ("k3s_cluster", "one", "pi", Some("one"), "one"),
            ("k3s_cluster", "one", "renamed", Some("pi"), "pi"),
            ("k3s_cluster", "192.0.2.1", "pi", Some("192.0.2.1"), "192.0.2.1"),
        ] {
            assert_eq!(node_name(group, host, hostname, installed), expected, "{host} {hostname}");
        }
    }
}
