//! Derives a node's addresses, ports and paths from the inventory and the host's facts.
//!
//! This module performs no I/O. It is shared by runs and read-only
//! commands, so that both query the same node.

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_cluster::addresses::NodeAddresses;
use k3sup_rs_cluster::virtual_ip::first_own_address;
use k3sup_rs_core::address::authority;
use k3sup_rs_core::limits::AGENT_HEALTH_PORT;
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_distribution::settings::{configured_address, server_url};
use k3sup_rs_distribution::{KubernetesNode, NodeInputs};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::installed_node::{InstalledNode, first_address};
use k3sup_rs_protocol::layout::{
    Distribution, K3sNode, Layout, Role, address_fact, external_installation,
};
use k3sup_rs_protocol::view::{Datastore, DiskView};
use k3sup_rs_protocol::{Facts, Read};
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::Value as Json;

use crate::distribution::{node_reads, provisioner};

/// The maximum size of a configuration file to read.
const CONFIG_BYTES_MAX: u64 = 1024 * 1024;

/// The location of a host's node and the means of querying it.
#[derive(Clone, Debug)]
pub struct NodeLocation {
    /// Paths and names of the node.
    pub layout: Layout,
    /// The host's address in the cluster.
    pub(crate) node_ip: String,
    /// Whether only the host's routes or interfaces suggest that address.
    pub(crate) is_inferred: bool,
    /// The address at which other nodes reach a server's supervisor: `node_ip`, unless the server
    /// listens only on another one.
    pub(crate) server_address: String,
    /// Address and port of the supervisor, or of an agent's health endpoint.
    pub supervisor: String,
    /// The port on which other nodes reach a server's supervisor.
    pub(crate) port: u16,
    /// Addresses and ports that the node listens on.
    pub(crate) listeners: Vec<(String, u16)>,
    /// The details for querying the node, if it is a K3s node.
    pub k3s: Option<K3sNode>,
    /// The node's part in Kubernetes, unless the cluster has none.
    pub kubernetes: Option<KubernetesNode>,
}

impl NodeLocation {
    /// Locates the node on the host `name`, using inventory variables and facts.
    pub fn locate(
        engine: &Engine,
        name: &str,
        role: Role,
        vars: &Vars,
        facts: &Facts,
        distribution: Distribution,
    ) -> Self {
        let provisioner = provisioner(distribution);
        let default_address = facts.default_address.as_ref().or_else(|| first_own_address(facts));
        let with_facts;
        let configured = NodeNetwork::configured(engine, vars);
        let is_unset = configured.as_ref().is_ok_and(|it| *it == NodeNetwork::default());
        let (network, vars) = if let Ok(network) = configured {
            (network, vars)
        } else {
            with_facts = vars_with_facts(vars, facts, default_address);
            (NodeNetwork::known(engine, &with_facts), &with_facts)
        };
        let bind_address =
            network.bind_address.filter(|_| role == Role::Server && facts.lab_root.is_none());
        let node_ip = network
            .node_ip
            .or_else(|| bind_address.clone().filter(|_| provisioner.binds_node_address()))
            .or_else(|| adopted_address(distribution, role, facts))
            .or_else(|| default_address.cloned())
            .unwrap_or_else(|| configured_address(engine, name, vars));
        let is_inferred = is_unset
            && default_address == Some(&node_ip)
            && (facts.default_address.is_none()
                || configured_address(engine, name, vars) != node_ip);
        let layout = Layout::on_host(distribution, role, facts);
        // A modem or a VPN can take the default route. The server then keeps its address until the user decides.
        let installed = is_inferred.then(|| installed_address(&layout, facts)).flatten();
        let port = NodeSettings::of(vars).server_port();
        let url = server_url(installed.as_ref().unwrap_or(&node_ip), port);
        let supervisor = match role {
            // An agent's health endpoint is on loopback. A lab host (a simulated host, which has a
            // `lab_root`) has its own loopback address.
            Role::Agent if facts.lab_root.is_none() => format!("127.0.0.1:{AGENT_HEALTH_PORT}"),
            Role::Agent => authority(&node_ip, AGENT_HEALTH_PORT),
            Role::Server | Role::LoadBalancer => url.trim_start_matches("https://").to_owned(),
        };
        let node =
            NodeInputs { engine, vars, facts, name, role, node_ip: &node_ip, layout: &layout };
        Self {
            k3s: provisioner.k3s_node(node),
            kubernetes: provisioner.kubernetes(node),
            listeners: provisioner.listeners(node),
            server_address: bind_address.unwrap_or_else(|| node_ip.clone()),
            layout,
            supervisor,
            port,
            node_ip,
            is_inferred,
        }
    }

