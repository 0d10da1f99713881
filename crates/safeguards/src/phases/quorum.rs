//! Checks that the planned changes of a task leave the cluster its quorum and an API server.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use k3sup_rs_ansible::plan;
use k3sup_rs_ansible::plan::QuorumHazard;
use k3sup_rs_cluster::rolling;
use k3sup_rs_cluster::safety::{SafetyRule, node_of};
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{
    Change, MeasureRequest, MeasureResult, ProbeEndpoint, ProbeOutcome, Read, ReadResult,
};
use k3sup_rs_runner::execution::job::Job;
use k3sup_rs_runner::hosts::host::HostRun;

use super::api_servers::check_api_remains;
use super::outages::check_agent_restart;
use super::servers::observe_servers;
use super::{CLUSTER_STATE, add_phases};
use crate::Run;
use crate::observe::ClusterRun as _;

/// The timeouts of the successive probes of a port, since one slow reply is no fault.
const PROBE_TIMEOUTS_MS: [u64; 2] = [3_000, 15_000];

pub(super) fn probe_read(peer: SocketAddr, timeout_ms: u64) -> Read {
    let door = ProbeEndpoint { address: peer.ip().to_string(), port: peer.port(), udp: false };
    Read::Measure(MeasureRequest::Probe { door, greeting: None, timeout_ms })
}

pub(super) fn probe_outcome<'h>(host: &'h HostRun, read: &Read) -> Option<&'h ProbeOutcome> {
    match host.host_state.peek(read)? {
        ReadResult::Measured(MeasureResult::Probe(outcome)) => Some(outcome),
        _ => None,
    }
}

/// Judges a port from the probes of another host and of its own. If nothing listens, a restart
/// may be the repair.
fn is_blocked(remote: &ProbeOutcome, local: &ProbeOutcome) -> bool {
    !matches!(remote, ProbeOutcome::Yes { .. })
        && matches!(local, ProbeOutcome::Yes { .. } | ProbeOutcome::TimedOut)
}

/// Acquires the lock and returns the safety findings for the combined plan, before anything is
/// sent. Returns `None` if no change can be dangerous. Otherwise the cluster has been observed
/// again.
pub(crate) async fn check_safety(
    run: &mut Run<'_>,
    jobs: &[Job],
) -> Result<Option<Vec<Problem<SafetyRule>>>, Failure> {
    let changes_by_host: Vec<(usize, Vec<&Change>)> =
        jobs.iter().map(|job| (job.target, job.changes().collect())).collect();
    let mut changes = changes_by_host.iter().flat_map(|(_, changes)| changes);
    if changes.all(|change| change.is_routine()) {
        return Ok(None);
    }
    let changed = changes_by_host.iter().filter(|(_, changes)| !changes.is_empty());
    observe_servers(run, &changed.map(|(index, _)| *index).collect::<Vec<_>>()).await?;
    let mut hazards: Vec<(String, QuorumHazard)> = Vec::new();
    let (mut stopping, mut restarts_agent) = (Vec::new(), false);
    for (host_index, changes) in &changes_by_host {
        let Some(host) = run.hosts.get(*host_index) else { continue };
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        let service = &location.layout.service;
        let host_hazards =
            changes.iter().filter_map(|change| QuorumHazard::from_change(change, service));
        // A server that has lost its address cannot serve the cluster until it is stopped.
        let has_lost_address = run.cluster.addresses.is_lost(host.name());
        let host_hazards =
            host_hazards.filter(|hazard| !(has_lost_address && *hazard == QuorumHazard::Stops));
        let stops = |hazard| matches!(hazard, QuorumHazard::Stops | QuorumHazard::Restarts);
        if host.is_server() && host_hazards.clone().any(stops) {
            stopping.push(*host_index);
        }
        let reconfigures = changes.iter().any(|change| {
            matches!(change, Change::PutFile { path, .. } if *path == location.layout.config_file)
        });
        restarts_agent |= host.fleet.role == Some(Role::Agent)
            && (reconfigures || host_hazards.clone().any(|it| it == QuorumHazard::Restarts));
        let node = run.cluster.node_name(host.name());
        hazards.extend(
            host_hazards.filter(|_| host.is_server()).map(|hazard| (node.to_owned(), hazard)),
        );
    }
    if restarts_agent {
        check_agent_restart(run).await?;
    }
    let affects_quorum = !hazards.is_empty() && !run.context.options.ends_cluster;
    if affects_quorum {
        add_phases(run, CLUSTER_STATE).await?;
    }
    // Two runs that each stop another server would both pass the check.
    if affects_quorum || !run.context.options.unlocked {
        run.lock.acquire(&run.context, &mut run.hosts).await?;
    }
    if !affects_quorum {
        return Ok(None);
    }
    run.reobserve_cluster().await;
    let named_hazards: Vec<(&str, QuorumHazard)> =
        hazards.iter().map(|(name, hazard)| (name.as_str(), hazard.clone())).collect();
    let mut findings = plan::check(&named_hazards, run.best_view());
    if findings.is_empty() {
        findings.extend(check_api_remains(run, &stopping).await);
    }
    // A server that stops for good needs no new connections.
    if findings.is_empty() && hazards.iter().any(|it| it.1 == QuorumHazard::Restarts) {
        findings.extend(check_peer_ports(run, &stopping).await);
    }
    Ok(Some(findings))
}

