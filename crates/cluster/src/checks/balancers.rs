//! Checks the load balancers and their virtual IP.

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::finding::{Check, Finding};
use super::inspection::{BalancerInspection, Inspections};
use super::installation::disabled_finding;
use super::remedy::{Diagnostic, Remedy};
use crate::layout::Role;

/// Returns the findings of the load balancer on `host`.
pub(super) fn check(
    cluster: &ClusterFacts,
    host: &HostObservation,
    balancer: &BalancerInspection,
    is_frozen: bool,
) -> Vec<Diagnostic> {
    let disabled = balancer.services.iter().filter(|(_, it)| it.exists && !it.enabled);
    let mut findings: Vec<Diagnostic> =
        disabled.map(|(service, _)| disabled_finding(Check::Endpoint, service)).collect();
    findings.push(check_forwarding(cluster, &host.name, balancer, is_frozen));
    findings
}

fn check_forwarding(
    cluster: &ClusterFacts,
    host: &str,
    balancer: &BalancerInspection,
    is_frozen: bool,
) -> Diagnostic {
    let BalancerInspection { program, port, .. } = balancer;
    let failure = |value, message: String| Finding::failure(Check::Endpoint, value, message);
    // `up` switches between the two programs.
    let is_foreign = |name: &&String| !matches!(name.as_str(), "haproxy" | "nginx");
    if let Some(holder) = balancer.listener.as_ref().filter(is_foreign) {
        return failure("taken", format!("port {port} of {program} is taken by {holder}"))
            .with_remedy(Remedy::manual(format!("stop {holder} on {host}")));
    }
    if let Some(error) = &balancer.config_error {
        return failure("misconfigured", format!("{program} rejects its configuration: {error}"))
            .with_remedy(Remedy::up());
    }
    if let Some((service, _)) = balancer.services.iter().find(|(_, facts)| !facts.active) {
        return failure("stopped", format!("its service {service} is not running"))
            .with_remedy(Remedy::up());
    }
    if is_frozen {
        return failure("frozen", format!("{program} is frozen and does not respond"))
            .with_remedy(Remedy::manual(format!("restart the service {program} on {host}")));
    }
    if !balancer.missing_servers.is_empty() {
        let servers = balancer.missing_servers.join(", ");
        let message = format!("the configuration of {program} lacks the address of {servers}");
        return failure("misconfigured", message).with_remedy(Remedy::up());
    }
    if balancer.is_blocked {
        return failure("blocked", format!("connections to port {port} of {program} are dropped"))
            .with_remedy(Remedy::manual(format!("open {port} in the firewall of {host}")));
    }
    match &balancer.request_error {
        None => Finding::passed(Check::Endpoint, program).into(),
        Some(_) if !cluster.has_ready_server() => Finding::unknown(
            Check::Endpoint,
            format!("{program} has no ready server to forward to"),
        )
        .into(),
        Some(error) => {
            failure("failing", format!("{program} forwards no request on port {port}: {error}"))
                .with_remedy(Remedy::up().or_if(format!(
                    "that changes nothing, restart the service {program} on {host}"
                )))
        }
    }
}

/// Checks that exactly one load balancer has the virtual IP.
pub(super) fn check_virtual_ip(
    cluster: &ClusterFacts,
    inspections: &Inspections,
) -> Vec<Diagnostic> {
    let mut addresses =
        inspections.values().filter_map(|it| it.balancer.as_ref()?.virtual_ip.as_ref());
    let Some(address) = addresses.next() else { return Vec::new() };
    let balancers = || cluster.hosts.iter().filter(|host| host.role == Some(Role::LoadBalancer));
    let holders: Vec<&str> = balancers()
        .filter(|host| host.facts.as_ref().is_some_and(|it| it.addresses.contains(address)))
        .map(|host| host.name.as_str())
        .collect();
    let finding = match holders.as_slice() {
        [holder] => return vec![Finding::passed(Check::Endpoint, address).for_host(holder).into()],
        [] if balancers().any(|host| host.facts.is_none()) => {
            let reason = format!("no reachable load balancer has the virtual IP {address}");
            return vec![Finding::unknown(Check::Endpoint, reason).into()];
        }
        [] => {
            let message = format!("keepalived has assigned the virtual IP {address} to no host");
            Finding::failure(Check::Endpoint, "no holder", message).with_remedy(Remedy::up().or_if(
                "that changes nothing, check `loadbalancer_interface` and restart keepalived",
            ))
        }
        several => {
            let hosts = several.join(" and ");
            let message = format!("keepalived has assigned the virtual IP {address} to {hosts}");
            Finding::failure(Check::Endpoint, "split brain", message).with_remedy(Remedy::manual(
                format!("allow VRRP (IP protocol 112) in the firewalls of {hosts}"),
            ))
        }
    };
    balancers().map(|host| finding.clone().for_host(&host.name)).collect()
}
