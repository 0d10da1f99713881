//! Refuses a range for Services that no node could hold, or that would take an address away from something else.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use k3sup_rs_cluster::virtual_ip::is_container_interface;
use k3sup_rs_core::address_range::AddressRange;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_kube::json::{items, text};
use k3sup_rs_kube::objects::{ADDRESS_CONDITION, SHARED_ADDRESS};
use k3sup_rs_runner::hosts::host::HostRun;

use super::{Intent, Observation, Verdict};
use crate::node::settings_of;

pub(super) fn are_usable(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let hosts = Vec::from_iter(observation.hosts().filter(|host| host.facts().is_some()));
    let mut servers = hosts.iter().filter(|host| host.is_server());
    let Some(first) = servers.next() else { return Ok(Vec::new()) };
    let (settings, mut faults) = (settings_of(first), Vec::new());
    let ranges = settings.service_ranges();
    if let Some(other) = servers.find(|other| settings_of(other).service_ranges() != ranges) {
        faults.push(format!("differs between {} and {}", first.name(), other.name()));
    }
    if !ranges.is_empty() && settings.disable().iter().any(|name| name.contains("servicelb")) {
        faults.push("has no effect while `disable` lists servicelb".to_owned());
    }
    // A host in that mode would claim the addresses of the others, and so could not learn that they were withdrawn.
    let uses_ipvs = !observation.is_k3s() && hosts.iter().any(|host| settings_of(host).uses_ipvs());
    if uses_ipvs && !intent.is_new && has_address_condition(observation, "/reason", SHARED_ADDRESS)?
    {
        faults.push("must be applied in an earlier run than kube-proxy's IPVS mode, because Services share the nodes' addresses".to_owned());
    }
    let networks = Vec::from_iter(hosts.iter().flat_map(|host| networks(host)));
    let used = Vec::from_iter(hosts.iter().flat_map(|host| used_addresses(host)));
    faults.extend(ranges.iter().filter_map(|range| obstacle(*range, &networks, &used)));
    let refusal = |fault| {
        let remedy = Remedy::manual("correct the inventory").then_again();
        Problem::new(format!("`service_addresses` {fault}"), remedy).nothing_changed()
    };
    Ok(faults.into_iter().map(refusal).collect())
}

/// Returns whether the built-in node's condition on a Service has `value` at `pointer`.
pub(super) fn has_address_condition(
    observation: &Observation<'_, '_>,
    pointer: &str,
    value: &str,
) -> Result<bool, ReadError> {
    let services = observation.objects("/api/v1/services")?;
    let mut conditions = services.iter().flat_map(|service| items(service, "/status/conditions"));
    Ok(conditions.any(|it| text(it, "/type") == ADDRESS_CONDITION && text(it, pointer) == value))
}

/// Returns the addresses of a host with their subnets. One without a subnet may be that of a Service.
fn networks(host: &HostRun) -> impl Iterator<Item = Ipv4Net> {
    let nics = host.facts().into_iter().flat_map(|facts| &facts.machine.nics);
    let addresses = nics
        .filter(|nic| nic.kind != "loopback" && !is_container_interface(&nic.name))
        .flat_map(|nic| &nic.addresses);
    addresses.filter_map(|own| match own.address {
        IpAddr::V4(address) if own.prefix < 32 => Ipv4Net::new(address, own.prefix).ok(),
        _ => None,
    })
}

/// Returns the addresses that `host` has or needs, each with its description.
fn used_addresses(host: &HostRun) -> Vec<(Ipv4Addr, String)> {
    let (settings, name) = (settings_of(host), host.name());
    let gateway = host.facts().and_then(|facts| facts.machine.gateway.clone());
    let named = [
        (gateway, format!("the gateway of {name}")),
        (settings.api_vip(), "`api_vip`".to_owned()),
        (settings.loadbalancer_vip(), "`loadbalancer_vip`".to_owned()),
    ];
    let named = named
        .into_iter()
        .filter_map(|(text, what)| Some((text?.split('/').next()?.parse().ok()?, what)));
    networks(host).map(|own| (own.addr(), format!("an address of {name}"))).chain(named).collect()
}

fn obstacle(
    range: AddressRange,
    networks: &[Ipv4Net],
    used: &[(Ipv4Addr, String)],
) -> Option<String> {
    if let Some((address, what)) = used.iter().find(|(address, _)| range.contains(*address)) {
        return Some(format!("{range} includes {address}, which is {what}"));
    }
    let holds =
        |subnet: &Ipv4Net| subnet.network() < range.first && range.last < subnet.broadcast();
    (!networks.iter().any(holds)).then(|| {
        let subnets = Ipv4Net::aggregate(&networks.iter().map(Ipv4Net::trunc).collect());
        let subnets = Vec::from_iter(subnets.iter().map(ToString::to_string));
        format!(
            "{range} is not within the host addresses of a subnet of the nodes: {}",
            subnets.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_lies_in_a_subnet_and_beside_the_used_addresses() {
        let networks = ["192.0.2.11/24".parse().unwrap()];
        let used = [(Ipv4Addr::new(192, 0, 2, 1), "the gateway".to_owned())];
        let judge = |text: &str| obstacle(text.parse().unwrap(), &networks, &used);
        assert_eq!(judge("192.0.2.200-192.0.2.254"), None);
        assert!(judge("192.0.2.0/28").unwrap().ends_with("which is the gateway"));
        for text in ["192.0.2.240/28", "192.0.3.1-192.0.3.9"] {
            assert!(judge(text).unwrap().ends_with("192.0.2.0/24"), "{text}");
        }
    }
}
