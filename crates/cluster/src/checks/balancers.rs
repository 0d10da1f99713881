//! Checks the load balancers and their virtual IP.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::layout::Role;

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::inspection::{BalancerInspection, Inspections};
use super::installation::disabled_finding;

/// Returns the findings of the load balancer on `host`.
pub(super) fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    balancer: &BalancerInspection,
    is_frozen: bool,
) -> Vec<Problem> {
    let disabled = balancer.services.iter().filter(|(_, it)| it.exists && !it.enabled);
    let mut findings: Vec<Problem> =
        disabled.map(|(service, _)| disabled_finding(Check::Endpoint, service)).collect();
    findings.push(check_forwarding(cluster, &host.name, balancer, is_frozen));
    findings
}

fn check_forwarding(
    cluster: &ClusterFacts,
    host: &str,
    balancer: &BalancerInspection,
    is_frozen: bool,
) -> Problem {
    let BalancerInspection { program, port, .. } = balancer;
    let failure = |value, message: String| Problem::failure(Check::Endpoint, value, message);
    // `up` switches between the two programs.
    let is_foreign = |name: &&String| !matches!(name.as_str(), "haproxy" | "nginx");
    if let Some(holder) = balancer.listener.as_ref().filter(is_foreign) {
        return failure("taken", format!("port {port} of {program} is taken by {holder}"))
            .advise(format!("stop {holder} on {host}"));
    }
    if let Some(error) = &balancer.config_error {
        return failure("misconfigured", format!("{program} rejects its configuration: {error}"))
            .advise(Remedy::up());
    }
    if let Some((service, _)) = balancer.services.iter().find(|(_, facts)| !facts.active) {
        return failure("stopped", format!("its service {service} is not running"))
            .advise(Remedy::up());
    }
    if is_frozen {
        return failure("frozen", format!("{program} is frozen and does not respond"))
            .advise(format!("restart the service {program} on {host}"));
    }
    if !balancer.missing_servers.is_empty() {
        let servers = balancer.missing_servers.join(", ");
        let message = format!("the configuration of {program} lacks the address of {servers}");
        return failure("misconfigured", message).advise(Remedy::up());
    }
    if balancer.is_blocked {
        return failure("blocked", format!("connections to port {port} of {program} are dropped"))
            .advise(format!("open {port} in the firewall of {host}"));
    }
    match &balancer.request_error {
        None => Problem::passed(Check::Endpoint, program),
        Some(_) if !cluster.has_ready_server() => Problem::unknown(
            Check::Endpoint,
            format!("{program} has no ready server to forward to"),
        ),
        Some(error) => {
            failure("failing", format!("{program} forwards no request on port {port}: {error}"))
                .advise(Remedy::up().or_if(format!(
                    "that changes nothing, restart the service {program} on {host}"
                )))
        }
    }
}

/// Checks that exactly one load balancer has the virtual IP.
pub(super) fn check_virtual_ip(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Problem> {
    let mut addresses =
        inspections.values().filter_map(|it| it.balancer.as_ref()?.virtual_ip.as_ref());
    let Some(address) = addresses.next() else { return Vec::new() };
    let balancers = || cluster.hosts.iter().filter(|host| host.role == Some(Role::LoadBalancer));
    let holders: Vec<&str> = balancers()
        .filter(|host| host.facts.as_ref().is_some_and(|it| it.addresses.contains(address)))
        .map(|host| host.name.as_str())
        .collect();
    let finding = match holders.as_slice() {
        [holder] => return vec![Problem::passed(Check::Endpoint, address).on(holder)],
        [] if balancers().any(|host| host.facts.is_none()) => {
            let reason = format!("no reachable load balancer has the virtual IP {address}");
            return vec![Problem::unknown(Check::Endpoint, reason)];
        }
        [] => {
            let message = format!("keepalived has assigned the virtual IP {address} to no host");
            Problem::failure(Check::Endpoint, "no holder", message).advise(Remedy::up().or_if(
                "that changes nothing, check `loadbalancer_interface` and restart keepalived",
            ))
        }
        several => {
            let hosts = several.join(" and ");
            let message = format!("keepalived has assigned the virtual IP {address} to {hosts}");
            Problem::failure(Check::Endpoint, "split brain", message)
                .advise(format!("allow VRRP (IP protocol 112) in the firewalls of {hosts}"))
        }
    };
    balancers().map(|host| finding.clone().on(&host.name)).collect()
}
