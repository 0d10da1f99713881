//! Decides which connections each host tries.

use std::net::{IpAddr, SocketAddr};

use k3sup_rs_protocol::health::{DnsPod, HealthProbe, HealthProbeResult, WorkloadState};

use super::{HealthFacts, HostHealthFacts};

/// The number of nodes whose pods each node probes, which bounds the cost on a large cluster.
const TARGETS_MAX: usize = 6;

/// The number of Services whose ports are tested, for the same reason.
const SERVICES_MAX: usize = 100;

pub(super) const IP_FORWARD: &str = "net.ipv4.ip_forward";
pub(super) const BRIDGE_FILTER: &str = "net.bridge.bridge-nf-call-iptables";

impl HealthFacts {
    /// Returns the probes for `host`, once the objects have been read. Nodes that are known to be
    /// down are left out, so that no time is spent waiting for them.
    pub fn probes(&self, host: &HostHealthFacts) -> Vec<HealthProbe> {
        let mut probes = Vec::new();
        let Some(objects) = self.objects.as_ref().filter(|_| !host.is_lab) else { return probes };
        if host.serves_api() {
            let nodes = self.working_hosts().map(|it| it.node_name.clone());
            probes.extend(nodes.map(HealthProbe::Kubelet));
        }
        let Some(api_service) = objects.api_service.filter(|_| self.is_working(host)) else {
            return probes;
        };
        probes.push(HealthProbe::Sysctl(IP_FORWARD.to_owned()));
        if !self.settings.has_custom_network {
            probes.push(HealthProbe::Sysctl(BRIDGE_FILTER.to_owned()));
        }
        probes.push(HealthProbe::Connect(api_service));
        let host_ports = objects.host_ports.iter().filter(|it| it.node == host.node_name);
        probes.extend(host_ports.map(|it| HealthProbe::Forward(it.address, it.target)));
        probes.extend(objects.api_endpoints.iter().copied().map(HealthProbe::Connect));
        for target in objects.api_endpoints.iter().chain([&api_service]) {
            probes.extend(self.pod_probes(host, *target));
        }
        // Each host starts with itself, so that together they cover all nodes.
        let is_other = |it: &&HostHealthFacts| it.name != host.name;
        let following = self.hosts.iter().skip_while(is_other);
        let targets = following.chain(self.hosts.iter().take_while(is_other));
        let pods = targets
            .filter(|it| self.is_working(it))
            .filter_map(|it| objects.pod_addresses.get(&it.node_name));
        probes.extend(pods.take(TARGETS_MAX).flatten().copied().map(HealthProbe::Pod));
        for server in self.dns_pods().take(TARGETS_MAX).filter_map(|(pod, _)| pod.address) {
            probes.extend(self.api_name_probe(server));
            probes.extend(self.newest_name_probe(server));
        }
        let local_dns = self.dns_pods().filter(|(_, it)| it.name == host.name);
        probes.extend(local_dns.filter_map(|(pod, _)| pod.address).map(HealthProbe::Upstream));
        probes.extend(self.dns_service_probe().filter(|_| self.dns_pods().next().is_some()));
        if host.serves_api() {
            probes.extend(self.working_hosts().filter_map(|it| self.kubelet_dns_probe(it)));
        }
        if self.service_client().is_some_and(|it| it.name == host.name) {
            probes.extend(self.open_services().flat_map(|it| it.1).map(HealthProbe::Connect));
        }
        probes
    }

    /// Returns the host that connects to the Services of applications, if any does.
    pub(super) fn service_client(&self) -> Option<&HostHealthFacts> {
        self.working_hosts().next().filter(|_| self.tests_services)
    }

    /// Returns the Services that should accept a connection from any node, with their addresses.
    pub(super) fn open_services(&self) -> impl Iterator<Item = (&WorkloadState, Vec<SocketAddr>)> {
        let services =
            self.objects.iter().filter(|it| !it.has_policy_controller).flat_map(|objects| {
                let is_isolated = |service: &WorkloadState| {
                    let prefix = format!("{}/", service.namespace());
                    objects.network_policies.iter().any(|policy| policy.starts_with(&prefix))
                };
                let all = objects.workloads.iter().flatten();
                all.filter(move |it| {
                    !it.ports.is_empty() && !it.ready_on.is_empty() && !is_isolated(it)
                })
            });
        // Kubernetes counts the pods of a host that is down as ready for a while.
        let is_down = |node: &String| self.host_of(node).is_some_and(HostHealthFacts::is_down);
        let services = services.filter(move |it| !it.ready_on.iter().any(is_down));
        services.take(SERVICES_MAX).map(|service| {
            (
                service,
                service.ports.keys().copied().filter(|it| !it.ip().is_unspecified()).collect(),
            )
        })
    }

