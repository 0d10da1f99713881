//! Checks that each Service sends its traffic to its ready pods, and to no others.

use std::collections::BTreeSet;
use std::time::Duration;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::ObjectFault;

use crate::objects::{EndpointSlice, Pod, Service};
use crate::{Client, ClusterObjects};

const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices\
    ?labelSelector=endpointslice.kubernetes.io%2Fmanaged-by%3Dendpointslice-controller.k8s.io";

/// The pauses after which a difference must still exist. The controller follows a pod within moments.
const PAUSES_MS: [u64; 3] = [200, 800, 3000];

/// A Service, and the UID of a pod that its endpoints lack or misrepresent.
type Difference = (String, String);

/// Returns the Services whose endpoints keep differing from their pods.
pub(super) async fn outdated(
    client: &Client,
    services: &[Service],
    pods: &[Pod],
) -> Result<Vec<ObjectFault>, ApiError> {
    let slices = match client.list(SLICES).await {
        // Kubernetes 1.20 and earlier.
        Err(error) if error.is("NotFound") => return Ok(Vec::new()),
        other => other?,
    };
    let mut lasting = differences(services, pods, &slices);
    for pause in PAUSES_MS.map(Duration::from_millis) {
        if lasting.is_empty() {
            break;
        }
        tokio::time::sleep(pause).await;
        let objects = ClusterObjects::new(client);
        let (services, pods) = futures::try_join!(objects.services(), objects.pods())?;
        lasting = &lasting & &differences(services, pods, &client.list(SLICES).await?);
    }
    let services: BTreeSet<String> = lasting.into_iter().map(|(service, _)| service).collect();
    Ok(services.into_iter().map(ObjectFault::Endpoints).collect())
}

fn differences(
    services: &[Service],
    pods: &[Pod],
    slices: &[EndpointSlice],
) -> BTreeSet<Difference> {
    let mut differences = BTreeSet::new();
    for service in services.iter().filter(|it| it.follows_readiness()) {
        let Some(mut pods) = service.pods(pods) else { continue };
        pods.retain(|pod| pod.is_ready() && pod.addresses().any(|it| service.has_family_of(it)));
        let is_own = |slice: &&EndpointSlice| {
            slice.metadata.controller().is_some_and(|owner| owner.uid == service.metadata.uid)
        };
        let endpoints = slices.iter().filter(is_own).flat_map(EndpointSlice::ready);
        let endpoints: Vec<_> = endpoints.collect();
        let missing = pods.iter().filter(|pod| !endpoints.iter().any(|it| it.leads_to(pod)));
        let stale = endpoints.iter().filter(|it| !pods.iter().any(|pod| it.leads_to(pod)));
        let uids = missing.map(|it| &it.metadata.uid).chain(stale.map(|it| &it.target_ref.uid));
        differences.extend(uids.map(|uid| (service.metadata.qualified_name(), uid.clone())));
    }
    differences
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::objects::samples::{parse, pod};

    fn count(spec: &Json, endpoints: &Json) -> usize {
        let metadata = json!({ "namespace": "shop", "name": "web", "uid": "service" });
        let mut service: Service = parse(json!({ "metadata": metadata, "spec": spec }));
        service.spec.selector.insert("app".to_owned(), "web".to_owned());
        let mut web = pod("web-1", "a", None);
        "10.42.0.2".clone_into(&mut web.status.pod_ip);
        let owner = json!({ "uid": "service", "controller": true });
        let slice = json!({ "metadata": { "ownerReferences": [owner] }, "endpoints": endpoints });
        differences(&[service], &[web], &[parse(slice)]).len()
    }

    #[test]
    fn the_ready_endpoints_must_be_the_ready_pods_at_their_addresses() {
        let endpoint = |uid: &str, address: &str, is_ready: bool| json!({ "targetRef": { "uid": uid }, "addresses": [address], "conditions": { "ready": is_ready } });
        let current = endpoint("web-1", "10.42.0.2", true);
        for (endpoints, expected) in [
            (json!([current]), 0),
            (json!([current, endpoint("web-0", "10.42.0.9", false)]), 0),
            (json!([current, endpoint("web-0", "10.42.0.9", true)]), 1),
            (json!([endpoint("web-1", "10.42.0.9", true)]), 1),
            (json!(null), 1),
        ] {
            assert_eq!(count(&json!({}), &endpoints), expected, "{endpoints}");
        }
    }

    #[test]
    fn a_service_that_need_not_list_the_pod_is_left_out() {
        for spec in [
            json!({ "type": "ExternalName" }),
            json!({ "publishNotReadyAddresses": true }),
            json!({ "ipFamilies": ["IPv6"] }),
        ] {
            assert_eq!(count(&spec, &json!([])), 0, "{spec}");
        }
    }
}
