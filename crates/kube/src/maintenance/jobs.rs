//! Spares the pods whose eviction would fail their Job for good.

use std::time::{Duration, Instant};

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiError, DrainOptions};
use serde_json::Value as Json;

use super::planning::movable_pods;
use crate::Client;
use crate::client::retry;
use crate::cluster_objects::PODS;
use crate::discovery::object_path;
use crate::json::{items, text};
use crate::objects::Pod;
use crate::watch::Watch;

/// Kubernetes' default for `backoffLimit`.
const BACKOFF_LIMIT: u64 = 6;

/// Returns whether one more failed pod ends `job`. An evicted pod counts as failed, unless a policy ignores it.
fn is_on_last_attempt(job: &Json) -> bool {
    let number = |pointer| job.pointer(pointer).and_then(Json::as_u64);
    let ignores_evictions = items(job, "/spec/podFailurePolicy/rules").iter().any(|rule| {
        text(rule, "/action") == "Ignore"
            && items(rule, "/onPodConditions")
                .iter()
                .any(|condition| text(condition, "/type") == "DisruptionTarget")
    });
    let limit = number("/spec/backoffLimit").unwrap_or(BACKOFF_LIMIT);
    let has_no_retry = number("/status/failed").unwrap_or(0) >= limit
        || number("/spec/backoffLimitPerIndex") == Some(0);
    !ignores_evictions && has_no_retry
}

/// Returns the Jobs, as `namespace/name`, that fail for good if `pods` end.
pub(super) async fn on_last_attempt(
    client: &Client,
    pods: &[Pod],
) -> Result<Vec<String>, ApiError> {
    let mut jobs = Vec::new();
    for pod in pods {
        let is_at_work = pod.status.phase == "Running" && pod.metadata.deletion_timestamp.is_none();
        let Some(owner) = pod.metadata.controller().filter(|it| it.kind == "Job" && is_at_work)
        else {
            continue;
        };
        let (namespace, name) = (&pod.metadata.namespace, &owner.name);
        let path = object_path("batch/v1", "Job", namespace, name);
        if client.find(&path).await?.is_some_and(|job| is_on_last_attempt(&job)) {
            jobs.push(format!("{namespace}/{name}"));
        }
    }
    jobs.dedup();
    Ok(jobs)
}

/// Waits until the drain would fail no Job. The inner error describes those that it still would.
pub(super) async fn wait(
    client: &Client,
    node: &str,
    drain: &DrainOptions,
) -> Result<Result<(), Problem>, ApiError> {
    let (started_at, mut pods) = (Instant::now(), None);
    loop {
        let endangered = || async {
            on_last_attempt(client, &movable_pods(client, node, &drain.selector).await?).await
        };
        let jobs = retry(endangered).await?;
        if jobs.is_empty() {
            return Ok(Ok(()));
        }
        if started_at.elapsed() >= Duration::from_millis(drain.timeout_ms) {
            let problem =
                format!("the Job {} is still running, and would not be retried", jobs.join(", "));
            return Ok(Err(Problem::new(problem, "let it finish").or_force("end it")));
        }
        match &mut pods {
            None => pods = Some(Watch::start(client, PODS).await),
            Some(pods) => pods.changed().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_is_endangered_only_without_a_retry_or_a_policy_for_evictions() {
        let rule =
            json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] });
        for (spec, failed, expected) in [
            (json!({ "backoffLimit": 0 }), 0, true),
            (json!({ "backoffLimitPerIndex": 0 }), 0, true),
            (json!({ "backoffLimit": 2 }), 1, false),
            (json!({ "backoffLimit": 2 }), 2, true),
            (json!({ "backoffLimit": 0, "podFailurePolicy": { "rules": [rule] } }), 0, false),
        ] {
            let job = json!({ "spec": spec, "status": { "failed": failed } });
            assert_eq!(is_on_last_attempt(&job), expected, "{job}");
        }
    }
}
