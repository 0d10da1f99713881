//! Judges the cluster's DNS: its objects, each of its pods, and its Service from each node.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::health::{
    Aspect, ClusterObjects, DnsPod, DnsState, HealthProbe, HealthProbeResult,
};

use super::{ClusterHealth, HealthFacts, HostHealthFacts, bad, good, unknown, warning};

const KUBECTL: &str = "kubectl -n kube-system";

/// `lower` has the assessments of everything that DNS depends on.
pub(super) fn assess(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    lower: &ClusterHealth,
) -> Vec<Problem<Aspect>> {
    let is_wanted =
        |dns: &&DnsState| facts.settings.applies_dns || dns.is_addon || dns.service.is_some();
    let Some(dns) = objects.dns.as_ref().filter(is_wanted).filter(|_| !objects.nodes.is_empty())
    else {
        return Vec::new();
    };
    if let Some(fault) = missing_objects(facts, dns).or_else(|| no_ready_pod(facts, dns, lower)) {
        return vec![fault.with_value("down")];
    }
    let mut all: Vec<Problem<Aspect>> = facts
        .dns_pods()
        .filter(|(_, host)| !has_network_fault(lower, host))
        .filter_map(|(pod, host)| Some(broken_pod(facts, dns, pod, host)?.on(&host.name)))
        .collect();
    if all.is_empty() {
        for host in facts.working_hosts() {
            let found =
                kubelet_settings(facts, host).or_else(|| service(facts, objects, host, lower));
            all.extend(found.map(|it| it.on(&host.name)));
        }
        all.extend(facts.dns_pods().filter_map(|(pod, host)| upstream(facts, pod, host)));
        all.push(redundancy(dns, objects.nodes.len()));
    }
    all
}

fn has_network_fault(lower: &ClusterHealth, host: &HostHealthFacts) -> bool {
    let mut faults = lower.faults_on(&host.name);
    faults.any(|it| matches!(it.check, Aspect::ServiceRules | Aspect::PodNetwork))
}

/// Adds the command that applies the manifests again. K3s does that when a server starts.
fn then_reapply(fault: Problem<Aspect>, facts: &HealthFacts, dns: &DnsState) -> Problem<Aspect> {
    match facts.hosts.iter().find(|host| dns.is_addon && host.serves_api()) {
        Some(server) => fault.advise(Remedy::restart(&server.name)),
        None => fault.advise(Remedy::up()),
    }
}

fn missing_objects(facts: &HealthFacts, dns: &DnsState) -> Option<Problem<Aspect>> {
    let down = |reason: &str| bad(Aspect::Dns, format!("the cluster's DNS is down: {reason}"));
    let fault = match dns.replicas {
        _ if dns.service.is_none() => down("the Service kube-system/kube-dns does not exist"),
        _ if !dns.pods.is_empty() => return None,
        Some(0) if facts.settings.applies_dns => down("CoreDNS is scaled to 0"),
        // K3s's manifest leaves the number of replicas to the user.
        Some(0) => {
            let step = format!("run `{KUBECTL} scale deployment coredns --replicas=2`");
            return Some(down("CoreDNS is scaled to 0").advise(step));
        }
        Some(_) => down("its Service selects no pod of CoreDNS")
            .advise(format!("correct any failure to create pods in `{KUBECTL} get events`")),
        None => down("the Deployment kube-system/coredns does not exist"),
    };
    Some(then_reapply(fault, facts, dns))
}

fn no_ready_pod(
    facts: &HealthFacts,
    dns: &DnsState,
    lower: &ClusterHealth,
) -> Option<Problem<Aspect>> {
    let pod = dns.pods.first().filter(|_| dns.pods.iter().all(|pod| pod.problem.is_some()))?;
    let message = format!("the cluster's DNS has no ready pod: {}", describe(pod)?);
    let fault = bad(Aspect::Dns, message);
    let Some(host) = facts.host_of(&pod.node) else {
        let nodes = facts.objects.iter().flat_map(|it| &it.nodes);
        let cordoned: Vec<_> = nodes.filter(|it| it.is_cordoned).collect();
        let room = Remedy::manual("give CoreDNS a node that is Ready and has room");
        if cordoned.is_empty() {
            return Some(fault.advise(room));
        }
        let uncordon = super::nodes::uncordon(&cordoned);
        return Some(fault.advise(uncordon.or(room.when("that does not help"))));
    };
    let fault = fault.on(&host.name);
    if lower.faults_on(&host.name).any(|it| it.check != Aspect::Kubelet) {
        return Some(fault.advise(format!("repair the other faults of {}", host.name)));
    }
    let step = format!(
        "unless it is still starting, correct its image or the error in `{KUBECTL} logs {}`",
        pod.name
    );
    Some(then_reapply(fault.advise(step), facts, dns))
}

fn describe(pod: &DnsPod) -> Option<String> {
    Some(format!("the CoreDNS pod {} is not ready ({})", pod.name, pod.problem.as_ref()?))
}

