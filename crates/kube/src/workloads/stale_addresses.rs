//! Finds the pods that have an address from their node's former network.
//!
//! A Node that is deleted and registered again gets another network. Flannel then routes only that one, but pods keep
//! their addresses, and the first new ones may still get an old address. They are ready, and no other node reaches them.
//! The built-in node restarts such pods itself.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use k3sup_rs_protocol::health::{NodeState, StalePod};

use super::name_of;
use crate::objects::{Pod, age};

/// The time after a Node's registration in which flannel may hand out the former network. A later pod outside the
/// network has its address from another plugin, because flannel's annotations outlive a migration.
const TRANSITION_TIME: Duration = Duration::from_secs(60);

/// Returns whether `pod` has such an address, and a controller would replace it.
pub(crate) fn has_stale_address(pod: &Pod, nodes: &[NodeState]) -> bool {
    let is_outside = |node: &NodeState| {
        let network = node.flannel_network.parse::<Ipv4Net>().ok();
        let address = pod.status.pod_ip.parse::<Ipv4Addr>().ok();
        network.zip(address).is_some_and(|(network, address)| !network.contains(&address))
            && pod.metadata.age() + TRANSITION_TIME > age(node.registered_at.as_deref())
    };
    !pod.spec.host_network
        && pod.is_live()
        && nodes.iter().find(|it| it.name == pod.spec.node_name).is_some_and(is_outside)
        && name_of(pod).is_some()
}

/// Returns the pods with such an address, by their Node.
pub(crate) fn find(pods: &[Pod], nodes: &[NodeState]) -> BTreeMap<String, Vec<StalePod>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for pod in pods.iter().filter(|pod| has_stale_address(pod, nodes)) {
        let stale = StalePod {
            name: pod.metadata.qualified_name(),
            workload: name_of(pod).map_or_default(String::from),
        };
        all.entry(pod.spec.node_name.clone()).or_default().push(stale);
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::Node;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn only_an_early_pod_outside_the_network_of_flannel_has_a_stale_address() {
        let flannel = json!({ "flannel.alpha.coreos.com/backend-type": "vxlan" });
        for (annotations, address, created, expected) in [
            (&flannel, "10.42.2.5", "11:00:00", true),
            (&flannel, "10.42.2.5", "12:00:20", true),
            (&flannel, "10.42.1.5", "11:00:00", false),
            (&flannel, "10.42.2.5", "12:05:00", false),
            (&json!({}), "10.42.2.5", "11:00:00", false),
        ] {
            let time = "2020-01-01T12:00:00Z";
            let node: Node = parse(json!({
                "metadata": { "name": "a", "annotations": annotations, "creationTimestamp": time },
                "spec": { "podCIDR": "10.42.1.0/24" },
            }));
            let mut pod = pod("web-1", "a", Some("ReplicaSet"));
            address.clone_into(&mut pod.status.pod_ip);
            pod.metadata.creation_timestamp = Some(format!("2020-01-01T{created}Z"));
            assert_eq!(has_stale_address(&pod, &[node.state()]), expected, "{address} {created}");
        }
    }
}
