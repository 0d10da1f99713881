//! Finds the drains that no waiting could complete, or that would part a workload from its files.

use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, DrainObstacles, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::host_paths::files_left_behind;
use super::observation::Observation;
use super::{Intent, Verdict, notice};
use crate::transaction::drains::maintenance;

/// Every pod can be evicted, and would return.
pub(super) fn can_complete(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    of_each(intent, observation, |_, obstacles| {
        obstacles.lasting.iter().map(|problem| problem.clone().rated(Severity::Bad)).collect()
    })
}

/// No pod moves to a node that lacks the files of its `hostPath`.
pub(super) fn keep_host_paths(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    of_each(intent, observation, |host, obstacles| {
        obstacles
            .host_paths
            .iter()
            .filter_map(|path| files_left_behind(observation, host, path))
            .collect()
    })
}

/// Names the labels that a workload needs, and that leave the cluster with a node.
pub(super) fn keep_labels(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let nodes = observation.cluster().workloads.as_ref().map_or_default(|all| all.nodes.as_slice());
    let is_lost = |(key, value): &(&String, &String)| {
        nodes.iter().all(|node| node.labels.get(*key) != Some(*value))
    };
    of_each(intent, observation, |_, obstacles| {
        let notices = obstacles.needed_labels.iter().filter_map(|(workload, labels)| {
            let lost = labels.iter().filter(is_lost).map(|(key, value)| format!("{key}={value}"));
            let lost = lost.collect::<Vec<_>>().join(", ");
            (!lost.is_empty()).then(|| notice(format!(
                "{workload} needs a node with {lost}, which is lost with this one; add that to `node_labels` of the host that is to run it"
            )))
        });
        notices.collect()
    })
}

/// Lets `judge` see each drain. One that is unknown hides nothing about the others.
#[expect(clippy::unnecessary_wraps, reason = "the observation reports the failed reads")]
fn of_each(
    intent: &Intent,
    observation: &Observation<'_, '_>,
    judge: impl Fn(&HostRun, &DrainObstacles) -> Vec<Problem>,
) -> Verdict {
    let mut problems = Vec::new();
    for host in observation.hosts().filter(|host| intent.drains(host)) {
        if let Ok(Some(obstacles)) = obstacles(observation, host) {
            let found = judge(host, obstacles).into_iter();
            problems.extend(found.map(|problem| problem.on(host.name())));
        }
    }
    Ok(problems)
}

/// Returns `None` if `host` has no kubelet, or if its settings turn the drain off.
fn obstacles<'r>(
    observation: &Observation<'r, '_>,
    host: &HostRun,
) -> Result<Option<&'r DrainObstacles>, ReadError> {
    let request = maintenance(observation.cluster(), host);
    if request.drain.is_none() || !observation.cluster().has_kubelet(host.name()) {
        return Ok(None);
    }
    observation.ask(ApiQuery::DrainObstacles(request), |answer| match answer {
        ReadResult::Kubernetes(ApiAnswer::DrainObstacles(obstacles)) => Some(Some(obstacles)),
        _ => None,
    })
}
