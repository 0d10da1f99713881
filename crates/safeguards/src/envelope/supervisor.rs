//! Owns the envelope of a command that consists of several playbooks, or of none.

use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::Change;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::lock::holder_id;
use k3sup_rs_runner::hosts::lock_renewal::{RENEWAL_INTERVAL, while_renewing};
use k3sup_rs_runner::waiter::Waiter;
use tokio::sync::Mutex;

use super::goal::nodes::{self, Start};
use super::observation::{Depth, Observation, observe};
use super::spec::{IdentityPolicy, OperationSpec, Restarts};
use super::{Envelope, Participation, SafetySnapshot, identify, recording, review};
use crate::Run;
use crate::observe::ClusterRun as _;
use crate::policy::new_run;
use crate::policy::run_within;
use crate::rules;
use crate::rules::Intent;
use crate::transaction::{Comparison, compare, report_losses};

/// The time in which the servers must be ready after the command.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The steps of an envelope whose time the command chooses.
pub trait Supervisor {
    /// Identifies the hosts of another inventory that the command is going to use.
    fn identify<'a>(&'a self, job: Job<'a>) -> LocalBoxFuture<'a, Result<(), Failure>>;

    /// Fails if a node that the command restarts would not start again.
    fn check_restarts(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Takes the lock, saves the snapshot, and records the start. Does nothing in check mode.
    fn begin(&self) -> LocalBoxFuture<'_, Result<(), Failure>>;
}

struct Supervision<'a> {
    /// A run without a playbook, which stays connected to the servers.
    run: Mutex<Run<'a>>,
    envelope: &'a Envelope,
    snapshot: &'a dyn SafetySnapshot,
    /// The check of the nodes' files, made while the run still had the agents.
    restarts: Result<(), Failure>,
    start: Start,
}

/// Runs `command` in its `envelope`, if the hosts of `job` are what the inventory says.
pub async fn supervise<'a, T>(
    job: Job<'a>,
    envelope: &'a Envelope,
    snapshot: &'a dyn SafetySnapshot,
    sink: &'a mut dyn EventSink,
    command: impl AsyncFnOnce(&dyn Supervisor) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let supervision = Supervision::open(job, envelope, snapshot, sink).await?;
    let mut output = None;
    let command = Box::pin(async {
        output = Some(command(&supervision).await?);
        Ok(())
    });
    supervision.surround(command).await?;
    output.ok_or_else(|| Failure::new(ExitCode::Error, "the command has no result"))
}

// The futures are boxed so that they are compiled once, and not for each command.
impl<'a> Supervision<'a> {
    fn open(
        job: Job<'a>,
        envelope: &'a Envelope,
        snapshot: &'a dyn SafetySnapshot,
        sink: &'a mut dyn EventSink,
    ) -> LocalBoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move {
            let mut run = run_within(job, Some(Participation::Owner(envelope, snapshot)), sink)?;
            let changes_nodes = envelope.spec.identity != IdentityPolicy::SameCluster;
            run.hosts
                .retain(|host| host.is_server() || (changes_nodes && host.fleet.role.is_some()));
            observe(&mut run, Depth::Nodes).await;
            let discrepancies = identify::admit(&mut run, envelope).await?;
            identify::warn_of_missed_nodes(&run, envelope, &discrepancies);
            review::review(&mut run, envelope, None).await?;
            let restarts = check_restarts(&mut run, envelope.spec).await;
            crate::survey::report_unknown_state(&mut run);
            let start = Start::of(&run, envelope.spec.goal);
            // The host of a node that leaves may be erased or exchanged, so each step locks it.
            run.hosts.retain(|host| {
                host.is_server() && envelope.leaving_nodes().all(|it| it != host.name())
            });
            Ok(Self { run: Mutex::new(run), envelope, snapshot, restarts, start })
        })
    }

    fn surround<'s>(
        &'s self,
        command: LocalBoxFuture<'s, Result<(), Failure>>,
    ) -> LocalBoxFuture<'s, Result<(), Failure>> {
        Box::pin(async move {
            let envelope = self.envelope;
            let were_ready = ready_servers(&*self.run.lock().await);
            let renew = async || renew_locks(&mut *self.run.lock().await).await;
            let mut result = while_renewing(RENEWAL_INTERVAL, command, renew).await;
            let mut run = self.run.lock().await;
            let (has_started, has_changed) = {
                let state = envelope.state.lock();
                (state.has_started, state.has_changed)
            };
            if has_changed {
                renew_locks(&mut run).await;
            }
            if result.is_ok() && has_changed && envelope.spec.verifies_servers() {
                result = verify(&mut run, &were_ready).await;
            }
            let before = envelope.state.lock().applications.take();
            let mut achieved = None;
            // A command that is not recorded has no start, but may have a goal.
            let is_unrecorded = !envelope.spec.is_recorded() && !run.context.options.check;
            if result.is_ok() && (has_started || is_unrecorded) {
                let goal =
                    Box::pin(nodes::observe(&mut run, envelope, &self.start, before.as_ref()));
                result = goal.await.map(|parts| achieved = parts);
            }
            let workloads = before.unwrap_or_default().workloads;
            if result.is_ok() && has_changed {
                result = compare(&mut run, &workloads, &mut Comparison::default()).await;
            } else if has_changed {
                report_losses(&mut run, &workloads).await;
            }
            if let Some(parts) = achieved {
                nodes::conclude(&mut run, envelope, &self.start, parts).await;
            }
            if has_started {
                let exit = result.as_ref().map_or_else(|failure| failure.code, |()| ExitCode::Ok);
                recording::finish(&mut run, envelope, exit, false).await;
            }
            release_locks(&mut run, envelope).await;
            result.map_err(|failure| envelope.explain(failure))
        })
    }
}

