//! Reads a node's addresses from its inventory variables.

use k3sup_rs_core::address::authority;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_template::{Engine, Vars};

use crate::network::NodeNetwork;

/// Returns the URL of a supervisor.
pub fn server_url(address: &str, port: u16) -> String {
    format!("https://{}", authority(address, port))
}

/// Returns the address at which other hosts reach a server's API, according to the inventory.
pub fn configured_server_address(engine: &Engine, name: &str, vars: &Vars) -> String {
    let address = NodeNetwork::known(engine, vars).bind_address;
    address.unwrap_or_else(|| configured_address(engine, name, vars))
}

/// Returns the address at which other hosts reach this host, according to the inventory.
pub fn configured_address(engine: &Engine, name: &str, vars: &Vars) -> String {
    let address = NodeNetwork::known(engine, vars).node_ip;
    address.unwrap_or_else(|| NodeSettings::of(vars).host_address(name))
}
