//! The steps that surround every command that changes a cluster.
//!
//! | Step | Module |
//! |---|---|
//! | Identify the hosts, and notice unfinished operations | `identify` |
//! | Compare the inventory with what was applied, and show the plan | `review` |
//! | Apply the rules for what the command changes and restarts | `crate::rules` |
//! | Lock, check that nothing has changed since, save a snapshot, and record the start | `recording` |
//! | Verify the servers, and compare the applications with the start | `supervisor` |
//! | Observe the goal, and describe it | `goal` |
//! | Record the result | `recording` |
//!
//! An [`OperationSpec`] has a command's policy for each. One run *owns* the envelope and performs
//! these steps. For `up` that is the run of its only playbook, so they need no round trips of their
//! own. For other commands it is a [`Supervisor`], whose lock their playbooks borrow.

mod agent_settings;
mod applied;
pub(crate) mod deadline;
mod fingerprint;
pub(crate) mod forecast;
mod git;
mod goal;
mod history;
mod identify;
mod identity;
mod inspect;
mod lost_data;
mod observation;
pub(crate) mod progress;
mod project;
mod recording;
mod records;
mod review;
mod spec;
mod supervisor;
#[cfg(test)]
mod tests;
mod unfinished;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

pub use fingerprint::{Fingerprint, Review, Reviewer};
use futures::future::LocalBoxFuture;
pub use history::OperationRecord;
pub(crate) use identify::identify;
pub(crate) use inspect::findings;
pub use inspect::{ClusterRecords, read_records};
use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_cluster::change_plan::ChangePlan;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::risk::Risk;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::health::Applications;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::{Job, RunSummary};
pub(crate) use observation::reads;
use parking_lot::Mutex;
pub(crate) use review::{changed_settings, slips_without_hosts};
pub use spec::OperationSpec;
pub use supervisor::{Supervisor, supervise};

use self::applied::{AppliedRecord, DigestKey};
pub use self::goal::Expectation;
use self::goal::Goal;
use self::history::History;
use self::identity::ClusterIdentity;
use self::observation::Observation;
use crate::token::TokenPolicy;
pub use crate::transaction::conditions::ConditionSettings;
use crate::{Phase, Run};

/// One run of a command that changes a cluster.
pub struct Envelope {
    /// The command's policy.
    pub spec: &'static OperationSpec,
    /// The run's unique ID, which also identifies it in the lock.
    pub id: String,
    /// The inventory.
    pub inventory: Inventory,
    /// The command with the arguments that repeat it, apart from `--limit` and the inventory.
    pub command_line: String,
    /// The nodes that leave the cluster, separated by commas, or the namespace that is restored.
    pub subject: Option<String>,
    /// The risks that the user has accepted by their options.
    pub accepted_risks: BTreeSet<Risk>,
    /// Whether the user wants the changes even if they harm the applications.
    pub keeps_changes: bool,
    /// Whether the user wants to be asked nothing. That accepts no risk.
    pub assume_yes: bool,
    /// The cluster that the user expects the hosts to record, instead of the inventory's.
    pub from_cluster: Option<String>,
    /// The time by which a rolling maintenance is to be finished.
    pub deadline: Option<SystemTime>,
    /// Sees the plan before any rule does.
    pub reviewer: Option<Reviewer>,
    state: Mutex<State>,
}

/// What the steps pass on to later ones.
#[derive(Default)]
struct State {
    /// The records as the owner found them.
    observed: Observation,
    /// The identity that the hosts are to record; `None` if the inventory cannot be trusted with it.
    cluster: Option<ClusterIdentity>,
    /// The targets that are no part of the cluster, if all of them are such.
    strangers: BTreeSet<String>,
    history: History,
    digest_key: DigestKey,
    /// The advice for the unfinished runs of other commands.
    unfinished: Vec<unfinished::Unfinished>,
    /// The inventory's inputs, once they have passed the review.
    inputs: Option<AppliedRecord>,
    plan: ChangePlan,
    /// The applications at the start, if the API has listed them.
    applications: Option<Applications>,
    /// The same from the reads of the plan, which spare a run without changes its own.
    forecast_applications: Option<Applications>,
    expectation: Expectation,
    turns: deadline::Turns,
    /// The hosts whose disruption is complete.
    disrupted: BTreeSet<String>,
    /// The hosts that have left the run because a task for the manifests has failed, which is no fault of theirs.
    stopped_by_manifests: BTreeSet<String>,
    /// Whether all plays have succeeded on all hosts. The goal may still be missed.
    is_applied: bool,
    /// The hosts to which a later step of `remove` or `replace` has applied the whole inventory.
    converged: BTreeSet<String>,
    /// The line that says what was observed at the end.
    conclusion: Option<String>,
    /// The path of the lock on each host on which it is held until the command ends.
    locks: BTreeMap<String, String>,
    /// Whether the history has an entry for the start of this run.
    has_started: bool,
    has_changed: bool,
}

