//! Keeps Kubernetes serving during a run: the last working API server stays up, and a wave ends only
//! when its restarted nodes are as healthy as they were before.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_ansible::plan::QuorumHazard;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::health::{Aspect, ClusterHealth, HealthScope};
use k3sup_rs_cluster::protocol::{Change, ServiceAction};
use k3sup_rs_cluster::rolling::gates;
use k3sup_rs_cluster::safety::{SafetyFinding, node_of};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::Phase;
use crate::Run;
use crate::event::Event;
use crate::execution::job::{ItemOutcome, ItemStage, Job};
use crate::execution::wait::pause;
use crate::hosts::host::HostRun;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The number of times that the other API servers are asked, since one slow reply is no fault.
const API_ATTEMPTS: u32 = 3;

/// The time after which a wait for a node's recovery is explained.
const NOTICE_AFTER: Duration = Duration::from_secs(15);

/// The timeout of that wait.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// The state of the gates during a run.
#[derive(Default)]
pub(crate) struct HealthGate {
    /// The health before the current wave; `None` until a node is about to stop.
    baseline: Option<ClusterHealth>,
    /// The indices of the hosts that the current wave has found to be spare.
    spare: BTreeSet<usize>,
    /// The indices of the hosts whose node the current wave has restarted.
    restarted: BTreeSet<usize>,
}

