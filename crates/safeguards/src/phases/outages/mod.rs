//! Refuses an operation that would wait in vain for nodes which are down.
//!
//! A node that is starting or slow is not down. While all nodes respond, nothing is read.

mod decision;

use std::net::SocketAddr;
use std::time::Duration;

pub use decision::Requirement;
use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::addresses::ObstacleKind;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::Datastore;
use k3sup_rs_protocol::{ProbeOutcome, Read, ReadResult, ServiceFacts};
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::execution::wait::pause;
use k3sup_rs_runner::hosts::host::HostRun;

use self::decision::{Cause, Node, run_up};
use super::addresses::addresses_of;
use super::quorum::{probe_outcome, probe_read};
use super::repair::process::{is_frozen, process_read, restart_count, restart_count_read};
use super::{Phase, has_phase, no_plays};
use crate::Run;
use crate::cluster::ClusterState;
use crate::node::node_service;
use crate::node::readiness::CrashCounter;
use crate::observe::ClusterRun as _;
use crate::policy::new_run;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of samples after which a node that has not crashed twice counts as starting.
const SAMPLES_MAX: u32 = 20;

const PROBE_TIMEOUT_MS: u64 = 5_000;

/// Checks that the nodes of `job` can meet `requirement`, without changing anything.
///
/// # Errors
/// Names the nodes that are down, with advice.
pub fn require_nodes<'a>(
    job: Job<'a>,
    requirement: Requirement,
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let mut run = new_run(job, sink)?;
        run.gather(&no_plays()).await?;
        refuse_outages(&mut run, requirement).await
    })
}

fn is_agent(host: &HostRun) -> bool {
    host.fleet.role == Some(Role::Agent)
}

fn service_read(host: &HostRun) -> Read {
    Read::Service { name: node_service(host) }
}

fn service_of(host: &HostRun) -> Option<&ServiceFacts> {
    match host.host_state.peek(&service_read(host))? {
        ReadResult::Service(service) => Some(service),
        _ => None,
    }
}

/// Runs the phase that checks `requirement`.
pub(super) async fn require(run: &mut Run<'_>, requirement: Requirement) -> Result<(), Failure> {
    // `up` repairs the servers that it targets, and may have nothing to do on ready agents.
    let is_left_to_up = has_phase(run, Phase::CheckBootstrap)
        && (targets_servers(&run.hosts)
            || agents(&run.hosts).all(|it| run.cluster.is_ready(it.name())));
    if is_left_to_up { Ok(()) } else { refuse_outages(run, requirement).await }
}

/// Refuses the restart of an agent that could not register again.
pub(super) async fn check_agent_restart(run: &mut Run<'_>) -> Result<(), Failure> {
    if !run.policy.is_operation || targets_servers(&run.hosts) {
        return Ok(());
    }
    Box::pin(refuse_outages(run, Requirement::ServersForTargets)).await
}

fn targets_servers(hosts: &[HostRun]) -> bool {
    hosts.iter().any(|it| it.is_server() && !it.observe_only && !it.is_out)
}

fn agents(hosts: &[HostRun]) -> impl Iterator<Item = &HostRun> {
    hosts.iter().filter(|it| is_agent(it) && !it.is_out)
}

