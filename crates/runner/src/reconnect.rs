//! Recovers from a connection lost in the middle of a run: reconnects, waits for the old executor
//! to finish, reacquires the lock and repeats all observations. Partially applied changes are
//! observed, not assumed.

use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::protocol::{Change, Done, HostError, Observed, Read, ServiceAction};
use k3sup_rs_ssh::RemoteError;

use super::context::Context;
use super::event::Status;
use super::host::HostRun;
use super::job::Outcome;

/// The number of lost connections after which a host is abandoned.
const CUTS_MAX: u32 = 3;

/// The time to wait for the orphaned executor to finish, in milliseconds. It exceeds the time that
/// a service may take to start.
const SETTLE_MS: u64 = 180_000;

/// The result of sending changes to a host.
pub(super) enum Made {
    /// One result for each attempted change.
    Answers(Vec<Result<Done, HostError>>),
    /// The connection was lost and restored. The host's observed state shows what was applied.
    Cut,
}

impl HostRun {
    /// Reconnects after `error` on the session of `user`.
    pub(super) async fn reconnect(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
        error: &RemoteError,
    ) -> Result<(), RemoteError> {
        self.leave_session(user);
        if self.count_cut() > CUTS_MAX || context.is_interrupted() {
            return Err(error.clone());
        }
        context.warn(format!("{}: {error}; connecting again", self.name()));
        self.look_anew(context, user).await.map_err(|again| match error.clone() {
            RemoteError::Unreachable { message, hint } => RemoteError::Unreachable {
                message: format!("{message}; connecting again: {again}"),
                hint,
            },
            other => other,
        })
    }

    /// Reacquires the lock and repeats all earlier observations.
    pub(super) async fn look_anew(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        let lock = self.lock_of(user);
        let seen = self.world.reads();
        let session = self.session(context, user).await?;
        match session.read(vec![Read::Idle { timeout_ms: SETTLE_MS }]).await?.pop() {
            Some(Ok(Observed::Idle(true))) => {}
            _ => return Err(unsettled("the interrupted operation is still running on the host")),
        }
        if let Some(lock) = lock
            && let Some(Err(error)) = session.change(vec![lock]).await?.pop()
        {
            return Err(unsettled(&error.message));
        }
        let answers = session.read(seen.clone()).await?;
        if answers.len() != seen.len() {
            return Err(unsettled("the host returned the wrong number of results"));
        }
        for (read, answer) in seen.into_iter().zip(answers) {
            self.see(read, answer);
        }
        Ok(())
    }
}

/// The effect of a change on the lock.
pub(super) enum Locking {
    /// Acquires the lock. Holds the change that reacquires it.
    Takes(Change),
    /// Releases the lock.
    Gives,
}

impl Locking {
    pub(super) fn of(change: &Change) -> Option<Self> {
        match change {
            Change::Lock { path, holder, ttl_ms, .. } => Some(Self::Takes(Change::Lock {
                path: path.clone(),
                holder: holder.clone(),
                ttl_ms: *ttl_ms,
                // Do not steal on reacquisition, because any new holder is legitimate.
                steal: false,
            })),
            Change::Unlock { .. } => Some(Self::Gives),
            _ => None,
        }
    }
}

/// Returns the failure that prevents executing `now`, which was replanned after the connection was
/// lost during `before`, or `None` if it may run. Only actions that were planned and found safe
/// earlier may run.
pub(super) fn not_again(before: &PlannedTask, now: &PlannedTask) -> Option<Outcome> {
    let runs = |planned: &PlannedTask| {
        planned.plan.changes.iter().any(|change| matches!(change, Change::Run(_)))
    };
    let (why, hint) = if runs(before) && runs(now) {
        (
            "the connection was lost while a command ran: it is unknown whether the \
                 command finished, and it is not run a second time",
            "check the command's effect on the host, then run the same command again",
        )
    } else if !now.actions.iter().all(|action| before.actions.contains(action)) {
        (
            "the connection was lost, and the host has changed since this task was planned",
            "run the same command again to complete the remaining steps",
        )
    } else {
        return None;
    };
    Some(Outcome { hint: Some(hint.to_owned()), ..Outcome::failed(why) })
}

/// Returns `now` without the work that was already done. If `before` started a service that is now
/// running, a restart of that service is unnecessary.
pub(super) fn left_of(before: &PlannedTask, mut now: Box<PlannedTask>) -> Box<PlannedTask> {
    let acted = |change: &Change, wanted: ServiceAction| match change {
        Change::Service { name, action, .. } if *action == wanted => Some(name.clone()),
        _ => None,
    };
    let started: Vec<String> = before
        .plan
        .changes
        .iter()
        .filter_map(|change| acted(change, ServiceAction::Start))
        .collect();
    let is_left = |change: &Change| {
        acted(change, ServiceAction::Restart).is_none_or(|name| !started.contains(&name))
    };
    let kept: Vec<bool> = now.plan.changes.iter().map(is_left).collect();
    let mut keep = kept.iter();
    now.actions.retain(|_| keep.next().copied().unwrap_or(true));
    now.plan.changes.retain(is_left);
    now
}

/// Adjusts the outcome of a change that had already been applied when the connection was lost.
pub(super) fn done_before(mut outcome: Outcome, step: &TaskStep) -> Outcome {
    if outcome.status == Status::Ok && step.task.changed_when.is_none() {
        outcome.status = Status::Changed;
        outcome.result.insert("changed".to_owned(), true.into());
    }
    outcome.reasons.push("it was applied before the connection was lost".to_owned());
    outcome
}

fn unsettled(why: &str) -> RemoteError {
    RemoteError::Unreachable { message: why.to_owned(), hint: None }
}
