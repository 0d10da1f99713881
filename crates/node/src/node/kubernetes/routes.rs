//! Keeps a route to each node's pods, and leaves the host's other routes alone.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use ipnet::Ipv4Net;
use k3sup_rs_addons::policy::BRIDGE;

use super::process::output;

/// The protocol number that marks the node's routes, also in `killall.sh.j2`. iproute2 has no name for it.
const PROTOCOL: &str = "75";

/// The pod network and the address of each node, as far as they are known.
pub(super) type Topology = BTreeMap<String, (Option<Ipv4Net>, Option<Ipv4Addr>)>;

struct Route {
    network: Ipv4Net,
    gateway: Option<Ipv4Addr>,
    is_ours: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum RouteAction<'a> {
    /// Routes the pod network of the named node.
    Replace(&'a str, Ipv4Net, Ipv4Addr),
    Delete(Ipv4Net, Ipv4Addr),
    /// Restores the route to this node's own pods.
    RestoreBridge(Ipv4Net),
    /// Reports a foreign route that takes traffic from the pods of the named node.
    Report(&'a str, Ipv4Net),
}

/// Corrects the routes of the node `own_name`, and returns a warning for each that stays wrong.
pub(super) async fn ensure(
    cluster_cidr: &str,
    own_name: &str,
    topology: &Topology,
) -> Result<Vec<String>, String> {
    let routes = parse(&ip(&format!("-4 route show root {cluster_cidr}")).await?);
    let mut warnings = Vec::new();
    for action in plan(&routes, own_name, topology) {
        match action {
            RouteAction::Replace(name, network, gateway) => {
                // The user may route to a node in another subnet.
                let has_foreign = routes.iter().any(|it| it.network == network && !it.is_ours);
                let added = ip(&format!("route replace {network} via {gateway} proto {PROTOCOL}")).await;
                warnings.extend(added.err().filter(|_| !has_foreign).map(|reason| {
                    format!(
                        "no route to the pods of {name}; nodes must share a subnet, or use another CNI plugin: {}",
                        reason.replace('`', "")
                    )
                }));
            }
            RouteAction::Delete(network, gateway) => {
                ip(&format!("route del {network} via {gateway}")).await?;
            }
            RouteAction::RestoreBridge(network) if has_bridge_in(network) => {
                ip(&format!("link set {BRIDGE} up")).await?;
                ip(&format!("route replace {network} dev {BRIDGE}")).await?;
            }
            // The first pod creates the bridge.
            RouteAction::RestoreBridge(_) => {}
            RouteAction::Report(name, network) => warnings.push(format!(
                "the host's route to {network} overlaps the pod network of {name}; delete that route"
            )),
        }
    }
    Ok(warnings)
}

async fn ip(line: &str) -> Result<String, String> {
    let arguments: Vec<&str> = line.split(' ').collect();
    output(Path::new("ip"), &arguments).await
}

fn has_bridge_in(network: Ipv4Net) -> bool {
    if_addrs::get_if_addrs().unwrap_or_default().iter().any(|interface| {
        interface.name == BRIDGE
            && matches!(interface.ip(), IpAddr::V4(ip) if network.contains(&ip))
    })
}

/// A route to exactly the network of a node is corrected even without the mark, which earlier
/// releases did not set.
fn plan<'a>(routes: &[Route], own_name: &str, topology: &'a Topology) -> Vec<RouteAction<'a>> {
    let is_stale = |route: &&Route| {
        let owner = topology.iter().find(|(_, (network, _))| *network == Some(route.network));
        owner.map_or(route.is_ours, |(name, _)| name == own_name)
    };
    let stale = routes.iter().filter(is_stale);
    let mut actions: Vec<_> =
        stale.filter_map(|it| Some(RouteAction::Delete(it.network, it.gateway?))).collect();
    for (name, &(network, address)) in topology {
        let Some(network) = network else { continue };
        let (exact, narrower): (Vec<_>, Vec<_>) = routes
            .iter()
            .filter(|route| network.contains(&route.network))
            .partition(|route| route.network == network);
        actions.extend(narrower.iter().map(|route| RouteAction::Report(name, route.network)));
        if name == own_name {
            let is_missing = exact.iter().all(|route| route.gateway.is_some());
            actions.extend(is_missing.then_some(RouteAction::RestoreBridge(network)));
        } else if !exact.iter().any(|route| route.is_ours && route.gateway == address) {
            actions.extend(address.map(|address| RouteAction::Replace(name, network, address)));
        }
    }
    actions
}

/// Reads the output of `ip route`. A type, such as `blackhole`, may precede the destination.
fn parse(text: &str) -> Vec<Route> {
    let destination =
        |word: &str| word.parse().ok().or_else(|| word.parse::<Ipv4Addr>().ok().map(Ipv4Net::from));
    let route = |line: &str| {
        let value = |key: &str| line.split_whitespace().skip_while(|word| *word != key).nth(1);
        Some(Route {
            network: line.split_whitespace().take(2).find_map(destination)?,
            gateway: value("via").and_then(|gateway| gateway.parse().ok()),
            is_ours: value("proto") == Some(PROTOCOL),
        })
    };
    text.lines().filter_map(route).collect()
}

#[cfg(test)]
mod tests {
    use super::RouteAction::{Delete, Replace, Report, RestoreBridge};
    use super::*;

    #[test]
    fn only_marked_routes_and_those_to_nodes_are_changed() {
        let pods = |node| Ipv4Net::new_assert([10, 42, node, 0].into(), 24);
        let host = |node| Ipv4Addr::new(10, 0, 0, node);
        let topology: Topology =
            [1, 2, 3].map(|n| (format!("n{n}"), (Some(pods(n)), Some(host(n))))).into();
        let routes = parse(
            "10.42.1.0/24 dev cni0 proto kernel scope link src 10.42.1.1
             10.42.2.0/24 via 10.0.0.2 dev eth0 proto 75
             blackhole 10.42.2.7
             10.42.3.0/24 via 10.0.0.3 dev eth0
             10.42.4.0/24 via 10.0.0.4 dev eth0 proto 75
             10.42.200.0/24 via 10.0.0.254 dev eth0",
        );
        assert_eq!(
            plan(&routes, "n1", &topology),
            [
                Delete(pods(4), host(4)),
                Report("n2", "10.42.2.7/32".parse().unwrap()),
                Replace("n3", pods(3), host(3))
            ]
        );
        assert_eq!(
            plan(&[], "n1", &topology),
            [
                RestoreBridge(pods(1)),
                Replace("n2", pods(2), host(2)),
                Replace("n3", pods(3), host(3))
            ]
        );
    }
}
