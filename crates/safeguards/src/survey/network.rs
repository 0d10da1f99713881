//! Tests host-to-host connectivity with listeners and probes, and measures disk speed.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::checks::{HostObservation, NetworkTopology, ProbeObservation, RequiredPort};
use k3sup_rs_core::limits::{API_SERVER_PORT, KUBELET_PORT};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{
    DiskSpeed, ListenOutcome, MeasureRequest, MeasureResult, ProbeEndpoint, ProbeOutcome, Read,
    ReadResult,
};
use k3sup_rs_runner::hosts::host::HostRun;

use super::{SurveyDepth, SurveyResults, location_of, survey_all};
use crate::Run;
use crate::address::NodeLocation;

/// The timeout for probing one port, in milliseconds.
const PROBE_TIMEOUT_MS: u64 = 2_000;

/// The time after which listeners close by themselves, in milliseconds.
const LISTEN_MS: u64 = 60_000;

/// The number of writes in a disk test, which gives ten samples at or above the 99th percentile.
const DISK_WRITES: u32 = 1_000;

/// The time limit for a disk test, in milliseconds.
const DISK_TIMEOUT_MS: u64 = 4_000;

/// One host's results: its probes of other hosts' ports, and its disk speed.
pub(super) type NetworkResults = (Vec<ProbeObservation>, Option<Result<DiskSpeed, String>>);

/// A port on one host that another host must be able to reach.
#[derive(Clone, Debug)]
struct RequiredConnection {
    from: usize,
    to: usize,
    endpoint: ProbeEndpoint,
}

/// Has each selected host probe all ports that it must reach, and be probed by the others, and
/// then closes all listeners.
pub(super) async fn survey_network(
    run: &mut Run<'_>,
    depths: &[SurveyDepth],
    observed: &[HostObservation],
) -> Vec<NetworkResults> {
    let connections = required_connections(run, depths);
    if connections.is_empty() && !depths.iter().any(|depth| depth.disk) {
        return run.hosts.iter().map(|_| (Vec::new(), None)).collect();
    }
    let endpoints = probed_endpoints(&run.hosts, &connections);
    // A listener would take the port from a node that the service manager is restarting.
    let may_listen = |(depth, host): (&SurveyDepth, &HostObservation)| {
        depth.network && !host.service.as_ref().is_some_and(|it| it.active || it.starting)
    };
    let may_listen: Vec<bool> = depths.iter().zip(observed).map(may_listen).collect();
    let listen = listen_reads(run, &may_listen, &endpoints);
    let opened = survey_all(run, listen.clone()).await;
    let opened: Vec<BTreeMap<String, ListenOutcome>> = opened
        .iter()
        .zip(&listen)
        .zip(&endpoints)
        .map(|((results, listen), endpoints)| listen_outcomes(results, listen, endpoints))
        .collect();
    let probes: Vec<Vec<PlannedProbe>> = planned_probes(run, &connections, &opened, depths);
    let mut reads: Vec<Vec<Read>> = Vec::new();
    for (index, probes) in probes.iter().enumerate() {
        let mut host_reads: Vec<Read> =
            probes.iter().filter_map(|probe| probe.read.clone()).collect();
        host_reads.extend(disk_read(run, index, depths));
        reads.push(host_reads);
    }
    let results = survey_all(run, reads).await;
    let close = |read: &Read| {
        matches!(read, Read::Measure(_)).then_some(Read::Measure(MeasureRequest::StopListening))
    };
    let close = listen.iter().map(|reads| reads.iter().filter_map(close).collect()).collect();
    survey_all(run, close).await;
    let mut network_results = Vec::new();
    for (index, (results, probes)) in results.iter().zip(probes).enumerate() {
        let speed = disk_read(run, index, depths).and_then(|read| disk_speed(results, &read));
        network_results.push((
            probes.into_iter().filter_map(|probe| probe.into_observation(results)).collect(),
            speed,
        ));
    }
    network_results
}

/// Returns all required connections that have a selected host at either end.
fn required_connections(run: &Run<'_>, depths: &[SurveyDepth]) -> Vec<RequiredConnection> {
    let topology = NetworkTopology {
        distribution: run.fleet.distribution,
        external: run.cluster.has_external_datastore,
    };
    let is_selected = |index: usize| depths.get(index).is_some_and(|depth| depth.network);
    let overlay_port = super::inspection::overlay_port(run);
    let mut connections = Vec::new();
    for (from, source) in run.hosts.iter().enumerate().filter(|(_, host)| !host.is_out) {
        for (to, target) in run.hosts.iter().enumerate().filter(|(_, host)| !host.is_out) {
            let (Some(source_role), Some(role)) = (source.fleet.role, target.fleet.role) else {
                continue;
            };
            // A firewall can also keep a server from being queried on its own host.
            let is_silent = depths.get(to).is_some_and(|depth| depth.node)
                && role == Role::Server
                && run.cluster.view(target).is_none();
            let Some(location) =
                location_of(&run.cluster, target).filter(|_| from != to || is_silent)
            else {
                continue;
            };
            if !is_selected(from) && !is_selected(to) {
                continue;
            }
            let mut ports = topology.required_ports(source_role, role, location.port);
            // The topology knows only the default backend.
            if ports.extract_if(.., |required| required.udp).count() > 0 {
                ports.extend(overlay_port.map(|port| RequiredPort { port, udp: true }));
            }
            ports.extend(component_ports(source_role, location));
            ports.retain(|required| from != to || required.port == location.port);
            for RequiredPort { port, udp } in ports {
                let address = if port == location.port {
                    &location.server_address
                } else {
                    &location.node_ip
                };
                let endpoint = ProbeEndpoint { address: address.clone(), port, udp };
                connections.push(RequiredConnection { from, to, endpoint });
            }
        }
    }
    connections
}