async fn refuse_outages(run: &mut Run<'_>, requirement: Requirement) -> Result<(), Failure> {
    if run.context.options.past_fence {
        return Ok(());
    }
    let mut crashes: Vec<_> = run.hosts.iter().map(CrashCounter::of).collect();
    let mut was_refused = false;
    for _ in 0..SAMPLES_MAX {
        if !may_fail(run, requirement) || run.context.is_interrupted() {
            break;
        }
        sample_silent_nodes(run, requirement).await;
        let nodes = run.hosts.iter().zip(&mut crashes);
        let nodes: Vec<_> = nodes.map(|(host, count)| judge_node(run, host, count)).collect();
        match requirement.refusal(&nodes) {
            // A service that is being restarted looks stopped for a moment.
            Some(failure) if was_refused && run.changed => return Err(failure),
            Some(failure) if was_refused => return Err(failure.hint("nothing was changed")),
            None if !run.hosts.iter().any(|host| may_be_crashing(&run.cluster, host)) => break,
            refusal => was_refused = refusal.is_some(),
        }
        pause(&*run.context, SAMPLE_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether `requirement` would be unmet if all silent nodes were down.
fn may_fail(run: &Run<'_>, requirement: Requirement) -> bool {
    let has_leader = run
        .hosts
        .iter()
        .filter(|it| it.is_server())
        .any(|server| run.cluster.view(server).is_some_and(|view| view.leader_id.is_some()));
    let assume_down = |host: &HostRun| {
        let cause = || address_fault(run, host).unwrap_or(Cause::Stopped);
        describe_node(&run.cluster, host, is_silent(&run.cluster, host).then(cause))
    };
    match requirement {
        Requirement::AnyServer | Requirement::ServersForTargets if has_leader => false,
        _ => requirement.refusal(&run.hosts.iter().map(assume_down).collect::<Vec<_>>()).is_some(),
    }
}

fn is_silent(cluster: &ClusterState, host: &HostRun) -> bool {
    (host.is_server() || is_agent(host)) && cluster.view(host).is_none()
}

/// K3s also ends while its store has no leader, so its crashes prove nothing.
fn may_be_crashing(cluster: &ClusterState, host: &HostRun) -> bool {
    is_silent(cluster, host)
        && cluster.locations.get(host.name()).is_some_and(|it| it.k3s.is_none())
        && service_of(host).is_some_and(|service| service.starting)
}

async fn sample_silent_nodes(run: &mut Run<'_>, requirement: Requirement) {
    let reads_of = |host: &HostRun| {
        let location =
            run.cluster.locations.get(host.name()).filter(|_| is_silent(&run.cluster, host));
        let Some(location) = location else { return Vec::new() };
        let restarts = restart_count_read(host, &location.layout.service);
        [location.cluster_read(), service_read(host)].into_iter().chain(restarts).collect()
    };
    let mut reads: Vec<Vec<Read>> = run.hosts.iter().map(reads_of).collect();
    let probes: Vec<_> = run.hosts.iter().filter_map(|it| server_probe(&run.cluster, it)).collect();
    for (host, reads) in run.hosts.iter_mut().zip(&mut reads) {
        host.invalidate_reads(reads);
        if is_agent(host) && requirement == Requirement::ServersForTargets {
            reads.extend_from_slice(&probes);
        }
    }
    run.read_all(reads).await;
    let process =
        |host| service_of(host).filter(|_| is_silent(&run.cluster, host))?.pid.map(process_read);
    let reads: Vec<_> = run.hosts.iter().map(|host| Vec::from_iter(process(host))).collect();
    run.hosts.iter_mut().zip(&reads).for_each(|(host, reads)| host.invalidate_reads(reads));
    run.read_all(reads).await;
}

/// Returns the read with which an agent tests a server that is unreachable or has moved.
fn server_probe(cluster: &ClusterState, server: &HostRun) -> Option<Read> {
    let (address, port) = cluster.address(server.name()).filter(|_| server.is_server())?;
    let address = match cluster.addresses.change_of(server.name()) {
        Some(change) => change.from,
        None => address.parse().ok().filter(|_| server.is_out)?,
    };
    Some(probe_read(SocketAddr::new(address, port), PROBE_TIMEOUT_MS))
}

/// Returns whether the agents confirm that `server` does not serve them.
fn is_lost_to_agents(run: &Run<'_>, server: &HostRun) -> bool {
    let Some(probe) = server_probe(&run.cluster, server) else { return false };
    let has_lost = |agent: &HostRun| {
        let outcome = probe_outcome(agent, &probe);
        // Without its facts, only the address for SSH may be known.
        let is_known = !server.is_out || !run.cluster.is_ready(agent.name());
        is_known && outcome.is_some_and(|it| !matches!(it, ProbeOutcome::Yes { .. }))
    };
    agents(&run.hosts).next().is_some() && agents(&run.hosts).all(has_lost)
}

fn judge_node(run: &Run<'_>, host: &HostRun, crashes: &mut CrashCounter) -> Node {
    if !is_silent(&run.cluster, host) {
        return describe_node(&run.cluster, host, None);
    }
    let outage = service_of(host).and_then(|service| {
        if !service.active && !service.starting && service.pid.is_none() {
            return Some(Cause::Stopped);
        }
        let process = service.pid.and_then(|pid| host.host_state.peek(&process_read(pid)));
        if process.is_some_and(is_frozen) {
            return Some(Cause::Frozen);
        }
        let restarts = restart_count_read(host, &node_service(host));
        let restarts = restarts.and_then(|read| restart_count(host.host_state.peek(&read)?));
        let has_crashed = crashes.add(service, restarts).is_some();
        (has_crashed && may_be_crashing(&run.cluster, host)).then_some(Cause::Crashing)
    });
    let may_serve = outage.is_none() && !is_lost_to_agents(run, host);
    let cause =
        if host.is_out { Some(Cause::Unreachable) } else { address_fault(run, host).or(outage) };
    Node { may_serve, ..describe_node(&run.cluster, host, cause) }
}

fn describe_node(cluster: &ClusterState, host: &HostRun, cause: Option<Cause>) -> Node {
    let location = cluster.locations.get(host.name());
    let is_member = match location.and_then(|it| host.host_state.peek(&it.disk_read())) {
        Some(ReadResult::Disk(disk)) => {
            disk.as_ref().is_some_and(|it| it.datastore == Datastore::Etcd && !it.removed)
        }
        _ => cluster.components(host.name()).store,
    };
    Node {
        name: host.name().to_owned(),
        is_server: host.is_server(),
        is_member: is_member && !cluster.has_external_datastore,
        is_target: (host.is_server() || is_agent(host)) && !host.observe_only && !host.is_out,
        may_serve: false,
        cause,
    }
}

/// Returns the difference in addresses because of which the node of `host` cannot respond.
fn address_fault(run: &Run<'_>, host: &HostRun) -> Option<Cause> {
    let (plan, name) = (&run.cluster.addresses, host.name());
    let is_built_in = run.cluster.locations.get(name)?.k3s.is_none();
    // Other agents, and K3s servers without etcd, start at any address.
    let is_bound = is_built_in && (host.is_server() || !host.lab_root().is_empty());
    let obstacle = plan.obstacles.iter().filter(|it| it.host() == Some(name)).find(|it| {
        it.check == ObstacleKind::NeedsReset
            || (is_bound && it.check == ObstacleKind::MissingAddress)
    });
    let change = plan.change_of(name);
    if change.is_some_and(|change| !change.is_lost) {
        return None;
    }
    if let Some(it) = obstacle {
        return Some(Cause::Address { message: it.message.clone(), remedy: it.remedy.clone() });
    }
    let change = change?;
    // An interrupted `up` may have written the new address already.
    let is_outdated = is_bound && addresses_of(run, host)?.outdated_address().is_some();
    let (from, to) = (change.from, change.to);
    (is_outdated || change.replaced_member.is_some()).then(|| Cause::Address {
        message: format!("its node still has the address {from}, but should have {to}"),
        remedy: run_up(),
    })
}
