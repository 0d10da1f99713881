//! Checks that the pods which a drain evicts would be replaced. A running pod outlives most of what its
//! replacement needs, so such a fault only becomes an outage at the eviction.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiError, PodProbe};
use serde_json::Value as Json;

use super::images;
use super::moves::Move;
use super::planning::Surroundings;
use crate::client::patience;
use crate::objects::Node;
use crate::workloads::name_of;
use crate::{Client, dns_probe, pod_probe};

/// The number of nodes on which a test pod is started, which bounds the cost on a large cluster.
const PLACES_MAX: usize = 5;

const SANDBOX_TIMEOUT: Duration = patience(Duration::from_secs(20));

/// Describes what only test pods show. They are left out for a workload whose last pod stays until its replacement is ready.
pub(super) async fn problems(
    client: &Client,
    surroundings: &Surroundings,
    node: &str,
) -> Vec<Problem> {
    let mut moves = surroundings.interruptions(node);
    for Move { places, .. } in &mut moves {
        places.retain(|place| place.problem().is_none() && !place.spec.unschedulable);
    }
    let own = surroundings.node(node);
    let pulls =
        join_all(moves.iter().map(|pending| failing_pull(client, surroundings, pending, own)));
    let dns = failing_dns(client, surroundings, node);
    let (broken, pulls, dns) = futures::join!(broken_places(client, &moves), pulls, dns);
    let unknown = |error| Some(ReadError::new("the result of a test pod", error).into());
    broken
        .into_iter()
        .chain(pulls)
        .chain([dns])
        .filter_map(|result| result.unwrap_or_else(unknown))
        .collect()
}

/// What a test pod has shown.
type Outcome = Result<Option<Problem>, ApiError>;

/// Describes why the only pod of `CoreDNS`, if that is on `node`, would not start again.
pub(super) async fn failing_dns(
    client: &Client,
    surroundings: &Surroundings,
    node: &str,
) -> Outcome {
    let interruptions = surroundings.interruptions(node);
    match interruptions.iter().find(|pending| dns_probe::serves_dns(pending.pod)) {
        Some(dns) => dns_probe::obstacle(client, dns.pod).await,
        None => Ok(None),
    }
}

/// Describes the nodes that are Ready and may get one of the pods, but start none.
async fn broken_places(client: &Client, moves: &[Move<'_>]) -> Vec<Outcome> {
    let places = moves.iter().flat_map(|it| &it.places).map(|it| it.metadata.name.clone());
    let places = places.collect::<BTreeSet<_>>().into_iter().take(PLACES_MAX).collect();
    let describe = |place, result| match result {
        // Without an event of the kubelet, the node may only be slow.
        PodProbe::Failed(reason) if reason.starts_with("Failed") => Some(Problem::new(
            format!(
                "the only pod of a workload could move to {place}, which starts no new pod ({reason})"
            ),
            format!("repair {place}, or run `kubectl cordon {place}`"),
        )),
        _ => None,
    };
    pod_probe::probe(client, places, SANDBOX_TIMEOUT)
        .await
        .into_iter()
        .map(|(place, result)| Ok(describe(place, result?)))
        .collect()
}

/// A pod that fits nowhere else starts again on its `own` node.
async fn failing_pull(
    client: &Client,
    surroundings: &Surroundings,
    pending: &Move<'_>,
    own: Option<&Node>,
) -> Outcome {
    let Move { workload, pod, places } = pending;
    let own = Vec::from_iter(own);
    let places = if places.is_empty() { &own } else { places };
    let controller = surroundings.controllers.get(&workload.uid).unwrap_or(&Json::Null);
    let failure = images::problem(client, workload, controller, places).await?;
    Ok(failure.zip(name_of(pod)).map(|((place, reason), name)| Problem::new(
        format!(
            "{name} could not replace its only pod: {place} does not get its image ({reason})"
        ),
        format!(
            "repair the registry or the pull secret; if the pod need not always pull its image, importing it on {place} is enough" ), )))
}
