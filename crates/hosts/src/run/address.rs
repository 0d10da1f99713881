//! Derives a node's addresses, ports and paths from the inventory and the host's facts.
//!
//! This module performs no I/O and does not interpret responses. It is shared by runs and read-only
//! commands, so that both query the same node.

use serde_json::{Value as Json, json};

use crate::cluster::k3s::flags;
use crate::cluster::layout::{Distribution, Duties, K3sNode, Layout, Role, kept};
use crate::limits::{
    AGENT_HEALTH_PORT, AGENT_LB_PORT, CLIENT_PORT, KUBELET_PORT, PEER_PORT, SUPERVISOR_PORT,
};
use crate::protocol::{Facts, Read};
use crate::template::{Engine, Vars};

/// The location of a host's node and the means of querying it.
#[derive(Clone, Debug)]
pub struct Place {
    /// Paths and names of the node.
    pub layout: Layout,
    /// The host's address in the cluster.
    pub(crate) node_ip: String,
    /// Address and port of the supervisor, or of an agent's health endpoint.
    pub supervisor: String,
    /// The port on which other nodes reach a server's supervisor.
    pub(crate) port: u16,
    /// Addresses and ports that the node listens on.
    pub(crate) listens: Vec<(String, u16)>,
    /// The details for querying the node, if it is a K3s node.
    pub k3s: Option<K3sNode>,
}

impl Place {
    /// Locates the node on the host `name`, using inventory variables and facts.
    pub fn of(
        engine: &Engine,
        name: &str,
        role: Role,
        vars: &Vars,
        facts: &Facts,
        distribution: Distribution,
    ) -> Self {
        let address = facts.default_address.clone().or_else(|| facts.addresses.first().cloned());
        let node_ip = said(engine, vars, "node_ip")
            .or(address)
            .unwrap_or_else(|| said_address(engine, name, vars));
        let port = server_port(engine, vars);
        let url = server_url(&node_ip, port);
        let supervisor = match role {
            // An agent's health endpoint is on loopback, where a lab host has its own address.
            Role::Agent if facts.lab_root.is_none() => format!("127.0.0.1:{AGENT_HEALTH_PORT}"),
            Role::Agent => format!("{}:{AGENT_HEALTH_PORT}", bracketed(&node_ip)),
            Role::Server | Role::LoadBalancer => url.trim_start_matches("https://").to_owned(),
        };
        let layout = Layout::on_host(distribution, role, facts);
        let k3s = distribution == Distribution::K3s;
        let is_lab = facts.lab_root.is_some();
        let listens = if k3s {
            k3s_listens(engine, vars, role, is_lab, &node_ip)
        } else {
            listens(engine, vars, role, is_lab, &node_ip)
        };
        let node = || match kept(distribution, role, facts) {
            Some(kept) => K3sNode {
                has_kubelet: !kept.is_on("disable-agent"),
                ..layout.k3s_node(role, &kept.node_name)
            },
            None => layout.k3s_node(role, &name_of_new(name, facts)),
        };
        Self {
            k3s: k3s.then(|| K3sNode { duties: duties(engine, vars), ..node() }),
            listens,
            layout,
            supervisor,
            port,
            node_ip,
        }
    }

    /// Returns the reads that observe the node's state.
    pub(crate) fn reads(&self) -> [Read; 2] {
        [self.disk_read(), self.cluster_read()]
    }

    /// Returns the read that reports which data is on the node's disk.
    pub fn disk_read(&self) -> Read {
        let data_dir = self.layout.data_dir.clone();
        if self.k3s.is_some() { Read::K3sDisk { data_dir } } else { Read::Disk { data_dir } }
    }

    /// Returns the read that waits until the node is ready.
    pub fn ready_read(&self, timeout_ms: u64) -> Read {
        match &self.k3s {
            Some(node) => Read::K3sReady { node: node.clone(), timeout_ms },
            None => Read::Ready {
                data_dir: self.layout.data_dir.clone(),
                supervisor: self.supervisor.clone(),
                timeout_ms,
            },
        }
    }

    /// Returns the read that reports the last position of the server's log.
    pub fn log_end_read(&self) -> Read {
        let data_dir = self.layout.data_dir.clone();
        if self.k3s.is_some() { Read::K3sLogEnd { data_dir } } else { Read::LogEnd { data_dir } }
    }

    /// Returns the read that reports the cluster as this node sees it.
    pub fn cluster_read(&self) -> Read {
        if let Some(node) = &self.k3s {
            return Read::K3sCluster { node: node.clone() };
        }
        Read::Cluster {
            data_dir: self.layout.data_dir.clone(),
            supervisor: self.supervisor.clone(),
        }
    }
}

/// Returns the name for a new node: its inventory name or, if that is only an IP address, the
/// host's own name.
fn name_of_new(name: &str, facts: &Facts) -> String {
    let own = facts.k3s.iter().find(|installed| installed.is_own);
    match own {
        Some(own) if own.node_name == name => name.to_owned(),
        _ if name.parse::<std::net::IpAddr>().is_ok() && !facts.hostname.is_empty() => {
            facts.hostname.to_lowercase()
        }
        _ => name.to_owned(),
    }
}

