//! Judges each node's Service rules, and the traffic to its pods.

use std::net::SocketAddr;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::health::{Aspect, ClusterObjects, HealthProbe, HealthProbeResult, HostPort};

use super::probes::{BRIDGE_FILTER, IP_FORWARD};
use super::{HealthFacts, HostHealthFacts, bad, good, unknown, warning};
use crate::checks::workloads::names;

/// The value of the finding about pods that have an address from their Node's former network.
pub(super) const STALE_ADDRESSES: &str = "stale addresses";

/// The outcome of one host's probes of the pods on another, or on itself.
struct PodPath<'a> {
    from: &'a HostHealthFacts,
    to: &'a HostHealthFacts,
    works: bool,
    has_route: bool,
}

pub(super) fn assess(facts: &HealthFacts, objects: &ClusterObjects) -> Vec<Problem<Aspect>> {
    let hosts: Vec<&HostHealthFacts> = facts.working_hosts().collect();
    let pairs = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to)));
    let paths: Vec<PodPath<'_>> = pairs.filter_map(|(from, to)| path(facts, from, to)).collect();
    let mut all = Vec::new();
    for host in hosts {
        let network = kernel_settings(host).or_else(|| pod_network(facts, objects, host, &paths));
        let network = match network {
            Some(fault) if fault.severity == Severity::Bad => Some(fault),
            other => api_from_pods(facts, objects, host).or(other),
        };
        let found = service_rules(facts, objects, host).into_iter().chain(network);
        let found = found.chain(host_ports(objects, host));
        all.extend(found.map(|it| it.on(&host.name)));
    }
    if objects.pod_addresses.is_empty() && facts.dns_pods().any(|(pod, _)| pod.address.is_some()) {
        let message = "the pod network was not checked: no ready pod is free of network policies";
        all.push(unknown(Aspect::PodNetwork, message));
    }
    all
}

fn service_rules(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
) -> Option<Problem<Aspect>> {
    let (address, name) = (objects.api_service?, &host.name);
    let probe = HealthProbe::Connect(address);
    if let HealthProbeResult::Inconclusive(reason) = host.probes.get(&probe)? {
        let message = format!("its Services and DNS were not checked: {reason}");
        return Some(unknown(Aspect::ServiceRules, message));
    }
    // An endpoint that no host reaches belongs to a server that is down.
    let blocked = objects.api_endpoints.iter().find(|endpoint| {
        let probe = HealthProbe::Connect(**endpoint);
        host.failure(&probe).is_some() && facts.has_result(&probe, &HealthProbeResult::Passed)
    });
    if let Some(endpoint) = blocked {
        let (ip, port) = (endpoint.ip().to_string(), endpoint.port());
        let server = objects.nodes.iter().find(|it| it.address == ip).map_or(&ip, |it| &it.name);
        let message = format!("its pods cannot reach the API server on {server}, port {port}");
        let step = format!("in any firewall, open TCP port {port} from {name} to {server}");
        return Some(bad(Aspect::ServiceRules, message).advise(step));
    }
    let Some(reason) = host.failure(&probe) else {
        return Some(good(Aspect::ServiceRules));
    };
    let refusal = |endpoint: &SocketAddr| host.failure(&HealthProbe::Connect(*endpoint));
    if let Some(endpoint) = objects.api_endpoints.first()
        && let Some(reasons) = objects.api_endpoints.iter().map(refusal).collect::<Option<Vec<_>>>()
    {
        let reason = reasons.first().unwrap_or(&reason);
        let message = format!(
            "its pods cannot reach the API: no server accepts a connection at the address that it advertises ({endpoint}: {reason})"
        );
        let step = format!(
            "make the servers' `bind-address` and `advertise-address` agree, and in any firewall, open TCP port {}",
            endpoint.port()
        );
        return Some(bad(Aspect::ServiceRules, message).advise(step));
    }
    let problem =
        format!("it cannot connect to the Service default/kubernetes ({address}: {reason})");
    if host.lacks_kube_proxy {
        let message = format!("kube-proxy is disabled, so Services were not checked: {problem}");
        return Some(unknown(Aspect::ServiceRules, message));
    }
    let message = format!("kube-proxy's Service rules are missing or blocked: {problem}");
    let step = format!(
        "make sure that {name} has a default route, and allow the Service network in any firewall there"
    );
    Some(bad(Aspect::ServiceRules, message).advise(step).advise(Remedy::restart(name)))
}