    /// Returns the addresses that the node of `host` has and should have. `config` is the content
    /// of its configuration file.
    pub fn addresses(
        &self,
        host: &str,
        vars: &Vars,
        facts: &Facts,
        config: Option<&[u8]>,
        disk: Option<&DiskView>,
    ) -> NodeAddresses {
        let settings = NodeSettings::of(vars);
        let file = &self.layout.config_file;
        let mut node = NodeAddresses::default();
        host.clone_into(&mut node.host);
        let name = self.k3s.as_ref().map_or(host, |k3s| &k3s.name);
        node.node = settings.node_name().unwrap_or_else(|| name.to_owned());
        node.desired = first_address(&self.node_ip);
        node.is_inferred = self.is_inferred;
        node.on_host = facts.addresses.iter().filter_map(|it| it.parse().ok()).collect();
        node.member = disk.and_then(member_name);
        let adopted = facts.k3s.iter().find(|it| !it.is_own && it.service == self.layout.service);
        node.installed = match adopted {
            Some(adopted) => {
                let address = adopted.settings.get("node-ip").and_then(|list| list.first());
                let address = address.filter(|_| settings.config_text("node-ip").is_none());
                let installed = InstalledNode {
                    unmanaged_address: address.and_then(|it| first_address(it)),
                    ..InstalledNode::default()
                };
                Some(installed)
            }
            None => config.map(|text| InstalledNode::parse(file, &String::from_utf8_lossy(text))),
        };
        node
    }

    /// Returns the read of the node's configuration file.
    pub(crate) fn config_read(&self) -> Read {
        Read::File { path: self.layout.config_file.clone(), bytes_max: CONFIG_BYTES_MAX }
    }

    /// Returns the reads that observe the node's state.
    pub(crate) fn state_reads(&self) -> [Read; 2] {
        [self.disk_read(), self.cluster_read()]
    }

    /// Returns the read that reports which data is on the node's disk.
    pub fn disk_read(&self) -> Read {
        node_reads(self).disk()
    }

    /// Returns the read that waits until the node is ready.
    pub fn ready_read(&self, timeout_ms: u64) -> Read {
        node_reads(self).ready(timeout_ms)
    }

    /// Returns the read that reports the last position of the server's log.
    pub fn log_end_read(&self) -> Read {
        node_reads(self).log_end()
    }

    /// Returns the read that reports the cluster as this node sees it.
    pub fn cluster_read(&self) -> Read {
        node_reads(self).cluster()
    }
}

/// Returns `vars` above the facts, for addresses such as `{{ ansible_eth1.ipv4.address }}`.
fn vars_with_facts(vars: &Vars, facts: &Facts, default_address: Option<&String>) -> Vars {
    let mut values = modules::facts(facts);
    let unprefixed = |(name, value): (&String, &Json)| {
        (name.trim_start_matches("ansible_").to_owned(), value.clone())
    };
    values
        .insert("ansible_facts".to_owned(), Json::Object(values.iter().map(unprefixed).collect()));
    values.extend(default_address.map(|address| ("node_ip".to_owned(), address.as_str().into())));
    let mut vars = vars.clone();
    vars.push_below(
        values.into_iter().map(|(name, value)| (name, Var::Plain(value))).collect::<VarLayer>(),
    );
    vars
}

/// Returns the `node-ip` of a K3s that another tool installed, if the host has that address.
fn adopted_address(distribution: Distribution, role: Role, facts: &Facts) -> Option<String> {
    present_address(
        external_installation(distribution, role, facts)?.settings.get("node-ip")?.first()?,
        facts,
    )
}

/// Returns the `node-ip` with which the node of `layout` is installed, if the host has that address.
fn installed_address(layout: &Layout, facts: &Facts) -> Option<String> {
    let addresses = match facts.k3s.iter().find(|it| it.service == layout.service) {
        Some(k3s) => k3s.settings.get("node-ip")?.first()?,
        None => facts.machine.files.get(&address_fact(layout))?,
    };
    present_address(addresses, facts)
}

/// Returns the first of the comma-separated `addresses`, if the host has it.
fn present_address(addresses: &str, facts: &Facts) -> Option<String> {
    let first = addresses.split(',').next()?;
    facts.addresses.iter().find(|address| *address == first).cloned()
}

/// Returns the name of the member whose data `disk` has.
pub(crate) fn member_name(disk: &DiskView) -> Option<String> {
    (disk.datastore == Datastore::Etcd && !disk.removed).then(|| disk.member_name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_queried_at_its_installed_address_while_the_host_has_it() {
        let layout = Layout::new(Distribution::Embedded, Role::Server, None);
        for (installed, expected) in
            [("10.0.0.1", "10.0.0.1:6443"), ("10.0.0.9", "192.168.8.2:6443")]
        {
            let mut facts = Facts {
                addresses: vec!["10.0.0.1".to_owned(), "192.168.8.2".to_owned()],
                default_address: Some("192.168.8.2".to_owned()),
                ..Facts::default()
            };
            facts.machine.files.insert(address_fact(&layout), installed.to_owned());
            let (engine, vars) = (Engine::new(), Vars::default());
            let location = NodeLocation::locate(
                &engine,
                "a",
                Role::Server,
                &vars,
                &facts,
                Distribution::Embedded,
            );
            assert_eq!((&*location.supervisor, &*location.node_ip), (expected, "192.168.8.2"));
        }
    }
}
