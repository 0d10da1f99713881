//! Judges a Service without a selector by its `EndpointSlices`. It may have none, or none that the server can reach, on purpose.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;

use crate::objects::{EndpointSlice, Service};
use crate::{Client, escape};

const MANAGER: &str = "endpointslice.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpointslice-controller.k8s.io";
const MIRROR: &str = "endpointslicemirroring-controller.k8s.io";

/// Returns the reason that the endpoints of `service` do not serve it, if the user maintains them.
pub(super) async fn read_problem(
    client: &Client,
    service: &Service,
) -> Result<Option<String>, ApiError> {
    if !service.spec.selector.is_empty() || service.is_external_name() {
        return Ok(None);
    }
    let path = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{}",
        escape(&service.metadata.namespace),
        escape(&service.metadata.name)
    );
    Ok(problem(service, client.list_if_served(&path).await?))
}

fn problem(service: &Service, mut slices: Vec<EndpointSlice>) -> Option<String> {
    slices.retain(|it| it.ready().next().is_some());
    let problem = leftovers(service, &slices).or_else(|| unmatched_ports(service, &slices))?;
    Some(format!("Service {} {problem}", service.metadata.qualified_name()))
}

/// Kubernetes neither updates nor deletes the endpoints of a former selector (kubernetes/kubernetes#91072).
fn leftovers(service: &Service, slices: &[EndpointSlice]) -> Option<String> {
    let managed_by = |manager| {
        slices
            .iter()
            .filter(move |it| it.metadata.labels.get(MANAGER).is_some_and(|it| it == manager))
    };
    let mut names: Vec<_> =
        managed_by(CONTROLLER).map(|it| format!("endpointslice/{}", it.metadata.name)).collect();
    names.first()?;
    // Endpoints that the user has written over the former ones name no pods.
    if managed_by(MIRROR).flat_map(EndpointSlice::ready).any(|it| !it.target_ref.uid.is_empty()) {
        names.push(format!("endpoints/{}", service.metadata.name));
    }
    let deletion =
        Remedy::kubectl(&service.metadata.namespace, &format!("delete {}", names.join(" ")));
    let remedy = Remedy::manual("restore its `selector`")
        .or(deletion.when("you maintain its endpoints yourself"));
    Some(format!(
        "has no selector, but keeps the addresses of its former pods, which nothing updates; {remedy}"
    ))
}

/// kube-proxy matches the ports of a Service with those of its endpoints by their name and protocol.
fn unmatched_ports(service: &Service, slices: &[EndpointSlice]) -> Option<String> {
    let offered = || slices.iter().flat_map(|it| it.ports.iter().flatten());
    let is_matched =
        service.spec.ports.iter().any(|port| {
            offered().any(|it| (&it.name, &it.protocol) == (&port.name, &port.protocol))
        });
    let example = offered().next().filter(|_| !is_matched && service.address(0).is_some())?;
    Some(format!(
        "has no endpoint for any of its ports; give a port the `name` and `protocol` that its endpoints have, such as \"{}\" and {}",
        example.name, example.protocol
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    fn problem_with(slices: &[(&str, &str, &str)]) -> String {
        let service = parse(json!({
            "metadata": { "namespace": "shop", "name": "db" },
            "spec": { "clusterIP": "10.43.0.9", "ports": [{ "name": "sql", "protocol": "TCP" }, { "name": "spare", "protocol": "TCP" }] },
        }));
        let slice = |(manager, port, pod): &(&str, &str, &str)| {
            parse(json!({
                "metadata": { "name": "db-1", "labels": { MANAGER: manager } },
                "ports": [{ "name": port, "protocol": "TCP" }],
                "endpoints": [{ "targetRef": { "uid": pod } }],
            }))
        };
        problem(&service, slices.iter().map(slice).collect()).unwrap_or_default()
    }

    #[test]
    fn only_leftovers_and_ports_without_a_match_are_problems() {
        assert_eq!(problem_with(&[]), "");
        assert_eq!(problem_with(&[("user", "sql", ""), (MIRROR, "sql", "leader")]), "");
        assert!(problem_with(&[("user", "tcp", "")]).ends_with(r#"such as "tcp" and TCP"#));
        for (mirrored_pod, names) in [("", "db-1`"), ("a", "db-1 endpoints/db`")] {
            let text = problem_with(&[(CONTROLLER, "sql", "a"), (MIRROR, "sql", mirrored_pod)]);
            assert!(
                text.contains(&format!("`kubectl -n shop delete endpointslice/{names}")),
                "{text}"
            );
        }
    }
}
