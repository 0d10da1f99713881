//! Finds a host's IPv4 routes that overlap the networks of pods and Services.

use std::net::Ipv4Addr;

use k3sup_rs_core::problem::{Check, Problem};

use super::cluster_facts::ClusterFacts;
use super::inspection::HostInspection;

/// The prefixes of the interfaces that network plugins create. `*` marks Calico's blackhole routes.
const PLUGIN_INTERFACES: &[&str] = &[
    "cni", "flannel", "cali", "tunl", "vxlan", "cilium", "lxc", "kube", "weave", "antrea", "veth",
    "*",
];

/// Shorter prefixes are default routes, which VPN clients split into parts.
const PREFIX_MIN: u32 = 8;

struct Route<'a> {
    interface: &'a str,
    destination: Ipv4Addr,
    gateway: Ipv4Addr,
    prefix: u32,
}

impl<'a> Route<'a> {
    /// Parses a line of `/proc/net/route` from a little-endian host.
    fn parse(line: &'a str) -> Option<Self> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, destination, gateway, _, _, _, _, mask, ..] = fields.as_slice() else {
            return None;
        };
        let bits = |text| u32::from_str_radix(text, 16).ok().map(u32::swap_bytes);
        Some(Self {
            interface,
            destination: bits(destination)?.into(),
            gateway: bits(gateway)?.into(),
            prefix: bits(mask)?.count_ones(),
        })
    }

    fn overlaps(&self, cidr: &str) -> bool {
        let (address, prefix) = cidr.trim().split_once('/').unwrap_or_default();
        let (Ok(address), Ok(prefix)) = (address.parse::<Ipv4Addr>(), prefix.parse::<u32>()) else {
            return false;
        };
        (address.to_bits() ^ self.destination.to_bits()).leading_zeros() >= prefix.min(self.prefix)
    }
}

/// Reports an interface that the settings choose for the pod network, and without which K3s exits.
pub(super) fn check_interface(inspection: &HostInspection) -> Option<Problem> {
    let (name, others) = inspection.missing_interface.as_ref()?;
    let message = format!("it has no interface {name}, which `flannel-iface` names");
    let action = format!(
        "set `flannel-iface` to one of its interfaces ({}), or remove it",
        others.join(", ")
    );
    let why = "K3s sends the traffic of pods through this interface, and does not start without it";
    let finding = Problem::failure(Check::Route, "no interface", message).with_impact(why);
    Some(finding.advise(action).forceable())
}

/// Returns a warning for each route that overlaps a network of the cluster and is not part of it.
pub(super) fn check(cluster: &ClusterFacts, inspection: &HostInspection) -> Vec<Problem> {
    let views = || cluster.hosts.iter().filter_map(|host| host.view.as_ref());
    let is_node = |address: String| {
        cluster.hosts.iter().any(|host| host.node_ip.as_ref() == Some(&address))
            || views().flat_map(|view| &view.nodes).any(|node| node.internal_ip == address)
    };
    let is_foreign = |route: &Route<'_>| {
        route.prefix >= PREFIX_MIN
            && !PLUGIN_INTERFACES.iter().any(|prefix| route.interface.starts_with(prefix))
            && !is_node(route.gateway.to_string())
    };
    // A gateway may be an unreachable host, or the former address of a node that no server lists.
    let has_unknown_nodes = cluster.hosts.iter().any(|host| host.lost.is_some())
        || views().all(|view| view.nodes.is_empty())
            && cluster.servers().any(|server| server.disk.is_some());
    let finding = |route: Route<'_>| {
        let (setting, cidr) =
            inspection.cluster_networks.iter().find(|it| route.overlaps(&it.1))?;
        let prefix: u32 = cidr.trim().split_once('/')?.1.parse().ok()?;
        let is_like_pod_route =
            *setting == "cluster-cidr" && route.prefix > prefix && !route.gateway.is_unspecified();
        if has_unknown_nodes && is_like_pod_route {
            return None;
        }
        let message = format!(
            "its route to {}/{} on {} overlaps the cluster's network {cidr} (`{setting}`)",
            route.destination, route.prefix, route.interface
        );
        let action = format!(
            "remove that route, or renumber its network. If the cluster is not created yet, set \
             another `{setting}` in `config`"
        );
        let why = "an address in both networks is reached in only one of them";
        Some(Problem::warning(Check::Route, "overlap", message).with_impact(why).advise(action))
    };
    let routes = inspection.route_table.lines().filter_map(Route::parse);
    routes.filter(is_foreign).filter_map(finding).collect()
}