/// The CNI plugin writes these rules once, when a pod starts, so nothing restores them.
fn host_ports(objects: &ClusterObjects, host: &HostHealthFacts) -> Vec<Problem<Aspect>> {
    let assess = |port: &HostPort| {
        let reason = host.failure(&HealthProbe::Forward(port.address, port.target))?;
        let (namespace, name) = port.pod.split_once('/')?;
        let message = format!(
            "the host port {} does not reach the pod {} ({reason}); a firewall may have flushed \
             its rules",
            port.address, port.pod
        );
        let delete =
            Remedy::delete_object(namespace, "Pod", name).because("a new pod gets new rules");
        let forget = Remedy::manual("delete the lines with `CNI-` from the firewall's saved rules")
            .then(Remedy::run(&format!("reboot --all --limit {}", host.name)))
            .when("the port stays closed");
        Some(bad(Aspect::HostPorts, message).advise(delete.or(forget)))
    };
    objects.host_ports.iter().filter_map(assess).collect()
}

/// Finds an address of the API that the host reaches, but none of its pods.
fn api_from_pods(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
) -> Option<Problem<Aspect>> {
    let target = objects.api_endpoints.iter().chain(&objects.api_service).find(|target| {
        let probes = facts.pod_probes(host, **target);
        host.has_passed(&HealthProbe::Connect(**target))
            && probes.iter().any(|probe| host.failure(probe).is_some())
            && !probes.iter().any(|probe| host.has_passed(probe))
    })?;
    let message = format!("its pods cannot reach the API at {target}, although the host can");
    // A policy for the whole cluster may intend that.
    let severity = if objects.has_policy_controller { Severity::Warning } else { Severity::Bad };
    let step = format!(
        "in the firewalls of {} and the servers, allow traffic from the pod network (INPUT and FORWARD)",
        host.name
    );
    let restart = format!("none blocks it, run `k3sup-rs restart --limit {}`", host.name);
    Some(
        Problem::of(Aspect::PodNetwork, severity, message)
            .advise(Remedy::manual(step).or_if(restart)),
    )
}

fn kernel_settings(host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let effects = [
        (IP_FORWARD, "it does not forward the traffic of its pods"),
        (BRIDGE_FILTER, "its pods cannot use Services whose pods are on the same node"),
    ];
    let is_off = |setting: &str| host.failure(&HealthProbe::Sysctl(setting.to_owned())).is_some();
    let (setting, effect) = effects.into_iter().find(|(setting, _)| is_off(setting))?;
    let fault = bad(Aspect::PodNetwork, format!("{setting} is 0, so {effect}"));
    let step = format!("remove any {setting}=0 from the sysctl files of {}", host.name);
    Some(fault.advise(step).advise(Remedy::restart(&host.name)))
}

/// A path works if any pod responds, because a single pod may filter its own traffic.
fn path<'a>(
    facts: &HealthFacts,
    from: &'a HostHealthFacts,
    to: &'a HostHealthFacts,
) -> Option<PodPath<'a>> {
    let addresses = facts.objects.as_ref()?.pod_addresses.get(&to.node_name)?;
    let results: Vec<&HealthProbeResult> = addresses
        .iter()
        .filter_map(|address| from.probes.get(&HealthProbe::Pod(*address)))
        .filter(|result| !matches!(result, HealthProbeResult::Inconclusive(_)))
        .collect();
    // A firewall's rejection looks like a pod's own refusal, but it cannot pass for a DNS answer.
    let blocks_dns = || {
        let servers = facts.dns_pods().filter_map(|(pod, _)| pod.address);
        servers
            .filter(|server| addresses.contains(&server.ip()))
            .filter_map(|server| facts.api_name_probe(server))
            .any(|probe| to.has_passed(&probe) && from.failure(&probe).is_some())
    };
    let works = results.contains(&&HealthProbeResult::Passed) && !blocks_dns();
    let has_route = !results.contains(&&HealthProbeResult::NoRoute);
    (!results.is_empty()).then_some(PodPath { from, to, works, has_route })
}

