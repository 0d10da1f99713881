//! Finds the Services that have a node port or an address which another one needs.
//!
//! Among the manifests, pruning frees it just before its new Service is created. Helm creates a release's Service
//! together with its pods, so where a chart takes part, the user decides about that interruption.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::{ApiError, HelmRelease};
use serde_json::Value as Json;

use super::ledger::{self, Ledger};
use super::normalizing::{items_mut, remove};
use super::pruning::{StaleObject, reason_to_keep};
use super::{items, releases, text, uid};
use crate::Client;
use crate::client::retry;
use crate::cluster_objects::SERVICES;
use crate::discovery::ObjectName;

fn is_service(object: &Json) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", "Service")
}

fn node_port(port: &Json) -> Option<u64> {
    port.get("nodePort")?.as_u64()
}

fn node_ports(service: &Json) -> impl Iterator<Item = u64> {
    items(service, "/spec/ports").iter().filter_map(node_port)
}

fn has_node_port(service: &Json, number: u64) -> bool {
    node_ports(service).any(|it| it == number)
}

/// Returns `service` without the node ports and the address that the deletion of `stale` frees.
pub(super) fn without_allocations_of(service: &Json, stale: &[StaleObject]) -> Json {
    let mut rest = service.clone();
    for old in stale.iter().filter(|old| old.is_deleted()).map(|old| &old.live) {
        if !is_service(service) || !is_service(old) {
            continue;
        }
        for port in items_mut(&mut rest, "/spec/ports") {
            if node_port(port).is_some_and(|number| has_node_port(old, number)) {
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

/// Returns whether `service` needs something that the deletion of `stale` frees.
pub(super) fn replaces(service: &Json, stale: &StaleObject) -> bool {
    without_allocations_of(service, std::slice::from_ref(stale)) != *service
}

/// The parts of the inventory whose Services stay.
pub(super) struct Staying<'a> {
    /// The UIDs of the objects of the manifests.
    pub(super) objects: &'a BTreeSet<String>,
    pub(super) releases: Vec<&'a HelmRelease>,
}

pub(super) fn needs_node_port(object: &Json) -> bool {
    is_service(object) && node_ports(object).next().is_some()
}

/// Explains the first node port that one of `objects` needs, and that a Service outside them has.
pub(super) async fn find_taken_port(
    client: &Client,
    objects: &[Json],
    staying: &Staying<'_>,
) -> Result<Option<String>, ApiError> {
    let services: Vec<&Json> = objects.iter().filter(|it| is_service(it)).collect();
    let wanted: Vec<u64> = services.iter().copied().flat_map(node_ports).collect();
    if wanted.is_empty() {
        return Ok(None);
    }
    let all: Vec<Json> = retry(|| client.list(SERVICES)).await?;
    for holder in &all {
        let Some(port) = wanted.iter().find(|port| has_node_port(holder, **port)) else { continue };
        // The items of a list have no kind.
        let (api_version, kind) = ("v1".to_owned(), "Service".to_owned());
        let name = ObjectName { api_version, kind, ..ObjectName::of(holder) };
        if services.iter().any(|it| ObjectName::of(it).is_same(&name)) {
            continue;
        }
        let mut remedy = Remedy::manual("choose another node port").then(Remedy::up());
        if has_left_inventory(client, &name, holder, staying).await? {
            let delete = Remedy::delete_object(&name.namespace, &name.kind, &name.name);
            let replace = delete.which("interrupts its clients").then(Remedy::up());
            remedy = remedy.or(replace.when("you are replacing that Service"));
        } else if staying.objects.contains(&uid(holder)) {
            // The API server frees a node port only when its Service has been stored without it.
            let free = Remedy::manual("give both Services unused node ports").then(Remedy::up());
            let take = free.then(Remedy::manual("set the final node ports")).then(Remedy::up());
            remedy = remedy.or(take.to("move the node port from that Service"));
        }
        return Ok(Some(format!("{} has the node port {port}; {remedy}", name.qualified())));
    }
    Ok(None)
}

/// Returns whether `up` has created the `live` Service for an entry that no longer has it.
async fn has_left_inventory(
    client: &Client,
    name: &ObjectName,
    live: &Json,
    staying: &Staying<'_>,
) -> Result<bool, ApiError> {
    let (ledger, owner) = match releases::release_of(live) {
        Some(release) => (releases::LEDGER, release),
        None => (ledger::NAME, name.clone()),
    };
    if staying.objects.contains(&uid(live))
        || staying.releases.iter().any(|it| releases::name_of(it) == owner)
        || reason_to_keep(live, &releases::OUR_MANAGERS).is_some()
    {
        return Ok(false);
    }
    let ledger = retry(|| Ledger::read(client, ledger)).await?;
    Ok(ledger.entries.iter().any(|it| it.created && it.name.is_same(&owner)))
}
