//! Checks that the pods which a drain evicts would be replaced. A running pod outlives most of what its
//! replacement needs, so such a fault only becomes an outage at the eviction.

use std::collections::BTreeSet;

use futures::future::join_all;
use k3sup_rs_cluster::protocol::{DrainObstacle, DrainOptions, PodProbe};

use super::moves::Move;
use super::planning::Surroundings;
use super::{admission, images, webhooks};
use crate::objects::Node;
use crate::workloads::name_of;
use crate::{Client, dns_probe, pod_probe};

/// The number of nodes on which a test pod is started, which bounds the cost on a large cluster.
const PLACES_MAX: usize = 5;

const SANDBOX_TIMEOUT_MS: u64 = 20_000;

/// Describes the workloads whose next pod the API server would not admit. This changes nothing.
pub(super) async fn refusals(
    client: &Client,
    surroundings: &Surroundings,
    node: &str,
    drain: &DrainOptions,
) -> Vec<DrainObstacle> {
    let interruptions = surroundings.interruptions(node);
    let last_pods: Vec<_> = interruptions.iter().map(|it| it.pod).collect();
    let strict =
        interruptions.into_iter().map(|it| it.workload.uid).filter(|_| !drain.force).collect();
    let mut refusals = webhooks::deadlocks(client, &last_pods).await.unwrap_or_else(|error| {
        let problem = format!("cannot tell whether a webhook needs the pods of {node}: {error}");
        vec![DrainObstacle::new(
            problem,
            "wait until the API lists the webhook configurations".to_owned(),
        )]
    });
    refusals.extend(admission::rejections(client, surroundings, &strict).await);
    refusals
}

/// Describes the first kind of problem that there is. The last kinds take test pods to find. They are left
/// out for a workload whose last pod stays until its replacement is ready.
pub(super) async fn problems(
    client: &Client,
    surroundings: &Surroundings,
    node: &str,
    drain: &DrainOptions,
) -> Vec<DrainObstacle> {
    let mut problems: Vec<_> = surroundings.lasting_harm(node).collect();
    if problems.is_empty() {
        problems = refusals(client, surroundings, node, drain).await;
    }
    if problems.is_empty() {
        let mut moves = surroundings.interruptions(node);
        for places in moves.iter_mut().map(|it| &mut it.places) {
            places.retain(|it| it.problem().is_none() && !it.spec.unschedulable);
        }
        let own = surroundings.nodes.iter().find(|it| it.metadata.name == node);
        let pulls = join_all(moves.iter().map(|it| failing_pull(client, surroundings, it, own)));
        let dns = failing_dns(client, surroundings, node);
        let (broken, pulls, dns) = futures::join!(broken_places(client, &moves), pulls, dns);
        problems = broken.into_iter().chain(pulls.into_iter().flatten()).chain(dns).collect();
    }
    problems
}

/// Describes why the only pod of `CoreDNS`, if that is on `node`, would not start again.
pub(super) async fn failing_dns(
    client: &Client,
    surroundings: &Surroundings,
    node: &str,
) -> Option<DrainObstacle> {
    let interruptions = surroundings.interruptions(node);
    let dns = interruptions.iter().find(|it| dns_probe::serves_dns(it.pod))?;
    dns_probe::obstacle(client, dns.pod).await
}

/// Describes the nodes that are Ready and may get one of the pods, but start none.
async fn broken_places(client: &Client, moves: &[Move<'_>]) -> Vec<DrainObstacle> {
    let places = moves.iter().flat_map(|it| &it.places).map(|it| it.metadata.name.clone());
    let places = places.collect::<BTreeSet<_>>().into_iter().take(PLACES_MAX).collect();
    let describe = |(place, result)| match result {
        // Without an event of the kubelet, the node may only be slow.
        PodProbe::Failed(reason) if reason.starts_with("Failed") => Some(DrainObstacle::new(
            format!(
                "the only pod of a workload could move to {place}, which starts no new pod ({reason})"
            ),
            format!("repair {place}, or run `kubectl cordon {place}`"),
        )),
        _ => None,
    };
    pod_probe::probe(client, places, SANDBOX_TIMEOUT_MS)
        .await
        .into_iter()
        .filter_map(describe)
        .collect()
}

/// A pod that fits nowhere else starts again on its `own` node.
async fn failing_pull(
    client: &Client,
    surroundings: &Surroundings,
    pending: &Move<'_>,
    own: Option<&Node>,
) -> Option<DrainObstacle> {
    let Move { workload, pod, places } = pending;
    let own = Vec::from_iter(own);
    let places = if places.is_empty() { &own } else { places };
    let controller = surroundings.controllers.get(&workload.uid)?;
    let (place, reason) = images::problem(client, workload, controller, places).await?;
    Some(DrainObstacle::new(
        format!(
            "{} could not replace its only pod: {place} does not get its image ({reason})",
            name_of(pod)?
        ),
        format!(
            "repair the registry or the pull secret; if the pod need not always pull its image, importing it on {place} is enough"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use k3sup_rs_cluster::protocol::{ApiBody, ApiError, ApiRequest};
    use serde_json::json;

    use super::*;
    use crate::Transport;
    use crate::objects::samples::{node, pod};

    /// An API server that cannot list the configurations of webhooks.
    struct WithoutWebhooks;

    impl Transport for WithoutWebhooks {
        fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
            let fails = request.path.contains("webhookconfigurations");
            let list = ApiBody(json!({ "items": [] }).to_string());
            Box::pin(async move { if fails { Err(ApiError::other("timeout")) } else { Ok(list) } })
        }
    }

    #[tokio::test]
    async fn a_last_pod_stays_while_the_webhooks_are_unknown() {
        let pods = vec![pod("policy-1", "a", Some("ReplicaSet"))];
        let all = Surroundings {
            nodes: ["a", "b"].map(node).into(),
            neighbours: pods.clone(),
            pods,
            controllers: [("policy".to_owned(), json!({}))].into(),
            ..Surroundings::default()
        };
        let client = Client::new(WithoutWebhooks);
        let found = refusals(&client, &all, "a", &DrainOptions::default()).await;
        assert!(format!("{found:?}").contains("cannot tell whether a webhook"), "{found:?}");
    }
}
