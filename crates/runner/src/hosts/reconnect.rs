//! Recovers from a connection lost in the middle of a run: reconnects, waits for the old executor
//! to finish, reacquires the lock and repeats all observations. Partially applied changes are
//! observed, not assumed.

use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::{Change, ChangeResult, HostError, Read, ReadResult, ServiceAction};
use k3sup_rs_ssh::RemoteError;

use super::host::HostRun;
use crate::context::RunContext;
use crate::event::Status;
use crate::execution::job::ItemOutcome;

/// The number of lost connections after which a host is abandoned.
const DISCONNECTS_MAX: u32 = 3;

/// The time to wait for the orphaned executor to finish, in milliseconds. It exceeds the time that
/// a service may take to start.
const IDLE_TIMEOUT_MS: u64 = 180_000;

/// The result of sending changes to a host.
pub enum ChangeOutcome {
    /// One result for each attempted change.
    Results(Vec<Result<ChangeResult, HostError>>),
    /// The connection was lost and restored. The host's observed state shows what was applied.
    Reconnected,
}

impl HostRun {
    /// Reconnects after `error` on the session of `user`.
    pub async fn reconnect(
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
        self.resynchronize(context, user).await.map_err(|reconnect_error| match error.clone() {
            RemoteError::Unreachable { message, hint } => RemoteError::Unreachable {
                message: format!("{message}; connecting again: {reconnect_error}"),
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
        let cached_reads = self.host_state.reads();
        let session = self.session(context, user).await?;
        match session.read(vec![Read::Idle { timeout_ms: IDLE_TIMEOUT_MS }]).await?.pop() {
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
        let responses = session.read(cached_reads.clone()).await?;
        if responses.len() != cached_reads.len() {
            return Err(recovery_error("the host returned the wrong number of results"));
        }
        for (read, response) in cached_reads.into_iter().zip(responses) {
            self.record_observation(read, response);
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
    pub(crate) fn from_change(change: &Change) -> Option<Self> {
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

/// Returns the failure that prevents executing `replanned`, the new plan after the connection was
/// lost during `previous`, or `None` if it may run. Only actions that were planned and found safe
/// earlier may run.
pub(crate) fn refuse_retry(previous: &PlannedTask, replanned: &PlannedTask) -> Option<ItemOutcome> {
    let runs_command = |planned: &PlannedTask| {
        planned.plan.changes.iter().any(|change| matches!(change, Change::Run(_)))
    };
    let (reason, hint) = if runs_command(previous) && runs_command(replanned) {
        (
            "the connection was lost while a command ran: it is unknown whether the \
                 command finished, and it is not run a second time",
            "check the command's effect on the host, then run k3sup-rs again",
        )
    } else if !replanned.actions.iter().all(|action| previous.actions.contains(action)) {
        (
            "the connection was lost, and the host has changed since this task was planned",
            "run the same command again to complete the remaining steps",
        )
    } else {
        return None;
    };
    Some(ItemOutcome { hint: Some(hint.to_owned()), ..ItemOutcome::failed(reason) })
}

/// Returns `replanned` without the work that was already done. If `previous` started a service that
/// is now running, a restart of that service is unnecessary.
pub(crate) fn remaining_plan(
    previous: &PlannedTask,
    mut replanned: Box<PlannedTask>,
) -> Box<PlannedTask> {
    let service_with_action = |change: &Change, expected_action: ServiceAction| match change {
        Change::Service { name, action, .. } if *action == expected_action => Some(name.clone()),
        _ => None,
    };
    let started: Vec<String> = previous
        .plan
        .changes
        .iter()
        .filter_map(|change| service_with_action(change, ServiceAction::Start))
        .collect();
    let is_still_needed = |change: &Change| {
        service_with_action(change, ServiceAction::Restart)
            .is_none_or(|name| !started.contains(&name))
    };
    let is_pending: Vec<bool> = replanned.plan.changes.iter().map(is_still_needed).collect();
    let mut keep = is_pending.iter();
    replanned.actions.retain(|_| keep.next().copied().unwrap_or(true));
    replanned.plan.changes.retain(is_still_needed);
    replanned
}

/// Adjusts the outcome of a change that had already been applied when the connection was lost.
pub(crate) fn already_applied(mut outcome: ItemOutcome, step: &TaskStep) -> ItemOutcome {
    if outcome.status == Status::Ok && step.task.changed_when.is_none() {
        outcome.status = Status::Changed;
        outcome.result.insert("changed".to_owned(), true.into());
    }
    outcome.reasons.push("the change was applied before the connection was lost".to_owned());
    outcome
}

fn recovery_error(reason: &str) -> RemoteError {
    RemoteError::Unreachable { message: reason.to_owned(), hint: None }
}
