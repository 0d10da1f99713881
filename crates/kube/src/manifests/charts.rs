//! Observes the Jobs in which K3s's Helm controller installs `HelmChart` objects.
//!
//! The controller replaces a chart's Job when the chart changes. The Job restarts its container up
//! to 1000 times, so a failure shows in the pod long before it shows in the Job or the chart.

use std::time::{Duration, Instant};

use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::releases::history::History;
use super::releases::release_name;
use super::{FIELD_MANAGER, items, text, uid};
use crate::client::{POLL_INTERVAL, retry};
use crate::discovery::{ObjectName, object_path, pods_path};
use crate::node_metadata::set_annotation;
use crate::{Client, escape};

/// The time that the controller gets to create a Job.
const CONTROLLER_PATIENCE: Duration = Duration::from_secs(20);

/// With this annotation, whatever its value, the controller neither upgrades nor uninstalls a
/// chart's release, and deletes its Job (k3s-io/helm-controller, `shouldManage`). Otherwise it runs
/// Helm again when K3s is upgraded, or when somebody else's revision is not deployed.
const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";

fn unmanaged_value(chart: &Json) -> Option<&str> {
    chart.pointer("/metadata/annotations")?.get(UNMANAGED)?.as_str()
}

pub(super) fn is_unmanaged(chart: &Json) -> bool {
    unmanaged_value(chart).is_some()
}

/// Returns whether [`set_detached`] has made the controller let go of the release.
pub(super) fn is_detached(chart: &Json) -> bool {
    unmanaged_value(chart) == Some(FIELD_MANAGER)
}

/// Makes the controller let go of the release of `chart`, or manage it again. Returns the edited chart.
pub(super) async fn set_detached(
    client: &Client,
    chart: &Json,
    detaches: bool,
) -> Result<Json, ApiError> {
    let ObjectName { namespace, name, .. } = ObjectName::of(chart);
    let path = object_path("helm.cattle.io/v1", "HelmChart", &namespace, &name);
    let edit = |object: &mut Json| {
        set_annotation(object, UNMANAGED, detaches.then(|| FIELD_MANAGER.to_owned()));
    };
    let mut edited = chart.clone();
    edit(&mut edited);
    client.update(&path, edit).await.map(|()| edited)
}

pub(super) fn is_chart(object: &Json) -> bool {
    text(object, "/kind") == "HelmChart"
        && text(object, "/apiVersion").starts_with("helm.cattle.io/")
}

