//! Recovers from a connection lost in the middle of a run: reconnects, waits for the old executor
//! to finish, reacquires the lock and repeats all observations. Partially applied changes are
//! observed, not assumed.

use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::protocol::{
    Change, ChangeResult, HostError, Read, ReadResult, ServiceAction,
};
use k3sup_rs_ssh::RemoteError;

use super::host::HostRun;
use crate::context::RunContext;
use crate::event::Status;
use crate::execution::job::ItemOutcome;

/// The number of lost connections after which a host is abandoned.
const DISCONNECTS_MAX: u32 = 3;

/// The time to wait for the orphaned executor to finish, in milliseconds. It exceeds the time that
/// a service may take to start.
const SETTLE_MS: u64 = 180_000;

/// The result of sending changes to a host.
pub(crate) enum ChangeOutcome {
    /// One result for each attempted change.
    Results(Vec<Result<ChangeResult, HostError>>),
    /// The connection was lost and restored. The host's observed state shows what was applied.
    Reconnected,
}

impl HostRun {
    /// Reconnects after `error` on the session of `user`.
    pub(crate) async fn reconnect(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
        error: &RemoteError,
    ) -> Result<(), RemoteError> {
        self.close_session(user);
        if self.count_disconnect() > DISCONNECTS_MAX || context.is_interrupted() {
            return Err(error.clone());
        }
        context.warn(format!("{}: {error}; connecting again", self.name()));
        self.resynchronize(context, user).await.map_err(|again| match error.clone() {
            RemoteError::Unreachable { message, hint } => RemoteError::Unreachable {
                message: format!("{message}; connecting again: {again}"),
                hint,
            },
            other => other,
        })
    }

    /// Reacquires the lock and repeats all earlier observations.
    pub(crate) async fn resynchronize(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        let lock = self.lock_of(user);
        let seen = self.host_state.reads();
        let session = self.session(context, user).await?;
        match session.read(vec![Read::Idle { timeout_ms: SETTLE_MS }]).await?.pop() {
            Some(Ok(ReadResult::Idle(true))) => {}
            _ => {
                return Err(recovery_error(
                    "the interrupted operation is still running on the host",
                ));
            }
        }
        if let Some(lock) = lock
            && let Some(Err(error)) = session.change(vec![lock]).await?.pop()
        {
            return Err(recovery_error(&error.message));
        }
        let answers = session.read(seen.clone()).await?;
        if answers.len() != seen.len() {
            return Err(recovery_error("the host returned the wrong number of results"));
        }
        for (read, answer) in seen.into_iter().zip(answers) {
            self.record_observation(read, answer);
        }
        Ok(())
    }
}

/// The effect of a change on the lock.
pub(crate) enum LockEffect {
    /// Acquires the lock. Holds the change that reacquires it.
    Acquires(Change),
    /// Releases the lock.
    Releases,
}

impl LockEffect {
    pub(crate) fn of(change: &Change) -> Option<Self> {
        match change {
            Change::Lock { path, holder, ttl_ms, .. } => Some(Self::Acquires(Change::Lock {
                path: path.clone(),
                holder: holder.clone(),
                ttl_ms: *ttl_ms,
                // Do not steal on reacquisition, because any new holder is legitimate.
                steal: false,
            })),
            Change::Unlock { .. } => Some(Self::Releases),
            _ => None,
        }
    }
}

/// Returns the failure that prevents executing `now`, which was replanned after the connection was
/// lost during `before`, or `None` if it may run. Only actions that were planned and found safe
/// earlier may run.
pub(crate) fn refuse_retry(before: &PlannedTask, now: &PlannedTask) -> Option<ItemOutcome> {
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
    Some(ItemOutcome { hint: Some(hint.to_owned()), ..ItemOutcome::failed(why) })
}

/// Returns `now` without the work that was already done. If `before` started a service that is now
/// running, a restart of that service is unnecessary.
pub(crate) fn remaining_plan(before: &PlannedTask, mut now: Box<PlannedTask>) -> Box<PlannedTask> {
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
    let is_pending: Vec<bool> = now.plan.changes.iter().map(is_left).collect();
    let mut keep = is_pending.iter();
    now.actions.retain(|_| keep.next().copied().unwrap_or(true));
    now.plan.changes.retain(is_left);
    now
}

/// Adjusts the outcome of a change that had already been applied when the connection was lost.
pub(crate) fn already_applied(mut outcome: ItemOutcome, step: &TaskStep) -> ItemOutcome {
    if outcome.status == Status::Ok && step.task.changed_when.is_none() {
        outcome.status = Status::Changed;
        outcome.result.insert("changed".to_owned(), true.into());
    }
    outcome.reasons.push("it was applied before the connection was lost".to_owned());
    outcome
}

fn recovery_error(why: &str) -> RemoteError {
    RemoteError::Unreachable { message: why.to_owned(), hint: None }
}