impl Envelope {
    /// Creates the envelope of the run `id`.
    pub fn new(spec: &'static OperationSpec, id: String, inventory: Inventory) -> Self {
        Self {
            spec,
            id,
            inventory,
            command_line: spec.command.to_owned(),
            subject: None,
            accepted_risks: BTreeSet::new(),
            keeps_changes: false,
            assume_yes: false,
            from_cluster: None,
            deadline: None,
            reviewer: None,
            state: Mutex::default(),
        }
    }

    /// Returns the first node that the command takes out of the cluster.
    pub fn leaving_node(&self) -> Option<&str> {
        self.leaving_nodes().next()
    }

    /// Returns the nodes that the command takes out of the cluster.
    pub fn leaving_nodes(&self) -> impl Iterator<Item = &str> {
        let changes_nodes = self.spec.identity != spec::IdentityPolicy::SameCluster;
        self.subject.as_deref().filter(|_| changes_nodes).into_iter().flat_map(|it| it.split(','))
    }

    /// Notes that the command has taken the lock on `host` in order to change it without a playbook.
    /// `root` is the directory that acts as `/` on a lab host.
    pub fn adopt_lock(&self, host: &str, root: &str) {
        let mut state = self.state.lock();
        state.locks.insert(
            host.to_owned(),
            format!("{root}{}", k3sup_rs_runner::hosts::run_files::LOCK_PATH),
        );
        state.has_changed = true;
    }

    /// Returns whether the command holds the lock on `host` until it ends.
    pub fn holds_lock(&self, host: &str) -> bool {
        self.state.lock().locks.contains_key(host)
    }

    /// Returns whether all targets are clones or hosts of another cluster, which are erased without
    /// regard to the inventory's cluster.
    pub fn targets_only_strangers(&self) -> bool {
        !self.state.lock().strangers.is_empty()
    }

    /// Returns whether all servers have answered, and no host has a node.
    pub fn lacks_cluster(&self) -> bool {
        let observed = &self.state.lock().observed;
        observed.installed.is_empty()
            && self.inventory.servers().all(|server| observed.records.contains_key(&server.name))
    }

    /// Returns whether the user has accepted `risk` by its option.
    pub fn accepts(&self, risk: Risk) -> bool {
        self.accepted_risks.contains(&risk)
    }

    /// Returns the last time at which the hosts record the start of the command `spec`.
    pub fn last_start_of(&self, spec: &OperationSpec) -> Option<u64> {
        let state = self.state.lock();
        let mut operations = state.history.operations.iter();
        operations.rfind(|it| it.command == spec.command).map(|it| it.started_unix_s)
    }

    /// Completes the command's goal.
    pub fn expect(&self, expectation: Expectation) {
        self.state.lock().expectation = expectation;
    }

    /// Returns the line that says what was observed at the end of a successful command.
    pub fn conclusion(&self) -> Option<String> {
        self.state.lock().conclusion.clone()
    }

    /// Returns the values of the last run and of this one without their secrets, a line each.
    pub(crate) fn public_values(&self) -> String {
        let state = self.state.lock();
        let inputs = state.history.applied.iter().chain(&state.inputs).flat_map(|it| &it.inputs);
        inputs.filter_map(applied::Input::public_value).collect::<Vec<_>>().join("\n")
    }

    /// Notes that `hosts` have left the run because a task for the manifests has failed.
    pub(crate) fn blame_manifests(&self, hosts: Vec<String>) {
        self.state.lock().stopped_by_manifests.extend(hosts);
    }

    /// Adds the advice for unfinished operations, which may be the cause of `failure`.
    fn explain(&self, mut failure: Failure) -> Failure {
        if failure.code != ExitCode::WouldChange {
            for hint in self.state.lock().unfinished.iter().map(ToString::to_string) {
                if !failure.hints.contains(&hint) {
                    failure.hints.push(hint);
                }
            }
        }
        failure
    }

    /// Returns the advice for an operation that another run has left unfinished, if that may be why
    /// `rule` is broken.
    pub(crate) fn remedy_for(&self, rule: SafetyRule) -> Option<Remedy> {
        let state = self.state.lock();
        let cause = state.unfinished.iter().find(|it| it.spec.explains.contains(&rule))?;
        Some(Remedy::manual(cause.to_string()))
    }
}

/// Saves the snapshot that precedes a command's changes.
pub trait SafetySnapshot {
    /// Saves it, and tells the user its name.
    fn save(&self) -> LocalBoxFuture<'_, Result<(), Failure>>;

