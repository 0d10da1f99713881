//! Checks whether pods can start on nodes, without pulling an image.
//!
//! The probe is a pod whose image does not exist and must not be pulled. A kubelet creates a pod's
//! sandbox and network before it checks the image (Kubernetes
//! `pkg/kubelet/kuberuntime/kuberuntime_manager.go`, `SyncPod`), so an image error proves that the
//! runtime and the CNI plugin work.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::{ApiError, ApiVerb, POD_PROBES_AT_ONCE, PodProbe};
use serde_json::{Value as Json, json};

use crate::Client;
use crate::client::{POLL_INTERVAL, is_outage, retry, unless_denied};
use crate::discovery::pods_path;
use crate::json::{items, text};
use crate::objects::Pod;
use crate::watch::Watch;

/// The probe's namespace, which always exists and which admission policies usually exempt.
const NAMESPACE: &str = "/api/v1/namespaces/kube-system";

/// Pending pods that are bound to a node. The limit bounds the cost on a large cluster.
const PENDING_PODS: &str =
    "/api/v1/pods?fieldSelector=status.phase%3DPending,spec.nodeName%21%3D&limit=200";

/// Events in which kubelets report that they failed to create a sandbox.
const SANDBOX_EVENTS: &str =
    "/api/v1/events?fieldSelector=reason%3DFailedCreatePodSandBox&limit=500";

/// The waiting reasons that imply a running sandbox. The pull-related ones occur if the
/// `AlwaysPullImages` admission plugin overrides the probe's pull policy.
const IMAGE_REASONS: [&str; 3] = ["ErrImageNeverPull", "ErrImagePull", "ImagePullBackOff"];

/// The number of attempts to delete a probe pod.
const DELETE_ATTEMPTS: usize = 3;

/// Returns the nodes whose kubelet fails to create the sandbox of a pending pod.
///
/// The result is only an indication: the cause may be in the pod, such as a missing runtime class.
pub(crate) async fn sandbox_failures(client: &Client) -> Result<Vec<String>, ApiError> {
    let pods = client.get::<Json>(PENDING_PODS).await?;
    let waiting: Vec<&Json> =
        items(&pods, "/items").iter().filter(|pod| !has_sandbox(pod)).collect();
    if waiting.is_empty() {
        return Ok(Vec::new());
    }
    let events = client.get::<Json>(SANDBOX_EVENTS).await?;
    let failed_uids: BTreeSet<&str> =
        items(&events, "/items").iter().map(|event| text(event, "/involvedObject/uid")).collect();
    let stuck = waiting.into_iter().filter(|pod| failed_uids.contains(text(pod, "/metadata/uid")));
    let nodes: BTreeSet<&str> = stuck.map(|pod| text(pod, "/spec/nodeName")).collect();
    Ok(nodes.into_iter().map(str::to_owned).collect())
}

/// Starts a probe on each of the nodes `targets`, and returns their names with the outcomes. An error is
/// one of the API, and says nothing about the node.
pub(crate) async fn probe(
    client: &Client,
    targets: Vec<String>,
    timeout: Duration,
) -> Vec<(String, Result<PodProbe, ApiError>)> {
    let probes = futures::stream::iter(targets).map(|target| async move {
        let result = probe_node(client, &target, timeout).await;
        (target, result)
    });
    probes.buffer_unordered(POD_PROBES_AT_ONCE).collect().await
}

async fn probe_node(
    client: &Client,
    target: &str,
    timeout: Duration,
) -> Result<PodProbe, ApiError> {
    let deadline = Instant::now() + timeout;
    // Every run uses the same name, so a pod left behind by a killed run is replaced.
    let name = format!("k3sup-rs-probe-{target}");
    let path = format!("{NAMESPACE}/pods/{name}");
    let result = match create(client, &manifest(&name, target, timeout), &path, deadline).await {
        Ok(Ok(uid)) => wait_for_sandbox(client, &path, &uid, deadline).await,
        Ok(Err(outcome)) => Ok(outcome),
        Err(error) => Err(error),
    };
    // Delete the pod even if its creation failed, in case only the response was lost.
    let mut delete_result = Ok(());
    for _ in 0..DELETE_ATTEMPTS {
        delete_result = client.delete(&path).await;
        if delete_result.is_ok() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // Events expire by themselves, so a failure does not matter.
    let events = format!("{NAMESPACE}/events?fieldSelector=involvedObject.name%3D{name}");
    let _ = client.delete(&events).await;
    match (result, delete_result) {
        (Ok(PodProbe::Started), Err(error)) => {
            Ok(PodProbe::Inconclusive(format!("cannot delete the pod kube-system/{name}: {error}")))
        }
        (result, _) => result,
    }
}

/// Runs the pod `probe` until `judge` has a verdict about it, and deletes it. Returns `None` if the cluster does not let
/// it run.
pub(crate) async fn observe<T>(
    client: &Client,
    namespace: &str,
    probe: &Json,
    mut judge: impl FnMut(&Pod) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let pods = pods_path(namespace);
    let path = format!("{pods}/{}", text(probe, "/metadata/name"));
    let create = || async {
        unless_denied(client.delete(&path).await)?;
        unless_denied(client.write(ApiVerb::Create, &pods, probe).await)
    };
    let attempt = async {
        let mut changes = Watch::start(client, &pods).await;
        if retry(create).await?.is_none() {
            return Ok(None);
        }
        loop {
            changes.changed().await;
            let Some(pod) = retry(|| client.find(&path)).await? else { return Ok(None) };
            if let Some(verdict) = judge(&pod) {
                return Ok(Some(verdict));
            }
        }
    };
    let verdict = attempt.await;
    // A probe that is left behind ends by itself.
    drop(client.delete(&path).await);
    verdict
}

/// Returns the probe: a pod that needs no scheduler, tolerates every taint, preempts nothing and
/// meets the `restricted` Pod Security Standard.
pub(crate) fn manifest(name: &str, target: &str, timeout: Duration) -> Json {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": name, "labels": { "app.kubernetes.io/managed-by": "k3sup-rs" } },
        "spec": {
            "nodeName": target,
            "tolerations": [{ "operator": "Exists" }],
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            // If the pod is ever left behind, it terminates, and a finished pod does not block a
            // drain.
            "activeDeadlineSeconds": timeout.as_secs() + 60,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": 65535,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [{
                "name": "probe",
                "image": "probe.invalid/no-such-image:0",
                "imagePullPolicy": "Never",
                "securityContext": {
                    "allowPrivilegeEscalation": false,
                    "readOnlyRootFilesystem": true,
                    "capabilities": { "drop": ["ALL"] },
                },
            }],
        },
    })
}

