//! Finds objects that Kubernetes accepts, but leaves to an add-on.

use std::time::Duration;

use k3sup_rs_cluster::health::ObjectFault;
use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use super::{age, array, list, qualified_name, text};
use crate::Client;
use crate::objects::Pod;

/// The time that a provisioner gets to create a volume.
const PROVISIONING_TIME: Duration = Duration::from_secs(120);

/// Parts of the names of the `DaemonSets` that enforce network policies.
const POLICY_CONTROLLERS: [&str; 7] =
    ["antrea", "calico", "canal", "cilium", "kube-network-policies", "kube-ovn", "kube-router"];

pub(super) fn is_policy_controller(pod: &Pod) -> bool {
    pod.belongs_to_node() && POLICY_CONTROLLERS.iter().any(|name| pod.metadata.name.contains(name))
}

pub(super) fn load_balancers(services: &[Json]) -> Vec<ObjectFault> {
    let is_pending = |service: &&Json| {
        text(service, "/spec/type") == "LoadBalancer"
            && array(service, "/status/loadBalancer/ingress").is_empty()
            && array(service, "/spec/externalIPs").is_empty()
    };
    services.iter().filter(is_pending).map(qualified_name).map(ObjectFault::LoadBalancer).collect()
}

pub(super) async fn claims(client: &Client) -> Result<Vec<ObjectFault>, ApiError> {
    let (claims, classes, volumes) = futures::try_join!(
        list(client, "/api/v1/persistentvolumeclaims"),
        list(client, "/apis/storage.k8s.io/v1/storageclasses"),
        list(client, "/api/v1/persistentvolumes"),
    )?;
    let unserved = claims
        .iter()
        .filter(|claim| is_unserved(claim, &classes) && !may_bind_soon(claim, &volumes));
    Ok(unserved.map(qualified_name).map(ObjectFault::Claim).collect())
}

/// Returns whether a claim is new, and a free volume has its class.
fn may_bind_soon(claim: &Json, volumes: &[Json]) -> bool {
    let is_candidate = |volume: &Json| {
        matches!(text(volume, "/status/phase"), "Pending" | "Available")
            && text(volume, "/spec/storageClassName") == text(claim, "/spec/storageClassName")
    };
    age(text(claim, "/metadata/creationTimestamp")) <= PROVISIONING_TIME
        && volumes.iter().any(is_candidate)
}

fn is_unserved(claim: &Json, classes: &[Json]) -> bool {
    let class_name = text(claim, "/spec/storageClassName");
    let class = classes.iter().find(|class| text(class, "/metadata/name") == class_name);
    let is_overdue = |class: &Json| {
        let awaits_pod = text(class, "/volumeBindingMode") == "WaitForFirstConsumer"
            && text(claim, "/metadata/annotations/volume.kubernetes.io~1selected-node").is_empty();
        !awaits_pod && age(text(claim, "/metadata/creationTimestamp")) > PROVISIONING_TIME
    };
    text(claim, "/status/phase") == "Pending" && class.is_none_or(is_overdue)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_claim_gets_time_to_bind_a_free_volume() {
        let claim = |time: &str| json!({ "metadata": { "creationTimestamp": time } });
        let (new, old) = (claim("2999-01-01T00:00:00Z"), claim("2020-01-01T00:00:00Z"));
        let free = [json!({ "status": { "phase": "Available" } })];
        assert!(may_bind_soon(&new, &free));
        assert!(!may_bind_soon(&new, &[]) && !may_bind_soon(&old, &free));
    }

    #[test]
    fn a_claim_that_waits_for_its_pod_is_served() {
        let claim = json!({
            "metadata": { "creationTimestamp": "2020-01-01T00:00:00Z" },
            "spec": { "storageClassName": "fast" },
            "status": { "phase": "Pending" },
        });
        let class = |mode| [json!({ "metadata": { "name": "fast" }, "volumeBindingMode": mode })];
        assert!(is_unserved(&claim, &[]) && is_unserved(&claim, &class("Immediate")));
        assert!(!is_unserved(&claim, &class("WaitForFirstConsumer")));
    }
}
