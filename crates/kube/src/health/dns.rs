//! Reads the objects of the cluster's DNS.

use std::net::IpAddr;
use std::time::Duration;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{DnsPod, DnsState};

use super::named;
use crate::Client;
use crate::objects::{Controller, Object, Pod, Service, TargetPort, Unread};
use crate::outages::DNS_SERVICE;

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";

/// K3s deletes this object when `CoreDNS` is disabled (`pkg/deploy/controller.go`).
const ADDON: &str = "/apis/k3s.cattle.io/v1/namespaces/kube-system/addons/coredns";

const PORT: u16 = 53;

/// A query for a younger Service could leave a negative answer in the DNS server's cache.
const SERVICE_AGE_MIN: Duration = Duration::from_secs(3);

pub(super) async fn read(
    client: &Client,
    services: &[Service],
    pods: &[Pod],
) -> Result<DnsState, ApiError> {
    let (deployment, addon) = futures::try_join!(
        client.find::<Controller>(DEPLOYMENT),
        client.find::<Object<Option<Unread>, Unread>>(ADDON)
    )?;
    let mut dns = DnsState {
        is_addon: addon.is_some_and(|addon| addon.spec.is_some()),
        replicas: deployment.and_then(|it| it.spec.replicas?.try_into().ok()),
        newest_service: newest_service(services),
        ..DnsState::default()
    };
    let Some(service) = named(services, DNS_SERVICE) else { return Ok(dns) };
    dns.service = service.address(PORT);
    let port = service.spec.ports.iter().find(|it| it.protocol == "UDP");
    let port = match port.and_then(|it| it.target_port.as_ref()) {
        Some(TargetPort::Number(number)) => Some(*number),
        Some(TargetPort::Name(_)) => None,
        None => Some(PORT),
    };
    let describe = |pod: &Pod| {
        let mut state = DnsPod::default();
        state.name.clone_from(&pod.metadata.name);
        state.node.clone_from(&pod.spec.node_name);
        state.address = pod.status.pod_ip.parse::<IpAddr>().ok().zip(port).map(Into::into);
        state.problem = (!pod.is_ready()).then(|| problem(pod).to_owned());
        state
    };
    dns.pods = service.pods(pods).into_iter().flatten().map(describe).collect();
    Ok(dns)
}

fn problem(pod: &Pod) -> &str {
    let stopped = pod.containers().find_map(|container| container.state.stopped());
    let reason = stopped.map(|state| state.reason.as_str()).or(pod.scheduling_problem());
    reason.unwrap_or("it has not passed its readiness probe")
}

fn newest_service(services: &[Service]) -> Option<(String, IpAddr)> {
    let candidates = services.iter().filter_map(|service| {
        let address: IpAddr = service.spec.cluster_ip.parse().ok()?;
        let age = service.metadata.age();
        (age >= SERVICE_AGE_MIN).then_some((age, service, address))
    });
    let (_, service, address) = candidates.min_by_key(|(age, ..)| *age)?;
    let (name, namespace) = (&service.metadata.name, &service.metadata.namespace);
    Some((format!("{name}.{namespace}"), address))
}
