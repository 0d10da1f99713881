//! Restores a whole cluster from a snapshot, or recovers it after it has lost its quorum.
//! [`namespace`] restores single objects instead, while the cluster runs.
//!
//! Everything that can be checked is checked while the cluster still runs. Then every server is
//! fenced and stopped, one is reset, and the others join it. A fence is a marker file on the server
//! that, while closed, keeps its node from starting with old data. The state of a restore is stored
//! on the servers, so an interrupted one can be [resumed](resume) or [rolled back](rollback()).
//!
//! An intent identifies one restore and its servers.

mod addresses;
pub(crate) mod check;
pub(crate) mod execution;
mod finalize;
mod hazards;
pub(crate) mod job;
mod join;
mod left_out;
mod loss;
pub mod namespace;
mod node_names;
mod old_cluster;
mod recovery;
mod release;
mod request;
mod rollback;
mod safety_snapshot;
pub(crate) mod server;
pub(crate) mod servers;
mod source;
pub(crate) mod token;
mod validity;
mod volumes;

use job::RestoreJob;
use k3sup_rs_cluster::fence::{Fence, FenceOperation};
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState, find_unfinished_intent};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
pub use release::undo_upgrade;
pub use request::{RecoverRequest, RestoreEvent, RestoreOutcome, RestoreRequest};
use rollback::undo_last;
use servers::RestoreServers;

use crate::context::Context;
use crate::journal::now_unix_s;
use crate::operation::OperationSpec;
use crate::snapshot::lineage::Lineage;
use crate::snapshot::s3_checks;

/// Replaces the cluster's state by a snapshot. Continues an unfinished restore of the same snapshot.
pub async fn restore(
    context: &Context,
    request: &RestoreRequest,
) -> Result<RestoreOutcome, Failure> {
    let command = async |job: &RestoreJob<'_>| restore_snapshot(job, request).await;
    RestoreJob::run(OperationSpec::RESTORE, context, &request.leave_out, command).await
}

async fn restore_snapshot(
    job: &RestoreJob<'_>,
    request: &RestoreRequest,
) -> Result<RestoreOutcome, Failure> {
    let mut servers = RestoreServers::connect(job).await?;
    let mut states = servers.observe(None).await?;
    let now = recovery::next_stamp(&states, now_unix_s());
    let now = recovery::abandon_failed(&mut states, now).to_string();
    if let Some(intent) = find_unfinished_intent(&states, &now) {
        return resume_if_same_snapshot(job, servers, intent, &request.snapshot).await;
    }
    job.distribution.check_supported(job, &servers, &states)?;
    let lineage = Lineage::of(states.iter().filter_map(|host| host.disk.as_ref()));
    let (mut snapshot, first) = source::choose(job, &mut servers, request, &lineage).await?;
    let mut notes = check::run_checks(job, &mut servers, &states, &first, Some(&snapshot)).await?;
    notes.extend(addresses::check(&addresses::plan(job, &mut servers).await?)?);
    let intent = job.new_intent(FenceOperation::Restore, first, &states, &now)?;
    notes.insert(0, snapshot.describe());
    if lineage.is_foreign(&snapshot.view) {
        job.context
            .warning("warning: the snapshot is of another cluster than the one on these servers");
    }
    let mut folder = None;
    if states.iter().all(|host| host.disk.is_none()) {
        folder =
            s3_checks::before_restore(job.context, &job.inventory, &job.snapshots, &snapshot.view)
                .await?;
    }
    notes
        .extend(folder.as_ref().map(|it| format!("the restored cluster will write to {}", it.url)));
    let folder = folder.filter(|folder| folder.prunes_original);
    let has_empty_server = servers.connected.iter().any(|it| it.k3s_installation().is_none());
    let volume_notes =
        volumes::plan(job, &mut snapshot, &intent.first, has_empty_server, folder.as_ref());
    notes.extend(Box::pin(volume_notes).await?);
    let shared_folder = folder.and_then(|it| hazards::shared_folder(&servers, &snapshot, &it));
    for harm in [hazards::old_cas(job, &snapshot), shared_folder].into_iter().flatten() {
        job.context.require_consent(harm)?;
    }
    let release = release::plan(job, &mut servers).await;
    let changes_release = release.as_ref().is_some_and(|it| it.is_change);
    notes.extend(release.map(|it| it.note));
    let views = || servers.connected.iter().filter_map(|server| server.view.as_ref());
    if let (Some(age), true) = (snapshot.age(), views().next().is_some()) {
        notes.push(format!("the restore reverts what was written in the last {age}"));
    }
    if views().any(|view| view.leader_id.is_some())
        && (job.context.options.check || changes_release)
    {
        notes.extend(loss::describe(job, &snapshot, &intent.first).await);
    }
    let question = format!(
        "Replace the state of cluster {} with this snapshot? Everything written after it \
             is removed from the cluster (the old data is kept aside).",
        job.inventory.cluster_name
    );
    job.confirm_and_execute(servers, &states, &intent, Some(&snapshot), &notes, &question).await
}

