//! Refuses the drains that no waiting could complete, or that would part a workload from its files.
//!
//! A command learns which nodes it drains from its plan or from a run in check mode, so the refusal
//! precedes its first change.

use std::collections::BTreeMap;

use k3sup_rs_ansible::modules::drain_timeout_ms;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::problem::Waiver;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiQuery, Change, DrainObstacles, DrainOptions, Maintenance,
};
use k3sup_rs_runner::execution::job::{ItemOutcome, ItemStage, Job};
use k3sup_rs_runner::hosts::host::HostRun;

use super::api;
use super::host_paths::files_left_behind;
use crate::envelope::OperationSpec;
use crate::node::settings_of;
use crate::{Run, rules};

/// A `before` hook may remove an obstacle, for example by scaling an application up.
fn has_hook(run: &Run<'_>, index: usize) -> bool {
    run.hosts.get(index).is_some_and(|host| settings_of(host).hook_before().is_some())
}

fn is_part_of(run: &Run<'_>, spec: &OperationSpec) -> bool {
    run.policy.participation.is_some_and(|it| it.envelope().spec.command == spec.command)
}

/// Returns whether the run resets some nodes of a cluster whose applications are to keep serving. It
/// ignores fences, so [`super::applies`] does not cover it.
pub(crate) fn resets_some_nodes(run: &Run<'_>) -> bool {
    is_part_of(run, OperationSpec::RESET)
        && run.cluster.has_kubernetes()
        && !run.context.options.ends_cluster
}

pub(super) fn index_of(run: &Run<'_>, node: &str) -> Option<usize> {
    run.hosts.iter().position(|it| run.cluster.node_name(it.name()) == node)
}

/// Returns the options for the drain of a host with `settings`, unless they turn that off.
pub fn drain_options(settings: NodeSettings<'_>) -> Option<DrainOptions> {
    settings.drain().then(|| DrainOptions {
        timeout_ms: settings
            .drain_timeout()
            .and_then(|text| drain_timeout_ms(&text))
            .unwrap_or_default(),
        selector: settings.drain_selector().unwrap_or_default(),
        force: settings.drain_force(),
        grace_period: settings.drain_grace_period(),
        ..DrainOptions::default()
    })
}

/// Returns the Node of `host`, with the options of its drain.
pub(crate) fn maintenance(run: &Run<'_>, host: &HostRun) -> Maintenance {
    let drain = drain_options(settings_of(host));
    Maintenance { node: run.cluster.node_name(host.name()).to_owned(), drain }
}

/// Returns the Node of the host at `index` with its obstacles, if it is drained.
async fn ask(run: &mut Run<'_>, index: usize) -> Result<Option<(String, DrainObstacles)>, Failure> {
    let host = run.hosts.get(index).filter(|host| run.cluster.has_kubelet(host.name()));
    let request = host.map(|host| maintenance(run, host));
    let Some(request) = request.filter(|request| request.drain.is_some()) else { return Ok(None) };
    let node = request.node.clone();
    let error = match api::ask(run, ApiQuery::DrainObstacles(request)).await {
        Ok(ApiAnswer::DrainObstacles(obstacles)) => return Ok(Some((node, obstacles))),
        Ok(_) => api::unexpected_reply(),
        Err(error) => error,
    };
    let problem = rules::unanswered(run, &format!("the drain of {node}"), error).await;
    rules::enforce(run, problem).map(|()| None)
}

/// Notes the obstacles on the hosts at `indices`. With a hook, a check only warns of them.
pub(crate) async fn find_obstacles(run: &mut Run<'_>, indices: &[usize]) -> Result<(), Failure> {
    for &index in indices {
        let has_hook = has_hook(run, index);
        if has_hook && !run.context.options.check {
            continue;
        }
        let Some((node, DrainObstacles { mut lasting, host_paths, .. })) = ask(run, index).await?
        else {
            continue;
        };
        lasting.extend(files_left_behind(run, &node, &host_paths).await);
        for obstacle in lasting {
            if has_hook {
                run.context.warn(format!(
                    "unless its `before` hook changes this, {node} cannot be drained: {}",
                    obstacle.sentence()
                ));
            } else {
                run.policy.transactions.obstacles.push((node.clone(), obstacle));
            }
        }
    }
    Ok(())
}

