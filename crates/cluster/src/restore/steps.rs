//! Computes the remaining steps of a restore, recovery or rollback.
//!
//! A fence is a file that records the operation on a server; while it is closed, the node does not
//! start. `intent.first` is the server that is reset, which the others join. A host's `aside` says
//! that a backup of its old data exists, and a fence's `joined` that all servers have been brought
//! up.

use std::mem::discriminant;

use super::{RestoreBlocker, RestoreIntent, RestoreServerState, RestoreStep};
use crate::fence::{Fence, FenceOperation};

/// Returns all remaining steps in order, based on the current observations. An empty list means
/// that the operation is complete.
///
/// # Errors
/// Fails if a participating server is unreachable or fenced by another run.
pub fn next(
    intent: &RestoreIntent,
    states: &[RestoreServerState],
) -> Result<Vec<RestoreStep>, RestoreBlocker> {
    let hosts: Vec<&RestoreServerState> = intent
        .servers
        .iter()
        .filter_map(|name| states.iter().find(|host| host.name == *name))
        .collect();
    let unreachable: Vec<String> =
        hosts.iter().filter(|host| !host.reachable).map(|host| host.name.clone()).collect();
    if !unreachable.is_empty() {
        return Err(RestoreBlocker::Unreachable(unreachable));
    }
    for host in &hosts {
        if let Some(fence) = &host.fence
            && fence.restore_id != intent.id
            && fence.operation != FenceOperation::Superseded
        {
            let (server, id) = (host.name.clone(), fence.restore_id.clone());
            return Err(RestoreBlocker::OtherFence { server, id });
        }
    }
    Ok(match intent.operation {
        FenceOperation::Rollback => rollback_steps(intent, &hosts),
        _ => restore_steps(intent, &hosts, states),
    })
}

/// Returns the steps that run concurrently: the first, and the following ones of the same kind.
/// Each affects a different server and is independent of the others, so a run may be interrupted
/// after any subset.
pub fn next_batch(steps: &[RestoreStep]) -> &[RestoreStep] {
    steps.chunk_by(|step, next| discriminant(step) == discriminant(next)).next().unwrap_or_default()
}

/// Returns the cluster that this restore created, if it exists.
pub(super) fn created_cluster(
    id: &str,
    first: &str,
    states: &[RestoreServerState],
) -> Option<String> {
    let disk = states.iter().find(|host| host.name == first)?.disk.as_ref()?;
    (disk.restore_id.as_deref() == Some(id)).then(|| disk.cluster_id.clone())
}

fn belongs_to_intent(intent: &RestoreIntent, fence: &Fence) -> bool {
    fence.restore_id == intent.id && fence.operation == intent.operation
}

fn is_closed(intent: &RestoreIntent, host: &RestoreServerState) -> bool {
    host.fence.as_ref().is_some_and(|fence| belongs_to_intent(intent, fence) && fence.is_closed())
}

fn is_open(intent: &RestoreIntent, host: &RestoreServerState) -> bool {
    host.fence.as_ref().is_some_and(|fence| belongs_to_intent(intent, fence) && fence.is_open())
}

/// Returns whether the join step still has to run, even if all nodes are running: a node that was
/// started manually in the meantime still has the settings of the reset.
fn needs_join(intent: &RestoreIntent, hosts: &[&RestoreServerState]) -> bool {
    let first = hosts.iter().find(|host| host.name == intent.first);
    let fence = first.and_then(|first| first.fence.as_ref());
    fence.is_some_and(|fence| belongs_to_intent(intent, fence) && !fence.joined)
}