/// Refuses a plan of `up` that restarts a server which the quorum needs even after all repairs.
/// `nodes` has the hosts of each action.
pub(crate) fn check_rollout(
    run: &Run<'_>,
    nodes: &BTreeMap<&'static str, Vec<String>>,
) -> Result<(), Failure> {
    let servers_of = |action: &str| -> Vec<String> {
        let hosts = run.hosts.iter().filter(|host| host.is_server());
        let hosts = hosts.filter(|host| {
            nodes.get(action).is_some_and(|it| it.iter().any(|it| it == host.name()))
        });
        hosts.map(|host| run.cluster.node_name(host.name()).to_owned()).collect()
    };
    // A server that joins changes the size of the quorum.
    let changes_members = !servers_of("install").is_empty() || !servers_of("rejoin").is_empty();
    let has_leader = run.best_view().is_some_and(|view| view.leader_id.is_some());
    if servers_of("restart").is_empty() || changes_members || !has_leader {
        return Ok(());
    }
    let servers = [servers_of("restart"), servers_of("start")].concat();
    let Err(finding) = rolling::check_feasible(run.best_view(), &servers) else { return Ok(()) };
    run.refuse(&[finding]).map_err(|refusal| {
        refusal.hint(
            "nothing was changed. Until that server is back, `k3sup-rs up --tags workloads` applies \
             only the manifests, charts, labels and taints",
        )
    })
}

/// Returns the peer address of `host`, if it is a healthy voter.
fn voter_address(run: &Run<'_>, host: &HostRun) -> Option<SocketAddr> {
    if !host.is_server() || host.is_out {
        return None;
    }
    let mut voters = run.best_view()?.members.iter().filter(|it| it.voter && it.healthy);
    let member = voters.find(|it| node_of(&it.name) == run.cluster.node_name(host.name()))?;
    member.peer_urls.first()?.strip_prefix("https://")?.parse().ok()
}

/// Returns the finding if a voter among the hosts at `indices` must not restart, because the
/// voters cannot open new connections to each other. A new firewall rule spares the old ones.
pub(super) async fn check_peer_ports(
    run: &mut Run<'_>,
    indices: &[usize],
) -> Option<Problem<SafetyRule>> {
    let peers: Vec<_> = run.hosts.iter().map(|host| voter_address(run, host)).collect();
    let restarts_voter = indices.iter().any(|index| matches!(peers.get(*index), Some(Some(_))));
    if !restarts_voter || peers.iter().flatten().count() < 2 || run.context.options.past_fence {
        return None;
    }
    let mut blocked = Vec::new();
    for timeout_ms in PROBE_TIMEOUTS_MS {
        let reads: Vec<_> = peers.iter().flatten().map(|it| probe_read(*it, timeout_ms)).collect();
        for host in &mut run.hosts {
            host.invalidate_reads(&reads);
        }
        let by_host = peers.iter().map(|it| if it.is_some() { reads.clone() } else { Vec::new() });
        run.read_all(by_host.collect()).await;
        let voters = run.hosts.iter().zip(&peers);
        blocked = voters
            .filter_map(|(to, peer)| describe_block(&run.hosts, to, (*peer)?, timeout_ms))
            .collect();
        if blocked.is_empty() {
            return None;
        }
    }
    let (names, blocked) = (run.host_names(indices).join(", "), blocked.join("; "));
    let message =
        format!("restarting {names} needs new connections between the servers, but {blocked}");
    let hint = "open the port between all servers; `k3sup-rs doctor` checks it";
    Some(SafetyRule::QuorumRisk.violated(message).advise(hint))
}

/// Names the hosts whose probe did not reach `target` at `peer`, if there are any.
fn describe_block(
    hosts: &[HostRun],
    target: &HostRun,
    peer: SocketAddr,
    timeout_ms: u64,
) -> Option<String> {
    let (read, name) = (probe_read(peer, timeout_ms), target.name());
    let local = probe_outcome(target, &read)?;
    let fails =
        |host: &&HostRun| probe_outcome(host, &read).is_some_and(|it| is_blocked(it, local));
    let sources = hosts.iter().filter(fails).map(HostRun::name);
    let sources = sources.filter(|it| *it != name).collect::<Vec<_>>().join(", ");
    (!sources.is_empty())
        .then(|| format!("port {} is blocked from {sources} to {name}", peer.port()))
}