/// Checks a pod that Kubernetes reports as ready.
fn broken_pod(
    facts: &HealthFacts,
    dns: &DnsState,
    pod: &DnsPod,
    host: &HostHealthFacts,
) -> Option<Problem<Aspect>> {
    let passes = |probe: &HealthProbe| facts.has_result(probe, &HealthProbeResult::Passed);
    let is_wrong = |probe: &HealthProbe| {
        facts.has_result(probe, &HealthProbeResult::WrongAnswer) && !passes(probe)
    };
    let fault = |problem: &str| bad(Aspect::Dns, format!("the CoreDNS pod {} {problem}", pod.name));
    let replace = format!("run `{KUBECTL} delete pod {}`", pod.name);
    let probe = facts.api_name_probe(pod.address?)?;
    if is_wrong(&probe) {
        let problem = format!(
            "does not resolve kubernetes.default.svc.{}; its Corefile may have been changed",
            facts.settings.domain
        );
        return Some(then_reapply(fault(&problem), facts, dns));
    }
    // Network policies never apply to traffic from a pod's own node.
    if let Some(reason) = host.failure(&probe).filter(|_| !passes(&probe)) {
        let fault = fault(&format!("does not answer DNS queries: {reason}"));
        let step = format!("allow UDP port 53 in any firewall on {}; then {replace}", host.name);
        return Some(fault.advise(step));
    }
    let (service, _) = dns.newest_service.as_ref()?;
    is_wrong(&facts.newest_name_probe(pod.address?)?).then(|| {
        fault(&format!("serves stale DNS data: it does not know the Service {service}"))
            .advise(replace)
    })
}

/// A pod keeps the name servers that its host had when it started.
fn upstream(facts: &HealthFacts, pod: &DnsPod, host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let answers = host.has_passed(&facts.api_name_probe(pod.address?)?);
    let reason = host.failure(&HealthProbe::Upstream(pod.address?)).filter(|_| answers)?;
    let message =
        format!("the CoreDNS pod {} resolves no name outside the cluster: {reason}", pod.name);
    let step = format!(
        "to give it the host's current name servers, run `{KUBECTL} rollout restart deployment coredns`"
    );
    let other = "that does not help, check `resolv-conf`, and allow DNS from pods in any firewall";
    let remedy = Remedy::manual(step).or_if(other);
    Some(bad(Aspect::UpstreamDns, message).advise(remedy).on(&host.name))
}

/// Only a server that can use the DNS Service can tell that other settings do not work.
fn kubelet_settings(facts: &HealthFacts, host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let (probe, service) = (facts.kubelet_dns_probe(host)?, facts.dns_service_probe()?);
    let mut servers = facts.hosts.iter().filter(|server| server.has_passed(&service));
    let reason = servers.find_map(|server| server.failure(&probe))?;
    let step = format!(
        "if the Service kube-dns was recreated with another address, delete it; otherwise correct \
         `cluster-dns` or `cluster-domain` in the inventory's kubelet settings for {}",
        host.name
    );
    let fault = bad(Aspect::Dns, format!("its new pods resolve no Service: {reason}"));
    Some(
        fault
            .advise(step)
            .advise(Remedy::up().or_if("pods have started there meanwhile, recreate them")),
    )
}

/// Checks that queries from `host` reach the pods through their Service.
fn service(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
    lower: &ClusterHealth,
) -> Option<Problem<Aspect>> {
    let probe = facts.dns_service_probe()?;
    let Some(reason) = host.failure(&probe) else {
        return host.has_passed(&probe).then(|| good(Aspect::Dns));
    };
    let mut involved = facts.dns_pods().map(|(_, host)| host).chain([host]);
    if involved.any(|host| has_network_fault(lower, host)) {
        return None;
    }
    let message = format!("the cluster's DNS does not answer this node: {reason}");
    let has_policy = objects.network_policies.iter().any(|it| it.starts_with("kube-system/"));
    if host.lacks_kube_proxy
        || objects.has_policy_controller
        || (has_policy && facts.enforces_policies())
    {
        let message = format!("{message}; it may be open to pods only, which `doctor_image` tests");
        return Some(unknown(Aspect::Dns, message));
    }
    let step = format!("allow UDP port 53 from {} to the pod network in any firewall", host.name);
    let mut fault = bad(Aspect::Dns, message).advise(step);
    if !facts.has_result(&probe, &HealthProbeResult::Passed) {
        fault = then_reapply(fault, facts, objects.dns.as_ref()?);
    }
    Some(fault.advise(Remedy::restart(&host.name)))
}

fn redundancy(dns: &DnsState, node_count: usize) -> Problem<Aspect> {
    let ready = || dns.pods.iter().filter(|pod| pod.problem.is_none());
    let nodes: BTreeSet<&str> = ready().map(|pod| pod.node.as_str()).collect();
    let Some(only) = ready().next().filter(|_| nodes.len() == 1 && node_count > 1) else {
        return good(Aspect::Dns).with_value(format!("{} nodes", nodes.len()));
    };
    let step = if let Some(problem) = dns.pods.iter().find_map(describe) {
        format!("get its other replica running: {problem}")
    } else if ready().count() > 1 {
        format!("to schedule a replica again, run `{KUBECTL} delete pod {}`", only.name)
    } else if dns.replicas == Some(1) {
        format!("run `{KUBECTL} scale deployment coredns --replicas=2`")
    } else {
        format!("see why it has no second pod in `{KUBECTL} get events`")
    };
    let message = format!(
        "CoreDNS runs only on {}; if that node dies, no pod resolves names until it is rescheduled",
        only.node
    );
    warning(Aspect::Dns, message).with_value("1 node").advise(step)
}