    /// Returns the newest snapshot that outlasts the hosts, before an empty cluster is created.
    fn find_earlier(&self) -> LocalBoxFuture<'_, Option<SnapshotView>> {
        Box::pin(async { None })
    }
}

/// The part that a run has in an envelope.
#[derive(Clone, Copy)]
pub enum Participation<'a> {
    /// The run is the whole command.
    Owner(&'a Envelope, &'a dyn SafetySnapshot),
    /// The run is one step of a command that has a [`Supervisor`].
    Step(&'a Envelope),
}

impl<'a> Participation<'a> {
    pub(crate) fn envelope(self) -> &'a Envelope {
        match self {
            Self::Owner(envelope, _) | Self::Step(envelope) => envelope,
        }
    }
}

/// Like [`crate::execute_with_phases`], for a run that may be part of an envelope.
pub fn execute<'a>(
    job: Job<'a>,
    participation: Option<Participation<'a>>,
    phases: &'a [Phase],
    token_policy: Option<&'a dyn TokenPolicy>,
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<RunSummary, Failure>> {
    // The future is boxed so that the engine is compiled in this crate, not in the caller's.
    Box::pin(crate::policy::run(job, participation, phases, token_policy, sink))
}

/// Performs the steps between a playbook's phases, whose result is `phases`, and its first play.
pub(crate) async fn before_plays(
    run: &mut Run<'_>,
    playbook: &Playbook,
    phases: Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(Participation::Owner(envelope, snapshot)) = run.policy.participation else {
        phases?;
        return crate::transaction::conditions::before_removal(run).await;
    };
    if let Err(failure) = phases {
        return Err(review::find_cause(run, envelope, failure).await);
    }
    review::review(run, envelope, Some(playbook)).await?;
    if envelope.spec.goal == Goal::Deployed {
        lost_data::check(run, envelope, snapshot).await?;
    }
    // A run that may have nothing to do locks only when it makes its first change.
    let has_work = !envelope.state.lock().plan.is_empty();
    if has_work {
        recording::start(run, envelope, snapshot).await?;
        if envelope.spec.goal == Goal::Deployed {
            goal::deployed::begin(run, envelope).await?;
        }
    }
    Ok(())
}

/// Performs the steps that follow a playbook's plays, whose result is `plays`.
pub(crate) async fn after_plays(
    run: &mut Run<'_>,
    mut plays: Result<(), Failure>,
) -> Result<(), Failure> {
    plays = plays.and_then(|()| crate::transaction::drains::refuse_obstacles(run));
    match run.policy.participation {
        Some(Participation::Owner(envelope, _)) => {
            if plays.is_ok() {
                // The verification must not appear under the heading of the last play.
                if run.policy.transactions.judges_last {
                    let nodes = run.hosts.iter().filter(|host| !host.is_out && !host.observe_only);
                    let hosts = nodes.map(|host| host.name().to_owned()).collect();
                    run.context.emit(&Event::Play { name: "Check the nodes".to_owned(), hosts });
                }
                plays = crate::transaction::after_plays(run).await;
            }
            let has_failed = |host: &HostRun| host.is_out && host.lost_reason.is_none();
            if plays.is_ok()
                && envelope.spec.goal == Goal::Deployed
                && !run.hosts.iter().any(has_failed)
            {
                envelope.state.lock().is_applied = run.remaining_plays.is_empty();
                plays = Box::pin(goal::deployed::observe(run, envelope)).await;
            } else if run.changed {
                let before = envelope.state.lock().applications.take().unwrap_or_default();
                crate::transaction::report_losses(run, &before.workloads).await;
            }
            recording::finish_playbook(run, envelope, plays.as_ref().err()).await;
            let plays = plays.and_then(|()| check_manifests(run, envelope));
            plays.map_err(|failure| envelope.explain(failure))
        }
        Some(Participation::Step(envelope)) => {
            recording::finish_step(run, envelope, plays.is_ok()).await;
            plays
        }
        None => plays,
    }
}

/// Fails if the manifests are the only reason that the run has ended. Otherwise its summary names the hosts
/// that have a fault of their own.
fn check_manifests(run: &mut Run<'_>, envelope: &Envelope) -> Result<(), Failure> {
    let innocent = std::mem::take(&mut envelope.state.lock().stopped_by_manifests);
    for host in &mut run.hosts {
        host.stopped |= innocent.contains(host.name());
    }
    let has_failed = |host: &HostRun| {
        host.is_out && !host.stopped && !host.observe_only && host.lost_reason.is_none()
    };
    if innocent.is_empty() || run.hosts.iter().any(has_failed) {
        return Ok(());
    }
    Err(Failure::new(ExitCode::HostFailed, "the manifests and charts cannot be applied")
        .hint("fix the errors above and run the same command again"))
}
