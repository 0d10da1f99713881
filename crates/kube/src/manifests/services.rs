//! Finds the Services that must be pruned before another can have their node port or address.

use serde_json::Value as Json;

use super::normalizing::{items_mut, remove};
use super::pruning::StaleObject;
use super::{items, text};

/// Returns `service` without the node ports and the address that the deletion of `stale` frees.
pub(super) fn without_allocations_of(service: &Json, stale: &[StaleObject]) -> Json {
    let is_service =
        |object: &Json| (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", "Service");
    let mut rest = service.clone();
    for old in stale.iter().filter(|old| old.is_deleted()).map(|old| &old.live) {
        if !is_service(service) || !is_service(old) {
            continue;
        }
        for port in items_mut(&mut rest, "/spec/ports") {
            if items(old, "/spec/ports").iter().any(|it| it.get("nodePort") == port.get("nodePort"))
            {
                remove(port, "", "nodePort");
            }
        }
        let address = text(old, "/spec/clusterIP");
        if !matches!(address, "" | "None") && address == text(service, "/spec/clusterIP") {
            remove(&mut rest, "/spec", "clusterIP");
            remove(&mut rest, "/spec", "clusterIPs");
        }
    }
    rest
}

/// Returns a node port that `service` asks for, and that `other` has.
pub(super) fn shared_node_port(service: &Json, other: &Json) -> Option<u64> {
    let ports = |it| items(it, "/spec/ports").iter().filter_map(|it| it.get("nodePort")?.as_u64());
    ports(service).find(|port| ports(other).any(|it| it == *port))
}

/// Returns whether `service` needs something that the deletion of `stale` frees.
pub(super) fn replaces(service: &Json, stale: &StaleObject) -> bool {
    without_allocations_of(service, std::slice::from_ref(stale)) != *service
}
