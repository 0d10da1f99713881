//! The transaction around every disruption of a node: record what works, apply, verify, and then
//! commit or undo.
//!
//! | Module | Job |
//! |---|---|
//! | `driver` | The sequence, which a `node_disruption` task starts. `undo` is its last step |
//! | `node`, `steps`, `stage` | Which steps apply to a node, their tasks, and how those run |
//! | `judge` | Records the baseline, and verifies a node against it. `planner` makes its decisions |
//! | `canary` | The order in which the agents get new settings |
//! | `heartbeats` | Keeps a node's pods in their Services while its start takes long |
//! | `drains` | Refuses a drain that can never complete |
//! | `conditions` | Waits for replicated storage and the inventory's conditions |
//! | `drop_ins` | Undoes the edits of the user's own files on a host |
//! | `rollout` | Keeps the previous files of the nodes that have passed |
//! | `metadata` | Labels and taints |
//! | `undeclared` | Stops and starts outside a `node_disruption` |
//!
//! A task that notifies `restart the node` declares new settings, so the baseline precedes it.

pub(crate) mod api;
mod batches;
pub(crate) mod canary;
mod comparison;
pub(crate) mod conditions;
pub(crate) mod drains;
mod driver;
mod drop_ins;
mod heartbeats;
mod judge;
mod metadata;
mod node;
mod planner;
pub(crate) mod ports;
mod record;
mod rollout;
mod stage;
mod steps;
#[cfg(test)]
mod tests;
mod tokens;
mod undeclared;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

pub(crate) use comparison::{Comparison, baseline, compare, report_losses, report_unknown};
pub(crate) use driver::drive;
use futures::future::LocalBoxFuture;
pub(crate) use judge::{POLL_INTERVAL, workload_timeout};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::health::ClusterHealth;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{ApiAction, Change, NodeMetadata, Read, ReadResult};
use k3sup_rs_runner::execution::job::{ItemStage, Job};
pub(crate) use rollout::after_play;

use self::judge::Subject;
use self::record::Record;
use self::rollout::Committed;
use crate::Run;
use crate::phases::api_servers::guards_kubernetes;
use crate::phases::repair::previous_files;

/// The transactions of a run.
#[derive(Default)]
pub(crate) struct Transactions {
    /// The open ones, by the index of their host.
    open: BTreeMap<usize, Transaction>,
    latest: Option<(Instant, ClusterHealth)>,
    /// The workloads that new settings have driven from a node.
    moved: BTreeSet<String>,
    /// The nodes whose new files are committed.
    committed: Vec<Committed>,
    /// The reasons why nodes cannot be drained, each with its host.
    obstacles: Vec<Problem>,
    /// What the checks of the maintenance conditions have shown.
    gate: conditions::Gate,
    /// Whether every node that got new settings has verifiably returned to its previous ones.
    pub(crate) is_undone: bool,
    /// Whether the current task is one of the driver's.
    pub(crate) is_driving: bool,
    /// Whether the run disrupts no node, and its objects may repair the harm of an earlier run. That
    /// harm is then judged after the last play.
    pub(crate) judges_last: bool,
    /// Whether the plan has labels or taints of which none are applied yet.
    edits_nodes: bool,
    /// Whether the plan has other objects, which may adapt the workloads to new settings.
    pub(crate) edits_objects: bool,
    /// The rank of each agent that restarts, by the index of its host. The lowest goes first.
    ranks: BTreeMap<usize, usize>,
}

struct Transaction {
    record: Record,
    /// Whether the host has a record.
    is_stored: bool,
    /// Whether this run, and not only an earlier one, changes the node.
    has_begun: bool,
    /// Whether the node should work by the end of the current wave.
    is_due: bool,
}

impl Transactions {
    /// Returns whether a change of `host` has yet to be judged.
    pub(crate) fn is_open(&self, host: &str) -> bool {
        self.open.values().any(|it| it.record.host == host)
    }

    /// Returns whether any node is being changed.
    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether the open transaction of the host at `index` has changed labels or taints.
    fn relabels(&self, index: usize) -> bool {
        self.open.get(&index).is_some_and(|it| it.record.metadata.is_some())
    }

    fn judge_after_wave(&mut self, index: usize) {
        self.open.entry(index).and_modify(|it| it.is_due = true);
    }
}

/// Returns the hosts on which `jobs` write files that request a restart.
fn reconfigured(step: &TaskStep, jobs: &[Job]) -> Vec<usize> {
    let requests_restart = step.task.notify.iter().any(|it| it == previous_files::RESTART);
    let changing = jobs.iter().filter(|job| requests_restart && job.changes().next().is_some());
    changing.map(|job| job.target).collect()
}

/// Returns the labels and taints that `job` sets, or would set without check mode.
fn planned_metadata(job: &Job) -> Option<&[NodeMetadata]> {
    let ItemStage::Planned(_, planned) = &job.items.first()?.stage else { return None };
    match planned.plan.changes.first()? {
        Change::Kubernetes { action: ApiAction::SetNodeMetadata(nodes), .. } => Some(nodes),
        _ => None,
    }
}

/// Returns whether the run's changes are judged. A user's playbook keeps Ansible's semantics.
pub(crate) fn applies(run: &Run<'_>) -> bool {
    run.policy.is_operation && guards_kubernetes(run)
}

pub(crate) fn keeps_changes(run: &Run<'_>) -> bool {
    run.policy.participation.is_some_and(|it| it.envelope().keeps_changes)
}

