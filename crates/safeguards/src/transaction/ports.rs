//! Tests the ports of Services as a client would: ready pods say nothing about the way to them.
//!
//! A test opens a TCP connection and sends nothing, like a `tcpSocket` probe.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::health::{Applications, HealthProbe, HealthProbeResult, WorkloadState};
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, ReadResult};
use k3sup_rs_runner::waiter::Waiter;

use super::judge::probes_pods;
use super::{POLL_INTERVAL, api};
use crate::Run;

/// The names of Services, by the addresses at which they serve.
pub(crate) type Ports = BTreeMap<SocketAddr, String>;

/// The number of ports that a host tests in parallel, which bounds the cost on a large cluster.
const PORTS_MAX: usize = 128;

/// The time that [`await_open`] gives the ports. Some may never have been open. After a start, the controllers
/// update no endpoint until their earlier lease of 15 s has expired.
const OPENING_TIME: Duration = Duration::from_secs(25);

/// Returns the server from which the ports of Services are tested.
pub(crate) fn client(run: &Run<'_>) -> Option<usize> {
    api::servers(run).into_iter().map(|(index, _)| index).find(|index| probes_pods(run, *index))
}

/// Returns the ports of the Services that have a ready pod, including those of `node`, a name and an address.
pub(crate) fn of(workloads: &[WorkloadState], node: Option<(&str, IpAddr)>) -> Ports {
    let mut ports = Ports::new();
    for service in workloads.iter().filter(|it| !it.ready_on.is_empty()) {
        let has_pod = node.is_some_and(|(name, _)| service.ready_on.iter().any(|it| it == name));
        for address in service.ports.keys().chain(service.local_ports.iter().filter(|_| has_pod)) {
            let ip = if address.ip().is_unspecified() {
                node.map(|(_, address)| address)
            } else {
                Some(address.ip())
            };
            ports.extend(ip.map(|ip| ((ip, address.port()).into(), service.name.clone())));
        }
    }
    ports
}

/// Returns those of `ports` that accept a connection from the host at `index` at once.
pub(super) async fn open(run: &mut Run<'_>, index: usize, ports: Ports) -> Ports {
    let results = probe(run, index, &ports, HealthProbe::ConnectOnce).await;
    ports
        .into_iter()
        .zip(results)
        .filter_map(|(port, result)| (result == HealthProbeResult::Passed).then_some(port))
        .collect()
}

/// Describes each port that was open `before`, should be open `now`, and is not.
pub(crate) async fn closed(
    run: &mut Run<'_>,
    index: usize,
    before: &Ports,
    mut now: Ports,
) -> BTreeMap<SocketAddr, String> {
    now.retain(|address, name| before.get(address) == Some(name));
    let results = probe(run, index, &now, HealthProbe::Connect).await;
    let describe = |((address, name), result)| {
        let HealthProbeResult::Failed(reason) = result else { return None };
        Some((address, format!("{name} accepts no connection at {address} ({reason})")))
    };
    now.into_iter().zip(results).filter_map(describe).collect()
}

/// Waits for the ports of the Services once nodes have started, because kube-proxy opens them only later. Nothing
/// says which were open before, so only a Service without any open port gets a warning.
pub(crate) async fn await_open(
    run: &mut Run<'_>,
    applications: &Applications,
) -> Result<(), Failure> {
    let Some(client) = client(run) else { return Ok(()) };
    let nodes = applications.nodes.iter().filter(|it| it.problem.is_none());
    let nodes = nodes.filter_map(|it| Some((it.name.as_str(), it.address.parse().ok()?)));
    let all: Ports = nodes.flat_map(|it| of(&applications.workloads, Some(it))).collect();
    let mut waiter = Waiter::new("the Services", OPENING_TIME, POLL_INTERVAL);
    loop {
        let closed = closed(run, client, &all, all.clone()).await;
        let Some(reason) = closed.values().next() else { return Ok(()) };
        if !waiter.retry(&*run.context, reason).await? {
            let mut down: BTreeMap<_, _> =
                closed.iter().map(|(port, text)| (all.get(port), text)).collect();
            for (_, service) in all.iter().filter(|(port, _)| !closed.contains_key(port)) {
                down.remove(&Some(service));
            }
            for text in down.into_values() {
                run.context.warn(text.clone());
            }
            return Ok(());
        }
    }
}

async fn probe(
    run: &mut Run<'_>,
    index: usize,
    ports: &Ports,
    kind: fn(SocketAddr) -> HealthProbe,
) -> Vec<HealthProbeResult> {
    let Some(host) = run.hosts.get_mut(index).filter(|_| !ports.is_empty()) else {
        return Vec::new();
    };
    let Some(location) = run.cluster.locations.get(host.name()) else { return Vec::new() };
    let probes = ports.keys().copied().take(PORTS_MAX).map(kind).collect();
    let (user, read) =
        (host.observing_user(), location.kubernetes_read(ApiQuery::HealthProbes(probes)));
    let reply = host.read_uncached(&run.context, user.as_deref(), read).await;
    if let Ok(Ok(ReadResult::Kubernetes(ApiAnswer::HealthProbes(results)))) = reply {
        return results;
    }
    host.warn_once(&run.context, "the ports of the Services could not be tested from here");
    Vec::new()
}
