//! The transaction around every disruption of a node: record what works, apply, verify, and then
//! commit or undo.
//!
//! Its steps follow from the changes that tasks plan, so an override of a playbook cannot omit one.
//!
//! | Planned change | Step |
//! |---|---|
//! | A file that requests a restart, a drain, or a stop of the node | Record the baseline on the host |
//! | A restart | First move the pods that it endangers |
//! | The deletion of the previous files | Verify. On harm the task fails, and its playbook rolls back |
//! | Labels and taints | All steps, in `metadata` |
//!
//! Whatever is still unverified at the end of a wave is verified then. `planner` makes the decisions,
//! and `driver` carries them out.

pub(crate) mod api;
mod comparison;
mod domain;
mod driver;
mod metadata;
mod planner;
mod ports;
mod record;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

pub(crate) use comparison::{baseline, compare, report_losses};
pub(crate) use domain::check_domain;
use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::plan::QuorumHazard;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::health::ClusterHealth;
use k3sup_rs_cluster::protocol::{ApiAction, Change, NodeMetadata, ReadResult, ServiceAction};
use k3sup_rs_core::error::{ExitCode, Failure};
pub(crate) use record::read;
use serde_json::json;

use self::driver::{Subject, Verdict};
use self::record::Record;
use crate::Run;
use crate::event::Event;
use crate::execution::job::{ItemOutcome, ItemStage, Job};
use crate::phases::api_servers::guards_kubernetes;
use crate::phases::repair::previous_files;

const KEEP_HINT: &str = "if you want the change despite this, add --keep-changes";

/// The transactions of a run.
#[derive(Default)]
pub(crate) struct Transactions {
    /// The open ones, by the index of their host.
    open: BTreeMap<usize, Transaction>,
    latest: Option<(Instant, ClusterHealth)>,
    /// The workloads that new settings have driven from a node.
    moved: BTreeSet<String>,
    /// The hosts whose new files are committed.
    committed: Vec<usize>,
    /// Whether the run disrupts no node, and its objects may repair the harm of an earlier run. That
    /// harm is then judged after the last play.
    pub(crate) judges_last: bool,
    /// Whether the plan has labels or taints of which none are applied yet.
    edits_nodes: bool,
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
}

/// What a job means for the transaction of its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Configures,
    Drains,
    Stops,
    Starts,
    Restarts,
    /// It shows that the playbook expects the node to work.
    Awaits,
    Commits,
}

fn effect(run: &Run<'_>, step: &TaskStep, job: &Job) -> Option<(usize, Effect)> {
    let layout = &run.cluster.locations.get(run.hosts.get(job.target)?.name())?.layout;
    let requests_restart = step.task.notify.iter().any(|it| it == previous_files::RESTART);
    let of_change = |change: &Change| {
        let effect = match (change, QuorumHazard::from_change(change, &layout.service)) {
            (_, Some(QuorumHazard::Restarts)) => Effect::Restarts,
            (_, Some(QuorumHazard::Stops)) => Effect::Stops,
            (Change::Service { name, action: ServiceAction::Start, .. }, _)
                if *name == layout.service =>
            {
                Effect::Starts
            }
            (Change::Remove { path }, _) if *path == previous_files::directory(layout) => {
                Effect::Commits
            }
            (Change::Kubernetes { action: ApiAction::StartMaintenance(request), .. }, _) => {
                return (!request.drain.as_ref()?.is_final).then_some((job.owner, Effect::Drains));
            }
            _ => requests_restart.then_some(Effect::Configures)?,
        };
        Some((job.target, effect))
    };
    job.changes().find_map(of_change).or_else(|| {
        let state = job.items.first()?.stage.input()?.args.get("state").and_then(|it| it.as_str());
        match (step.task.module.name, state) {
            // A play declares with this that a command will restart Kubernetes.
            ("member", Some("api_spare")) => Some((job.owner, Effect::Restarts)),
            ("ready", _) | ("kube_maintenance", Some("finished")) => {
                Some((job.owner, Effect::Awaits))
            }
            _ => None,
        }
    })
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
    !run.context.library.is_user_playbook() && guards_kubernetes(run)
}