/// Returns, for each host, the endpoints that other hosts probe.
fn probed_endpoints(
    hosts: &[HostRun],
    connections: &[RequiredConnection],
) -> Vec<Vec<ProbeEndpoint>> {
    let mut endpoints: Vec<BTreeMap<String, ProbeEndpoint>> = vec![BTreeMap::new(); hosts.len()];
    for connection in connections {
        if let Some(endpoints) = endpoints.get_mut(connection.to) {
            endpoints.insert(endpoint_key(&connection.endpoint), connection.endpoint.clone());
        }
    }
    endpoints.into_iter().map(|endpoints| endpoints.into_values().collect()).collect()
}

/// Returns the reads that prepare each host for probes. An idle host opens listeners on its
/// endpoints (`doors` in the protocol). Any other host may be running a node that must not be
/// disturbed, so its existing listeners are only inspected.
fn listen_reads(
    run: &Run<'_>,
    may_listen: &[bool],
    endpoints: &[Vec<ProbeEndpoint>],
) -> Vec<Vec<Read>> {
    let read = |(index, endpoints): (usize, &Vec<ProbeEndpoint>)| {
        if endpoints.is_empty() {
            return Vec::new();
        }
        let endpoints =
            endpoints.iter().map(|endpoint| listen_endpoint(&run.hosts, index, endpoint));
        if may_listen.get(index) != Some(&true) {
            return endpoints.map(listener).collect();
        }
        let endpoints = endpoints.collect();
        let greeting = greeting(run, index);
        vec![Read::Measure(MeasureRequest::Listen {
            doors: endpoints,
            greeting,
            for_ms: LISTEN_MS,
        })]
    };
    endpoints.iter().enumerate().map(read).collect()
}

/// Returns the local address on which a host listens for an endpoint: the endpoint's address if
/// the host has it, otherwise all addresses, because there may be NAT in between.
fn listen_endpoint(hosts: &[HostRun], index: usize, endpoint: &ProbeEndpoint) -> ProbeEndpoint {
    let facts = hosts.get(index).and_then(|host| host.facts());
    if facts.is_none_or(|facts| facts.addresses.contains(&endpoint.address)) {
        return endpoint.clone();
    }
    let wildcard = if endpoint.address.contains(':') { "::" } else { "0.0.0.0" };
    ProbeEndpoint { address: wildcard.to_owned(), ..endpoint.clone() }
}

/// Returns the unique greeting of a host's listeners, the text by which a probe recognizes that
/// it reached the right host.
fn greeting(run: &Run<'_>, index: usize) -> String {
    let name = run.hosts.get(index).map_or("", |host| host.name());
    format!("k3sup-rs {} {name}", run.context.id)
}

/// Returns the probes that each host performs.
fn planned_probes(
    run: &Run<'_>,
    connections: &[RequiredConnection],
    opened: &[BTreeMap<String, ListenOutcome>],
    depths: &[SurveyDepth],
) -> Vec<Vec<PlannedProbe>> {
    let mut probes: Vec<Vec<PlannedProbe>> = run.hosts.iter().map(|_| Vec::new()).collect();
    let mut planned = BTreeSet::new();
    for connection in connections.iter().filter(|connection| {
        planned.insert((connection.from, connection.to, endpoint_key(&connection.endpoint)))
    }) {
        let to = run.hosts.get(connection.to).map_or("", |host| host.name()).to_owned();
        let opened = opened
            .get(connection.to)
            .and_then(|opened| opened.get(&endpoint_key(&connection.endpoint)));
        // Even without a listener, `doctor` can tell that packets are dropped.
        let is_diagnosed = depths.get(connection.to).is_some_and(|depth| depth.node);
        let unused = (is_diagnosed && !connection.endpoint.udp).then_some(&ListenOutcome::Taken);
        let probe = opened.or(unused).map(|outcome| PlannedProbe {
            has_listener: opened.is_some(),
            ..plan_probe(to, &connection.endpoint, outcome, || greeting(run, connection.to))
        });
        if let Some(probes) = probes.get_mut(connection.from) {
            probes.extend(probe);
        }
    }
    probes
}