/// Creates the pod and returns its UID. If the pod is not admitted, the inner error is the probe's result.
async fn create(
    client: &Client,
    pod: &Json,
    path: &str,
    deadline: Instant,
) -> Result<Result<String, PodProbe>, ApiError> {
    loop {
        let error = match client.write(ApiVerb::Create, &format!("{NAMESPACE}/pods"), pod).await {
            Ok(created) => return Ok(Ok(text(&created, "/metadata/uid").to_owned())),
            Err(error) => error,
        };
        // A new cluster admits no pods until its controller manager has created the default service
        // account.
        let lacks_account = error.message.contains("error looking up service account");
        let is_denied = ["Forbidden", "Invalid"].iter().any(|reason| error.is(reason))
            || error.message.contains("webhook");
        let is_past_deadline = Instant::now() >= deadline;
        if lacks_account && is_past_deadline {
            return Ok(Err(PodProbe::Failed(error.to_string())));
        }
        if !lacks_account && (is_denied || is_past_deadline) {
            return if is_outage(&error) {
                Err(error)
            } else {
                Ok(Err(PodProbe::Inconclusive(error.to_string())))
            };
        }
        if error.is("AlreadyExists") {
            // If the deletion fails, the next creation fails too and reports the error.
            let _ = client.delete(path).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the pod's sandbox. A failure counts only at the deadline, because the kubelet retries,
/// and on a new node the first attempts fail until the network is set up.
async fn wait_for_sandbox(
    client: &Client,
    path: &str,
    uid: &str,
    deadline: Instant,
) -> Result<PodProbe, ApiError> {
    let mut pods = Watch::start(client, &format!("{NAMESPACE}/pods")).await;
    loop {
        let is_past_deadline = Instant::now() >= deadline;
        match client.get::<Json>(path).await {
            Ok(pod) if has_sandbox(&pod) => return Ok(PodProbe::Started),
            // The kubelet did not admit the pod, for example because the node is full.
            Ok(pod) if text(&pod, "/status/phase") == "Failed" => {
                return Ok(PodProbe::Inconclusive(text(&pod, "/status/message").to_owned()));
            }
            Ok(_) if is_past_deadline => {
                return Ok(PodProbe::Failed(last_warning(client, uid).await));
            }
            Err(error) if error.is("NotFound") => {
                return Ok(PodProbe::Inconclusive(error.to_string()));
            }
            Err(error) if is_past_deadline => return Err(error),
            _ => pods.changed().await,
        }
    }
}

/// Returns the kubelet's latest warning about the pod with this UID.
async fn last_warning(client: &Client, uid: &str) -> String {
    let path = format!("{NAMESPACE}/events?fieldSelector=involvedObject.uid%3D{uid}");
    let events: Json = match client.get(&path).await {
        Ok(events) => events,
        Err(error) => {
            return format!("Failed to start in time, and {}", ReadError::new("its events", error));
        }
    };
    let warnings =
        items(&events, "/items").iter().filter(|event| text(event, "/type") == "Warning");
    match warnings.max_by_key(|event| text(event, "/lastTimestamp")) {
        Some(event) => format!("{}: {}", text(event, "/reason"), text(event, "/message")),
        None => {
            "the pod sandbox did not start in time, and the kubelet reports no error".to_owned()
        }
    }
}

/// Returns whether the status of `pod` shows that its sandbox has started.
fn has_sandbox(pod: &Json) -> bool {
    let lists = ["/status/initContainerStatuses", "/status/containerStatuses"];
    let mut containers = lists.iter().filter_map(|list| pod.pointer(list)?.as_array()).flatten();
    containers.any(|container| {
        container.pointer("/state/running").is_some()
            || IMAGE_REASONS.contains(&text(container, "/state/waiting/reason"))
    })
}
