//! Replaces the pods that have a [stale address](crate::workloads::stale_addresses), with the safeguards of a drain.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::{ApiError, Maintenance};

use super::deletion::{Deletion, irreplaceable};
use super::drain::{Protection, evict_all};
use super::planning::{Surroundings, pods_on};
use crate::node_metadata::node_path;
use crate::objects::{Node, Pod};
use crate::workloads::stale_addresses::has_stale_address;
use crate::{Client, ClusterObjects};

/// Evicts those pods from the node of `request`, and waits until they have stopped. The error names those that stay.
pub(crate) async fn evict_stale_pods(
    client: &Client,
    request: &Maintenance,
) -> Result<(), ApiError> {
    let Maintenance { node, drain } = request;
    let state = [client.get::<Node>(&node_path(node)).await?.state()];
    let mut pods = pods_on(client, node, "").await?;
    pods.retain(|pod| has_stale_address(pod, &state));
    let selected = match drain {
        Some(options) => pods_on(client, node, &options.selector).await?,
        None => Vec::new(),
    };
    let surroundings = Surroundings::of(&ClusterObjects::new(client), pods).await?;
    let mut kept = irreplaceable(client, &surroundings, Deletion::KeepingOneReady).await?;
    let mut targets = BTreeSet::new();
    for pod @ Pod { metadata, .. } in &surroundings.pods {
        let Entry::Vacant(entry) = kept.entry(metadata.qualified_name()) else { continue };
        let reason = if selected.iter().any(|it| it.metadata.uid == metadata.uid) {
            surroundings.lasting_budget(pod).map(|problem| problem.message)
        } else {
            Some("`drain` or `drain_selector` forbids its eviction".to_owned())
        };
        if let Some(reason) = reason {
            let deletion = Remedy::delete_object(&metadata.namespace, "Pod", &metadata.name);
            entry.insert(format!("{reason}; {}", deletion.to("replace it anyway")));
        } else {
            targets.insert(metadata.uid.clone());
        }
    }
    if let Some(options) = drain {
        let (workloads, pinned) = (&surroundings.workloads(), &BTreeSet::new());
        let protection = Protection { workloads, pinned, is_forced: options.force };
        evict_all(client, node, options, protection, Some(targets)).await?;
    }
    if kept.is_empty() {
        return Ok(());
    }
    let kept = kept.iter().map(|(pod, reason)| format!("{pod} stays, because {reason}"));
    Err(ApiError::other(kept.collect::<Vec<_>>().join("\n")))
}