impl Supervisor for Supervision<'_> {
    fn identify<'a>(&'a self, job: Job<'a>) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let mut events = Vec::new();
            let mut run = new_run(job, &mut events)?;
            observe(&mut run, Depth::Nodes).await;
            identify::judge(&run, self.envelope, &Observation::of(&run)).map(drop)
        })
    }

    fn check_restarts(&self) -> Result<(), Failure> {
        self.restarts.clone()
    }

    fn begin(&self) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            recording::start(&mut *self.run.lock().await, self.envelope, self.snapshot).await
        })
    }
}

/// Applies the rules for the nodes that the command restarts.
async fn check_restarts(run: &mut Run<'_>, spec: &OperationSpec) -> Result<(), Failure> {
    let is_k3s = run.fleet.distribution == Distribution::K3s;
    let intent = match spec.restarts {
        Restarts::All(kind) => Intent::restarting(run, kind, |_| true),
        Restarts::K3s(kind) if is_k3s => Intent::restarting(run, kind, |_| true),
        Restarts::K3sServers(kind) if is_k3s => Intent::restarting(run, kind, HostRun::is_server),
        Restarts::K3s(_) | Restarts::K3sServers(_) | Restarts::None => return Ok(()),
    };
    rules::require(run, &intent, &[rules::START_FILES, rules::RESTARTS]).await
}

fn ready_servers(run: &Run<'_>) -> Vec<String> {
    let is_ready = |host: &&HostRun| run.cluster.view(host).is_some_and(|view| view.ready);
    run.hosts.iter().filter(is_ready).map(|host| host.name().to_owned()).collect()
}

/// Waits until the servers that `were_ready` before the command are ready again.
async fn verify(run: &mut Run<'_>, were_ready: &[String]) -> Result<(), Failure> {
    let mut waiter = Waiter::new("the servers", VERIFY_TIMEOUT, POLL_INTERVAL);
    loop {
        for host in run.hosts.iter_mut().filter(|host| were_ready.contains(&host.fleet.name)) {
            host.is_out = false;
        }
        run.reobserve_cluster().await;
        let ready = ready_servers(run);
        let lost: Vec<&str> =
            were_ready.iter().filter(|it| !ready.contains(it)).map(String::as_str).collect();
        if lost.is_empty() {
            return Ok(());
        }
        if !waiter.retry(&*run.context, &format!("not ready: {}", lost.join(", "))).await? {
            let message = format!(
                "all steps are done, but these servers are no longer ready: {}",
                lost.join(", ")
            );
            return Err(Failure::new(ExitCode::HostFailed, message)
                .hint("run `k3sup-rs doctor` for the cause"));
        }
    }
}

/// The time that a host gets to respond after an interruption. It may be switched off.
const INTERRUPTION_GRACE: Duration = Duration::from_secs(8);

/// Sends one change to `host`, on a new connection if the command has rebooted it. A lock that
/// cannot be reached expires by itself, and the command's next change notices a lost one.
async fn send(context: &RunContext<'_>, host: &mut HostRun, change: Change) {
    let user = host.writing_user();
    let interruption = async {
        k3sup_rs_runner::execution::wait::pause(context, Duration::MAX).await;
        tokio::time::sleep(INTERRUPTION_GRACE).await;
    };
    tokio::select! {
        result = host.apply_idempotent(context, user.as_deref(), vec![change]) => {
            if let Err(error) = result {
                tracing::debug!("{}: {error}", host.name());
            }
        }
        () = interruption => host.mark_lost(),
    }
}

/// Renews the lock silently, since a lost connection is expected during a reboot.
async fn renew_locks(run: &mut Run<'_>) {
    run.context.is_muted.set(true);
    let renewals = run.hosts.iter_mut().filter_map(|host| {
        let lock = host.lock_of(host.writing_user().as_deref())?;
        Some(send(&run.context, host, lock))
    });
    join_all(renewals).await;
    run.context.is_muted.set(false);
}

async fn release_locks(run: &mut Run<'_>, envelope: &Envelope) {
    let mut locks = std::mem::take(&mut envelope.state.lock().locks);
    let releases = run.hosts.iter_mut().filter_map(|host| {
        let unlock =
            Change::Unlock { path: locks.remove(host.name())?, id: holder_id(&run.context) };
        Some(send(&run.context, host, unlock))
    });
    join_all(releases).await;
}
