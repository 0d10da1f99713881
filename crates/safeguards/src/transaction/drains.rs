//! Applies the rules for drains at the right moments, and words their refusal.
//!
//! A command learns which nodes it drains from its plan or from a run in check mode, so the refusal
//! precedes its first change.

use k3sup_rs_ansible::modules::drain_timeout_ms;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{Problem, Severity, Waiver};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::{ApiAction, Change, DrainOptions, Maintenance};
use k3sup_rs_runner::execution::job::{ItemOutcome, ItemStage, Job};
use k3sup_rs_runner::hosts::host::HostRun;

use crate::cluster::ClusterState;
use crate::envelope::OperationSpec;
use crate::node::settings_of;
use crate::rules::{Intent, Rule};
use crate::{Run, rules};

/// A `before` hook may remove an obstacle, for example by scaling an application up.
fn has_hook(host: &HostRun) -> bool {
    settings_of(host).hook_before().is_some()
}

fn is_part_of(run: &Run<'_>, spec: &OperationSpec) -> bool {
    run.policy.participation.is_some_and(|part| part.envelope().spec.command == spec.command)
}

/// Returns whether the run resets some nodes of a cluster whose applications are to keep serving. It
/// ignores fences, so [`super::applies`] does not cover it.
pub(crate) fn resets_some_nodes(run: &Run<'_>) -> bool {
    is_part_of(run, OperationSpec::RESET)
        && run.cluster.has_kubernetes()
        && !run.context.options.ends_cluster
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
pub(crate) fn maintenance(cluster: &ClusterState, host: &HostRun) -> Maintenance {
    let drain = drain_options(settings_of(host));
    Maintenance { node: cluster.node_name(host.name()).to_owned(), drain }
}

/// Applies `lists` to the drains of the hosts `draining`, and returns the obstacles. Fails if one cannot be checked.
async fn obstacles(
    run: &mut Run<'_>,
    draining: Vec<String>,
    lists: &[&[Rule]],
) -> Result<Vec<Problem>, Failure> {
    let problems = rules::judge(run, &Intent { draining, ..Intent::of(run) }, lists).await;
    let (obstacles, others): (Vec<_>, Vec<_>) =
        problems.into_iter().partition(|problem| problem.is_bad() && problem.host().is_some());
    rules::enforce(run, others).map(|()| obstacles)
}

/// Notes the obstacles on the hosts at `indices`. With a hook, a check only warns of them.
pub(crate) async fn find_obstacles(run: &mut Run<'_>, indices: &[usize]) -> Result<(), Failure> {
    let (hooked, others): (Vec<_>, Vec<_>) =
        indices.iter().partition(|index| run.hosts.get(**index).is_some_and(has_hook));
    let lists = &[rules::DRAINS, rules::HOST_PATHS];
    if run.context.options.check {
        for obstacle in obstacles(run, run.host_names(&hooked), lists).await? {
            let sentence = obstacle.sentence();
            run.context.warn(format!(
                "unless its `before` hook changes this, a node cannot be drained: {sentence}"
            ));
        }
    }
    let found = obstacles(run, run.host_names(&others), lists).await?;
    run.policy.transactions.obstacles.extend(found);
    Ok(())
}

/// Returns the obstacles for which a drain of each working node would be refused, as warnings.
pub(crate) async fn predict(run: &mut Run<'_>) -> Vec<Problem> {
    let is_drained = |host: &&HostRun| {
        !host.observe_only && !has_hook(host) && run.cluster.is_ready(host.name())
    };
    let draining = run.hosts.iter().filter(is_drained).map(|host| host.name().to_owned()).collect();
    let intent = Intent { draining, ..Intent::default() };
    rules::predict(run, &intent, &[rules::DRAINS, rules::HOST_PATHS], Severity::Warning).await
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
        let follows_hook = |host: &HostRun| !run.context.options.check && has_hook(host);
        let host = run.hosts.iter().find(|host| run.cluster.node_name(host.name()) == node);
        let Some(host) = host.filter(|host| drain.is_final || follows_hook(host)) else { continue };
        let departs = drain.is_final && !is_part_of(run, OperationSpec::REPLACE);
        let lists = [rules::HOST_PATHS, if departs { rules::DEPARTURES } else { &[] }];
        let message = match obstacles(run, vec![host.name().to_owned()], &lists).await {
            Ok(found) => found.first().map(|obstacle| {
                format!("cannot drain {}. No pod was evicted", obstacle.sentence())
            }),
            Err(failure) => Some(failure.message),
        };
        if let Some(message) = message {
            item.stage = ItemStage::Ended(Box::new(ItemOutcome::failed(message)));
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
    for obstacle in obstacles {
        lines.push(obstacle.line());
        let Problem { remedy, waiver, .. } = obstacle;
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
