//! Refuses an operation that would wait in vain for nodes which are down.
//!
//! A node that is starting or slow is not down. While all nodes respond, nothing is read.

mod decision;
mod files;

use std::net::SocketAddr;
use std::time::Duration;

pub use decision::Requirement;
pub use files::{RestartKind, require_files};
use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::addresses::ObstacleKind;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{ProbeOutcome, Read, ReadResult, ServiceFacts};
use k3sup_rs_cluster::view::Datastore;
use k3sup_rs_core::error::Failure;

use self::decision::{Cause, Node, RUN_UP};
use super::quorum::{probe_outcome, probe_read};
use super::repair::process::{is_frozen, process_read, restart_count, restart_count_read};
use super::{Phase, no_plays};
use crate::event::EventSink;
use crate::execution::readiness::CrashCounter;
use crate::execution::wait::{node_service, pause};
use crate::hosts::host::HostRun;
use crate::{Job, Run};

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
        let mut run = Run::new(job, sink)?;
        run.gather(&no_plays()).await?;
        run.refuse_outages(requirement).await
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

impl Run<'_> {
    /// Runs the phase that checks `requirement`.
    pub(super) async fn require(&mut self, requirement: Requirement) -> Result<(), Failure> {
        // `up` repairs the servers that it targets, and may have nothing to do on ready agents.
        let is_left_to_up = self.has_phase(Phase::CheckBootstrap)
            && (self.targets_servers() || self.agents().all(|it| self.cluster.is_ready(it.name())));
        if is_left_to_up { Ok(()) } else { self.refuse_outages(requirement).await }
    }

    /// Refuses the restart of an agent that could not register again.
    pub(super) async fn check_agent_restart(&mut self) -> Result<(), Failure> {
        if self.context.library.is_user_playbook() || self.targets_servers() {
            return Ok(());
        }
        Box::pin(self.refuse_outages(Requirement::ServersForTargets)).await
    }

    fn targets_servers(&self) -> bool {
        self.hosts.iter().any(|it| it.is_server() && !it.observe_only && !it.is_out)
    }

    fn agents(&self) -> impl Iterator<Item = &HostRun> {
        self.hosts.iter().filter(|it| is_agent(it) && !it.is_out)
    }

    async fn refuse_outages(&mut self, requirement: Requirement) -> Result<(), Failure> {
        if self.context.options.past_fence {
            return Ok(());
        }
        let mut crashes: Vec<_> = self.hosts.iter().map(CrashCounter::of).collect();
        let mut was_refused = false;
        for _ in 0..SAMPLES_MAX {
            if !self.may_fail(requirement) || self.context.is_interrupted() {
                break;
            }
            self.sample_silent_nodes(requirement).await;
            let nodes = self.hosts.iter().zip(&mut crashes);
            let nodes: Vec<_> = nodes.map(|(host, count)| self.judge_node(host, count)).collect();
            match requirement.refusal(&nodes) {
                // A service that is being restarted looks stopped for a moment.
                Some(failure) if was_refused && self.changed => return Err(failure),
                Some(failure) if was_refused => return Err(failure.hint("nothing was changed")),
                None if !self.hosts.iter().any(|host| self.may_be_crashing(host)) => break,
                refusal => was_refused = refusal.is_some(),
            }
            pause(&self.context, SAMPLE_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether `requirement` would be unmet if all silent nodes were down.
    fn may_fail(&self, requirement: Requirement) -> bool {
        let has_leader =
            self.hosts.iter().filter(|it| it.is_server()).any(|server| {
                self.cluster.view(server).is_some_and(|view| view.leader_id.is_some())
            });
        let assume_down = |host: &HostRun| {
            let cause = || self.address_fault(host).unwrap_or(Cause::Stopped);
            self.describe_node(host, self.is_silent(host).then(cause))
        };
        match requirement {
            Requirement::AnyServer | Requirement::ServersForTargets if has_leader => false,
            _ => requirement
                .refusal(&self.hosts.iter().map(assume_down).collect::<Vec<_>>())
                .is_some(),
        }
    }

    fn is_silent(&self, host: &HostRun) -> bool {
        (host.is_server() || is_agent(host)) && self.cluster.view(host).is_none()
    }

    /// K3s also ends while its store has no leader, so its crashes prove nothing.
    fn may_be_crashing(&self, host: &HostRun) -> bool {
        self.is_silent(host)
            && self.cluster.locations.get(host.name()).is_some_and(|it| it.k3s.is_none())
            && service_of(host).is_some_and(|service| service.starting)
    }

    async fn sample_silent_nodes(&mut self, requirement: Requirement) {
        let reads_of = |host: &HostRun| {
            let location = self.cluster.locations.get(host.name()).filter(|_| self.is_silent(host));
            let Some(location) = location else { return Vec::new() };
            let restarts = restart_count_read(host, &location.layout.service);
            [location.cluster_read(), service_read(host)].into_iter().chain(restarts).collect()
        };
        let mut reads: Vec<Vec<Read>> = self.hosts.iter().map(reads_of).collect();
        let probes: Vec<_> = self.hosts.iter().filter_map(|it| self.server_probe(it)).collect();
        for (host, reads) in self.hosts.iter_mut().zip(&mut reads) {
            host.invalidate_reads(reads);
            if is_agent(host) && requirement == Requirement::ServersForTargets {
                reads.extend_from_slice(&probes);
            }
        }
        self.read_all(reads).await;
        let process =
            |host| service_of(host).filter(|_| self.is_silent(host))?.pid.map(process_read);
        let reads: Vec<_> = self.hosts.iter().map(|host| Vec::from_iter(process(host))).collect();
        self.hosts.iter_mut().zip(&reads).for_each(|(host, reads)| host.invalidate_reads(reads));
        self.read_all(reads).await;
    }

    /// Returns the read with which an agent tests a server that is unreachable or has moved.
    fn server_probe(&self, server: &HostRun) -> Option<Read> {
        let (address, port) = self.cluster.address(server.name()).filter(|_| server.is_server())?;
        let address = match self.cluster.addresses.change_of(server.name()) {
            Some(change) => change.from,
            None => address.parse().ok().filter(|_| server.is_out)?,
        };
        Some(probe_read(SocketAddr::new(address, port), PROBE_TIMEOUT_MS))
    }

    /// Returns whether the agents confirm that `server` does not serve them.
    fn is_lost_to_agents(&self, server: &HostRun) -> bool {
        let Some(probe) = self.server_probe(server) else { return false };
        let has_lost = |agent: &HostRun| {
            let outcome = probe_outcome(agent, &probe);
            // Without its facts, only the address for SSH may be known.
            let is_known = !server.is_out || !self.cluster.is_ready(agent.name());
            is_known && outcome.is_some_and(|it| !matches!(it, ProbeOutcome::Yes { .. }))
        };
        self.agents().next().is_some() && self.agents().all(has_lost)
    }

    fn judge_node(&self, host: &HostRun, crashes: &mut CrashCounter) -> Node {
        if !self.is_silent(host) {
            return self.describe_node(host, None);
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
            (has_crashed && self.may_be_crashing(host)).then_some(Cause::Crashing)
        });
        let may_serve = outage.is_none() && !self.is_lost_to_agents(host);
        let cause = if host.is_out {
            Some(Cause::Unreachable)
        } else {
            self.address_fault(host).or(outage)
        };
        Node { may_serve, ..self.describe_node(host, cause) }
    }

    fn describe_node(&self, host: &HostRun, cause: Option<Cause>) -> Node {
        let location = self.cluster.locations.get(host.name());
        let is_member = match location.and_then(|it| host.host_state.peek(&it.disk_read())) {
            Some(ReadResult::Disk(disk)) => {
                disk.as_ref().is_some_and(|it| it.datastore == Datastore::Etcd && !it.removed)
            }
            _ => self.cluster.components(host.name()).store,
        };
        Node {
            name: host.name().to_owned(),
            is_server: host.is_server(),
            is_member: is_member && !self.cluster.has_external_datastore,
            is_target: (host.is_server() || is_agent(host)) && !host.observe_only && !host.is_out,
            may_serve: false,
            cause,
        }
    }

    /// Returns the difference in addresses because of which the node of `host` cannot respond.
    fn address_fault(&self, host: &HostRun) -> Option<Cause> {
        let (plan, name) = (&self.cluster.addresses, host.name());
        let is_built_in = self.cluster.locations.get(name)?.k3s.is_none();
        // Other agents, and K3s servers without etcd, start at any address.
        let is_bound = is_built_in && (host.is_server() || !host.lab_root().is_empty());
        let obstacle = plan.obstacles.iter().filter(|it| it.host == name).find(|it| {
            it.kind == ObstacleKind::NeedsReset
                || (is_bound && it.kind == ObstacleKind::MissingAddress)
        });
        let change = plan.change_of(name);
        if change.is_some_and(|change| !change.is_lost) {
            return None;
        }
        if let Some(it) = obstacle {
            return Some(Cause::Address { message: it.message.clone(), hint: it.hint.clone() });
        }
        let change = change?;
        // An interrupted `up` may have written the new address already.
        let is_outdated = is_bound && self.addresses_of(host)?.outdated_address().is_some();
        let (from, to) = (change.from, change.to);
        (is_outdated || change.replaced_member.is_some()).then(|| Cause::Address {
            message: format!("its node still has the address {from}, but should have {to}"),
            hint: RUN_UP.to_owned(),
        })
    }
}