/// Returns the reads that show what earlier runs have left open on a node.
pub(crate) fn reads(layout: &Layout) -> [Read; 2] {
    [record::read(layout), previous_files::directory_read(layout)]
}

/// Takes over the transactions that earlier runs have left open.
pub(crate) fn resume(run: &mut Run<'_>) {
    // The removal of a node may be the repair, so older harm must not stop it.
    let removes_node =
        run.policy.participation.is_some_and(|it| it.envelope().leaving_node().is_some());
    if removes_node || !applies(run) {
        return;
    }
    for (index, host) in run.hosts.iter_mut().enumerate() {
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        let Some(ReadResult::File(Some(bytes))) =
            host.host_state.peek(&record::read(&location.layout))
        else {
            continue;
        };
        let Some(record) = Record::decode(bytes).filter(|it| it.host == host.name()) else {
            let path = record::path(&location.layout);
            host.warn_once(&run.context, &format!("{path} is damaged and is ignored; delete it"));
            continue;
        };
        run.policy.transactions.open.insert(
            index,
            Transaction { record, is_stored: true, has_begun: false, is_due: false },
        );
    }
}

/// Refuses labels and taints that leave pods no node, before the run changes anything. If it adds
/// nodes, the decision waits until they exist.
pub(crate) async fn check_metadata(run: &mut Run<'_>, edits_objects: bool) -> Result<(), Failure> {
    run.policy.transactions.edits_nodes = true;
    let Some(workloads) = run.cluster.workloads.clone() else { return Ok(()) };
    if applies(run) && workloads.nodes.iter().all(|it| run.cluster.is_registered(&it.name)) {
        metadata::require_places(run, &workloads.nodes, edits_objects).await?;
    }
    Ok(())
}

/// Performs the steps that must precede the planned `jobs`.
/// They may take long, so the safety checks follow them.
pub(crate) fn before_task<'a>(
    run: &'a mut Run<'_>,
    step: &'a TaskStep,
    jobs: &'a mut [Job],
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        if !run.policy.transactions.is_driving {
            undeclared::refuse_restarts(run, step, jobs)?;
        }
        if applies(run) {
            drains::check_before_start(run, jobs).await;
        }
        let metadata =
            jobs.first().and_then(planned_metadata).filter(|_| run.cluster.has_working_api());
        if let Some(desired) = metadata {
            metadata::require_places(run, desired, true).await?;
        }
        if run.context.options.check {
            return Ok(());
        }
        if let Some(desired) = metadata {
            run.policy.transactions.edits_nodes = false;
            return metadata::apply(run, desired).await;
        }
        if run.policy.transactions.is_driving {
            return Ok(());
        }
        for index in reconfigured(step, jobs) {
            conditions::before_first_change(run, index).await?;
            metadata::remove_taints(run).await?;
            judge::begin(run, index, true).await?;
        }
        undeclared::before_task(run, step, jobs).await
    })
}

/// Records the `jobs` that have passed the safety checks.
pub(crate) async fn before_changes(
    run: &mut Run<'_>,
    step: &TaskStep,
    jobs: &[Job],
) -> Result<(), Failure> {
    if run.context.options.check || run.policy.transactions.is_driving {
        return Ok(());
    }
    for index in reconfigured(step, jobs) {
        run.policy.transactions.open.entry(index).and_modify(|it| it.is_due = false);
        judge::store_baseline(run, index, false).await?;
    }
    undeclared::before_changes(run, step, jobs).await
}

/// Verifies the nodes that were left for the end of the run.
pub(crate) async fn after_plays(run: &mut Run<'_>) -> Result<(), Failure> {
    if std::mem::take(&mut run.policy.transactions.judges_last) {
        after_wave(run).await
    } else {
        Ok(())
    }
}

/// Verifies the nodes that an earlier run, a repair or a command of the node itself has disrupted.
pub(crate) async fn after_wave(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut due, mut relabelled) = (Vec::new(), Vec::new());
    run.policy.transactions.open.retain(|_, it| it.is_stored);
    for (index, transaction) in &mut run.policy.transactions.open {
        let is_inherited = !transaction.has_begun && transaction.record.metadata.is_none();
        if is_inherited && run.policy.transactions.judges_last {
            continue;
        }
        due.extend(std::mem::take(&mut transaction.is_due).then_some(*index));
        relabelled.extend(transaction.record.metadata.is_some().then_some(*index));
    }
    // The repair play leaves its hosts to the later plays.
    due.retain(|index| {
        !run.is_out(*index) && run.hosts.get(*index).is_some_and(|it| !it.ended_play)
    });
    if due.is_empty() {
        return Ok(());
    }
    let is_relabelled = due.iter().any(|index| relabelled.contains(index));
    let subject = if is_relabelled { Subject::Settings } else { Subject::Irreversible };
    // Labels and taints are committed or undone on all their nodes together.
    relabelled.retain(|index| is_relabelled && !due.contains(index));
    let hosts = [due, relabelled].concat();
    match judge::verify(run, &hosts, subject).await? {
        Ok(verified) => judge::commit(run, verified).await,
        Err(rejection) if is_relabelled => Err(metadata::undo(run, &hosts, &rejection).await?),
        Err(rejection) => Err(rejection.stop(run, &hosts)),
    }
}

/// Returns the advice for a user who accepts the harm of a change.
fn keep_remedy() -> Remedy {
    Remedy::again_with("--keep-changes").when("you want the change despite this")
}
