//! Where nodes are: addresses, ports and paths, from what the inventory and a host's facts say.
//!
//! Pure. Shared by runs and by commands that only look, so that both ask the same node. It knows
//! nothing of what the nodes answer.

use k3sup_rs_ansible::template::{Engine, Vars};
use k3sup_rs_cluster::layout::{Distribution, K3sNode, Layout, Role};
use k3sup_rs_cluster::protocol::{Facts, Read};
use k3sup_rs_core::limits::AGENT_HEALTH_PORT;
use k3sup_rs_distribution::NodeInputs;
use k3sup_rs_distribution::settings::{bracketed, said, said_address, server_port, server_url};

use crate::distribution::{node_reads, provisioner};

/// Where a host's node is, and how it is asked.
#[derive(Clone, Debug)]
pub struct Place {
    /// Paths and names of the node.
    pub layout: Layout,
    /// The host's address in the cluster.
    pub(crate) node_ip: String,
    /// Address and port of the supervisor, or of an agent's health endpoint.
    pub supervisor: String,
    /// Port on which others reach a server's supervisor.
    pub(crate) port: u16,
    /// Addresses and ports that the node listens on.
    pub(crate) listens: Vec<(String, u16)>,
    /// The node is K3s's: how it is asked.
    pub k3s: Option<K3sNode>,
}

impl Place {
    /// The place of the node of the host `name`, from what the inventory says and the facts say.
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
            // An agent's health endpoint is on loopback, which a lab host has an own address of.
            Role::Agent if facts.lab_root.is_none() => format!("127.0.0.1:{AGENT_HEALTH_PORT}"),
            Role::Agent => format!("{}:{AGENT_HEALTH_PORT}", bracketed(&node_ip)),
            Role::Server | Role::LoadBalancer => url.trim_start_matches("https://").to_owned(),
        };
        let layout = Layout::on_host(distribution, role, facts);
        let provisioner = provisioner(distribution);
        let node = NodeInputs { engine, vars, facts, name, role, node_ip: &node_ip, layout: &layout };
        Self {
            k3s: provisioner.k3s_node(node),
            listens: provisioner.listeners(node),
            layout,
            supervisor,
            port,
            node_ip,
        }
    }

    /// What is looked at to know the node's state.
    pub(crate) fn reads(&self) -> [Read; 2] {
        [self.disk_read(), self.cluster_read()]
    }

    /// What tells which data its disk has.
    pub fn disk_read(&self) -> Read {
        node_reads(self).disk()
    }

    /// What waits until its node is ready.
    pub fn ready_read(&self, timeout_ms: u64) -> Read {
        node_reads(self).ready(timeout_ms)
    }

    /// What is looked at to know how far the server's log goes.
    pub fn log_end_read(&self) -> Read {
        node_reads(self).log_end()
    }

    /// What is looked at to know the cluster as this node sees it.
    pub fn cluster_read(&self) -> Read {
        node_reads(self).cluster()
    }
}

