//! Gives Services of the type `LoadBalancer` their addresses.
//!
//! kube-proxy forwards the ports of a Service at every address in its status, so this add-on carries no traffic. It only
//! chooses the addresses, and has a node hold each one that is no node's own.

mod announcer;
mod guard;
mod host_ports;
mod liveness;
mod objects;
mod plan;
mod pool;
mod shared;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::{Key, Mirror};
use k3sup_rs_protocol::ApiError;
use serde::{Deserialize, Serialize};

pub use self::announcer::serve;
use self::liveness::Liveness;
use self::objects::{Outcome, Port};
use self::plan::{Cluster, plan};
use crate::events::Warnings;
use crate::nodes::{Message, NODES, Node};
use crate::{DEPLOYMENTS, Failures, Settings, managed};

/// What the leader may hand out.
pub struct Offer<'a> {
    /// The addresses.
    pub settings: &'a Settings,
    /// The TCP ports that no Service gets at an address that it shares with a node.
    pub reserved_ports: &'a [u16],
    /// Unless this is set, the add-on only takes its addresses back.
    pub is_enabled: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Orders {
    /// The addresses to answer for.
    hold: BTreeSet<Ipv4Addr>,
    /// The addresses that it has held for Services which are gone. Clients may still use them, and a restore may return them.
    retired: BTreeSet<Ipv4Addr>,
    /// The ports that Services want at the node's own address.
    check: BTreeSet<Port>,
}

impl Message for Orders {
    const ANNOTATION: &str = "k3sup-rs/address-orders";
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    is_server: bool,
    /// The networks in which it can hold an address.
    subnets: BTreeSet<String>,
    held: BTreeSet<Ipv4Addr>,
    free: BTreeSet<Port>,
    busy: BTreeSet<Port>,
}

impl Message for Report {
    const ANNOTATION: &str = "k3sup-rs/address-report";
}

/// Does the leader's part.
pub async fn lead(client: &Client, offer: &Offer<'_>) {
    let mut services = Mirror::new(client, "/api/v1/services");
    let mut slices = Mirror::new(client, "/apis/discovery.k8s.io/v1/endpointslices");
    let mut nodes = Mirror::new(client, NODES);
    let mut deployments = Mirror::new(client, DEPLOYMENTS);
    let (mut failures, mut warnings) = (Failures::default(), Warnings::default());
    let (mut liveness, mut is_guarded) = (Liveness::default(), None);
    loop {
        tokio::select! {
            () = services.changed() => {}
            () = slices.changed() => {}
            () = nodes.changed() => {}
            () = deployments.changed() => {}
            () = liveness.changed() => {}
            () = failures.retry() => {}
        }
        let (Some(services), Some(slices), Some(nodes), Some(deployments)) =
            (services.current(), slices.current(), nodes.current(), deployments.current())
        else {
            continue;
        };
        let silent = &liveness.silent();
        let mut plan = plan(&Cluster { services, slices, nodes, deployments, silent }, offer);
        let moves_addresses = plan.orders.values().any(|orders| !orders.hold.is_empty());
        liveness.follow(nodes.values().filter(|_| moves_addresses).filter_map(Node::address));
        let shares_addresses = plan.orders.values().any(|orders| !orders.check.is_empty());
        if is_guarded != Some(shares_addresses) {
            let result = guard::set(client, shares_addresses.then_some(offer.reserved_ports)).await;
            is_guarded = result.is_ok().then_some(shares_addresses);
            failures.note("guard the reserved ports", result);
        }
        for (key, node) in nodes {
            let orders = plan.orders.remove(&key.name).unwrap_or_default();
            failures.note("order addresses", node.post(client, &key.name, &orders).await);
        }
        for (key, outcome) in &plan.changes {
            failures.note("set the address of a Service", record(client, key, outcome).await);
        }
        warnings.publish(client, plan.warnings, &mut failures).await;
    }
}

async fn record(client: &Client, service: &Key, outcome: &Outcome) -> Result<(), ApiError> {
    let path = format!("/api/v1/namespaces/{}/services/{}/status", service.namespace, service.name);
    client.update(&managed(&path), |service| outcome.write_to(service)).await?;
    let state = outcome.condition().map_or("withdrawn".to_owned(), |(_, message)| message);
    tracing::info!("addons: Service {}/{}: {state}", service.namespace, service.name);
    Ok(())
}
