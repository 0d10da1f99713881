//! Determines which ports each host must reach on other hosts, and evaluates the probe results.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::limits::{CLIENT_PORT, PEER_PORT};
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::ProbeOutcome;
use k3sup_rs_protocol::layout::{Distribution, Role};

use super::cluster_facts::{ClusterFacts, HostObservation, ProbeObservation};
use super::inspection::Inspections;
use super::limits::RTT_WARNED_US;
use super::text::format_ms;
use crate::profile::Profile;

/// K3s's heartbeat interval, which advice for a slow network must not shorten.
const ADVISED_HEARTBEAT_MIN_MS: u64 = 500;

/// A port that other hosts must be able to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequiredPort {
    /// The port.
    pub port: u16,
    /// Whether the port is UDP rather than TCP.
    pub udp: bool,
}

/// The cluster properties that determine the required ports.
#[derive(Clone, Copy, Debug)]
pub struct NetworkTopology {
    /// The distribution that is provisioned.
    pub distribution: Distribution,
    /// Whether the cluster uses an external datastore.
    pub external: bool,
}

impl NetworkTopology {
    /// Returns the ports that a host with role `from` must reach on a host with role `to`, whose
    /// supervisor port is `supervisor`. See "Networking" in the K3s requirements.
    pub fn required_ports(self, from: Role, to: Role, supervisor: u16) -> Vec<RequiredPort> {
        let profile = Profile::of(self.distribution);
        let mut ports = Vec::new();
        if to == Role::Server {
            ports.push((supervisor, false));
            let needs_client_port = profile.all_hosts_need_client_port || from == Role::Server;
            if needs_client_port && !self.external {
                ports.push((CLIENT_PORT, false));
            }
            if from == Role::Server && !self.external {
                ports.push((PEER_PORT, false));
            }
        }
        if from != Role::LoadBalancer && to != Role::LoadBalancer {
            ports.extend(profile.overlay_port.map(|port| (port, true)));
            if from == Role::Server {
                ports.extend(profile.kubelet_port.map(|port| (port, false)));
            }
        }
        ports.into_iter().map(|(port, udp)| RequiredPort { port, udp }).collect()
    }
}

/// Checks the network from the point of view of `host`.
pub(super) fn check(host: &HostObservation) -> Vec<Problem> {
    if host.probes.is_empty() {
        return Vec::new();
    }
    let mut findings = failed_probe_findings(host);
    if findings.is_empty() {
        let count = host.probes.len();
        let tried = host.probes.iter().filter(|probe| !is_unknown(probe)).count();
        findings.push(Problem::passed(Check::Network, format!("{tried}/{count}")));
    }
    findings.extend(check_round_trip(host));
    findings
}

/// Returns whether the probe could not be attempted, which says nothing about the network.
fn is_unknown(probe: &ProbeObservation) -> bool {
    matches!(probe.reached, ProbeOutcome::Failed(_)) && probe.udp
}

/// Returns one finding for each target host and kind of failure, listing the ports.
fn failed_probe_findings(host: &HostObservation) -> Vec<Problem> {
    let mut failed: BTreeMap<(&str, String), Vec<&ProbeObservation>> = BTreeMap::new();
    for probe in &host.probes {
        if let Some(reason) = failure_reason(probe) {
            failed.entry((&probe.to, reason)).or_default().push(probe);
        }
    }
    let reached = host.probes.iter().filter(|probe| failure_reason(probe).is_none()).count();
    let value = format!("{reached}/{}", host.probes.len());
    let finding = |((to, reason), probes): (&(&str, String), &Vec<&ProbeObservation>)| {
        let ports: Vec<String> = probes.iter().map(|probe| port(probe)).collect();
        let address = probes.first().map_or_default(|probe| probe.address.as_str());
        let message = format!(
            "{} does not reach {to} ({address}) on {}: {reason}",
            host.name,
            ports.join(", ")
        );
        let action = format!(
            "open {} for {} in the firewall of {to} and in between (security groups, nftables, ufw, \
             firewalld)",
            ports.join(", "),
            host.node_ip.as_deref().unwrap_or(&host.name),
        );
        let action = if probes.iter().copied().any(loses_large_packets) {
            mtu_action(&host.name, to)
        } else {
            action
        };
        Problem::failure(Check::Network, value.clone(), message).forceable().advise(action)
    };
    failed.iter().map(finding).collect()
}

