//! Takes a node out of service and returns it, without taking down the applications on it.
//!
//! Starting maintenance writes a `Record` into an annotation of the Node: whether the cordon is
//! ours, and how many ready pods each affected workload had. Finishing undoes that cordon, and
//! waits until the workloads have as many ready pods again. The record outlives a killed run, so
//! the next run finishes the maintenance, and no further node is drained before that.

pub(crate) mod admission;
mod binding;
mod budgets;
mod deletion;
mod dependents;
mod drain;
mod guards;
mod images;
mod jobs;
mod lost_nodes;
mod moves;
pub(crate) mod planning;
mod power_cut;
mod recovery;
pub(crate) mod references;
mod replacement;
mod shutdown;
mod stale_pods;
mod webhooks;
pub(crate) mod withdrawal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiError, DrainObstacles, DrainOptions, Maintenance, MaintenancePlan};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

pub use self::budgets::lasting_budgets;
use self::drain::Protection;
use self::guards::Stage;
pub(crate) use self::images::pull_failure;
pub use self::lost_nodes::vacate_lost_nodes;
use self::planning::Surroundings;
pub use self::power_cut::end_interrupted_drains;
use self::recovery::Workload;
pub use self::references::required_objects;
pub use self::shutdown::{resume_applications, stop_applications};
pub(crate) use self::stale_pods::evict_stale_pods;
use crate::client::retry;
use crate::cluster_objects::NODES;
use crate::node_metadata::{node_path, set_annotation, successors};
use crate::objects::Node;
use crate::workloads::name_of;
use crate::{Client, ClusterObjects, controller_probe};

pub(crate) const ANNOTATION: &str = "k3sup-rs/maintenance";

/// The time for which a restarted kubelet may still report its pods as ready before it probes them
/// again. Until Kubernetes 1.35, it marks them as not ready in between.
const KUBELET_SETTLING_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// Whether the cordon is that of a drain, and not the operator's.
    cordoned: bool,
    /// Whether the pods stay on the node.
    keeps_pods: bool,
    /// Whether the whole cluster was stopped, so that the next start of a server finishes the maintenance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_stopped: bool,
    /// The boot IDs of all nodes when a drain set the cordon.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    boots: BTreeSet<String>,
    /// The number of the node's pods before a stop, by the UID of their controller.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pods: BTreeMap<String, usize>,
    workloads: Vec<Workload>,
}

impl Record {
    fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(node.metadata.annotations.get(ANNOTATION)?).ok()
    }

    fn in_json(node: &Json) -> Option<Self> {
        Self::of(&Node::deserialize(node).ok()?)
    }

    /// Cordons `node`, unless the operator has.
    fn cordon(&mut self, node: &mut Json) {
        self.cordoned |= node.pointer("/spec/unschedulable") != Some(&Json::Bool(true));
        set_cordon(node, true);
    }

    /// Adds the `workloads` that it lacks. An earlier count of ready pods is the better one.
    fn add(&mut self, workloads: &[Workload]) {
        for new in workloads {
            if self.workloads.iter().all(|old| old.uid != new.uid) {
                self.workloads.push(new.clone());
            }
        }
    }

    fn store(&self, node: &mut Json) {
        let is_needed = self.cordoned || !self.workloads.is_empty();
        set_annotation(node, ANNOTATION, is_needed.then(|| json!(self).to_string()));
    }
}

/// Returns whether `node` has a cordon that neither a drain nor a stop has set.
pub(crate) fn is_cordoned_by_user(node: &Node) -> bool {
    node.spec.unschedulable && Record::of(node).is_none_or(|it| !it.cordoned)
}

/// Returns whether `node` has the cordon of a stop, which the servers lift when they start.
pub(crate) fn is_cordoned_by_stop(node: &Node) -> bool {
    node.spec.unschedulable && Record::of(node).is_some_and(|it| it.is_stopped && it.cordoned)
}

/// Returns whether `node` is Ready, and has no cordon but ours.
fn takes_pods(node: &Node) -> bool {
    !is_cordoned_by_user(node) && node.problem().is_none()
}

