//! Observes what [`k3sup_rs_cluster::health`] judges. Nothing in the cluster is changed.
//!
//! This runs on a server, so only a summary of the objects travels to the control node.

mod controllers;
mod dns;
mod endpoints;
pub(crate) mod extensions;
pub(crate) mod heartbeats;
mod pod_socket;
mod pods;
mod probes;
mod unimplemented;

use k3sup_rs_cluster::health::{Aspect, ClusterObjects, ObjectFault};
use k3sup_rs_cluster::protocol::ApiError;
pub(crate) use probes::run_probes;
use serde::de::DeserializeOwned;

use crate::Client;
use crate::objects::{Endpoints, NetworkPolicy, Node, Pod, Service};
use crate::rollouts::backends::refused_shares;
use crate::workloads::stale_addresses::{self, has_stale_address};

/// Reads the Nodes, and whether the controllers are active.
pub(crate) async fn read_nodes(client: &Client) -> Result<ClusterObjects, ApiError> {
    let (nodes, idle, denied) = futures::join!(
        client.list::<Node>("/api/v1/nodes"),
        controllers::idle(client),
        controllers::denied(client)
    );
    let mut objects = ClusterObjects::default();
    objects.nodes = nodes?.iter().map(Node::state).collect();
    objects.idle_controllers = record(&mut objects, Aspect::Controllers, idle).unwrap_or_default();
    // A review that fails must not hide the state of the Leases.
    objects.denied_controllers = denied.unwrap_or_default();
    Ok(objects)
}

/// Reads all objects that show the cluster's health.
pub(crate) async fn read_all(client: &Client) -> Result<ClusterObjects, ApiError> {
    let workloads = async {
        futures::try_join!(
            client.list::<Pod>("/api/v1/pods"),
            list::<Service>(client, "/api/v1/services"),
            list::<NetworkPolicy>(client, "/apis/networking.k8s.io/v1/networkpolicies"),
            client.find::<Endpoints>("/api/v1/namespaces/default/endpoints/kubernetes"),
        )
    };
    let (objects, silent_nodes, workloads) = futures::join!(
        read_nodes(client),
        heartbeats::silent_nodes(client, heartbeats::Silence::Overdue),
        workloads
    );
    let mut objects = objects?;
    objects.silent_nodes = record(&mut objects, Aspect::Node, silent_nodes).unwrap_or_default();
    let (mut pods, services, policies, endpoints) = match workloads {
        Ok(workloads) => workloads,
        Err(error) => {
            let aspects = [Aspect::Pods, Aspect::ServiceRules, Aspect::Dns, Aspect::Extensions];
            objects.unread.extend(aspects.map(|aspect| (aspect, error.to_string())));
            objects.unread.insert(Aspect::Workloads, error.to_string());
            return Ok(objects);
        }
    };
    let workloads = crate::workloads::read_with(client, &objects.nodes, &pods, &services).await;
    objects.workloads = record(&mut objects, Aspect::Workloads, workloads);
    pods.retain(Pod::is_live);
    objects.api_service = named(&services, "default/kubernetes")
        .and_then(|it| it.address(it.spec.ports.first()?.port));
    objects.api_endpoints = endpoints.iter().flat_map(Endpoints::addresses).collect();
    objects.stale_pods = stale_addresses::find(&pods, &objects.nodes);
    // The probes would blame their failures on the nodes.
    let routed = pods.iter().filter(|pod| !has_stale_address(pod, &objects.nodes));
    objects.pod_addresses = pods::sample_addresses(routed, &policies);
    objects.host_ports = pods::host_ports(&pods, &objects.nodes);
    objects.network_policies = policies.iter().map(|it| it.metadata.qualified_name()).collect();
    objects.has_policy_controller = pods.iter().any(unimplemented::is_policy_controller);
    objects.faults = unimplemented::load_balancers(&services);
    let (dns, starts, webhooks, apis, claims, outdated, shares) = futures::join!(
        dns::read(client, &services, &pods),
        pods::start_failures(client, &pods),
        extensions::dead_webhooks(client, &services, &pods),
        extensions::unavailable_apis(client, &services, &pods),
        unimplemented::claims(client, &pods),
        endpoints::outdated(client, &services, &pods),
        refused_shares(&services, &pods, &policies, None),
    );
    objects.faults.extend(shares.into_iter().map(ObjectFault::RefusedShare));
    objects.dns = record(&mut objects, Aspect::Dns, dns);
    for (aspect, faults) in [
        (Aspect::Pods, starts),
        (Aspect::Extensions, webhooks),
        (Aspect::Extensions, apis),
        (Aspect::Claims, claims),
        (Aspect::Endpoints, outdated),
    ] {
        let faults = record(&mut objects, aspect, faults);
        objects.faults.extend(faults.into_iter().flatten());
    }
    Ok(objects)
}

/// Returns the value of `result`, or records that `aspect` could not be read.
fn record<T>(
    objects: &mut ClusterObjects,
    aspect: Aspect,
    result: Result<T, ApiError>,
) -> Option<T> {
    result.map_err(|error| objects.unread.insert(aspect, error.to_string())).ok()
}

/// Lists a collection. An API that is switched off has no objects.
pub(crate) async fn list<T: DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<Vec<T>, ApiError> {
    match client.list(path).await {
        Err(error) if error.is("NotFound") => Ok(Vec::new()),
        other => other,
    }
}

fn named<'a>(services: &'a [Service], name: &str) -> Option<&'a Service> {
    services.iter().find(|service| service.metadata.qualified_name() == name)
}
