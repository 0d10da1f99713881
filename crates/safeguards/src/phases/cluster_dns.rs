//! Warns about a DNS server for pods that cannot be the cluster's DNS Service.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::Run;
use crate::node::settings_of;
use crate::survey::components::kubelet_settings;
use crate::survey::inspection::cluster_networks;
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;

/// Only warns, because a resolver on the nodes may have any address.
pub(super) fn warn_about_cluster_dns(run: &Run<'_>) {
    let mut users = BTreeMap::<IpAddr, Vec<&str>>::new();
    let nodes = run.hosts.iter().filter(|it| !it.observe_only && run.cluster.has_kubernetes());
    for host in nodes.filter(|it| it.is_server() || run.cluster.has_kubelet(it.name())) {
        for address in dns_addresses(&run.context, host) {
            users.entry(address).or_default().push(host.name());
        }
    }
    for (address, mut hosts) in users {
        let networks = cluster_networks(run).into_iter().filter(|it| it.0 == "service-cidr");
        let networks: Vec<String> = networks.map(|it| it.1).collect();
        if !is_expected(address, &networks) {
            hosts.dedup();
            run.context.warn(format!(
                "{}: `cluster-dns` {address} is outside the Service network {}, so pods resolve \
                 no Service unless you run a DNS server for the cluster there",
                hosts.join(", "),
                networks.join(",")
            ));
        }
    }
}

fn dns_addresses(context: &RunContext<'_>, host: &HostRun) -> Vec<IpAddr> {
    let of_kubelet = kubelet_settings(context, host).items("cluster-dns").unwrap_or_default();
    let lists = settings_of(host).config_text("cluster-dns").into_iter().chain(of_kubelet);
    lists.flat_map(|list| leading_addresses(&list)).collect()
}

/// Parses a comma-separated list, up to the first item that is not an address.
fn leading_addresses(list: &str) -> Vec<IpAddr> {
    list.split(',').map_while(|item| item.trim().parse().ok()).collect()
}

/// Returns whether `address` is in one of `networks`, or link-local as node-local DNS usually is.
fn is_expected(address: IpAddr, networks: &[String]) -> bool {
    let contains = |cidr: &str| {
        let (network, prefix) = cidr.trim().split_once('/')?;
        let equal_bits = match (address, network.parse::<IpAddr>().ok()?) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return None,
        };
        Some(equal_bits >= prefix.parse::<u32>().ok()?)
    };
    let mut all = networks.iter().map(String::as_str).chain(["169.254.0.0/16"]);
    all.any(|cidr| contains(cidr) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_and_link_local_addresses_are_expected() {
        let networks = ["10.43.0.0/16", "fd00:43::/112"].map(str::to_owned);
        let list = "10.43.0.10,fd00:43::a,169.254.20.10,10.96.0.10,fd00:44::a,v=2,10.0.0.1";
        let results = leading_addresses(list).into_iter().map(|it| is_expected(it, &networks));
        assert_eq!(results.collect::<Vec<_>>(), [true, true, true, false, false]);
    }
}
