//! Observes what [`k3sup_rs_cluster::health`] judges. Nothing in the cluster is changed.
//!
//! This runs on a server, so only a summary of the objects travels to the control node.

mod controllers;
mod dns;
mod endpoints;
mod extensions;
pub(crate) mod heartbeats;
mod pod_socket;
mod pods;
mod probes;
mod unimplemented;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{Aspect, ClusterObjects as Summary, ObjectFault};
pub(crate) use probes::run_probes;

use crate::objects::{Endpoints, Pod, Service};
use crate::rollouts::backends::refused_shares;
use crate::workloads::stale_addresses::{self, has_stale_address};
use crate::{ClusterObjects, workloads};

/// Reads the Nodes, and whether the controllers are active.
pub(crate) async fn read_nodes(objects: &ClusterObjects<'_>) -> Result<Summary, ApiError> {
    let client = objects.client;
    let (nodes, idle, denied) = futures::join!(
        objects.node_states(),
        controllers::idle(client),
        controllers::denied(client)
    );
    let mut summary = Summary { nodes: nodes?, ..Summary::default() };
    summary.idle_controllers = record(&mut summary, Aspect::Controllers, idle).unwrap_or_default();
    // A review that fails must not hide a Lease that has expired.
    if denied.is_ok() || summary.idle_controllers.is_empty() {
        summary.denied_controllers =
            record(&mut summary, Aspect::Controllers, denied).unwrap_or_default();
    }
    Ok(summary)
}

/// Reads all objects that show the cluster's health.
pub(crate) async fn read_all(objects: &ClusterObjects<'_>) -> Result<Summary, ApiError> {
    let client = objects.client;
    let lists = async {
        let (endpoints, lists) = futures::join!(
            client.find::<Endpoints>("/api/v1/namespaces/default/endpoints/kubernetes"),
            futures::future::try_join3(objects.pods(), objects.services(), objects.policies()),
        );
        Ok::<_, ApiError>((lists?, endpoints?))
    };
    let (summary, silent_nodes, lists) = futures::join!(
        read_nodes(objects),
        heartbeats::silent_nodes(client, heartbeats::Silence::Overdue),
        lists
    );
    let mut summary = summary?;
    summary.silent_nodes = record(&mut summary, Aspect::Node, silent_nodes).unwrap_or_default();
    let ((pods, services, policies), endpoints) = match lists {
        Ok(lists) => lists,
        Err(error) => {
            let aspects = [Aspect::Pods, Aspect::ServiceRules, Aspect::Dns, Aspect::Extensions];
            summary.unread.extend(aspects.map(|aspect| (aspect, error.to_string())));
            summary.unread.insert(Aspect::Workloads, error.to_string());
            return Ok(summary);
        }
    };
    summary.workloads = record(&mut summary, Aspect::Workloads, workloads::read(objects).await);
    let pods: &[Pod] = &pods.iter().filter(|pod| pod.is_live()).cloned().collect::<Vec<_>>();
    summary.api_service = named(services, "default/kubernetes")
        .and_then(|service| service.address(service.spec.ports.first()?.port));
    summary.api_endpoints = endpoints.iter().flat_map(Endpoints::addresses).collect();
    summary.stale_pods = stale_addresses::find(pods, &summary.nodes);
    // The probes would blame their failures on the nodes.
    let routed = pods.iter().filter(|pod| !has_stale_address(pod, &summary.nodes));
    summary.pod_addresses = pods::sample_addresses(routed, policies);
    summary.host_ports = pods::host_ports(pods, &summary.nodes);
    summary.network_policies =
        policies.iter().map(|policy| policy.metadata.qualified_name()).collect();
    summary.has_policy_controller = pods.iter().any(unimplemented::is_policy_controller);
    summary.faults = unimplemented::load_balancers(services);
    let (dns, starts, webhooks, apis, claims, outdated, shares) = futures::join!(
        dns::read(client, services, pods),
        pods::start_failures(client, pods),
        extensions::dead_webhooks(objects, services, pods),
        extensions::unavailable_apis(objects, services, pods),
        unimplemented::claims(objects, pods),
        endpoints::outdated(client, services, pods),
        refused_shares(services, pods, policies, None),
    );
    summary.faults.extend(shares.into_iter().map(ObjectFault::RefusedShare));
    summary.dns = record(&mut summary, Aspect::Dns, dns);
    for (aspect, faults) in [
        (Aspect::Pods, starts),
        (Aspect::Extensions, webhooks),
        (Aspect::Extensions, apis),
        (Aspect::Claims, claims),
        (Aspect::Endpoints, outdated),
    ] {
        let faults = record(&mut summary, aspect, faults);
        summary.faults.extend(faults.into_iter().flatten());
    }
    Ok(summary)
}

/// Returns the value of `result`, or records that `aspect` is unknown.
fn record<T>(summary: &mut Summary, aspect: Aspect, result: Result<T, impl ToString>) -> Option<T> {
    result.map_err(|error| summary.unread.insert(aspect, error.to_string())).ok()
}

fn named<'a>(services: &'a [Service], name: &str) -> Option<&'a Service> {
    services.iter().find(|service| service.metadata.qualified_name() == name)
}
