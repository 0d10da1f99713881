//! Tests the workloads behind a Service one by one. A connection to its address reaches only one of them.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind};
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::health::RefusedShare;
use tokio::net::TcpStream;

use crate::objects::{NetworkPolicy, Pod, Service, ServicePort};
use crate::workloads::name_of;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a port of `service` on which one of the pods `old` accepts a connection, and none of the `new` does.
pub(crate) async fn closed_port(service: &Service, old: &[&Pod], new: &[&Pod]) -> Option<u16> {
    for port in service.spec.ports.iter().filter(|port| port.protocol == "TCP") {
        if accepts(old, port).await && !accepts(new, port).await {
            return Some(port.port);
        }
    }
    None
}

/// Finds the workloads that fail the requests of a Service that they share with others. With `only`, no other
/// workload is tested.
pub(crate) async fn refused_shares(
    services: &[Service],
    pods: &[Pod],
    policies: &[NetworkPolicy],
    only: Option<&ObjectRef>,
) -> Vec<RefusedShare> {
    let mut tests = Vec::new();
    for service in services.iter().filter(|it| it.address(0).is_some()) {
        // A network policy may turn this server away from some of the pods.
        if policies.iter().any(|it| it.metadata.namespace == service.metadata.namespace) {
            continue;
        }
        let mut pods = service.pods(pods).unwrap_or_default();
        pods.retain(|pod| pod.is_ready() && pod.is_live());
        let workloads: BTreeSet<ObjectRef> = pods.iter().filter_map(|pod| name_of(pod)).collect();
        let tested = workloads.into_iter().filter(|it| only.is_none_or(|only| only == it));
        tests.extend(tested.map(|workload| refused_share(service, pods.clone(), workload)));
    }
    join_all(tests).await.into_iter().flatten().collect()
}

async fn refused_share(
    service: &Service,
    pods: Vec<&Pod>,
    workload: ObjectRef,
) -> Option<RefusedShare> {
    let (own, others): (Vec<_>, Vec<_>) =
        pods.into_iter().partition(|pod| name_of(pod).is_some_and(|it| it == workload));
    if others.is_empty() {
        return None;
    }
    for port in service.spec.ports.iter().filter(|port| port.protocol == "TCP") {
        if refuses(&own, port).await && accepts(&others, port).await {
            let service = service.metadata.identity("Service");
            return Some(RefusedShare::new(workload.into(), service.into(), port.port));
        }
    }
    None
}

async fn accepts(pods: &[&Pod], port: &ServicePort) -> bool {
    connect(pods, port).await.iter().any(Result::is_ok)
}

/// A timeout does not count, because a firewall may keep this server from the pods of another node.
async fn refuses(pods: &[&Pod], port: &ServicePort) -> bool {
    let results = connect(pods, port).await;
    let is_refusal = |result: &Result<(), Error>| {
        result.as_ref().is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    };
    !results.is_empty() && results.iter().all(is_refusal)
}

/// Connects to each of `pods` that is an endpoint for `port`. A pod that lacks a named port is none.
async fn connect(pods: &[&Pod], port: &ServicePort) -> Vec<Result<(), Error>> {
    let attempt = async |address| {
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?.map(drop)
    };
    join_all(pods.iter().filter_map(|pod| port.target(pod)).map(attempt)).await
}