/// Returns what [`start`] would do.
pub(crate) async fn plan(
    client: &Client,
    request: &Maintenance,
) -> Result<MaintenancePlan, ApiError> {
    let (objects, node) = (&ClusterObjects::new(client), &request.node);
    let Some(drain) = &request.drain else {
        // A restart may be what repairs the API.
        return Ok(match Surroundings::read(objects, request).await {
            Ok(surroundings) => surroundings.plan(request),
            Err(error) => MaintenancePlan {
                warnings: vec![format!("cannot watch the pods of {node}: {error}")],
                ..MaintenancePlan::default()
            },
        });
    };
    let surroundings = Surroundings::read_patiently(client, request).await?;
    let mut plan = surroundings.plan(request);
    match dependents::services(objects, &surroundings, node).await {
        Ok(warnings) => plan.warnings.extend(warnings),
        Err(error) => {
            plan.warnings.push(format!("it is unknown which Services depend on {node}: {error}"));
        }
    }
    if !drain.force && !plan.evictions.is_empty() {
        let jobs = retry(|| jobs::on_last_attempt(client, &surroundings.pods)).await?;
        plan.warnings.extend(jobs.iter().map(|job| {
            format!("the drain of {node} waits up to `drain_timeout` for the Job {job}, which would not be retried")
        }));
    }
    Ok(plan)
}

/// Describes what keeps a drain from ever completing.
pub(crate) async fn obstacles(
    client: &Client,
    request: &Maintenance,
) -> Result<DrainObstacles, ApiError> {
    let (surroundings, node) =
        (Surroundings::read(&ClusterObjects::new(client), request).await?, &request.node);
    let mut obstacles = DrainObstacles::default();
    if let Some(drain) = request.drain.as_ref().filter(|_| surroundings.obstacle(node).is_none()) {
        obstacles.lasting =
            guards::check(client, &surroundings, node, drain.force, Stage::Command).await;
        obstacles.needed_labels = surroundings.needed_labels(node);
        if !drain.force {
            obstacles.host_paths = surroundings.moving_host_paths(node);
        }
    }
    Ok(obstacles)
}

/// Returns the workloads that the removal of all `leaving` nodes would leave down, because selectors or taints allow
/// them no other node. A node that is not drained, or is drained by force, contributes none.
pub async fn pinned_workloads(
    client: &Client,
    leaving: &[Maintenance],
) -> Result<Vec<String>, ApiError> {
    let mut pods = Vec::new();
    for Maintenance { node, drain } in leaving {
        if let Some(drain) = drain.as_ref().filter(|it| !it.force) {
            pods.extend(planning::movable_pods(client, node, &drain.selector).await?);
        }
    }
    let surroundings = Surroundings::of(&ClusterObjects::new(client), pods)
        .await?
        .with_controllers(client)
        .await?;
    let nodes: Vec<&str> = leaving.iter().map(|it| it.node.as_str()).collect();
    Ok(surroundings.pinned_by_selectors(&nodes))
}

