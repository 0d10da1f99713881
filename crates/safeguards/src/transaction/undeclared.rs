//! Tasks that act on a node's service outside a `node_disruption`.
//!
//! A repair stops a node, changes its files, and starts it in a later play. The stop opens a
//! transaction, which is verified after the wave in which the node is started or awaited. A restart
//! would bypass the drain and the rollback, so it is refused.

use k3sup_rs_ansible::plan::QuorumHazard;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Change, ServiceAction};
use k3sup_rs_runner::execution::job::Job;

use super::{conditions, judge, metadata};
use crate::Run;
use crate::overrides;

/// What a job means for the transaction of its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Stops,
    Restarts,
    /// It starts the node, or shows that the playbook expects it to work.
    Resumes,
}

fn effect(run: &Run<'_>, step: &TaskStep, job: &Job) -> Option<(usize, Effect)> {
    let service = &run.cluster.locations.get(run.hosts.get(job.target)?.name())?.layout.service;
    let of_change = |change: &Change| match (change, QuorumHazard::from_change(change, service)) {
        (_, Some(QuorumHazard::Restarts)) => Some(Effect::Restarts),
        (_, Some(QuorumHazard::Stops)) => Some(Effect::Stops),
        (Change::Service { name, action: ServiceAction::Start, .. }, _) if name == service => {
            Some(Effect::Resumes)
        }
        _ => None,
    };
    job.changes().find_map(of_change).map(|effect| (job.target, effect)).or_else(|| {
        let state = job.items.first()?.stage.input()?.args.get("state").and_then(|it| it.as_str());
        let awaits = matches!(
            (step.task.module.name, state),
            ("ready", _) | ("kube_maintenance", Some("finished"))
        );
        awaits.then_some((job.owner, Effect::Resumes))
    })
}

/// Refuses `jobs` that restart or reboot a node of the cluster. A user's playbook may do that.
pub(super) fn refuse_restarts(run: &Run<'_>, step: &TaskStep, jobs: &[Job]) -> Result<(), Failure> {
    let restarts_node = |job: &Job| {
        let Some((index, Effect::Restarts)) = effect(run, step, job) else { return false };
        let node = run.hosts.get(index).map(|host| run.cluster.node_name(host.name()));
        node.is_some_and(|node| run.cluster.is_registered(node))
    };
    if run.policy.is_operation && jobs.iter().any(restarts_node) {
        return Err(overrides::restart_refusal(&step.task.mark));
    }
    Ok(())
}

/// Opens the transactions of the nodes that the planned `jobs` stop.
pub(super) async fn before_task(
    run: &mut Run<'_>,
    step: &TaskStep,
    jobs: &[Job],
) -> Result<(), Failure> {
    for job in jobs {
        if let Some((index, Effect::Stops)) = effect(run, step, job) {
            conditions::before_first_change(run, index).await?;
            metadata::remove_taints(run).await?;
            judge::begin(run, index, false).await?;
        }
    }
    Ok(())
}

/// Records the `jobs` that have passed the safety checks.
pub(super) async fn before_changes(
    run: &mut Run<'_>,
    step: &TaskStep,
    jobs: &[Job],
) -> Result<(), Failure> {
    for job in jobs {
        let Some((index, effect)) = effect(run, step, job) else { continue };
        let Some(transaction) = run.policy.transactions.open.get_mut(&index) else { continue };
        // A node that stops may never return.
        transaction.is_due = effect != Effect::Stops;
        if transaction.is_due {
            judge::store_baseline(run, index, false).await?;
        }
    }
    Ok(())
}
