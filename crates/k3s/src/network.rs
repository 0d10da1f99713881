//! The settings that K3s needs on a host with several networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_distribution::{HostPreparation, RunState};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::Var;
use serde_json::{Map, Value as Json};

/// Sets each host's `k3sup_network`: defaults for its `config`, which are empty with one network.
pub(crate) fn add_network_settings(run: &dyn RunState, hosts: &mut [HostPreparation]) {
    // Agents receive these two settings from the servers.
    let flannel_uses_node_network = !hosts.iter().any(|host| {
        setting(host, "flannel-backend").is_some_and(|backend| backend == "none")
            || setting(host, "flannel-external-ip")
                .is_some_and(|value| value == true || value == "true")
    });
    let known: BTreeMap<&str, _> =
        run.hosts_with_vars().into_iter().map(|(host, vars)| (host.name, (host, vars))).collect();
    for prepared in hosts {
        let Some((host, vars)) = known.get(prepared.name.as_str()) else { continue };
        let Some(facts) = host.facts.filter(|facts| facts.lab_root.is_none()) else { continue };
        let network = NodeNetwork::known(run.engine(), vars);
        let has_any = |keys: [&str; 2]| keys.iter().any(|key| setting(prepared, key).is_some());
        let mut settings = Map::new();
        // With a VPN, K3s chooses flannel's interface itself.
        if flannel_uses_node_network
            && !has_any(["vpn-auth", "vpn-auth-file"])
            && let Some(interface) =
                network.node_ip.as_deref().and_then(|ip| second_interface(facts, ip))
        {
            settings.insert("flannel-iface".to_owned(), interface.into());
        }
        // Agents and pods connect to the advertised address, which defaults to the node's.
        if host.role == Some(Role::Server)
            && network.bind_address != network.node_ip
            && !has_any(["advertise-address", "node-external-ip"])
            && let Some(address) = network.bind_address
        {
            settings.insert("advertise-address".to_owned(), address.into());
        }
        prepared.vars.insert("k3sup_network".to_owned(), Var::Plain(settings.into()));
    }
}

fn setting<'a>(host: &'a HostPreparation, key: &str) -> Option<&'a Json> {
    match host.vars.get("k3s_config")? {
        Var::Plain(value) | Var::Sensitive { value, .. } => value.get(key),
        _ => None,
    }
}

/// Returns the interface that has `address`, unless it is that of the default route. Flannel uses
/// the latter whatever `node-ip` is (k3s `pkg/agent/flannel/flannel.go`, `LookupExtInterface`).
fn second_interface<'a>(facts: &'a Facts, address: &str) -> Option<&'a str> {
    let interface_of = |address: &str| {
        let address: IpAddr = address.parse().ok()?;
        let mut nics = facts.machine.nics.iter().filter(|nic| nic.kind != "loopback");
        Some(nics.find(|nic| nic.addresses.iter().any(|own| own.address == address))?.name.as_str())
    };
    let default = facts
        .default_interface
        .as_deref()
        .or_else(|| interface_of(facts.default_address.as_deref()?))?;
    interface_of(address).filter(|interface| *interface != default)
}