/// Fails those of `jobs` that would leave files behind, and for which [`find_obstacles`] could not decide:
/// the drains that follow a hook, and those of nodes that leave the cluster. Also names the labels that
/// leave with such a node.
pub(crate) async fn check_before_start(run: &mut Run<'_>, jobs: &mut [Job]) {
    for item in jobs.iter_mut().filter_map(|job| job.items.first_mut()) {
        let ItemStage::Planned(_, planned) = &item.stage else { continue };
        let Some(Change::Kubernetes {
            action: ApiAction::StartMaintenance(Maintenance { node, drain: Some(drain) }),
            ..
        }) = planned.plan.changes.first()
        else {
            continue;
        };
        let follows_hook = |index| !run.context.options.check && has_hook(run, index);
        let index = index_of(run, node).filter(|index| drain.is_final || follows_hook(*index));
        let Some(index) = index else { continue };
        let (node, obstacles) = match ask(run, index).await {
            Ok(Some(answer)) => answer,
            Ok(None) => continue,
            Err(failure) => {
                item.stage = ItemStage::Ended(Box::new(ItemOutcome::failed(failure.message)));
                continue;
            }
        };
        if drain.is_final && !is_part_of(run, OperationSpec::REPLACE) {
            warn_of_lost_labels(run, index, obstacles.needed_labels);
        }
        if let Some(obstacle) = files_left_behind(run, &node, &obstacles.host_paths).await.first() {
            let message =
                format!("cannot drain {node}: {}. No pod was evicted", obstacle.sentence());
            item.stage = ItemStage::Ended(Box::new(ItemOutcome::failed(message)));
        }
    }
}

/// Names the `needed` labels of each workload that the inventory gives to no node.
fn warn_of_lost_labels(
    run: &mut Run<'_>,
    index: usize,
    needed: BTreeMap<String, BTreeMap<String, String>>,
) {
    let nodes = run.cluster.workloads.as_ref().map_or_default(|it| it.nodes.as_slice());
    let Some(host) = run.hosts.get_mut(index) else { return };
    for (workload, mut labels) in needed {
        labels.retain(|key, value| nodes.iter().all(|it| it.labels.get(key) != Some(&*value)));
        let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        if !labels.is_empty() {
            let warning = format!(
                "{workload} needs a node with {}, which is lost with this one; add that to `node_labels` of the host that is to run it",
                labels.join(", ")
            );
            host.warn_once(&run.context, &warning);
        }
    }
}

/// Fails if [`find_obstacles`] has noted any.
pub(crate) fn refuse_obstacles(run: &mut Run<'_>) -> Result<(), Failure> {
    let obstacles = std::mem::take(&mut run.policy.transactions.obstacles);
    if obstacles.is_empty() {
        return Ok(());
    }
    let (mut lines, mut steps, mut effects) = (Vec::new(), Vec::new(), Vec::new());
    for (node, Problem { message, remedy, waiver, .. }) in obstacles {
        lines.push(format!("{node}: {message}"));
        steps.extend(Some(remedy).filter(|step| !steps.contains(step)));
        if let Some(Waiver::DrainForce(effect)) = waiver
            && !effects.contains(&effect)
        {
            effects.push(effect);
        }
    }
    let message = format!("these nodes cannot be drained\n{}", lines.join("\n"));
    let repair = steps.into_iter().fold(Remedy::default(), Remedy::then);
    let mut refusal = Problem::new(run.context.masker.mask(&message), repair.then_again());
    if !effects.is_empty() {
        refusal = refusal.or(Remedy::again_with("`--drain-force`").to(&effects.join(" and ")));
    }
    let selector = "set `drain_selector` to a label selector that matches only the others";
    Err(refusal
        .or(Remedy::manual(selector).to("leave those pods out of the drain"))
        .or(Remedy::again_with("`-e drain=false`")
            .which("interrupts all pods of a host that reboots")
            .to("skip the drains"))
        .unchanged("no pod was evicted from these nodes")
        .into())
}