/// Returns the namespace and the name of a chart's release.
pub(crate) fn release(chart: &Json) -> (&str, &str) {
    let namespace = match text(chart, "/spec/targetNamespace") {
        "" => text(chart, "/metadata/namespace"),
        target => target,
    };
    (namespace, text(chart, "/metadata/name"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobState {
    Missing,
    Running,
    /// Helm has failed, but may succeed later, for example after another chart is installed.
    Retrying,
    /// The Job has given up.
    Failed,
    /// The release has failed, and the failure policy leaves it to the user.
    Aborted,
    Complete,
}

impl JobState {
    /// Describes what is wrong with `chart`. Helm's output is left out, because it quotes values.
    pub(crate) fn problem(self, chart: &Json) -> Option<String> {
        let (object, (target, name)) = (ObjectName::of(chart), release(chart));
        let logs = format!("see `kubectl -n {} logs job/helm-install-{name}`", object.namespace);
        let problem = match self {
            Self::Complete => return None,
            Self::Missing => "the Helm controller has started no job for it".to_owned(),
            Self::Running => format!("Helm has not finished: {logs}"),
            Self::Retrying | Self::Failed => format!("Helm has failed: {logs}"),
            Self::Aborted => format!(
                "Helm has failed, and the release is left as it is: see `helm -n {target} history \
                 {name}`. Run `helm -n {target} rollback {name}`, or `uninstall` if it was never \
                 deployed, and then correct the chart's settings with `up`. Repeat both steps if \
                 K3s has tried the old settings in between"
            ),
        };
        Some(format!("{object}: {problem}"))
    }
}

/// A chart that was applied.
pub(super) struct Installation {
    pub(super) chart: Json,
    /// The UID of the Job that belongs to the chart's previous settings.
    pub(super) outdated_job: Option<String>,
    /// Whether the controller must let go of the release once it has installed it.
    pub(super) is_handed_over: bool,
}

pub(super) async fn job(client: &Client, chart: &Json) -> Result<Option<Json>, ApiError> {
    let ObjectName { namespace, name, .. } = ObjectName::of(chart);
    client.find(&object_path("batch/v1", "Job", &namespace, &format!("helm-install-{name}"))).await
}

pub(crate) async fn job_state(
    client: &Client,
    chart: &Json,
    outdated_job: Option<&str>,
) -> Result<JobState, ApiError> {
    if is_unmanaged(chart) {
        return Ok(JobState::Complete);
    }
    let job = job(client, chart).await?.filter(|job| outdated_job != Some(&uid(job)));
    let Some(job) = job else { return Ok(JobState::Missing) };
    let has_condition = |name: &str| {
        let mut conditions = items(&job, "/status/conditions").iter();
        conditions.any(|it| text(it, "/type") == name && text(it, "/status") == "True")
    };
    let aborts = text(chart, "/spec/failurePolicy") == "abort";
    // A Job also completes if it finds another revision than it expects, such as a failed one.
    if has_condition("Complete") {
        return Ok(match is_release_failed(client, chart).await? {
            false => JobState::Complete,
            true if aborts => JobState::Aborted,
            true => JobState::Failed,
        });
    }
    let pods = pods_path(text(&job, "/metadata/namespace"));
    let selector = escape(&format!("controller-uid={}", uid(&job)));
    let pods: Vec<Json> = client.list(&format!("{pods}?labelSelector={selector}")).await?;
    Ok(if !has_condition("Failed") && !pods.iter().any(has_failed) {
        JobState::Running
    } else if aborts && is_release_failed(client, chart).await? {
        JobState::Aborted
    } else if has_condition("Failed") {
        JobState::Failed
    } else {
        JobState::Retrying
    })
}

/// Returns whether the last attempt that ended in `pod` has failed.
fn has_failed(pod: &Json) -> bool {
    text(pod, "/status/phase") == "Failed"
        || items(pod, "/status/containerStatuses").iter().any(|status| {
            let code = |state: &str| status.pointer(&format!("/{state}/terminated/exitCode"));
            code("state").or_else(|| code("lastState")).is_some_and(|code| code != 0)
        })
}

async fn is_release_failed(client: &Client, chart: &Json) -> Result<bool, ApiError> {
    let (namespace, name) = release(chart);
    Ok(History::read(client, &release_name(namespace, name)).await?.status() == "failed")
}

/// Waits for the Jobs. Fails if Helm has failed, and warns about the Jobs that have no result yet.
pub(super) async fn wait(
    client: &Client,
    installations: &[Installation],
    timeout: Duration,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let (started_at, mut failures) = (Instant::now(), Vec::new());
    for Installation { chart, outdated_job, is_handed_over } in installations {
        let state = loop {
            let state = retry(|| job_state(client, chart, outdated_job.as_deref())).await?;
            let patience = match state {
                JobState::Missing => timeout.min(CONTROLLER_PATIENCE),
                JobState::Running | JobState::Retrying => timeout,
                JobState::Failed | JobState::Aborted | JobState::Complete => Duration::ZERO,
            };
            if started_at.elapsed() >= patience {
                break state;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        match state {
            // The controller keeps replacing the Job of a failed release.
            JobState::Missing | JobState::Running
                if retry(|| is_release_failed(client, chart)).await? =>
            {
                failures.extend(JobState::Failed.problem(chart));
            }
            JobState::Missing | JobState::Running => {
                let advice = "; to hand the release over, run `up` again once it is installed";
                let advice = if *is_handed_over { advice } else { "" };
                warnings.extend(state.problem(chart).map(|problem| problem + advice));
            }
            JobState::Complete if *is_handed_over && !is_unmanaged(chart) => {
                set_detached(client, chart, true).await?;
            }
            _ => failures.extend(state.problem(chart)),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(ApiError::other(failures.join("\n"))) }
}
