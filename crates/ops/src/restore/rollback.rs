//! Puts the data back that the last restore has moved aside.

use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_cluster::restore::{
    self, RestoreIntent, RestoreServerState, RestoreStep, find_unfinished_intent, rollback_intent,
};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::job::RestoreJob;
use super::servers::RestoreServers;
use super::{RestoreOutcome, addresses, check, old_cluster};
use crate::journal::now_unix_s;

/// Rolls back the unfinished restore, or else the last one.
pub(super) async fn undo_last(
    job: &RestoreJob<'_>,
    mut servers: RestoreServers<'_>,
    states: &[RestoreServerState],
) -> Result<RestoreOutcome, Failure> {
    let unfinished_intent = find_unfinished_intent(states, &now_unix_s().to_string())
        .filter(|intent| !intent.only_rejoins());
    let is_fenced = unfinished_intent.is_some();
    let intent = unfinished_intent
        .or_else(|| servers.last_restore())
        .ok_or_else(|| Failure::new(ExitCode::BadInput, "there is no restore to roll back"))?;
    let states = servers.observe(Some(&intent)).await?;
    let intent = job.without_left_out(intent);
    let is_complete = !is_fenced || has_all_servers_up(&intent, &states);
    let intent = rollback_intent(intent, &states);
    if is_complete {
        check::refuse_reachable_left_out(job, &states)?;
        // An unreachable server may well have its old data.
        restore::next(&intent, &states)
            .map_err(|blocker| RestoreJob::blocked_error(&blocker, false))?;
        old_cluster::check_rollback(job, &mut servers, &intent, &states).await?;
    }
    job.distribution.check_rollback(job, &mut servers, &states).await?;
    addresses::check(&addresses::plan(job, &mut servers).await?)?;
    let notes = [
        format!("rolling back {}", intent.id),
        "everything written since that restore is removed from the cluster; a safety snapshot is \
         saved first if the restored cluster is serving"
            .to_owned(),
    ];
    let question =
        "Roll back to the old data? Everything written since the restore is moved aside.";
    job.confirm_and_execute(servers, &states, &intent, None, &notes, question).await
}

/// Returns whether the unfinished `restore` has only its fences left to remove. At any earlier step, a
/// rollback may be the only way out, and is not refused.
fn has_all_servers_up(restore: &RestoreIntent, states: &[RestoreServerState]) -> bool {
    let is_last = |step: &RestoreStep| matches!(step, RestoreStep::Finish(_));
    restore.operation != FenceOperation::Rollback
        && restore::next(restore, states).is_ok_and(|steps| steps.iter().all(is_last))
}
