//! Spares the pods whose eviction would fail their Job for good.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::{ApiError, DrainObstacle, DrainOptions};
use serde_json::Value as Json;

use super::planning::movable_pods;
use crate::client::retry;
use crate::objects::Pod;
use crate::watch::{PODS, Watch};
use crate::{Client, escape};

/// Kubernetes' default for `backoffLimit`.
const BACKOFF_LIMIT: u64 = 6;

/// Returns whether one more failed pod ends `job`. An evicted pod counts as failed, unless a policy ignores it.
fn is_on_last_attempt(job: &Json) -> bool {
    let number = |pointer| job.pointer(pointer).and_then(Json::as_u64);
    let rules = job.pointer("/spec/podFailurePolicy/rules").and_then(Json::as_array);
    let ignores_evictions = rules.into_iter().flatten().any(|rule| {
        let conditions = rule.get("onPodConditions").and_then(Json::as_array);
        rule.get("action").is_some_and(|it| it == "Ignore")
            && conditions
                .into_iter()
                .flatten()
                .any(|it| it.get("type").is_some_and(|it| it == "DisruptionTarget"))
    });
    let limit = number("/spec/backoffLimit").unwrap_or(BACKOFF_LIMIT);
    let has_no_retry = number("/status/failed").unwrap_or(0) >= limit
        || number("/spec/backoffLimitPerIndex") == Some(0);
    !ignores_evictions && has_no_retry
}

/// Returns the Jobs, as `namespace/name`, that the drain would fail. `--drain-force` accepts that.
pub(super) async fn endangered(
    client: &Client,
    node: &str,
    drain: &DrainOptions,
) -> Result<Vec<String>, ApiError> {
    if drain.force {
        return Ok(Vec::new());
    }
    on_last_attempt(client, &movable_pods(client, node, &drain.selector).await?).await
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
        let path = format!("/apis/batch/v1/namespaces/{}/jobs/{}", escape(namespace), escape(name));
        if client.find(&path).await?.is_some_and(|job| is_on_last_attempt(&job)) {
            jobs.push(format!("{namespace}/{name}"));
        }
    }
    jobs.dedup();
    Ok(jobs)
}

/// Waits until no Job is [`endangered`]. The inner error describes those that still are.
pub(super) async fn wait(
    client: &Client,
    node: &str,
    drain: &DrainOptions,
) -> Result<Result<(), DrainObstacle>, ApiError> {
    let (started_at, mut pods) = (Instant::now(), None);
    loop {
        let jobs = retry(|| endangered(client, node, drain)).await?;
        if jobs.is_empty() {
            return Ok(Ok(()));
        }
        if started_at.elapsed() >= Duration::from_millis(drain.timeout_ms) {
            let problem =
                format!("the Job {} is still running, and would not be retried", jobs.join(", "));
            return Ok(Err(DrainObstacle::new(problem, "let it finish").or_force("end it")));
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
