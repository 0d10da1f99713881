//! The address at which commands on a K3s server reach that server's supervisor.

use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_distribution::settings::server_url;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Engine, Vars};

/// Returns the supervisor's `address:port` if it is not the node's address with the inventory's port.
///
/// The settings come from the inventory, or else from the K3s on the host. With a `bind-address` other than
/// the node's, K3s also listens on loopback, which unlike that address is always in its certificate (k3s
/// `pkg/cluster/https.go`).
pub fn k3s_supervisor(engine: &Engine, vars: &Vars, facts: &Facts) -> Option<String> {
    let installed = facts.k3s.iter().find(|installed| installed.role() == Role::Server);
    let settings = NodeSettings::of(vars);
    let setting = |name: &str| {
        settings.config_text(name).or_else(|| Some(installed?.setting(name)?.to_owned()))
    };
    let port = |name: &str| setting(name)?.parse::<u16>().ok().filter(|port| *port != 0);
    let port = port("supervisor-port").or_else(|| port("https-listen-port"));
    let port = port.unwrap_or(SUPERVISOR_PORT);
    let node_ip =
        NodeNetwork::known(engine, vars).node_ip.or_else(|| facts.default_address.clone())?;
    let address = match setting("bind-address") {
        Some(bind) if ![node_ip.as_str(), "0.0.0.0", "::"].contains(&bind.as_str()) => {
            if bind.contains(':') { "::1" } else { "127.0.0.1" }
        }
        _ if port == settings.server_port() => return None,
        _ => node_ip.as_str(),
    };
    Some(server_url(address, port).trim_start_matches("https://").to_owned())
}