fn keeps_changes(run: &Run<'_>) -> bool {
    run.context.participation.is_some_and(|it| it.envelope().keeps_changes)
}

/// Turns harm into a warning if the user has accepted it.
fn unless_kept(run: &Run<'_>, verdict: Verdict) -> Verdict {
    match verdict {
        Err(harm) if keeps_changes(run) => {
            run.context.warn(format!("the change is kept, although {harm}"));
            Ok(())
        }
        other => other,
    }
}

/// Takes over the transactions that earlier runs have left open.
pub(crate) fn resume(run: &mut Run<'_>) {
    // The removal of a node may be the repair, so older harm must not stop it.
    let removes_node =
        run.context.participation.is_some_and(|it| it.envelope().leaving_node().is_some());
    if removes_node || !applies(run) {
        return;
    }
    for (index, host) in run.hosts.iter_mut().enumerate() {
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        let Some(ReadResult::File(Some(bytes))) = host.host_state.peek(&read(&location.layout))
        else {
            continue;
        };
        let Some(record) = Record::decode(bytes).filter(|it| it.host == host.name()) else {
            let path = record::path(&location.layout);
            host.warn_once(&run.context, &format!("{path} is damaged and is ignored; delete it"));
            continue;
        };
        run.transactions.open.insert(
            index,
            Transaction { record, is_stored: true, has_begun: false, is_due: false },
        );
    }
}

/// Refuses labels and taints that leave pods no node, before the run changes anything. If it adds
/// nodes, the decision waits until they exist.
pub(crate) async fn check_metadata(run: &mut Run<'_>, edits_objects: bool) -> Result<(), Failure> {
    run.transactions.edits_nodes = true;
    let Some(workloads) = run.cluster.workloads.clone() else { return Ok(()) };
    if applies(run) && workloads.nodes.iter().all(|it| run.cluster.is_registered(&it.name)) {
        metadata::require_places(run, &workloads.nodes, edits_objects).await?;
    }
    Ok(())
}

/// Performs the steps that must precede the planned `jobs`, and fails the jobs that must not run.
/// They may take long, so the safety checks follow them.
pub(crate) fn before_task<'a>(
    run: &'a mut Run<'_>,
    step: &'a TaskStep,
    jobs: &'a mut [Job],
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let metadata =
            jobs.first().and_then(planned_metadata).filter(|_| run.cluster.has_working_api());
        if let Some(desired) = metadata {
            metadata::require_places(run, desired, true).await?;
        }
        if run.context.options.check {
            return Ok(());
        }
        if let Some(desired) = metadata {
            run.transactions.edits_nodes = false;
            return metadata::apply(run, desired).await;
        }
        let mut committing = Vec::new();
        for job in &mut *jobs {
            match effect(run, step, job) {
                Some((index, Effect::Commits)) if run.transactions.open.contains_key(&index) => {
                    committing.push(index);
                }
                None | Some((_, Effect::Starts | Effect::Awaits | Effect::Commits)) => {}
                Some((index, effect)) => {
                    if let Err(harm) = prepare(run, index, effect).await? {
                        reject(run, job, &harm);
                    }
                }
            }
        }
        if let Err(harm) = commit_files(run, &committing).await? {
            for job in jobs.iter_mut().filter(|job| committing.contains(&job.target)) {
                reject(run, job, &harm);
            }
        }
        Ok(())
    })
}

async fn prepare(run: &mut Run<'_>, index: usize, effect: Effect) -> Result<Verdict, Failure> {
    metadata::remove_taints(run).await?;
    driver::begin(run, index, effect == Effect::Configures).await;
    let Transactions { open, moved, .. } = &run.transactions;
    // A second restart is that of a rollback.
    let first = open.get(&index).filter(|it| effect == Effect::Restarts && !it.is_due);
    let endangered = first.map(|it| planner::endangered(&it.record, moved)).unwrap_or_default();
    let verdict = driver::move_pods(run, index, &endangered).await?;
    Ok(unless_kept(run, verdict))
}

