//! The settings of the nodes' add-ons, which follow from those of the servers.

use std::net::IpAddr;

use k3sup_rs_addons::Settings;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::Role;

use super::NodePlan;

/// Returns what the inventory says for one node.
pub(super) fn configured(settings: NodeSettings<'_>) -> Settings {
    let has_bridge = settings.cni().or(settings.config_text("cni")).is_none_or(|cni| cni != "none");
    Settings {
        network_policies: has_bridge && !settings.disable_network_policy(),
        virtual_ip: settings.api_vip_address().and_then(|address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }),
        has_ipvs: settings.uses_ipvs(),
        service_addresses: settings.service_ranges(),
    }
}

/// Returns the settings of `node`, unless none of `all` runs pods.
pub(super) fn of(node: &NodePlan, all: &[NodePlan]) -> Option<Settings> {
    let servers = || all.iter().filter(|node| node.role == Role::Server);
    all.iter().find(|node| node.runs_pods)?;
    let network_policies = servers().chain([node]).all(|node| node.addons.network_policies);
    if node.role != Role::Server {
        return Some(Settings { network_policies, ..Settings::default() });
    }
    // Any server may hold the virtual IP, and only one with kube-proxy forwards its traffic.
    let virtual_ip = node.addons.virtual_ip.filter(|_| servers().all(|server| server.runs_pods));
    let has_ipvs = all.iter().any(|node| node.addons.has_ipvs);
    Some(Settings { network_policies, virtual_ip, has_ipvs, ..node.addons.clone() })
}
