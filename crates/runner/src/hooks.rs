//! The points at which a run calls its caller's policy. The runner knows nothing of what that guards.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Play, Playbook, VarLayer};
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Change, Read};
use k3sup_rs_ssh::RemoteError;

use crate::context::RunContext;
use crate::execution::job::Job;
use crate::execution::play::PlayState;
use crate::execution::play_keywords::ResolvedKeywords;
use crate::hosts::fleet::FleetHost;
use crate::hosts::host::HostRun;
use crate::hosts::reconnect::ChangeOutcome;
use crate::run::Run;
use crate::variables::vars::PlayVars;

/// The policy of a run, in the order in which the run calls it. Hosts are given by their indices.
#[expect(async_fn_in_trait, reason = "a run stays on one thread")]
pub trait Hooks<'a>: Sized {
    /// What the policy observes. The hosts' variables are built again whenever it changes.
    type Cluster: Any + Clone + Send + Sync;

    /// The variables of [`Self::host_vars`] that yield to a role's defaults.
    const STATE_VARIABLES: &'static [&'static str];

    /// Returns the part of the policy that is called while hosts work concurrently.
    fn host_hooks(&self) -> Box<dyn HostHooks + 'a>;

    /// Returns the source of the variables that the policy gives each host.
    fn host_vars(run: &Run<'a, Self>) -> HookVarSource;

    /// Observes the hosts, and decides whether `playbook` may start.
    async fn before_plays(run: &mut Run<'a, Self>, playbook: &Playbook) -> Result<(), Failure>;

    /// Provides what the keywords and the host pattern of `play` read.
    async fn before_play(run: &mut Run<'a, Self>, play: &Play) -> Result<(), Failure>;

    /// Makes the hosts `names` of `play` take part, if they were only observed so far.
    async fn enlist(
        run: &mut Run<'a, Self>,
        play: &Play,
        vars: &PlayVars,
        names: &[String],
    ) -> Result<(), Failure>;

    /// Reorders the `hosts` of `play`, which `pattern` has selected and its `order` has sorted.
    fn sort_hosts(
        run: &Run<'a, Self>,
        play: &Play,
        pattern: &str,
        keywords: &ResolvedKeywords,
        hosts: &mut [usize],
    );

    /// Sorts the remaining `hosts` before each wave of a play with `order: rolling`.
    async fn sort_rolling(
        run: &mut Run<'a, Self>,
        hosts: &mut [usize],
        is_first_wave: bool,
    ) -> Result<(), Failure>;

    /// Provides what `step` is about to read on the hosts of `wave`.
    async fn before_step(
        run: &mut Run<'a, Self>,
        step: &TaskStep,
        vars: &PlayVars,
        wave: &[usize],
    ) -> Result<(), Failure>;

    /// Returns whether [`Self::drive`] runs `step`, instead of its module.
    fn drives(run: &Run<'a, Self>, step: &TaskStep) -> bool;

    /// Runs `step` on the hosts of `wave`.
    async fn drive(
        run: &mut Run<'a, Self>,
        play_state: &mut PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
        is_handler: bool,
    ) -> Result<(), Failure>;

    /// Sorts the `hosts` of which the first runs `step` on behalf of all.
    fn sort_candidates(run: &Run<'a, Self>, step: &TaskStep, hosts: &mut [usize]);

    /// Adds to the `input` of `step` on `host` what a playbook cannot know.
    fn complete_input(
        run: &Run<'a, Self>,
        host: &HostRun,
        step: &TaskStep,
        input: &mut ModuleInput,
    );

    /// Takes the lock, and judges the combined plan of all hosts before any of it is sent.
    async fn review_jobs(
        run: &mut Run<'a, Self>,
        task: PlannedStep<'_>,
        jobs: &mut Vec<Job>,
    ) -> Result<Review, Failure>;

    /// Notes that `step` has failed on `hosts`.
    fn after_failure(run: &Run<'a, Self>, step: &TaskStep, hosts: &[usize]);

    /// Decides whether the next wave may start.
    async fn after_wave(run: &mut Run<'a, Self>) -> Result<(), Failure>;

    /// Concludes a play, unless the run was interrupted.
    async fn after_play(run: &mut Run<'a, Self>);

    /// Turns the result of the `plays` into that of the run, while it still has its lock.
    async fn after_plays(
        run: &mut Run<'a, Self>,
        plays: Result<(), Failure>,
    ) -> Result<(), Failure>;
}

/// The part of [`Hooks`] that sees one host, and not the run.
pub trait HostHooks {
    /// Returns how the run presents itself in a host's lock.
    fn lock_terms(&self) -> &LockTerms;

    /// Returns whether the lock on `host` outlasts the run.
    fn keeps_lock(&self, host: &str) -> bool;

    /// Sends `request`, and returns the number of changes that preceded the task's own.
    fn send<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        request: TaskRequest<'s>,
    ) -> LocalBoxFuture<'s, Result<(usize, ChangeOutcome), RemoteError>>;

    /// Performs the wait, or returns `None` to leave it to the runner.
    fn wait<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        awaited: AwaitedRead<'s>,
    ) -> LocalBoxFuture<'s, Result<Option<WaitResult>, RemoteError>>;

    /// Quotes the lines of a log that explain the `problem` of `service`, or else of the host's node.
    fn quote_log<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        user: Option<&'s str>,
        service: Option<&'s str>,
        problem: &'s str,
    ) -> LocalBoxFuture<'s, Option<String>>;
}

/// The end of a wait: `Ok`, or the unmet condition.
pub type WaitResult = Result<(), String>;

/// Returns the policy's variables for a host, given whether its facts are known.
pub type HookVarSource = Box<dyn Fn(&FleetHost, bool) -> HookVars + Send + Sync>;

/// The policy's variables for one host, from the lowest layer to the highest.
#[derive(Default)]
pub struct HookVars {
    /// The layers below the facts and the inventory.
    pub defaults: Vec<Arc<VarLayer>>,
    /// The layers above them.
    pub overrides: Vec<Arc<VarLayer>>,
}

/// A step whose jobs have been planned.
#[derive(Clone, Copy)]
pub struct PlannedStep<'s> {
    /// The task.
    pub step: &'s TaskStep,
    /// The variables of its play.
    pub vars: &'s PlayVars,
    /// The hosts that run it.
    pub hosts: &'s [usize],
    /// Whether the jobs have all items of its loop, so that they can be planned again.
    pub is_whole: bool,
}

/// The result of [`Hooks::review_jobs`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Review {
    /// The runner is to execute the jobs.
    Approved,
    /// The policy has executed them at its own pace.
    Executed,
}

/// The holder that a run enters in a lock.
#[derive(Clone)]
pub struct LockTerms {
    /// The ID, which all runs of a command share.
    pub id: String,
    /// The command.
    pub purpose: String,
    /// Whether the command renews the lock, and not the run.
    pub is_renewed_elsewhere: bool,
}

/// The changes of a task on one host.
pub struct TaskRequest<'s> {
    /// The user to become.
    pub user: Option<&'s str>,
    /// The task.
    pub step: &'s TaskStep,
    /// The handlers that it notifies.
    pub notify: &'s [String],
    /// The changes that record those notifications, and go first.
    pub markers: Vec<Change>,
    /// Its own changes.
    pub changes: Vec<Change>,
}

/// A read that a task repeats until its condition holds.
pub struct AwaitedRead<'s> {
    /// The user to become.
    pub user: Option<&'s str>,
    /// The read.
    pub read: &'s Read,
    /// The time that the wait may take.
    pub limit: Duration,
    /// Whether it ends when the awaited service keeps crashing.
    pub fails_on_crash: bool,
}
