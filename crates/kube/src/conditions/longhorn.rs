//! The health of Longhorn's volumes, and the drains that Longhorn would block.
//!
//! The fields and rules are those of longhorn/longhorn-manager: `ReconcileEngineReplicaState` sets a
//! volume's robustness, and `canDeleteInstanceManagerPDB` decides when a drain may complete.

use std::collections::BTreeSet;

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiError, ConditionRequest};
use serde_json::Value as Json;

use super::unmet;
use crate::discovery::group_path;
use crate::json::{items, text};
use crate::objects::Pod;
use crate::{Client, escape};

pub(super) const GROUP: &str = "longhorn.io";

/// The label of the pods in which the replicas of a node run.
const MANAGER_LABEL: (&str, &str) = ("longhorn.io/component", "instance-manager");

const DEFAULT_DRAIN_POLICY: &str = "block-if-contains-last-replica";

/// The objects that show the state of the volumes.
#[derive(Default)]
pub(crate) struct Longhorn {
    volumes: Vec<Json>,
    replicas: Vec<Json>,
    /// The nodes on which Longhorn may place replicas.
    storage_nodes: BTreeSet<String>,
    /// The instance managers whose pods are ready.
    ready_managers: BTreeSet<String>,
    drain_policy: String,
}

impl Longhorn {
    /// Like [`Self::read`], if one of `pods` is an instance manager, whose budget Longhorn may refuse to lift.
    pub(crate) async fn read_for(client: &Client, pods: &[Pod]) -> Result<Option<Self>, ApiError> {
        let (key, value) = MANAGER_LABEL;
        if !pods.iter().any(|pod| pod.metadata.labels.get(key).is_some_and(|label| label == value))
        {
            return Ok(None);
        }
        let Some(path) = group_path(client, GROUP).await? else { return Ok(None) };
        Self::read(client, &path).await
    }

    /// Reads the objects below the group's `path`. Returns `None` if there is no volume.
    pub(super) async fn read(client: &Client, path: &str) -> Result<Option<Self>, ApiError> {
        let volumes: Vec<Json> = client.list_if_served(&format!("{path}/volumes")).await?;
        let Some(first) = volumes.first() else { return Ok(None) };
        let namespace = format!("namespaces/{}", escape(text(first, "/metadata/namespace")));
        let replicas = client.list_if_served(&format!("{path}/replicas")).await?;
        let mut nodes: Vec<Json> = client.list_if_served(&format!("{path}/nodes")).await?;
        nodes.retain(takes_replicas);
        let selector = escape(&format!("{}={}", MANAGER_LABEL.0, MANAGER_LABEL.1));
        let mut managers: Vec<Pod> = client
            .list_if_served(&format!("/api/v1/{namespace}/pods?labelSelector={selector}"))
            .await?;
        managers.retain(Pod::is_ready);
        let policy: Option<Json> =
            client.find(&format!("{path}/{namespace}/settings/node-drain-policy")).await?;
        let policy = policy.as_ref().map_or(DEFAULT_DRAIN_POLICY, |it| text(it, "/value"));
        Ok(Some(Self {
            volumes,
            replicas,
            storage_nodes: nodes.iter().map(|it| text(it, "/metadata/name").to_owned()).collect(),
            ready_managers: managers.into_iter().map(|pod| pod.metadata.name).collect(),
            drain_policy: policy.to_owned(),
        }))
    }

    pub(super) fn problems(&self, request: &ConditionRequest) -> Vec<Problem> {
        let node = request.node.as_deref();
        // These policies move the replicas of a cordoned node.
        let strands = request.leaves && !self.drain_policy.starts_with("block-for-eviction");
        let problem = |volume: &Json| {
            let (name, subject) = (text(volume, "/metadata/name"), describe(volume));
            if let Some(node) = node.filter(|it| strands && self.depends_on(volume, it)) {
                let message = format!(
                    "{subject} has its only healthy replica on {node}, so its data would be lost; evict that replica in Longhorn first"
                );
                return Some(unmet(name, message));
            }
            let state = self.unhealthy_state(volume, node)?;
            Some(unmet(name, format!("{subject} {state}")).transient())
        };
        self.volumes.iter().filter(|it| !is_deleted(it)).filter_map(problem).collect()
    }