fn disk_read(run: &Run<'_>, index: usize, depths: &[SurveyDepth]) -> Option<Read> {
    let host = run.hosts.get(index).filter(|host| host.fleet.role == Some(Role::Server))?;
    let location = location_of(&run.cluster, host)?;
    depths.get(index).filter(|depth| depth.disk)?;
    Some(Read::Measure(MeasureRequest::DiskSpeed {
        directory: location.layout.data_dir.clone(),
        writes_max: DISK_WRITES,
        timeout_ms: DISK_TIMEOUT_MS,
    }))
}

/// Returns the ports of the Kubernetes programs that a built-in node runs beside itself. Pods reach
/// the API servers directly, because the `kubernetes` Service targets their own port.
fn component_ports(from: Role, target: &NodeLocation) -> Vec<RequiredPort> {
    let Some(node) = target.kubernetes.as_ref().filter(|_| target.k3s.is_none()) else {
        return Vec::new();
    };
    let api = (node.api.is_some() && from != Role::LoadBalancer).then_some(API_SERVER_PORT);
    let kubelet = (node.has_kubelet && from == Role::Server).then_some(KUBELET_PORT);
    api.into_iter().chain(kubelet).map(|port| RequiredPort { port, udp: false }).collect()
}

fn endpoint_key(endpoint: &ProbeEndpoint) -> String {
    format!("{} {} {}", endpoint.address, endpoint.port, endpoint.udp)
}

fn listener(endpoint: ProbeEndpoint) -> Read {
    Read::Listener { address: endpoint.address, port: endpoint.port }
}

/// Returns the state of each of `endpoints`: the result of opening it, or that it is in use.
/// Endpoints without a listener are omitted.
fn listen_outcomes(
    results: &SurveyResults,
    reads: &[Read],
    endpoints: &[ProbeEndpoint],
) -> BTreeMap<String, ListenOutcome> {
    let outcomes_of = |read| match results.host_state.peek(read) {
        Some(ReadResult::Measured(MeasureResult::Listening(opened))) => opened.clone(),
        Some(ReadResult::Listener(Some(_))) => vec![ListenOutcome::Taken],
        _ => Vec::new(),
    };
    if let [read @ Read::Measure(_)] = reads {
        return endpoints.iter().map(endpoint_key).zip(outcomes_of(read)).collect();
    }
    let tcp_endpoints = endpoints.iter().zip(reads).filter(|(endpoint, _)| !endpoint.udp);
    tcp_endpoints
        .filter_map(|(endpoint, read)| Some((endpoint_key(endpoint), outcomes_of(read).pop()?)))
        .collect()
}

/// One port to probe.
#[derive(Clone, Debug)]
struct PlannedProbe {
    to: String,
    endpoint: ProbeEndpoint,
    /// The probe, or `None` if the port cannot be probed, in which case `skip_reason` has the reason.
    read: Option<Read>,
    skip_reason: String,
    /// Whether the port is open, so that a refusal is the work of a firewall.
    has_listener: bool,
}

/// Builds the probe for an endpoint. `opened` is the result of opening its listener.
fn plan_probe(
    to: String,
    endpoint: &ProbeEndpoint,
    opened: &ListenOutcome,
    greeting: impl FnOnce() -> String,
) -> PlannedProbe {
    let probe = |greeting| {
        let endpoint = endpoint.clone();
        Some(Read::Measure(MeasureRequest::Probe {
            door: endpoint,
            greeting,
            timeout_ms: PROBE_TIMEOUT_MS,
        }))
    };
    let (read, skip_reason) = match opened {
        ListenOutcome::Open => (probe(Some(greeting())), String::new()),
        ListenOutcome::Failed(reason) => {
            (None, format!("{to} cannot listen on this port: {reason}"))
        }
        // A process that holds a UDP port does not reply to unknown datagrams.
        ListenOutcome::Taken if endpoint.udp => {
            (None, "the UDP port is in use, so it cannot be probed".to_owned())
        }
        ListenOutcome::Taken => (probe(None), String::new()),
    };
    PlannedProbe { to, endpoint: endpoint.clone(), read, skip_reason, has_listener: true }
}

impl PlannedProbe {
    /// Returns the probe's result, or `None` if it is inconclusive or the probing host was lost.
    fn into_observation(self, results: &SurveyResults) -> Option<ProbeObservation> {
        let outcome = match &self.read {
            None => ProbeOutcome::Failed(self.skip_reason),
            Some(read) => match results.host_state.peek(read)? {
                ReadResult::Measured(MeasureResult::Probe(outcome)) => outcome.clone(),
                _ => return None,
            },
        };
        if outcome == ProbeOutcome::Refused && !self.has_listener {
            return None;
        }
        let ProbeEndpoint { address, port, udp } = self.endpoint;
        Some(ProbeObservation { to: self.to, address, port, udp, reached: outcome })
    }
}

fn disk_speed(results: &SurveyResults, read: &Read) -> Option<Result<DiskSpeed, String>> {
    match results.host_state.answer(read)? {
        Ok(ReadResult::Measured(MeasureResult::DiskSpeed(speed))) => Some(Ok(*speed)),
        Ok(_) => None,
        Err(error) => Some(Err(error.message.clone())),
    }
}