fn restore_steps(
    intent: &RestoreIntent,
    hosts: &[&RestoreServerState],
    states: &[RestoreServerState],
) -> Vec<RestoreStep> {
    let target =
        intent.cluster.clone().or_else(|| created_cluster(&intent.id, &intent.first, states));
    let is_in_target =
        |host: &RestoreServerState| target.is_some() && host.cluster() == target.as_deref();
    // A server must not run if it has another cluster's data, or if the new cluster does not exist
    // yet.
    let must_stop = |host: &&&RestoreServerState| match &target {
        None => true,
        Some(_) => !is_in_target(host) && host.cluster().is_some(),
    };
    let mut steps = fence_and_stop(intent, hosts.iter().filter(must_stop).copied());
    if target.is_none() {
        steps.push(RestoreStep::Reset(intent.first.clone()));
    }
    let others = || hosts.iter().filter(|host| host.name != intent.first);
    for host in others().filter(|host| host.cluster().is_some() && !is_in_target(host)) {
        steps.push(RestoreStep::SetAside(host.name.clone()));
    }
    let first = hosts.iter().find(|host| host.name == intent.first);
    if let Some(first) = first {
        if !(is_in_target(first) && (first.fence.is_none() || is_open(intent, first))) {
            steps.push(RestoreStep::Open(first.name.clone()));
        }
        if !(is_in_target(first) && first.running && first.ready) {
            steps.push(RestoreStep::Start(first.name.clone()));
        }
    }
    for host in others() {
        let may_start = (host.fence.is_none() && !must_stop(&host)) || is_open(intent, host);
        if !may_start || (host.cluster().is_some() && !is_in_target(host)) {
            steps.push(RestoreStep::Open(host.name.clone()));
        }
    }
    // Only a server that runs no store can be ready without data.
    let is_up = |host: &&RestoreServerState| {
        (is_in_target(host) || host.disk.is_none()) && host.running && host.ready
    };
    if !steps.is_empty() || !hosts.iter().all(is_up) || needs_join(intent, hosts) {
        steps.push(RestoreStep::Join);
    }
    push_finish_steps(&mut steps, hosts);
    steps
}

fn rollback_steps(intent: &RestoreIntent, hosts: &[&RestoreServerState]) -> Vec<RestoreStep> {
    let needs_rollback = |host: &&&RestoreServerState| {
        host.aside || (intent.cluster.is_some() && host.cluster() == intent.cluster.as_deref())
    };
    let any_needs_rollback = hosts.iter().any(|host| needs_rollback(&host));
    let mut steps = Vec::new();
    if any_needs_rollback {
        steps = fence_and_stop(intent, hosts.iter().copied());
        for host in hosts.iter().filter(needs_rollback) {
            steps.push(RestoreStep::BringBack(host.name.clone()));
        }
    }
    for host in hosts {
        if any_needs_rollback || host.fence.as_ref().is_some_and(|fence| !fence.is_open()) {
            steps.push(RestoreStep::Open(host.name.clone()));
        }
    }
    // Hosts that were empty before are empty again, so there is nothing to start on them.
    let has_data = |host: &&RestoreServerState| {
        host.aside || host.cluster().is_some() && !needs_rollback(&host)
    };
    let all_up = !any_needs_rollback && hosts.iter().all(|host| host.running && host.ready);
    if hosts.iter().any(has_data) && (!all_up || needs_join(intent, hosts)) {
        steps.push(RestoreStep::Join);
    }
    push_finish_steps(&mut steps, hosts);
    steps
}

/// Returns the steps that fence all `hosts` and then stop all of them.
fn fence_and_stop<'a>(
    intent: &RestoreIntent,
    hosts: impl Iterator<Item = &'a RestoreServerState> + Clone,
) -> Vec<RestoreStep> {
    let unfenced = hosts.clone().filter(|host| !is_closed(intent, host));
    let mut steps: Vec<RestoreStep> =
        unfenced.map(|host| RestoreStep::Fence(host.name.clone())).collect();
    // A node that is running behind a closed fence has not been stopped yet.
    steps
        .extend(hosts.filter(|host| host.running).map(|host| RestoreStep::Stop(host.name.clone())));
    steps
}

fn push_finish_steps(steps: &mut Vec<RestoreStep>, hosts: &[&RestoreServerState]) {
    let fenced = |host: &&&RestoreServerState| {
        host.fence.is_some()
            || steps
                .iter()
                .any(|step| matches!(step, RestoreStep::Fence(name) if *name == host.name))
    };
    let names: Vec<String> = hosts.iter().filter(fenced).map(|host| host.name.clone()).collect();
    steps.extend(names.into_iter().map(RestoreStep::Finish));
}