    /// Describes the volumes for which Longhorn would never let the drain of `node` complete. It does lift the budget of an
    /// instance manager once each volume has a healthy replica elsewhere.
    pub(crate) fn drain_obstacles(&self, node: &str) -> Vec<Problem> {
        let blocks = |volume: &&Json| {
            self.drain_policy == DEFAULT_DRAIN_POLICY
                && !is_deleted(volume)
                && self.depends_on(volume, node)
        };
        let obstacle = |volume: &Json| {
            let volume = describe(volume);
            Problem::new(
                format!(
                    "{volume} has its only healthy replica here, so Longhorn would block the drain"
                ),
                format!("give {volume} a second replica, or change Longhorn's `node-drain-policy`"),
            )
        };
        self.volumes.iter().filter(blocks).map(obstacle).collect()
    }

    fn replicas_of(&self, volume: &Json) -> Vec<&Json> {
        let name = text(volume, "/metadata/name");
        self.replicas.iter().filter(|it| text(it, "/spec/volumeName") == name).collect()
    }

    /// Returns whether all data of `volume` is on `node`, and no rebuild is going to change that.
    fn depends_on(&self, volume: &Json, node: &str) -> bool {
        let mut replicas = self.replicas_of(volume);
        replicas.retain(|it| has_data(it));
        let may_rebuild = text(volume, "/status/robustness") == "degraded"
            && self.storage_nodes.iter().any(|it| it != node);
        !replicas.is_empty()
            && replicas.iter().all(|it| text(it, "/spec/nodeID") == node)
            && !may_rebuild
    }

    /// Returns whether a replica of an attached volume has stopped. The pod of its instance manager
    /// shows that first: Longhorn's own status stays as it was while the node that writes it is down.
    fn is_lost(&self, replica: &Json) -> bool {
        let manager = text(replica, "/status/instanceManagerName");
        !text(replica, "/spec/failedAt").is_empty()
            || ["error", "stopped", "unknown"].contains(&text(replica, "/status/currentState"))
            || (!manager.is_empty() && !self.ready_managers.contains(manager))
    }

    /// Describes the state of `volume`, unless it can do without `node`, or without any one node.
    fn unhealthy_state(&self, volume: &Json, node: Option<&str>) -> Option<String> {
        let robustness = text(volume, "/status/robustness");
        match (text(volume, "/status/state"), robustness) {
            (_, "faulted") => return Some("is faulted".to_owned()),
            // Nothing writes to such a volume, and its robustness is always unknown.
            ("creating" | "detached", _) => return None,
            (_, "healthy" | "degraded") => {}
            ("", _) => return Some("has no status".to_owned()),
            (state, _) => return Some(format!("is {state}, and its robustness is unknown")),
        }
        let replicas = self.replicas_of(volume);
        let working = replicas.iter().filter(|it| has_data(it) && !self.is_lost(it));
        let places: Vec<&str> = working.map(|it| text(it, "/spec/nodeID")).collect();
        let wanted = volume.pointer("/spec/numberOfReplicas").and_then(Json::as_u64).unwrap_or(1);
        let is_healthy = robustness == "healthy"
            && (places.len() as u64 >= wanted || !replicas.iter().any(|it| self.is_lost(it)));
        // A volume that wants more replicas than there are nodes stays degraded.
        let is_everywhere = !self.storage_nodes.is_empty()
            && self.storage_nodes.iter().all(|it| places.contains(&it.as_str()));
        // The node may be the one whose replica has failed, and the disruption its repair.
        let is_unaffected = node.is_some_and(|node| {
            !places.is_empty()
                && !places.contains(&node)
                && text(volume, "/status/currentNodeID") != node
        });
        (!(is_healthy || is_everywhere || is_unaffected))
            .then(|| format!("is degraded: {} of {wanted} replicas work", places.len()))
    }
}

/// Returns whether `replica` was complete, and has not failed since. A rebuild clears `healthyAt`.
fn has_data(replica: &Json) -> bool {
    !text(replica, "/spec/healthyAt").is_empty() && text(replica, "/spec/failedAt").is_empty()
}

fn is_deleted(volume: &Json) -> bool {
    volume.pointer("/metadata/deletionTimestamp").is_some()
}