impl Run<'_> {
    /// Returns whether the run must keep Kubernetes serving. A reset or a restore stops it on purpose.
    pub(crate) fn guards_kubernetes(&self) -> bool {
        let options = &self.context.options;
        self.cluster.has_kubernetes() && !options.ends_cluster && !options.past_fence
    }

    /// Returns the finding if no API server would work while the hosts at `indices` are down.
    pub(super) async fn check_api_remains(&mut self, indices: &[usize]) -> Option<SafetyFinding> {
        let names: Vec<String> = self.host_names(indices);
        let stopping: Vec<&str> = names.iter().map(String::as_str).collect();
        if !self.guards_kubernetes() || stopping.is_empty() || self.server_count < 2 {
            return None;
        }
        let mut attempts = 1;
        loop {
            let health = self.observe_health(HealthScope::ControlPlane).await;
            let servers = self.api_servers(&health);
            let finding = gates::check_api_remains(&health, &servers, &stopping).err()?;
            let others: Vec<&str> =
                servers.into_iter().filter(|it| !stopping.contains(it)).collect();
            // A real run would have restarted these first.
            if self.context.options.check && others.iter().any(|it| self.limit.contains(*it)) {
                return None;
            }
            if attempts == API_ATTEMPTS || others.is_empty() || self.context.is_interrupted() {
                return Some(finding);
            }
            attempts += 1;
            pause(&self.context, POLL_INTERVAL).await;
        }
    }

    /// Returns the servers that have joined the cluster and should run an API server.
    fn api_servers(&self, health: &ClusterHealth) -> Vec<&str> {
        let Some(view) = &health.store else { return Vec::new() };
        let working = health.ready_api_servers();
        let should_serve = |host: &&str| {
            let (name, location) =
                (self.cluster.node_name(host), self.cluster.locations.get(*host));
            let has_joined = view.members.iter().any(|member| node_of(&member.name) == name)
                || view.nodes.iter().any(|node| node.name == name);
            working.contains(host)
                || (has_joined && location.is_none_or(|it| it.api_server_read().is_some()))
        };
        let servers = self.hosts.iter().filter(|host| host.is_server());
        servers.map(HostRun::name).filter(should_serve).collect()
    }

    /// Checks the other servers for the `member` states `spare` and `api_spare`, which precede a drain.
    /// The module itself sees only one host.
    pub(crate) async fn check_spare(
        &mut self,
        step: &TaskStep,
        jobs: &mut [Job],
    ) -> Result<(), Failure> {
        if step.task.module.name != "member" {
            return Ok(());
        }
        for job in jobs {
            for item in &mut job.items {
                let state = item.stage.input().and_then(|input| input.args.get("state")?.as_str());
                if !matches!(state, Some("spare" | "api_spare")) {
                    continue;
                }
                let is_first = self.health_gate.spare.insert(job.owner);
                let mut finding = self.check_api_remains(&[job.owner]).await;
                if finding.is_none() && state == Some("spare") {
                    finding = self.check_peer_ports(&[job.owner]).await;
                }
                match finding {
                    None if self.record_baseline(job.owner).await && state == Some("api_spare") => {
                        self.health_gate.restarted.insert(job.owner);
                    }
                    None => {}
                    Some(finding) if is_first => return self.refuse(&[finding]),
                    // Unlike a refusal, a failed task lets the playbook undo its drain.
                    Some(SafetyFinding { message, hint, .. }) => {
                        let outcome = ItemOutcome { hint, ..ItemOutcome::failed(message) };
                        item.stage = ItemStage::Ended(Box::new(outcome));
                    }
                }
            }
        }
        Ok(())
    }

    /// Notes the nodes that `jobs` are about to stop or start, and how healthy they are.
    pub(super) async fn record_disruptions(&mut self, jobs: &[Job]) {
        for job in jobs {
            let host = self.hosts.get(job.target);
            let location = host.and_then(|host| self.cluster.locations.get(host.name()));
            let Some(service) = location.map(|it| it.layout.service.clone()) else { continue };
            for change in job.changes() {
                let comes_back = match QuorumHazard::from_change(change, &service) {
                    Some(QuorumHazard::Restarts) => self.record_baseline(job.target).await,
                    Some(QuorumHazard::Stops) => {
                        self.record_baseline(job.target).await;
                        self.health_gate.restarted.remove(&job.target);
                        false
                    }
                    _ => matches!(
                        change,
                        Change::Service { name, action: ServiceAction::Start, .. } if *name == service
                    ),
                };
                if comes_back {
                    self.health_gate.restarted.insert(job.target);
                }
            }
        }
    }

    /// Observes the health that the host at `index` must regain, and returns whether there is any.
    async fn record_baseline(&mut self, index: usize) -> bool {
        let applies = self.guards_kubernetes()
            && !self.context.options.check
            && !self.context.library.is_user_playbook()
            && self.hosts.get(index).is_some_and(|host| self.cluster.is_ready(host.name()));
        if applies && self.health_gate.baseline.is_none() {
            self.health_gate.baseline = Some(self.observe_health(HealthScope::Full).await);
        }
        applies
    }

    /// Waits until everything that worked before this wave's restarts works again.
    pub(crate) async fn await_recovery(&mut self) -> Result<(), Failure> {
        let HealthGate { baseline, restarted, .. } = std::mem::take(&mut self.health_gate);
        let indices: Vec<usize> = restarted.into_iter().filter(|it| !self.is_out(*it)).collect();
        let Some(before) = baseline.filter(|_| !indices.is_empty()) else { return Ok(()) };
        let names = self.host_names(&indices);
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        // New network settings may work only once all nodes and the manifests have them.
        let last = if self.has_phase(Phase::ReadWorkloads) { Aspect::Kubelet } else { Aspect::Dns };
        let name = "Wait until the node is as healthy as before".to_owned();
        self.context.emit(&Event::Task { name, handler: false });
        let (started_at, mut is_explained) = (Instant::now(), false);
        loop {
            let after = self.observe_health(HealthScope::Full).await;
            let faults = gates::regressions(&before, &after, &names);
            let Some(fault) = faults.first().filter(|it| it.aspect <= last).map(|it| it.line())
            else {
                self.health_gate.baseline = Some(after);
                return Ok(());
            };
            let problem = format!("{fault} (new since the restart of {})", names.join(", "));
            if self.context.is_interrupted() {
                return Err(Failure::new(ExitCode::Interrupted, format!("interrupted; {problem}")));
            }
            if started_at.elapsed() > RECOVERY_TIMEOUT {
                return Err(Failure::new(ExitCode::HostFailed, problem)
                    .hint("no further node was restarted; run `k3sup-rs doctor` for advice"));
            }
            if started_at.elapsed() > NOTICE_AFTER && !std::mem::replace(&mut is_explained, true) {
                self.context
                    .warn(format!("{problem}; waiting up to {} s", RECOVERY_TIMEOUT.as_secs()));
            }
            pause(&self.context, POLL_INTERVAL).await;
        }
    }
}
