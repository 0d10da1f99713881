//! Checks that the control plane would replace a lost pod, and send its Service's traffic to the new one.
//!
//! The probe is one object of each kind that this takes. None of them runs a container: the Deployment's
//! pod fits no node, and once the scheduler has said so, the controllers and admission have done their part.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use crate::json::text;
use crate::objects::{Controller, EndpointSlice, Pod, Service};
use crate::watch::Watch;
use crate::workloads::CONTROLLERS;
use crate::{Client, pod_probe};

const LABEL: &str = "k3sup-rs-probe";
const APPS: &str = "/apis/apps/v1/namespaces/kube-system";
const CORE: &str = "/api/v1/namespaces/kube-system";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices";
const OWN_PODS: &str = "/api/v1/pods?labelSelector=app.kubernetes.io/managed-by%3Dk3sup-rs";

/// Returns whether the workload `Kind namespace/name` belongs to a probe.
pub(crate) fn is_probe(workload: &str) -> bool {
    workload.contains(" kube-system/k3sup-rs-probe")
}

/// Returns whether `pod` belongs to a probe or to the network test.
pub(crate) fn is_test_pod(pod: &Pod) -> bool {
    [LABEL, "k3sup-rs-network-"].iter().any(|prefix| pod.metadata.name.starts_with(prefix))
}

/// The objects of one probe, which all have the same name.
struct Probe<'a> {
    client: &'a Client,
    name: String,
    /// The value of [`LABEL`].
    id: String,
}

/// Describes the first part of the control plane that has not acted within `timeout`. The probes for
/// different values of `node` can run in parallel.
///
/// # Errors
/// Fails if the API server does not respond, or does not admit the probe.
pub(crate) async fn fault(
    client: &Client,
    node: Option<&str>,
    timeout: Duration,
) -> Result<Option<String>, ApiError> {
    let probe = match node {
        None => Probe { client, name: LABEL.to_owned(), id: "deployment".to_owned() },
        // The name of a Node may be too long for a Service, or contain dots.
        Some(node) => {
            let mut hasher = DefaultHasher::new();
            node.hash(&mut hasher);
            let id = format!("{:x}", hasher.finish());
            Probe { client, name: format!("{LABEL}-{id}"), id }
        }
    };
    let result = probe.run(timeout).await;
    // The next probe or `delete_leftovers` deletes what is left.
    drop(probe.delete().await);
    result
}

/// Deletes the test objects of killed runs, including their test pods in other namespaces.
pub(crate) async fn delete_leftovers(client: &Client) -> Result<(), ApiError> {
    let services = format!("{CORE}/services?labelSelector={LABEL}");
    let (services, pods) =
        futures::try_join!(client.list::<Service>(&services), client.list::<Pod>(OWN_PODS))?;
    for Service { mut metadata, .. } in services {
        let id = metadata.labels.remove(LABEL).unwrap_or_default();
        Probe { client, name: metadata.name, id }.delete().await?;
    }
    for pod in pods.iter().filter(|pod| is_test_pod(pod)) {
        client.delete(&pod.path()).await?;
    }
    Ok(())
}

fn collection(kind: &str) -> String {
    format!("{APPS}/{}s", kind.to_lowercase())
}

impl Probe<'_> {
    fn select(&self, collection: &str) -> String {
        format!("{collection}?labelSelector={LABEL}%3D{}", self.id)
    }

    async fn run(&self, timeout: Duration) -> Result<Option<String>, ApiError> {
        let deadline = Instant::now() + timeout;
        self.delete().await?;
        let mut pods = Watch::start(self.client, &self.select(&format!("{CORE}/pods"))).await;
        let service = json!({ "clusterIP": "None", "selector": { LABEL: self.id } });
        let service = self.create(&format!("{CORE}/services"), "v1", "Service", service).await?;
        // The Deployment is last, so that the others are done when its pod ends the wait.
        for kind in CONTROLLERS.into_iter().rev() {
            self.create(&collection(kind), "apps/v1", kind, self.spec(kind)).await?;
        }
        loop {
            pods.changed().await;
            let fault = self.observe(text(&service, "/metadata/uid")).await?;
            if fault.is_none() || Instant::now() >= deadline {
                return Ok(fault);
            }
        }
    }

    async fn observe(&self, service_uid: &str) -> Result<Option<String>, ApiError> {
        for kind in CONTROLLERS {
            let path = format!("{}/{}", collection(kind), self.name);
            let controller: Controller = self.client.get(&path).await?;
            if let Some(reason) = controller.replica_failure() {
                let message = format!("a test pod is rejected: {reason}");
                return Err(ApiError { reason: Some("Forbidden".to_owned()), message });
            }
            if !controller.is_observed() {
                return Ok(Some(format!("no controller acts on a test {kind}")));
            }
        }
        let pods: Vec<Pod> = self.client.list(&self.select(&format!("{CORE}/pods"))).await?;
        if pods.iter().all(|pod| pod.scheduling_problem().is_none()) {
            return Ok(Some("no pod of a test Deployment reaches the scheduler".to_owned()));
        }
        let slices: Vec<EndpointSlice> = self.client.list(&self.select(SLICES)).await?;
        let mut owners = slices.iter().filter_map(|it| it.metadata.controller());
        let has_slice = owners.any(|owner| owner.uid == service_uid);
        Ok((!has_slice).then(|| "no controller gives a test Service its endpoints".to_owned()))
    }

    async fn create(
        &self,
        collection: &str,
        version: &str,
        kind: &str,
        spec: Json,
    ) -> Result<Json, ApiError> {
        let metadata = json!({ "name": self.name, "labels": { LABEL: self.id } });
        let object =
            json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec });
        self.client.write(ApiVerb::Create, collection, &object).await
    }

    /// Returns the specification of a controller. Only the Deployment wants a pod.
    fn spec(&self, kind: &str) -> Json {
        let labels = json!({ LABEL: self.id, "k3sup-rs-probe-kind": kind });
        let pod = pod_probe::manifest(&self.name, "", Duration::ZERO);
        let mut pod = pod.get("spec").and_then(Json::as_object).cloned().unwrap_or_default();
        pod.retain(|field, _| {
            !matches!(&**field, "nodeName" | "restartPolicy" | "activeDeadlineSeconds")
        });
        pod.insert("nodeSelector".to_owned(), labels.clone());
        let (selector, template) = (
            json!({ "matchLabels": labels }),
            json!({ "metadata": { "labels": labels }, "spec": pod }),
        );
        if kind == "StatefulSet" {
            json!({ "selector": selector, "template": template, "replicas": 0, "serviceName": self.name })
        } else {
            json!({ "selector": selector, "template": template })
        }
    }

    /// The garbage collector is one of the controllers that may not work. The Service is the first
    /// object to be created and the last to be deleted, so it marks a probe that is left behind.
    async fn delete(&self) -> Result<(), ApiError> {
        let owners = CONTROLLERS.map(|kind| self.select(&collection(kind)));
        try_join_all(owners.iter().map(|path| self.client.delete(path))).await?;
        self.client.delete(&self.select(&collection("ReplicaSet"))).await?;
        self.client.delete(&self.select(&format!("{CORE}/pods"))).await?;
        self.client.delete(&format!("{CORE}/services/{}", self.name)).await
    }
}