/// Reports the failed probes of a running cluster on the host that is likely to block them: the
/// source if it reaches a port nowhere although others do, and otherwise the target.
pub(super) fn blocked_ports(cluster: &ClusterFacts, inspections: &Inspections) -> Vec<Problem> {
    let probes =
        || cluster.hosts.iter().flat_map(|it| it.probes.iter().map(move |probe| (it, probe)));
    let reached = || probes().filter(|(_, it)| matches!(it.reached, ProbeOutcome::Yes { .. }));
    let sources: BTreeSet<_> = reached().map(|(from, probe)| (&from.name, probe.port)).collect();
    let targets: BTreeSet<_> = reached().map(|(_, probe)| (&probe.to, probe.port)).collect();
    let mut blocked = BTreeMap::<_, (BTreeSet<String>, BTreeSet<&str>)>::new();
    for (from, probe) in probes() {
        // The kernel drops connections once a frozen process has let too many queue up.
        let is_frozen = inspections.get(&probe.to).is_some_and(|it| it.frozen_pid.is_some());
        let Some(reason) = failure_reason(probe).filter(|_| !is_frozen) else { continue };
        let is_outgoing = !sources.contains(&(&from.name, probe.port))
            && targets.contains(&(&probe.to, probe.port));
        let (host, peer) =
            if is_outgoing { (&from.name, &probe.to) } else { (&probe.to, &from.name) };
        let (ports, peers) =
            blocked.entry((is_outgoing, host, reason, loses_large_packets(probe))).or_default();
        ports.insert(port(probe));
        peers.insert(peer);
    }
    let mut findings = Vec::new();
    for ((is_outgoing, host, reason, is_mtu), (ports, peers)) in blocked {
        let (ports, peers) = (Vec::from_iter(ports).join(", "), Vec::from_iter(peers).join(", "));
        let (from, to) = if is_outgoing { (host, &peers) } else { (&peers, host) };
        let message = format!("port {ports} is blocked from {from} to {to}: {reason}");
        let action = format!(
            "open {ports} from {from} to {to}, in the firewall of {host} or else in between \
             (security groups, nftables, ufw, firewalld)"
        );
        let action = if is_mtu { mtu_action(from, to) } else { action };
        let finding = Problem::failure(Check::Network, format!("{ports} blocked"), message);
        findings.push(finding.forceable().advise(action).on(host));
    }
    findings
}

fn loses_large_packets(probe: &ProbeObservation) -> bool {
    probe.reached == ProbeOutcome::large_packets_lost()
}

fn mtu_action(from: &str, to: &str) -> String {
    format!(
        "lower the MTU of {from} to what the path to {to} carries (`ping -M do -s 1472` tests \
         1500), or correct the switch, tunnel or firewall in between"
    )
}

fn port(probe: &ProbeObservation) -> String {
    if probe.udp { format!("{}/udp", probe.port) } else { probe.port.to_string() }
}

fn failure_reason(probe: &ProbeObservation) -> Option<String> {
    match &probe.reached {
        ProbeOutcome::Yes { .. } => None,
        ProbeOutcome::Refused => Some(
            "the connection is refused although the port is listening: something rejects it"
                .to_owned(),
        ),
        ProbeOutcome::Stranger => Some(
            "an unexpected peer responds: another machine with the same address, or a proxy"
                .to_owned(),
        ),
        ProbeOutcome::TimedOut => Some("no response: packets are being dropped".to_owned()),
        ProbeOutcome::Failed(_) if is_unknown(probe) => None,
        ProbeOutcome::Failed(reason) => Some(reason.clone()),
    }
}

/// Takes the shortest TCP round trip to each other member of the store, and returns the longest of those.
pub(super) fn longest_rtt_us(host: &HostObservation) -> Option<(&str, u64)> {
    let mut shortest: BTreeMap<&str, u64> = BTreeMap::new();
    let is_member = |to: &str| host.probes.iter().any(|it| it.to == to && it.port == PEER_PORT);
    for probe in host.probes.iter().filter(|probe| !probe.udp && is_member(&probe.to)) {
        if let ProbeOutcome::Yes { rtt_us } = probe.reached {
            let best = shortest.entry(&probe.to).or_insert(rtt_us);
            *best = rtt_us.min(*best);
        }
    }
    shortest.into_iter().max_by_key(|(_, rtt)| *rtt)
}

fn check_round_trip(host: &HostObservation) -> Option<Problem> {
    let (to, rtt_us) = longest_rtt_us(host).filter(|_| host.is_server())?;
    let value = format_ms(rtt_us);
    if rtt_us <= RTT_WARNED_US {
        return Some(Problem::passed(Check::RoundTrip, value));
    }
    let message = format!(
        "a round trip to {to} takes {value}; it should be under {}",
        format_ms(RTT_WARNED_US)
    );
    let heartbeat_ms = (rtt_us.div_ceil(1000) * 2).max(ADVISED_HEARTBEAT_MIN_MS);
    let action = format!(
        "keep the servers in one region. If the leader keeps changing, give all of them `etcd-arg: \
         [heartbeat-interval={heartbeat_ms}, election-timeout={}]`",
        heartbeat_ms * 10,
    );
    Some(Problem::warning(Check::RoundTrip, value, message).advise(action))
}

#[cfg(test)]
mod tests;