fn takes_replicas(node: &Json) -> bool {
    let allows = |it: &Json| it.get("allowScheduling") == Some(&Json::Bool(true));
    let disks = node.pointer("/spec/disks").and_then(Json::as_object);
    // Longhorn keeps the object of a node that has left the cluster.
    let mut conditions = items(node, "/status/conditions").iter();
    !conditions.any(|it| text(it, "/reason") == "KubernetesNodeGone")
        && node.get("spec").is_some_and(allows)
        && disks.is_some_and(|all| all.values().any(allows))
}

fn describe(volume: &Json) -> String {
    let name = text(volume, "/metadata/name");
    match text(volume, "/status/kubernetesStatus/pvcName") {
        "" => format!("the Longhorn volume {name}"),
        claim => {
            let namespace = text(volume, "/status/kubernetesStatus/namespace");
            format!("the Longhorn volume {name} of the claim {namespace}/{claim}")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the nodes a, b and c, with a volume that is attached to a. `replicas` has a letter
    /// for each node: working, failed, rebuilding, without a ready manager, or `-` for none.
    fn storage(status: &str, wanted: u64, replicas: &str) -> Longhorn {
        let (state, robustness) = status.split_once(' ').unwrap();
        let mut storage =
            Longhorn { drain_policy: DEFAULT_DRAIN_POLICY.to_owned(), ..Longhorn::default() };
        storage.volumes.push(json!({
            "metadata": { "name": "v" },
            "spec": { "numberOfReplicas": wanted },
            "status": { "state": state, "robustness": robustness, "currentNodeID": "a" },
        }));
        for (node, letter) in ["a", "b", "c"].into_iter().zip(replicas.chars()) {
            storage.storage_nodes.insert(node.to_owned());
            storage.ready_managers.extend((letter != 'm').then(|| node.to_owned()));
            let time = |is_set: bool| if is_set { "2026-01-01T00:00:00Z" } else { "" };
            let (healthy, failed) = (time(letter != 'r'), time(letter == 'f'));
            let replica = json!({
                "spec": { "volumeName": "v", "nodeID": node, "healthyAt": healthy, "failedAt": failed },
                "status": { "currentState": "running", "instanceManagerName": node },
            });
            storage.replicas.extend((letter != '-').then_some(replica));
        }
        storage
    }

    /// Returns the nodes that may not be disrupted.
    fn blocked(storage: &Longhorn, leaves: bool) -> String {
        let is_blocked = |node: &&str| {
            let node = Some((*node).to_owned());
            let request = ConditionRequest { node, leaves, ..ConditionRequest::default() };
            !storage.problems(&request).is_empty()
        };
        ["a", "b", "c"].into_iter().filter(is_blocked).collect()
    }

    #[test]
    fn a_node_waits_for_the_volumes_that_would_miss_it() {
        for (status, wanted, replicas, expected) in [
            ("attached healthy", 3, "www", ""),
            ("attached healthy", 2, "wwf", ""),
            ("attached degraded", 3, "wwr", "ab"),
            ("attached degraded", 3, "fww", "abc"),
            ("attached healthy", 3, "wwm", "ab"),
            ("attached degraded", 3, "ww", ""),
            ("attached degraded", 3, "---", "abc"),
            ("detached unknown", 3, "wwf", ""),
            ("detached faulted", 3, "fff", "abc"),
            ("attaching unknown", 3, "www", "abc"),
            (" ", 3, "---", "abc"),
        ] {
            let found = blocked(&storage(status, wanted, replicas), false);
            assert_eq!(found, expected, "{status} {replicas}");
        }
    }

    #[test]
    fn the_only_replica_blocks_a_drain_and_a_removal_unless_longhorn_moves_it() {
        let mut single = storage("detached unknown", 1, "-w-");
        assert_eq!([blocked(&single, false), blocked(&single, true)], ["", "b"]);
        assert!(single.drain_obstacles("b")[0].message.contains("Longhorn would block the drain"));
        assert!(single.drain_obstacles("a").is_empty());
        "block-for-eviction-if-contains-last-replica".clone_into(&mut single.drain_policy);
        assert!(single.drain_obstacles("b").is_empty() && blocked(&single, true).is_empty());
        assert!(storage("attached degraded", 2, "wr-").drain_obstacles("a").is_empty());
        assert!(storage("attached healthy", 2, "ww-").drain_obstacles("a").is_empty());
    }
}
