//! Finds the kubelets that no longer reach the API, before Kubernetes marks their Nodes as not Ready.
//! From then on, Services send no traffic to their pods. During a restart, that can be put off.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_protocol::ApiError;
use serde::Deserialize;
use serde_json::Value as Json;
use tokio::net::TcpStream;

use crate::json::{items, text};
use crate::objects::{LeaseSpec, age};
use crate::{Client, escape};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";

/// The manager of the renewals that are not the kubelet's.
const FIELD_MANAGER: &str = "k3sup-rs-restart";

/// The number of a node's endpoints that are tested.
const ENDPOINTS_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeLease {
    metadata: LeaseMetadata,
    spec: LeaseSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LeaseMetadata {
    name: String,
    managed_fields: Vec<LastWrite>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LastWrite {
    manager: String,
    /// The API server's time. `renewTime` is the kubelet's, whose clock may be wrong.
    time: Option<String>,
}

/// How long a kubelet has not renewed its Lease, which it does four times within the Lease's duration.
#[derive(Clone, Copy)]
pub(crate) enum Silence {
    /// It has missed one renewal.
    Late,
    /// It has missed two.
    Overdue,
}

impl NodeLease {
    fn shows(&self, silence: Silence) -> bool {
        let own = self.metadata.managed_fields.iter().filter(|it| it.manager != FIELD_MANAGER);
        let duration = Duration::from_secs(self.spec.lease_duration_seconds);
        let limit = match silence {
            Silence::Late => duration / 3,
            Silence::Overdue => duration / 2,
        };
        own.map(|it| age(it.time.as_deref())).min().is_some_and(|it| it > limit)
    }
}

/// Returns the Nodes whose Leases show at least this `silence`.
pub(crate) async fn silent_nodes(
    client: &Client,
    silence: Silence,
) -> Result<Vec<String>, ApiError> {
    let leases = client.list_if_served::<NodeLease>(LEASES).await?;
    Ok(leases.into_iter().filter(|it| it.shows(silence)).map(|it| it.metadata.name).collect())
}

/// Returns those of `nodes` that have missed a heartbeat, and whose ready endpoints all accept connections.
pub(crate) async fn serving_silent(
    client: &Client,
    mut nodes: Vec<String>,
) -> Result<Vec<String>, ApiError> {
    let late = silent_nodes(client, Silence::Late).await?;
    nodes.retain(|node| late.contains(node));
    if nodes.is_empty() {
        return Ok(nodes);
    }
    let (slices, mut serving) = (client.list_if_served::<Json>(SLICES).await?, Vec::new());
    for node in nodes {
        let endpoints = endpoints_on(&slices, &node);
        let results = join_all(endpoints.iter().map(|ports| accepts_any(ports))).await;
        if !results.is_empty() && !results.contains(&false) {
            serving.push(node);
        }
    }
    Ok(serving)
}

/// Returns the TCP ports of each ready endpoint on `node`.
fn endpoints_on(slices: &[Json], node: &str) -> Vec<Vec<SocketAddr>> {
    let mut all = Vec::new();
    for slice in slices {
        let ports = items(slice, "/ports").iter().filter(|it| text(it, "/protocol") == "TCP");
        let ports = ports.filter_map(|it| u16::try_from(it.get("port")?.as_u64()?).ok());
        for endpoint in items(slice, "/endpoints") {
            let is_ready = endpoint.pointer("/conditions/ready").is_none_or(|it| it == true);
            if let Ok(address) = text(endpoint, "/addresses/0").parse()
                && is_ready
                && text(endpoint, "/nodeName") == node
            {
                all.push(ports.clone().map(|port| SocketAddr::new(address, port)).collect());
            }
        }
    }
    all.retain(|ports: &Vec<SocketAddr>| !ports.is_empty());
    all.truncate(ENDPOINTS_MAX);
    all
}

/// A Service may list a port that its pods have never opened.
async fn accepts_any(ports: &[SocketAddr]) -> bool {
    let connect = |it: &SocketAddr| tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(*it));
    join_all(ports.iter().map(connect)).await.iter().any(|it| matches!(it, Ok(Ok(_))))
}

/// Renews the Leases of `nodes`.
pub(crate) async fn renew(client: &Client, nodes: &[String]) -> Result<(), ApiError> {
    for node in nodes {
        let path = format!("{LEASES}/{}?fieldManager={FIELD_MANAGER}", escape(node));
        client.update(&path, advance).await?;
    }
    Ok(())
}

/// The controller counts any later `renewTime` as a heartbeat (Kubernetes `node_lifecycle_controller.go`,
/// `tryUpdateNodeHealth`). The smallest step keeps the kubelet's next one later, whatever its clock says.
fn advance(lease: &mut Json) {
    if let Some(time) = lease.pointer_mut("/spec/renewTime")
        && let Some(last) = time.as_str().and_then(|it| humantime::parse_rfc3339(it).ok())
    {
        let next = last + Duration::from_micros(1);
        *time = humantime::format_rfc3339_micros(next).to_string().into();
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn a_lease_is_overdue_after_half_of_its_duration_by_the_api_servers_clock() {
        let ago = |seconds| {
            let time = SystemTime::now() - Duration::from_secs(seconds);
            humantime::format_rfc3339_seconds(time).to_string()
        };
        for (written, duration, expected) in [(0, 40, false), (30, 40, true), (30, 400, false)] {
            let ours = json!({ "manager": FIELD_MANAGER, "time": ago(0) });
            let lease: NodeLease = parse(json!({
                "metadata": { "managedFields": [{ "time": ago(9999) }, { "time": ago(written) }, ours] },
                "spec": { "leaseDurationSeconds": duration, "renewTime": ago(9999) },
            }));
            assert_eq!(lease.shows(Silence::Overdue), expected, "{written} of {duration}");
        }
    }

    #[test]
    fn a_renewal_stays_behind_the_kubelets_next_one() {
        let mut lease = json!({ "spec": { "renewTime": "2020-01-01T00:00:00.999999Z" } });
        advance(&mut lease);
        assert_eq!(lease["spec"]["renewTime"], "2020-01-01T00:00:01.000000Z");
    }

    #[test]
    fn only_the_ready_tcp_endpoints_of_the_node_are_tested() {
        let endpoint = |node: &str, address: &str, ready: bool| {
            let conditions = json!({ "ready": ready });
            json!({ "nodeName": node, "addresses": [address], "conditions": conditions })
        };
        let endpoints = [
            endpoint("a", "192.0.2.1", true),
            endpoint("a", "192.0.2.2", false),
            endpoint("b", "192.0.2.3", true),
        ];
        let slices = ["TCP", "UDP"].map(|protocol| {
            json!({ "endpoints": endpoints, "ports": [{ "protocol": protocol, "port": 53 }] })
        });
        assert_eq!(endpoints_on(&slices, "a"), [[SocketAddr::from(([192, 0, 2, 1], 53))]]);
    }
}