    /// Returns the connections to `target` from a few pods on `host` that no policy isolates.
    pub(super) fn pod_probes(
        &self,
        host: &HostHealthFacts,
        target: SocketAddr,
    ) -> Vec<HealthProbe> {
        let Some(objects) = &self.objects else { return Vec::new() };
        let mut pods = objects.pod_addresses.get(&host.node_name).cloned().unwrap_or_default();
        // A DNS pod that cannot reach the API never becomes ready, and may be the only pod.
        if pods.is_empty() && objects.network_policies.is_empty() {
            let dns = objects.dns.iter().flat_map(|dns| &dns.pods);
            let local = dns.filter(|pod| pod.node == host.node_name);
            pods.extend(local.filter_map(|pod| Some(pod.address?.ip())));
        }
        pods.retain(|pod| pod.is_ipv4() == target.is_ipv4());
        pods.into_iter().map(|pod| HealthProbe::ConnectFromPod(pod, target)).collect()
    }

    pub(super) fn kubelet_dns_probe(&self, host: &HostHealthFacts) -> Option<HealthProbe> {
        let objects = self.objects.as_ref()?;
        Some(HealthProbe::KubeletDns {
            node: host.node_name.clone(),
            service: objects.dns.as_ref()?.service?.ip(),
            domain: self.settings.domain.clone(),
            api: objects.api_service?.ip(),
        })
    }

    /// Returns the ready DNS pods on working hosts, with those hosts.
    pub(super) fn dns_pods(&self) -> impl Iterator<Item = (&DnsPod, &HostHealthFacts)> {
        let pods = self.objects.iter().flat_map(|it| &it.dns).flat_map(|dns| &dns.pods);
        pods.filter(|pod| pod.problem.is_none())
            .filter_map(|pod| Some((pod, self.host_of(&pod.node)?)))
            .filter(|(_, host)| self.is_working(host))
    }

    pub(super) fn dns_service_probe(&self) -> Option<HealthProbe> {
        self.api_name_probe(self.objects.as_ref()?.dns.as_ref()?.service?)
    }

    /// Asks for the Service that every cluster has from its start.
    pub(super) fn api_name_probe(&self, server: SocketAddr) -> Option<HealthProbe> {
        let address = self.objects.as_ref()?.api_service?.ip();
        Some(self.name_probe(server, "kubernetes.default", address))
    }

    /// Asks for the Service that a DNS server misses first when it stops watching the API.
    pub(super) fn newest_name_probe(&self, server: SocketAddr) -> Option<HealthProbe> {
        let (service, address) = self.objects.as_ref()?.dns.as_ref()?.newest_service.as_ref()?;
        Some(self.name_probe(server, service, *address))
    }

    fn name_probe(&self, server: SocketAddr, service: &str, address: IpAddr) -> HealthProbe {
        let name = format!("{service}.svc.{}", self.settings.domain);
        HealthProbe::Resolve { server, name, address }
    }

    /// Returns whether `probe` has had `result` on any host.
    pub(super) fn has_result(&self, probe: &HealthProbe, result: &HealthProbeResult) -> bool {
        self.hosts.iter().any(|host| host.probes.get(probe) == Some(result))
    }
}

impl HostHealthFacts {
    pub(super) fn has_passed(&self, probe: &HealthProbe) -> bool {
        self.probes.get(probe) == Some(&HealthProbeResult::Passed)
    }

    /// Returns the reason if `probe` has failed on this host.
    pub(super) fn failure(&self, probe: &HealthProbe) -> Option<&str> {
        match self.probes.get(probe)? {
            HealthProbeResult::Failed(reason) | HealthProbeResult::PolicyRoute(reason) => {
                Some(reason)
            }
            HealthProbeResult::NoRoute => Some("no route"),
            HealthProbeResult::WrongAnswer => Some("wrong answer"),
            HealthProbeResult::Passed | HealthProbeResult::Inconclusive(_) => None,
        }
    }
}
