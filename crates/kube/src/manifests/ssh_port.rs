//! Refuses a Service that would take the port of a node's SSH server, after which no command could undo that.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use serde::Deserialize as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::consequences::{Consequence, Edit};
use crate::ClusterObjects;
use crate::objects::Service;

/// An SSH server speaks first, and at once.
const GREETING_TIME: Duration = Duration::from_secs(1);

/// Describes a node whose SSH server would no longer be reached after `edit` of a Service.
pub(super) async fn taken(
    objects: &ClusterObjects<'_>,
    edit: &Edit<'_>,
) -> Result<Option<Consequence>, ReadError> {
    let next = Service::deserialize(edit.next).unwrap_or_default();
    if !edit.changes("/spec") || !is_exposed(&next) {
        return Ok(None);
    }
    let (nodes, services, controllers) =
        futures::try_join!(objects.nodes(), objects.services(), objects.controllers())?;
    // K3s's ServiceLB opens the ports on every node. Other implementations have addresses of their own.
    let has_service_lb = controllers
        .iter()
        .any(|(kind, set)| *kind == "DaemonSet" && set.metadata.name.starts_with("svclb-"));
    let mut candidates = Vec::new();
    for node in nodes {
        let Some(address) = node.internal_ip() else { continue };
        // A Service that has the port already may lead to an SSH server of its own, as that of Gitea does.
        let taken: Vec<u16> =
            services.iter().flat_map(|it| ports_at(it, address, has_service_lb)).collect();
        let ports = ports_at(&next, address, has_service_lb).filter(|port| !taken.contains(port));
        candidates.extend(ports.map(|port| (&node.metadata.name, address, port)));
    }
    let results =
        join_all(candidates.iter().map(|&(_, address, port)| speaks_ssh(address, port))).await;
    Ok(candidates.iter().zip(results).find(|(_, is_ssh)| *is_ssh).map(|((node, _, port), _)| Consequence {
        effect: format!("it would take the port {port} from the SSH server of {node}, so that nobody could log in there"),
        remedy: Remedy::manual("give the Service another `port`"),
    }))
}

fn is_exposed(service: &Service) -> bool {
    service.is_load_balancer() || !service.spec.external_ips.is_empty()
}

/// Returns the TCP ports that `service` takes at the `address` of a node. One in a new namespace has no defaults yet.
fn ports_at(service: &Service, address: &str, has_service_lb: bool) -> impl Iterator<Item = u16> {
    let applies = (has_service_lb
        && service.is_load_balancer()
        && service.spec.load_balancer_class.is_none())
        || service.spec.external_ips.iter().any(|it| it == address);
    service
        .spec
        .ports
        .iter()
        .filter(move |it| applies && ["", "TCP"].contains(&it.protocol.as_str()))
        .map(|it| it.port)
}

async fn speaks_ssh(address: &str, port: u16) -> bool {
    let mut greeting = [0; 4];
    let read = async { TcpStream::connect((address, port)).await?.read_exact(&mut greeting).await };
    drop(tokio::time::timeout(GREETING_TIME, read).await);
    greeting == *b"SSH-"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn a_service_takes_the_ports_of_a_node_through_its_address_or_through_servicelb() {
        for (mut spec, has_service_lb, expected) in [
            (json!({ "externalIPs": ["10.0.0.1"] }), false, 1),
            (json!({ "externalIPs": ["10.0.0.9"] }), true, 0),
            (json!({ "type": "LoadBalancer" }), true, 1),
            (json!({ "type": "LoadBalancer" }), false, 0),
            (json!({ "type": "LoadBalancer", "loadBalancerClass": "metallb" }), true, 0),
        ] {
            spec["ports"] = json!([{ "port": 22 }, { "port": 22, "protocol": "UDP" }]);
            let service = parse(json!({ "spec": spec }));
            assert_eq!(ports_at(&service, "10.0.0.1", has_service_lb).count(), expected, "{spec}");
        }
    }
}
