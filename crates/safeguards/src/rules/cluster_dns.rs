//! Warns about a DNS server for pods that cannot be the cluster's DNS Service.

use super::{Intent, Observation, Verdict, notice};
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::node::settings_of;
use crate::survey::components::kubelet_settings;
use ipnet::IpNet;
use k3sup_rs_runner::hosts::host::HostRun;

/// Only warns, because a resolver on the nodes may have any address.
#[expect(clippy::unnecessary_wraps, reason = "the signature of a rule")]
pub(super) fn is_in_cluster(_: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let (cluster, mut users) = (observation.cluster(), BTreeMap::<IpAddr, Vec<&str>>::new());
    let nodes = observation.hosts().filter(|host| !host.observe_only && cluster.has_kubernetes());
    for host in nodes.filter(|host| host.is_server() || cluster.has_kubelet(host.name())) {
        for address in dns_addresses(host) {
            users.entry(address).or_default().push(host.name());
        }
    }
    let describe = |(address, mut hosts): (IpAddr, Vec<&str>)| {
        let networks = observation.networks().into_iter().filter(|(key, _)| *key == "service-cidr");
        let networks: Vec<String> = networks.map(|(_, cidr)| cidr).collect();
        hosts.dedup();
        (!is_expected(address, &networks)).then(|| {
            notice(format!(
                "{}: `cluster-dns` {address} is outside the Service network {}, so pods resolve \
                 no Service unless you run a DNS server for the cluster there",
                hosts.join(", "),
                networks.join(",")
            ))
        })
    };
    Ok(users.into_iter().filter_map(describe).collect())
}

fn dns_addresses(host: &HostRun) -> Vec<IpAddr> {
    let of_kubelet = kubelet_settings(host).items("cluster-dns").unwrap_or_default();
    let lists = settings_of(host).config_text("cluster-dns").into_iter().chain(of_kubelet);
    lists.flat_map(|list| leading_addresses(&list)).collect()
}

/// Parses a comma-separated list, up to the first item that is not an address.
fn leading_addresses(list: &str) -> Vec<IpAddr> {
    list.split(',').map_while(|item| item.trim().parse().ok()).collect()
}

/// Returns whether `address` is in one of `networks`, or link-local as node-local DNS usually is.
fn is_expected(address: IpAddr, networks: &[String]) -> bool {
    let mut all = networks.iter().map(String::as_str).chain(["169.254.0.0/16"]);
    all.any(|cidr| cidr.trim().parse::<IpNet>().is_ok_and(|network| network.contains(&address)))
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
