//! Checks that the workloads can replace their pods after new settings of an API server.
//!
//! A running pod outlives a stricter admission, such as a default Pod Security level or
//! `AlwaysPullImages`, so that harm would only show at the next loss of a pod.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use super::name_of;
use crate::client::is_outage;
use crate::discovery::pods_path;
use crate::json::{items, text};
use crate::maintenance::pull_failure;
use crate::objects::Pod;
use crate::{Client, ClusterObjects};

/// The number of workloads that are tested, which bounds the cost on a large cluster.
const WORKLOADS_MAX: usize = 64;

/// The number of them for which a test pod pulls the images, and of the faults that an error names.
const DETAILS_MAX: usize = 8;

/// Returns the workloads whose next pod is admitted, and whether it pulls all its images at every start.
/// The inner error names those of an `earlier` result whose next pod would no longer start.
pub(crate) async fn probe(
    objects: &ClusterObjects<'_>,
    earlier: &BTreeMap<String, bool>,
) -> Result<Result<BTreeMap<String, bool>, String>, ApiError> {
    let (client, samples) = (objects.client, samples(objects.pods().await?, earlier));
    let copies = join_all(samples.values().map(|pod| admit_copy(client, pod))).await;
    let (mut admitted, mut faults, mut pulls) = (BTreeMap::new(), Vec::new(), Vec::new());
    for ((name, pod), copy) in samples.into_iter().zip(copies) {
        match copy {
            Ok(copy) => {
                let always_pulls = always_pulls(&copy);
                if always_pulls && earlier.get(&name) == Some(&false) && pulls.len() < DETAILS_MAX {
                    pulls.push(forced_pull_fault(client, name.clone(), pod, copy));
                }
                admitted.insert(name, always_pulls);
            }
            Err(error) if is_denial(&error) && earlier.contains_key(&name) => {
                faults.push(format!("the next pod of {name} is denied ({})", error.message));
            }
            Err(error) if is_outage(&error) => return Err(error),
            Err(_) => {}
        }
    }
    faults.extend(try_join_all(pulls).await?.into_iter().flatten());
    faults.truncate(DETAILS_MAX);
    Ok(if faults.is_empty() { Ok(admitted) } else { Err(faults.join("; ")) })
}

/// Returns a running pod of each workload in `earlier`, or of any if that is empty.
fn samples<'a>(pods: &'a [Pod], earlier: &BTreeMap<String, bool>) -> BTreeMap<String, &'a Pod> {
    let running = pods
        .iter()
        .filter(|it| it.status.phase == "Running" && it.metadata.deletion_timestamp.is_none());
    let mut samples = BTreeMap::new();
    for (name, pod) in running.filter_map(|pod| Some((name_of(pod)?.to_string(), pod))) {
        if samples.len() < WORKLOADS_MAX && (earlier.is_empty() || earlier.contains_key(&name)) {
            samples.insert(name, pod);
        }
    }
    samples
}

/// Returns `pod` as the API server would store it. It stores nothing.
pub(crate) async fn admit(client: &Client, namespace: &str, pod: &Json) -> Result<Json, ApiError> {
    client.write(ApiVerb::Create, &format!("{}?dryRun=All", pods_path(namespace)), pod).await
}

/// Does that for a copy of the running `pod`.
pub(crate) async fn admit_copy(client: &Client, pod: &Pod) -> Result<Json, ApiError> {
    admit(client, &pod.metadata.namespace, &copy_of(&client.get(&pod.path()).await?)).await
}

fn copy_of(pod: &Json) -> Json {
    let mut spec = pod.get("spec").and_then(Json::as_object).cloned().unwrap_or_default();
    spec.retain(|field, _| field != "nodeName" && field != "ephemeralContainers");
    let metadata = json!({
        "generateName": "k3sup-rs-probe-",
        "labels": pod.pointer("/metadata/labels"),
        "annotations": pod.pointer("/metadata/annotations"),
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec })
}

fn always_pulls(pod: &Json) -> bool {
    let lists = ["/spec/initContainers", "/spec/containers"].map(|it| items(pod, it));
    lists.into_iter().flatten().all(|it| text(it, "/imagePullPolicy") == "Always")
}

/// The original pod frees its share of a quota before it is replaced, and the health of webhooks is
/// judged by itself.
fn is_denial(error: &ApiError) -> bool {
    (error.is("Forbidden") || error.is("Invalid")) && !error.message.contains("exceeded quota")
}

/// Describes why the node of `pod` does not get the images of its `copy` from their registries.
async fn forced_pull_fault(
    client: &Client,
    name: String,
    pod: &Pod,
    copy: Json,
) -> Result<Option<String>, ApiError> {
    let (namespace, uid, node) = (&pod.metadata.namespace, &pod.metadata.uid, &pod.spec.node_name);
    let reason = pull_failure(client, namespace, uid, node, &copy).await?;
    Ok(reason.map(|reason| {
        format!("the next pod of {name} must pull its images, and {node} cannot ({reason})")
    }))
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use k3sup_rs_protocol::{ApiBody, ApiRequest};

    use super::*;
    use crate::Transport;

    /// An API server with one pod, which answers a dry run with this error, or else admits the copy.
    struct Admission(Option<ApiError>);

    impl Transport for Admission {
        fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
            let owner = json!({ "kind": "Set", "name": "web", "controller": true });
            let pod = json!({
                "metadata": { "namespace": "shop", "name": "web-1", "ownerReferences": [owner] },
                "spec": { "nodeName": "a", "containers": [{ "imagePullPolicy": "IfNotPresent" }] },
                "status": { "phase": "Running" },
            });
            let response = match request.body {
                Some(copy) => {
                    assert!(request.path.ends_with("?dryRun=All") && !copy.0.contains("nodeName"));
                    self.0.clone().map_or(Ok(copy), Err)
                }
                None if request.path.ends_with("/web-1") => Ok(ApiBody(pod.to_string())),
                None => Ok(ApiBody(json!({ "items": [pod] }).to_string())),
            };
            Box::pin(async move { response })
        }
    }

    #[tokio::test]
    async fn only_the_denial_of_a_pod_that_was_admitted_before_is_a_fault() {
        let probe = async |client: &Client, earlier: &BTreeMap<String, bool>| {
            probe(&ClusterObjects::new(client), earlier).await
        };
        let failing = |reason: &str, message: &str| {
            let error = ApiError { reason: Some(reason.to_owned()), message: message.to_owned() };
            Client::new(Admission(Some(error)))
        };
        let earlier =
            probe(&Client::new(Admission(None)), &BTreeMap::new()).await.unwrap().unwrap();
        assert_eq!(earlier, BTreeMap::from([("Set shop/web".to_owned(), false)]));
        let strict = failing("Forbidden", "violates PodSecurity");
        assert_eq!(
            probe(&strict, &earlier).await.unwrap().unwrap_err(),
            "the next pod of Set shop/web is denied (violates PodSecurity)"
        );
        assert!(probe(&strict, &BTreeMap::new()).await.unwrap().unwrap().is_empty());
        for (reason, message) in [("Forbidden", "exceeded quota"), ("InternalError", "a webhook")] {
            assert!(probe(&failing(reason, message), &earlier).await.unwrap().is_ok(), "{message}");
        }
    }
}