fn pod_network(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
    paths: &[PodPath<'_>],
) -> Option<Problem<Aspect>> {
    let name = &host.name;
    let stale_pods = objects.stale_pods.get(&host.node_name);
    if let Some(pods) = stale_pods.filter(|_| !facts.settings.has_custom_network) {
        let pods: Vec<String> = pods.iter().map(|pod| pod.name.clone()).collect();
        let message = format!(
            "its Node was registered again with another network, so other nodes cannot reach {}",
            names(&pods)
        );
        let remedy = Remedy::up().which("replaces those pods");
        let fault = bad(Aspect::PodNetwork, message).with_value(STALE_ADDRESSES);
        return Some(fault.advise(remedy));
    }
    // A broken path is its target's fault if no other node reaches that either.
    let is_target_at_fault = |path: &PodPath<'_>| {
        let mut inbound = paths.iter().filter(|it| it.to.name == path.to.name);
        path.has_route && !inbound.any(|it| it.works && it.from.name != it.to.name)
    };
    let broken = || paths.iter().filter(|path| !path.works);
    let sources = broken().filter(|path| path.to.name == *name && is_target_at_fault(path));
    let sources: Vec<String> = sources.map(|path| path.from.name.clone()).collect();
    let outbound = || broken().filter(|path| path.from.name == *name && !is_target_at_fault(path));
    let targets: Vec<String> = outbound().map(|path| path.to.name.clone()).collect();
    let (message, peers) = if outbound().any(|path| !path.has_route) {
        (format!("it has no route to the pods on {}", names(&targets)), Vec::new())
    } else if !sources.is_empty() {
        (format!("its pods cannot be reached from {}", names(&sources)), sources)
    } else if !targets.is_empty() {
        (format!("it cannot reach the pods on {}", names(&targets)), targets)
    } else {
        let is_tested = paths.iter().any(|path| path.works && path.from.name == *name);
        return is_tested.then(|| good(Aspect::PodNetwork));
    };
    if objects.has_policy_controller {
        let message = format!("{message}, which a policy of the CNI plugin may intend");
        let step = "to test from inside pods, set `doctor_image`";
        return Some(warning(Aspect::PodNetwork, message).advise(step));
    }
    let fault = bad(Aspect::PodNetwork, message);
    let policy_route = host.probes.values().find_map(|result| match result {
        HealthProbeResult::PolicyRoute(route) => Some(route),
        _ => None,
    });
    if let Some(route) = policy_route.filter(|_| !facts.settings.has_custom_network) {
        return Some(fault.advise(format!(
            "{name} routes to a pod as `{route}`; exclude the pod network from that table, which \
             `ip rule` selects and a VPN may have added"
        )));
    }
    if facts.settings.has_custom_network {
        return Some(fault.advise(format!(
            "allow the CNI plugin's traffic in any firewall, and restart the plugin's pod on {name}"
        )));
    }
    // No restart helps a pod whose bridge has been deleted. Traffic from its own host passes no FORWARD rule.
    if broken().any(|path| path.from.name == *name && path.to.name == *name) {
        let step = format!(
            "allow the pod network's traffic in the firewall of {name} (INPUT, OUTPUT and FORWARD)"
        );
        let firewall =
            Remedy::manual(step).then(Remedy::restart(name)).when("a firewall blocks the pods");
        let reboot = Remedy::run(&format!("reboot --all --limit {name}"))
            .which("connects the pods to their bridge again");
        return Some(fault.advise(firewall.or(reboot.when("none does"))));
    }
    if peers.is_empty() {
        return Some(fault.advise(Remedy::restart(name)));
    }
    let overlay = facts.settings.overlay_port;
    let overlay = overlay.map_or_default(|port| format!(" and UDP port {port}"));
    let step = format!(
        "in the firewalls of {name} and {}, allow the pod network's traffic (FORWARD){overlay}",
        names(&peers)
    );
    Some(fault.advise(step).advise(Remedy::restart(name)))
}
