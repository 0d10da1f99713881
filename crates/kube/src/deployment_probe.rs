//! Checks that the control plane would replace a lost pod.
//!
//! The probe is a Deployment whose pod fits no node. Once the scheduler has said so, the controllers,
//! admission and the scheduler have all done their part.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use crate::objects::Pod;
use crate::watch::Watch;
use crate::{Client, pod_probe};

/// The probe's name as a workload.
pub(crate) const WORKLOAD: &str = "Deployment kube-system/k3sup-rs-probe";

const NAME: &str = "k3sup-rs-probe";
const APPS: &str = "/apis/apps/v1/namespaces/kube-system";
const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const SELECTOR: &str = "labelSelector=k3sup-rs-probe%3Ddeployment";

/// Returns whether the Deployment's pod reaches the scheduler within `timeout`.
pub(crate) async fn probe(client: &Client, timeout: Duration) -> bool {
    let result = attempt(client, timeout).await;
    // The next probe deletes what is left.
    drop(delete(client).await);
    result.unwrap_or(false)
}

async fn attempt(client: &Client, timeout: Duration) -> Result<bool, ApiError> {
    let deadline = Instant::now() + timeout;
    delete(client).await?;
    let path = format!("{PODS}?{SELECTOR}");
    let mut watch = Watch::start(client, &path).await;
    client.write(ApiVerb::Create, &format!("{APPS}/deployments"), &manifest()).await?;
    while Instant::now() < deadline {
        watch.changed().await;
        let pods = client.list::<Pod>(&path).await?;
        if pods.iter().any(|pod| pod.scheduling_problem().is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The garbage collector is one of the controllers that may not work.
async fn delete(client: &Client) -> Result<(), ApiError> {
    client.delete(&format!("{APPS}/deployments?{SELECTOR}")).await?;
    client.delete(&format!("{APPS}/replicasets?{SELECTOR}")).await?;
    client.delete(&format!("{PODS}?{SELECTOR}")).await
}

fn manifest() -> Json {
    let labels = json!({ NAME: "deployment" });
    let pod = pod_probe::manifest(NAME, "", Duration::ZERO);
    let mut spec = pod.get("spec").and_then(Json::as_object).cloned().unwrap_or_default();
    spec.retain(|field, _| {
        !matches!(&**field, "nodeName" | "restartPolicy" | "activeDeadlineSeconds")
    });
    spec.insert("nodeSelector".to_owned(), labels.clone());
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": NAME, "labels": labels },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": spec },
        },
    })
}