/// Records the node's workloads, and drains it if that is requested. A failed drain is undone.
pub(crate) async fn start(client: &Client, request: &Maintenance) -> Result<(), ApiError> {
    let mut surroundings = Surroundings::read_patiently(client, request).await?;
    let drain = request.drain.as_ref().filter(|_| surroundings.obstacle(&request.node).is_none());
    if let Some(options) = drain {
        let has_jobs = surroundings.has_jobs() && !options.force;
        if has_jobs {
            let jobs = jobs::wait(client, &request.node, options).await?;
            jobs.map_err(|problem| refusal(&request.node, &[problem], ""))?;
        }
        let timeout = Duration::from_millis(options.ready_timeout_ms);
        let others = surroundings.nodes.iter().filter(|node| node.metadata.name != request.node);
        // A node that is still cordoned is being maintained at the same time.
        let unfinished =
            others.filter(|node| Record::of(node).is_some_and(|record| !record.cordoned));
        let unfinished: Vec<String> = unfinished.map(|node| node.metadata.name.clone()).collect();
        for node in &unfinished {
            finish(client, node, false, Some(timeout)).await?;
        }
        if has_jobs || !unfinished.is_empty() {
            surroundings = Surroundings::read_patiently(client, request).await?;
        }
    }
    let workloads = surroundings.workloads();
    if let Some(drain) = drain {
        // Not every drain was planned, and a hook may have changed the cluster since.
        let mut problems =
            guards::check(client, &surroundings, &request.node, drain.force, Stage::Eviction).await;
        if problems.is_empty() {
            problems = Box::pin(replacement::problems(client, &surroundings, &request.node)).await;
        }
        if !problems.is_empty() {
            // A pod that stays on a node that leaves has the same problem afterwards.
            let alternative = if drain.is_final {
                ""
            } else {
                ". You can also set `drain_selector` to a label selector that leaves that workload out, which restarts its pod in place if the host reboots"
            };
            return Err(refusal(&request.node, &problems, alternative));
        }
    }
    // The only node is not drained, but its pods may be about to restart.
    if surroundings.nodes.len() == 1
        && let Some(problem) =
            replacement::failing_dns(client, &surroundings, &request.node).await?
    {
        return Err(ApiError::other(format!(
            "cannot maintain {}: {}",
            request.node,
            problem.sentence()
        )));
    }
    let path = node_path(&request.node);
    let record = |node: &mut Json| {
        let mut record = Record::in_json(node).unwrap_or_default();
        record.add(&workloads);
        record.is_stopped = false;
        record.keeps_pods = drain.is_none();
        if drain.is_some() {
            record.cordon(node);
            record.boots = power_cut::boot_ids(&surroundings.nodes);
        }
        record.store(node);
    };
    client.update(&path, record).await?;
    let Some(options) = drain else { return Ok(()) };
    if options.is_final {
        // The nodes that were drained just before are leaving too.
        surroundings.nodes.retain(|it| !it.spec.unschedulable);
    }
    let pinned = surroundings.pinned(&request.node);
    let protection =
        Protection { workloads: &workloads, pinned: &pinned, is_forced: options.force };
    let Err(error) = Box::pin(vacate(client, &request.node, options, protection)).await else {
        return Ok(());
    };
    let outcome = match finish(client, &request.node, false, None).await {
        Ok(()) => "the node keeps its other pods, and its cordon was undone".to_owned(),
        Err(error) => format!("its cordon could not be undone: {error}"),
    };
    Err(ApiError::other(format!("cannot drain {}: {error}; {outcome}", request.node)))
}

fn refusal(node: &str, problems: &[Problem], alternative: &str) -> ApiError {
    let problems: Vec<String> = problems.iter().map(Problem::sentence).collect();
    let problems = problems.join(". Also, ");
    ApiError::other(format!("cannot drain {node}: {problems}. No pod was evicted{alternative}"))
}

/// Evicts the pods of the cordoned `node`. If it leaves, also waits until the cluster can do without it.
async fn vacate(
    client: &Client,
    node: &str,
    options: &DrainOptions,
    protection: Protection<'_>,
) -> Result<(), ApiError> {
    drain::evict_all(client, node, options, protection, None).await?;
    if !options.is_final {
        return Ok(());
    }
    // A successor that has yet to join brings the room back.
    let is_replaced = retry(|| successors::is_expected(client, node)).await?;
    let essential = if is_replaced { Vec::new() } else { protection.essential() };
    drain::await_replacements(client, options, protection.workloads, &essential).await?;
    // The node leaves in any case.
    drop(withdrawal::withdraw_running(client, &[node.to_owned()]).await);
    Ok(())
}

/// Cordons the node, and evicts one ready pod of each of the `workloads` from it.
pub(crate) async fn evict_one_of_each(
    client: &Client,
    node: &str,
    mut workloads: BTreeSet<String>,
) -> Result<(), ApiError> {
    let nodes = retry(|| client.list(NODES)).await?;
    let cordon = |node: &mut Json| {
        let mut record = Record::in_json(node).unwrap_or_default();
        record.cordon(node);
        record.boots = power_cut::boot_ids(&nodes);
        record.store(node);
    };
    client.update(&node_path(node), cordon).await?;
    drain::wait_for_controllers(client, node).await?;
    for pod in retry(|| planning::movable_pods(client, node, "")).await? {
        if pod.is_ready() && name_of(&pod).is_some_and(|it| workloads.remove(&it.to_string())) {
            drain::try_to_evict(client, &pod, None).await?;
        }
    }
    Ok(())
}

