//! Takes the pod addresses that a restored snapshot has brought back out of their Services.
//!
//! Such an address is unused, or belongs to another pod by now. Kubernetes corrects it only once the
//! node has rejoined and a controller manager has taken the lead, so this edits the slices too.

use std::collections::BTreeSet;

use k3sup_rs_protocol::ApiError;
use serde_json::{Value as Json, json};

use crate::cluster_objects::PODS;
use crate::json::{items, text};
use crate::maintenance::withdrawal::set_unready;
use crate::{Client, escape};

const SLICES: &str = "/apis/discovery.k8s.io/v1";

/// The addresses of pods, each with the UID of its pod.
#[derive(Clone, Debug, Default)]
pub struct PodAddresses(BTreeSet<(String, String)>);

impl PodAddresses {
    /// Reads those that the pods have now.
    pub async fn read(client: &Client) -> Result<Self, ApiError> {
        let pods: Vec<Json> = client.list(PODS).await?;
        let addresses = pods.iter().flat_map(|pod| {
            let pair = |it| (text(it, "/ip").to_owned(), text(pod, "/metadata/uid").to_owned());
            items(pod, "/status/podIPs").iter().map(pair)
        });
        Ok(Self(addresses.collect()))
    }

    /// Marks the endpoints with any other address, and their pods, as not ready. A kubelet undoes that
    /// for a pod that runs.
    pub async fn withdraw_others(&self, client: &Client) -> Result<(), ApiError> {
        let mut pods = BTreeSet::new();
        for mut slice in client.list::<Json>(&format!("{SLICES}/endpointslices")).await? {
            let former = self.withdraw_from(&mut slice);
            if !former.is_empty() {
                let [namespace, name] =
                    ["/metadata/namespace", "/metadata/name"].map(|it| escape(text(&slice, it)));
                let path = format!("{SLICES}/namespaces/{namespace}/endpointslices/{name}");
                client.update(&path, |slice| drop(self.withdraw_from(slice))).await?;
                pods.extend(former.iter().map(|pod| {
                    format!("/api/v1/namespaces/{namespace}/pods/{}/status", escape(pod))
                }));
            }
        }
        for path in pods {
            client.update(&path, set_unready).await?;
        }
        Ok(())
    }

    /// Returns the names of the pods whose endpoints in `slice` it has edited.
    fn withdraw_from(&self, slice: &mut Json) -> Vec<String> {
        let mut pods = Vec::new();
        for endpoint in
            slice.get_mut("endpoints").and_then(Json::as_array_mut).into_iter().flatten()
        {
            let pair = (
                text(endpoint, "/addresses/0").to_owned(),
                text(endpoint, "/targetRef/uid").to_owned(),
            );
            if text(endpoint, "/targetRef/kind") == "Pod" && !self.0.contains(&pair) {
                pods.push(text(endpoint, "/targetRef/name").to_owned());
                if let Some(fields) = endpoint.as_object_mut() {
                    fields
                        .insert("conditions".to_owned(), json!({"ready": false, "serving": false}));
                }
            }
        }
        pods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_stays_only_if_the_same_pod_has_the_address() {
        let endpoint = |address: &str, pod: &str| {
            let target = json!({"kind": "Pod", "name": pod, "uid": pod});
            json!({"addresses": [address], "targetRef": target, "conditions": {"ready": true}})
        };
        let mut slice = json!({"endpoints": [
            endpoint("10.42.0.1", "same"),
            endpoint("10.42.0.2", "replaced"),
            endpoint("10.42.0.3", "restarted"),
            {"addresses": ["192.0.2.1"], "conditions": {"ready": true}},
        ]});
        let live = [("10.42.0.1", "same"), ("10.42.0.2", "other"), ("10.42.0.4", "restarted")];
        let live =
            PodAddresses(live.map(|(address, uid)| (address.to_owned(), uid.to_owned())).into());
        assert_eq!(live.withdraw_from(&mut slice), ["replaced", "restarted"]);
        let ready: Vec<_> =
            items(&slice, "/endpoints").iter().map(|it| &it["conditions"]["ready"]).collect();
        assert_eq!(ready, [true, false, false, true]);
    }
}
