//! Keeps manifests in step with the add-ons of the built-in node.

use std::time::{Duration, Instant};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::PolicyEnforcement;
use serde_json::Value as Json;

use super::consequences::Consequence;
use super::text;
use crate::client::patience;
use crate::objects::{Node, StorageClass};
use crate::{Client, ClusterObjects};

/// The time that the node gets to react to a new volume, which covers the election of a leader.
const REACTION_TIME: Duration = patience(Duration::from_secs(10));

/// The interval of the checks, and the time in which the API server's admission learns what they have seen.
const CHECK_INTERVAL: Duration = patience(Duration::from_millis(200));

pub(super) fn is_policy(object: &Json) -> bool {
    text(object, "/kind") == "NetworkPolicy"
        && text(object, "/apiVersion") == "networking.k8s.io/v1"
}

/// Describes a node that would ignore a network policy, although it is meant to enforce them.
pub(super) async fn unenforced_policy(
    objects: &ClusterObjects<'_>,
) -> Result<Option<Consequence>, ReadError> {
    let describe = |node: &Node| match node.policy_enforcement() {
        PolicyEnforcement::Failed(reason) => Some(Consequence {
            effect: format!("{} cannot enforce a NetworkPolicy: {reason}", node.metadata.name),
            remedy: Remedy::manual(PolicyEnforcement::REMEDY),
        }),
        _ => None,
    };
    Ok(objects.nodes().await?.iter().find_map(describe))
}

/// Fails if a chart's `objects` include a network policy that a node would ignore.
pub(super) async fn check_policies(client: &Client, objects: &[Json]) -> Result<(), ApiError> {
    if !objects.iter().any(is_policy) {
        return Ok(());
    }
    let problem = unenforced_policy(&ClusterObjects::new(client)).await?;
    problem.map_or(Ok(()), |problem| Err(ApiError::other(problem.to_string())))
}

/// Waits until the node's class is no longer the default, if `applied` is a free volume without a class. Its claim comes
/// next, and would otherwise get that class and an empty volume.
pub(super) async fn yield_to_volume(client: &Client, applied: &Json) -> Result<(), ApiError> {
    let is_free = text(applied, "/kind") == "PersistentVolume"
        && text(applied, "/spec/storageClassName").is_empty()
        && text(applied, "/status/phase") == "Pending";
    let deadline = Instant::now() + REACTION_TIME;
    while is_free && Instant::now() < deadline {
        let class = client
            .find::<StorageClass>("/apis/storage.k8s.io/v1/storageclasses/local-path")
            .await?;
        let Some(class) = class.filter(StorageClass::is_built_in) else { break };
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !class.is_default() {
            break;
        }
    }
    Ok(())
}
