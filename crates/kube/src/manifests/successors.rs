//! Keeps the pods of a workload that is renamed or moved, and the selector that finds them, until the workload that
//! takes over is ready.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{WorkloadCause, WorkloadState};
use serde_json::{Value as Json, json};

use super::pruning::{StaleObject, postpone_deletions};
use super::{Desired, text};
use crate::client::retry;
use crate::cluster_objects::PODS;
use crate::discovery::{ObjectName, pods_path};
use crate::objects::Pod;
use crate::rollouts::{backends, pending};
use crate::watch::Watch;
use crate::{Client, ClusterObjects, workloads};

/// The time that a successor gets despite a known cause.
const FAILURE_TIME: Duration = Duration::from_secs(30);

const SELECTOR: &str = "/spec/selector";
pub(super) const POD_LABELS: &str = "/spec/template/metadata/labels";

/// Waits up to `timeout` for the successors of the `stale` workloads. Unless they become ready,
/// nothing is deleted.
///
/// # Errors
/// Fails if a successor is ready, but does not open a port on which the old pods serve.
pub(super) async fn wait(
    client: &Client,
    desired: &[Desired<'_>],
    stale: &mut [StaleObject],
    timeout: Duration,
) -> Result<(), ApiError> {
    let mut pairs = Vec::new();
    let leaving = stale.iter().filter(|it| it.is_deleted()).flat_map(StaleObject::objects);
    let leaving: Vec<&Json> = leaving.filter(|it| it.pointer(POD_LABELS).is_some()).collect();
    let pending =
        if leaving.is_empty() { BTreeSet::new() } else { retry(|| pending::read(client)).await? };
    let cluster = ClusterObjects::new(client);
    for old in leaving {
        let name = ObjectName::of(old);
        let namespace = text(old, "/metadata/namespace");
        let services = retry(|| cluster.collection("v1", "Service", namespace)).await?;
        let services: Vec<_> = services.iter().filter(|service| selects(service, old)).collect();
        let successors = desired.iter().filter(|new| {
            if new.name.effective_namespace() == name.effective_namespace() {
                services.iter().any(|it| selects(it, &new.object))
            } else {
                is_move(old, &new.name) && pending.contains(&new.name.qualified().to_string())
            }
        });
        pairs.extend(successors.map(|new| (name.qualified().into(), new.name.qualified().into())));
    }
    if pairs.is_empty() {
        return Ok(());
    }
    let (started_at, mut pods) = (Instant::now(), Watch::start(client, PODS).await);
    let states = || async { Ok(workloads::read(&ClusterObjects::new(client)).await?) };
    while let Some(new) = unready(&pairs, &retry(states).await?) {
        let patience = if new.cause() == WorkloadCause::Starting { timeout } else { FAILURE_TIME };
        if started_at.elapsed() >= patience {
            let advice =
                "if it needs the place of the old pods, delete their workload with kubectl";
            postpone_deletions(stale, &format!("the new {new}; {advice}"));
            return Ok(());
        }
        pods.changed().await;
    }
    while let Some(reason) = retry(|| closed_port(client, &pairs)).await? {
        if started_at.elapsed() >= timeout {
            return Err(ApiError::other(format!(
                "nothing is pruned, because {reason}. Correct that and run the command again; to \
                 switch anyway, delete the old workload with kubectl"
            )));
        }
        pods.changed().await;
    }
    Ok(())
}

/// Returns whether `new` in another namespace has the name of the workload `old`, and can start beside it.
fn is_move(old: &Json, new: &ObjectName) -> bool {
    (text(old, "/kind"), text(old, "/metadata/name")) == (new.kind.as_str(), new.name.as_str())
        && Pod::of_template(old)
            .is_some_and(|pod| !pod.spec.host_network && pod.host_port().is_none())
}

/// Describes a port of a Service that only the old workloads of `pairs` serve. A pod without a probe
/// is ready whether it listens or not.
async fn closed_port(
    client: &Client,
    pairs: &[(String, String)],
) -> Result<Option<String>, ApiError> {
    let objects = ClusterObjects::new(client);
    let (pods, services) = futures::try_join!(objects.pods(), objects.services())?;
    let is_old = |pod: &&Pod| {
        workloads::name_of(pod)
            .is_some_and(|name| pairs.iter().any(|(old, _)| *old == name.to_string()))
    };
    for service in services {
        let (old, new): (Vec<_>, Vec<_>) =
            pods.iter().filter(|pod| pod.is_ready() && service.selects(pod)).partition(is_old);
        let Some(successor) = new.iter().find_map(|pod| workloads::name_of(pod)) else { continue };
        if let Some(port) = backends::closed_port(service, &old, &new).await {
            return Ok(Some(format!(
                "the new {successor} accepts no connection for port {port} of Service {}",
                service.metadata.qualified_name()
            )));
        }
    }
    Ok(None)
}

/// Fails while the new selector of `service` would leave it without the ready pods that it has. The
/// caller retries, so the Service follows as soon as a successor is ready.
pub(super) async fn check_selector(
    client: &Client,
    live: &Json,
    name: &ObjectName,
    service: &Json,
) -> Result<(), ApiError> {
    let is_new = |selector: &Json| live.pointer(SELECTOR).is_some_and(|old| old != selector);
    // The pods of a headless Service may need it to find each other.
    if name.kind != "Service"
        || !service.pointer(SELECTOR).is_some_and(|it| it.is_object() && is_new(it))
        || text(live, "/spec/clusterIP") == "None"
    {
        return Ok(());
    }
    let pods: Vec<Pod> = client.list(&pods_path(name.effective_namespace())).await?;
    let selected = |service: &Json| -> Vec<&Pod> {
        pods.iter().filter(|pod| matches(service, &json!(pod.metadata.labels))).collect()
    };
    let (old, new) = (selected(live), selected(service));
    if !old.iter().any(|pod| pod.is_ready()) || new.iter().any(|pod| pod.is_ready()) {
        return Ok(());
    }
    let successor = match new.into_iter().find_map(workloads::name_of) {
        Some(name) => workloads::read(&ClusterObjects::new(client))
            .await?
            .into_iter()
            .find(|state| state.name == name.to_string()),
        None => None,
    };
    let cause = successor.map_or_default(|state| format!(": {state}"));
    Err(ApiError::other(format!(
        "it keeps its selector, because the new one matches no ready pod{cause}. Correct that and \
         run the command again; to switch anyway, apply the Service with kubectl"
    )))
}

/// Returns whether `service` selects the pods of `workload`.
pub(super) fn selects(service: &Json, workload: &Json) -> bool {
    workload.pointer(POD_LABELS).is_some_and(|labels| matches(service, labels))
}

fn matches(service: &Json, labels: &Json) -> bool {
    let selector = service.pointer(SELECTOR).and_then(Json::as_object);
    selector.is_some_and(|it| it.iter().all(|(key, value)| labels.get(key) == Some(value)))
}

/// Returns a successor of a workload that still serves, while none of its successors does.
fn unready<'a>(pairs: &[(String, String)], all: &'a [WorkloadState]) -> Option<&'a WorkloadState> {
    let find = |name: &str| all.iter().find(|it| it.name == name);
    let serves = |name: &str| find(name).is_some_and(|it| !it.ready_on.is_empty());
    let is_replaced = |old: &str| pairs.iter().any(|it| it.0 == old && serves(&it.1));
    pairs.iter().filter(|(old, _)| serves(old) && !is_replaced(old)).find_map(|(_, new)| find(new))
}