/// Evaluates `expression` against a host's variables. Returns the result if it is a non-empty
/// string or a number.
pub fn said(engine: &Engine, vars: &Vars, expression: &str) -> Option<String> {
    // Fast path: most hosts do not define the variable, and there may be many hosts.
    let is_name = expression.chars().all(|each| each.is_ascii_alphanumeric() || each == '_');
    if is_name && vars.get(expression).is_none() {
        return None;
    }
    let template = json!(format!("{{{{ {expression} }}}}"));
    match engine.evaluate(&template, vars).ok()?.value {
        Json::String(text) if !text.is_empty() => Some(text),
        Json::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Returns the components that a K3s server runs, according to `server_role` and its settings.
pub fn duties(engine: &Engine, vars: &Vars) -> Duties {
    let said = engine.evaluate(&json!("{{ config | default({}) }}"), vars);
    let config = said.ok().and_then(|said| said.value.as_object().cloned()).unwrap_or_default();
    let role = said_role(engine, vars);
    let own = flags::of_server_role(&role).unwrap_or_default().iter();
    let own = own.map(|key| ((*key).to_owned(), Json::Bool(true)));
    flags::duties(&config.into_iter().chain(own).collect())
}

/// Returns the variable `server_role`, which defaults to `all`.
pub(crate) fn said_role(engine: &Engine, vars: &Vars) -> String {
    said(engine, vars, "server_role").unwrap_or_else(|| "all".to_owned())
}

/// Returns the load balancers' virtual IP address, without its prefix length.
pub fn said_vip(engine: &Engine, vars: &Vars) -> Option<String> {
    let vip = said(engine, vars, "loadbalancer_vip")?;
    Some(vip.split('/').next().unwrap_or_default().to_owned())
}

/// Returns the addresses and ports that a K3s node listens on, including the kubelet's. A lab agent
/// has none.
fn k3s_listens(
    engine: &Engine,
    vars: &Vars,
    role: Role,
    is_lab: bool,
    node_ip: &str,
) -> Vec<(String, u16)> {
    let any = if is_lab { node_ip } else { "0.0.0.0" };
    let at = |address: &str, port: u16| (address.to_owned(), port);
    let mut listens = match role {
        Role::LoadBalancer => Vec::new(),
        Role::Agent => vec![at("127.0.0.1", AGENT_LB_PORT)],
        Role::Server => vec![at(any, server_port(engine, vars))],
    };
    if role == Role::Server && said(engine, vars, "datastore_endpoint").is_none() {
        listens.extend([at(node_ip, CLIENT_PORT), at(node_ip, PEER_PORT)]);
    }
    if role != Role::LoadBalancer {
        listens.push(at(any, KUBELET_PORT));
    }
    if is_lab && role == Role::Agent { Vec::new() } else { listens }
}

/// Returns the addresses and ports that a built-in node listens on, matching
/// [`crate::node::config`] and the configuration templates.
fn listens(
    engine: &Engine,
    vars: &Vars,
    role: Role,
    is_lab: bool,
    node_ip: &str,
) -> Vec<(String, u16)> {
    let set = |key: &str| said(engine, vars, &format!("(config | default({{}}))['{key}']"));
    let port =
        |key: &str, default: u16| set(key).and_then(|port| port.parse().ok()).unwrap_or(default);
    let bind = set("bind-address").or_else(|| is_lab.then(|| node_ip.to_owned()));
    let at = |address: &str, port: u16| (address.to_owned(), port);
    match role {
        Role::LoadBalancer => Vec::new(),
        Role::Agent => {
            let bind = bind.as_deref().unwrap_or("127.0.0.1");
            let lb = at(bind, port("lb-server-port", AGENT_LB_PORT));
            let health = at(if is_lab { bind } else { "127.0.0.1" }, AGENT_HEALTH_PORT);
            vec![lb, at(bind, CLIENT_PORT), health]
        }
        Role::Server => {
            let supervisor = port("https-listen-port", SUPERVISOR_PORT);
            match bind.as_deref() {
                Some(bind) if bind != "0.0.0.0" && bind != "::" => {
                    vec![at(bind, supervisor), at(bind, CLIENT_PORT), at(bind, PEER_PORT)]
                }
                any => vec![
                    at(any.unwrap_or("0.0.0.0"), supervisor),
                    at(node_ip, CLIENT_PORT),
                    at("127.0.0.1", CLIENT_PORT),
                    at(node_ip, PEER_PORT),
                    at("127.0.0.1", PEER_PORT),
                ],
            }
        }
    }
}

fn bracketed(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

/// Returns the port of a server's supervisor.
pub fn server_port(engine: &Engine, vars: &Vars) -> u16 {
    let port = said(engine, vars, "(config | default({}))['https-listen-port']");
    port.and_then(|port| port.parse().ok()).unwrap_or(SUPERVISOR_PORT)
}

/// Returns the URL of a supervisor.
pub fn server_url(address: &str, port: u16) -> String {
    format!("https://{}:{port}", bracketed(address))
}

/// Returns the address at which other hosts reach this host, according to the inventory.
pub fn said_address(engine: &Engine, name: &str, vars: &Vars) -> String {
    let address = said(engine, vars, "node_ip").or_else(|| said(engine, vars, "ansible_host"));
    address.unwrap_or_else(|| name.to_owned())
}