/// Continues an unfinished restore, and rejoins servers that came back with old data. The servers in
/// `leave_out` are unreachable and do not take part.
pub async fn resume(context: &Context, leave_out: &[String]) -> Result<RestoreOutcome, Failure> {
    RestoreJob::run(OperationSpec::RESTORE, context, leave_out, async |job| {
        let mut servers = RestoreServers::connect(job).await?;
        let states = servers.observe(None).await?;
        match find_unfinished_intent(&states, &now_unix_s().to_string()) {
            None => Ok(RestoreOutcome::NothingToResume),
            Some(intent) if intent.operation == FenceOperation::Rollback => {
                undo_last(job, servers, &states).await
            }
            Some(intent) => continue_unfinished(job, servers, intent).await,
        }
    })
    .await
}

/// Returns the cluster to its state before the last restore. The servers in `leave_out` are
/// unreachable and do not take part.
pub async fn rollback(context: &Context, leave_out: &[String]) -> Result<RestoreOutcome, Failure> {
    RestoreJob::run(OperationSpec::RESTORE, context, leave_out, async |job| {
        let mut servers = RestoreServers::connect(job).await?;
        let states = servers.observe(None).await?;
        undo_last(job, servers, &states).await
    })
    .await
}

/// Rebuilds a cluster that has lost its quorum from the data of one surviving server. On K3s, this
/// also moves a majority of the servers to new addresses.
pub async fn recover(
    context: &Context,
    request: &RecoverRequest,
) -> Result<RestoreOutcome, Failure> {
    let command = async |job: &RestoreJob<'_>| recover_quorum(job, request).await;
    RestoreJob::run(OperationSpec::RECOVER, context, &request.leave_out, command).await
}

async fn recover_quorum(
    job: &RestoreJob<'_>,
    request: &RecoverRequest,
) -> Result<RestoreOutcome, Failure> {
    let mut servers = RestoreServers::connect(job).await?;
    let mut states = servers.observe(None).await?;
    let from = request.from.as_deref();
    let is_other_source = |first: &str| from.is_some_and(|from| from != first);
    let mut now = recovery::next_stamp(&states, now_unix_s());
    let is_other_operation = |fence: &Fence| {
        fence.operation == FenceOperation::Rollback || is_other_source(&fence.first)
    };
    if states.iter().flat_map(|host| &host.fence).any(is_other_operation) {
        now = recovery::abandon_failed(&mut states, now);
    }
    let now = now.to_string();
    if let Some(intent) = find_unfinished_intent(&states, &now) {
        if intent.operation != FenceOperation::Recover {
            let message = format!("restore {} is unfinished", intent.id);
            return Err(Problem::new(message, finish_remedy(&states)).into());
        }
        if is_other_source(&intent.first) {
            let message = format!("an unfinished recovery has already reset {}", intent.first);
            let remedy = Remedy::run("recover").which("continues it");
            return Err(Problem::new(message, remedy).unchanged(check::UNTOUCHED).into());
        }
        return continue_unfinished(job, servers, intent).await;
    }
    job.distribution.check_supported(job, &servers, &states)?;
    let address_plan = addresses::plan(job, &mut servers).await?;
    if !address_plan.needs_reset() {
        recovery::require_no_leader(&servers)?;
    }
    let logs = recovery::ServerLogs::read(job, &mut servers).await?;
    if !address_plan.needs_reset() && from.is_none() {
        logs.require_lost_majority(&servers, &states)?;
    }
    let (first, mut notes) = logs.select(from)?;
    notes.extend(check::run_checks(job, &mut servers, &states, &first, None).await?);
    notes.extend(addresses::check(&address_plan)?);
    let intent = job.new_intent(FenceOperation::Recover, first, &states, &now)?;
    let question = format!(
        "Make {} the first server of a new cluster? Writes that only the other servers \
             have are lost (their data is kept aside).",
        intent.first
    );
    job.confirm_and_execute(servers, &states, &intent, None, &notes, &question).await
}

async fn continue_unfinished(
    job: &RestoreJob<'_>,
    mut servers: RestoreServers<'_>,
    intent: RestoreIntent,
) -> Result<RestoreOutcome, Failure> {
    let intent = job.without_left_out(intent);
    let states = servers.observe(Some(&intent)).await?;
    let notes = [format!("resuming operation {}", intent.id)];
    job.confirm_and_execute(servers, &states, &intent, None, &notes, "Continue?").await
}

/// Returns the steps that end the unfinished operation of `states`.
fn finish_remedy(states: &[RestoreServerState]) -> Remedy {
    let rejoin = || {
        Remedy::run("restore --resume")
            .which("rejoins the servers that hold data of a replaced cluster")
    };
    states.iter().find_map(|host| host.fence.as_ref()).map_or_else(rejoin, Fence::remedy)
}

/// Continues the unfinished `intent` if it restores `requested_snapshot`, and refuses otherwise.
async fn resume_if_same_snapshot(
    job: &RestoreJob<'_>,
    mut servers: RestoreServers<'_>,
    intent: RestoreIntent,
    requested_snapshot: &str,
) -> Result<RestoreOutcome, Failure> {
    let states = servers.observe(Some(&intent)).await?;
    let fences = || states.iter().filter_map(|host| host.fence.as_ref());
    let is_same_snapshot = fences().any(|fence| {
        fence.restore_id == intent.id
            && fence.snapshot == requested_snapshot
            && fence.operation == FenceOperation::Restore
    });
    if !is_same_snapshot {
        let message = format!("cannot start a new restore: operation {} is unfinished", intent.id);
        return Err(Problem::new(message, finish_remedy(&states)).into());
    }
    continue_unfinished(job, servers, intent).await
}
