//! Reads a node's addresses and ports from its inventory variables.

use std::net::IpAddr;

use k3sup_rs_cluster::virtual_ip::parse_address;
use k3sup_rs_core::address::authority;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_template::{Engine, Vars};
use serde_json::{Value as Json, json};

use crate::network::NodeNetwork;

/// Evaluates `expression` against a host's variables. Returns the result if it is a non-empty
/// string or a number.
pub fn eval_host_var(engine: &Engine, vars: &Vars, expression: &str) -> Option<String> {
    // Fast path: most hosts do not define the variable, and there may be many hosts.
    let is_name =
        expression.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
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

/// Returns the load balancers' virtual IP address, without its prefix length.
pub fn configured_vip(engine: &Engine, vars: &Vars) -> Option<String> {
    let vip = eval_host_var(engine, vars, "loadbalancer_vip")?;
    Some(vip.split('/').next().unwrap_or_default().to_owned())
}

/// Returns the servers' virtual IP address.
pub fn configured_api_vip(engine: &Engine, vars: &Vars) -> Option<IpAddr> {
    parse_address(&eval_host_var(engine, vars, "api_vip")?)
}

/// Returns the port of a server's supervisor.
pub fn server_port(engine: &Engine, vars: &Vars) -> u16 {
    let port = eval_host_var(engine, vars, "(config | default({}))['https-listen-port']");
    // Without an endpoint in front of the built-in servers, `api_port` is their own port.
    let is_set = |name| eval_host_var(engine, vars, name).is_some();
    let api_port = || {
        eval_host_var(engine, vars, "api_port")
            .filter(|_| is_set("kubernetes_version") && !is_set("api_endpoint"))
    };
    port.or_else(api_port).and_then(|port| port.parse().ok()).unwrap_or(SUPERVISOR_PORT)
}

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
    address.unwrap_or_else(|| host_address(engine, name, vars))
}

/// Returns the address or DNS name of the host `name`. `ansible_ssh_host` counts only if there is
/// no other, because it is often a public address beside a private one.
pub fn host_address(engine: &Engine, name: &str, vars: &Vars) -> String {
    let is_address = name.parse::<IpAddr>().is_ok();
    eval_host_var(engine, vars, "ansible_host")
        .or_else(|| eval_host_var(engine, vars, "ansible_ssh_host").filter(|_| !is_address))
        .unwrap_or_else(|| name.to_owned())
}