/// Returns whether the maintenance of `node` has yet to be finished.
pub(crate) fn has_record(node: &Node) -> bool {
    Record::of(node).is_some()
}

/// Like [`has_record`], given the name.
pub(crate) async fn is_unfinished(client: &Client, node: &str) -> Result<bool, ApiError> {
    let path = node_path(node);
    let node = retry(|| client.find::<Node>(&path)).await?;
    Ok(node.as_ref().is_some_and(has_record))
}

/// Returns the workloads that [`finish`] would wait for, as the inner error.
pub(crate) async fn check_recovered(
    client: &Client,
    node: &str,
) -> Result<Result<(), String>, ApiError> {
    let node = client.find::<Node>(&node_path(node)).await?;
    let record = node.as_ref().and_then(Record::of).unwrap_or_default();
    Ok(recovery::wait(client, &record.workloads, Duration::ZERO, false).await)
}

/// Undoes the cordon. With a `timeout`, also waits for the workloads and drops the record.
pub(crate) async fn finish(
    client: &Client,
    node: &str,
    uncordon: bool,
    timeout: Option<Duration>,
) -> Result<(), ApiError> {
    let path = node_path(node);
    let undo_cordon = |node: &mut Json| {
        let mut record = Record::in_json(node).unwrap_or_default();
        if std::mem::take(&mut record.cordoned) || uncordon {
            set_cordon(node, false);
        }
        record.boots.clear();
        record.pods.clear();
        record.store(node);
    };
    client.update(&path, undo_cordon).await?;
    let Some(timeout) = timeout else { return Ok(()) };
    // The verification of a drained node and the end of a killed run wait for nothing here.
    if timeout.is_zero() {
        drop(controller_probe::delete_leftovers(client).await);
    }
    let current = retry(|| client.find::<Node>(&path)).await?;
    if let Some(record) = current.as_ref().and_then(Record::of).filter(|_| !timeout.is_zero()) {
        if record.keeps_pods {
            tokio::time::sleep(KUBELET_SETTLING_TIME).await;
        }
        recovery::wait(client, &record.workloads, timeout, false).await.map_err(|missing| {
            ApiError::other(format!(
                "the workloads of {node} have not recovered after {} s: {missing}. Repair them and run the \
                 command again, or continue without them with `-e drain_ready_timeout=0`",
                timeout.as_secs()
            ))
        })?;
    }
    client.update(&path, |node| Record::default().store(node)).await
}

/// The nodes that were cordoned.
#[derive(Debug, Default)]
pub struct Cordons {
    /// Those that a drain had cordoned, and that are schedulable now.
    pub undone: Vec<String>,
    /// Those that the operator has cordoned.
    pub kept: Vec<String>,
}

/// Undoes the cordons of all drains, and drops their records without waiting for the workloads.
pub async fn abandon_maintenance(client: &Client) -> Result<Cordons, ApiError> {
    let mut cordons = Cordons::default();
    for node in retry(|| client.list::<Node>(NODES)).await? {
        let (record, name) = (Record::of(&node), node.metadata.name);
        if record.is_some() {
            finish(client, &name, false, Some(Duration::ZERO)).await?;
        }
        if record.is_some_and(|record| record.cordoned) {
            cordons.undone.push(name);
        } else if node.spec.unschedulable {
            cordons.kept.push(name);
        }
    }
    Ok(cordons)
}

fn set_cordon(node: &mut Json, is_cordoned: bool) {
    if let Some(spec) = node.get_mut("spec").and_then(Json::as_object_mut) {
        spec.insert("unschedulable".to_owned(), is_cordoned.into());
    }
}