/// Records the `jobs` that have passed the safety checks.
pub(crate) async fn before_changes(
    run: &mut Run<'_>,
    step: &TaskStep,
    jobs: &[Job],
) -> Result<(), Failure> {
    for job in jobs {
        let Some((index, effect)) = effect(run, step, job) else { continue };
        let open = run.transactions.open.get_mut(&index).filter(|_| !run.context.options.check);
        let Some(transaction) = open else { continue };
        transaction.is_due = matches!(effect, Effect::Starts | Effect::Restarts | Effect::Awaits);
        transaction.record.cordons |= effect == Effect::Drains;
        // A node that stops may never return.
        if !transaction.is_stored && effect != Effect::Stops {
            driver::store(run, index).await?;
        }
    }
    Ok(())
}

/// Decides whether `hosts` may delete their previous files.
async fn commit_files(run: &mut Run<'_>, hosts: &[usize]) -> Result<Verdict, Failure> {
    let Some(first) = hosts.first().and_then(|index| run.hosts.get(*index)) else {
        return Ok(Ok(()));
    };
    let is_rollback = first.registered_vars.contains_key("k3sup_rollback");
    metadata::remove_taints(run).await?;
    if is_rollback {
        return driver::finish_rollback(run, hosts).await.map(Ok);
    }
    let verdict = driver::verify(run, hosts, Subject::Settings).await?;
    let verdict = unless_kept(run, verdict);
    if verdict.is_ok() {
        driver::commit(run, hosts).await?;
        run.transactions.committed.extend(hosts);
    }
    Ok(verdict)
}

/// Fails `job` in the way that makes `start-finish.yml` roll its host back.
fn reject(run: &mut Run<'_>, job: &mut Job, harm: &str) {
    let mut outcome = ItemOutcome { hint: Some(KEEP_HINT.to_owned()), ..ItemOutcome::failed(harm) };
    let committed = run.host_names(&run.transactions.committed);
    let fields = [("failed", json!(true)), ("msg", json!(harm)), ("committed", json!(committed))];
    outcome.result.extend(fields.map(|(key, value)| (key.to_owned(), value)));
    if let Some(host) = run.hosts.get_mut(job.owner) {
        host.set_var("k3sup_start", Var::Plain(outcome.result.clone().into()));
    }
    run.transactions.moved.clear();
    for item in &mut job.items {
        item.stage = ItemStage::Ended(Box::new(outcome.clone()));
    }
}

/// Verifies the nodes that were left for the end of the run.
pub(crate) async fn after_plays(run: &mut Run<'_>) -> Result<(), Failure> {
    if std::mem::take(&mut run.transactions.judges_last) { after_wave(run).await } else { Ok(()) }
}

/// Verifies the nodes that a wave has disrupted and that have no previous files to return to.
pub(crate) async fn after_wave(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut due, mut relabelled) = (Vec::new(), Vec::new());
    run.transactions.open.retain(|_, it| it.is_stored);
    for (index, transaction) in &mut run.transactions.open {
        let is_inherited = !transaction.has_begun && transaction.record.metadata.is_none();
        if is_inherited && run.transactions.judges_last {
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
    let name = "Wait until the node is as healthy as before".to_owned();
    run.context.emit(&Event::Task { name, handler: false });
    let is_relabelled = due.iter().any(|index| relabelled.contains(index));
    let subject = if is_relabelled { Subject::Settings } else { Subject::Irreversible };
    // Labels and taints are committed or undone on all their nodes together.
    relabelled.retain(|index| is_relabelled && !due.contains(index));
    let hosts = [due, relabelled].concat();
    let verdict = driver::verify(run, &hosts, subject).await?;
    match unless_kept(run, verdict) {
        Ok(()) => driver::commit(run, &hosts).await,
        Err(harm) if is_relabelled => Err(metadata::undo(run, &hosts, &harm).await?),
        Err(harm) => {
            let names = run.host_names(&hosts).join(", ");
            Err(Failure::new(ExitCode::HostFailed, format!("{harm} (new since the restart of {names})"))
                .hint("no further node was restarted; follow the advice of `k3sup-rs doctor`, and run the command again")
                .hint("to continue despite this, add --keep-changes"))
        }
    }
}
