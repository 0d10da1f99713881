//! Determines which pods a disruption of a node affects.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use k3sup_rs_protocol::health::DeletedClaim;
use k3sup_rs_protocol::{ApiError, Maintenance, MaintenancePlan};
use serde_json::Value as Json;

use super::budgets::blocking_budgets;
use super::guards::cordon_problem;
use super::recovery::Workload;
use crate::client::retry;
use crate::discovery::pods_path;
use crate::json::text;
use crate::objects::{DisruptionBudget, Node, PersistentVolume, Pod};
use crate::workloads::deleted_claims;
use crate::workloads::placement::fits_without_cordon;
use crate::{Client, ClusterObjects, escape};

/// The objects that bear on the maintenance of one node.
#[derive(Default)]
pub(super) struct Surroundings {
    pub(super) nodes: Vec<Node>,
    /// The pods that a drain evicts.
    pub(super) pods: Vec<Pod>,
    /// All pods in their namespaces.
    pub(super) neighbours: Vec<Pod>,
    pub(super) budgets: Vec<DisruptionBudget>,
    pub(super) volumes: Vec<PersistentVolume>,
    pub(super) deleted_claims: Vec<DeletedClaim>,

    /// The controller of each workload whose template shows its next pod, by its UID.
    pub(super) controllers: BTreeMap<String, Json>,
}

/// Returns the unfinished pods on `node` that match `selector`.
pub(super) async fn pods_on(
    client: &Client,
    node: &str,
    selector: &str,
) -> Result<Vec<Pod>, ApiError> {
    let (node, selector) = (escape(node), escape(selector));
    let path =
        format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}&labelSelector={selector}");
    let mut pods: Vec<Pod> = client.list(&path).await?;
    pods.retain(|pod| !pod.has_finished());
    Ok(pods)
}

/// Returns those of [`pods_on`] that can run elsewhere.
pub(crate) async fn movable_pods(
    client: &Client,
    node: &str,
    selector: &str,
) -> Result<Vec<Pod>, ApiError> {
    let mut pods = pods_on(client, node, selector).await?;
    pods.retain(|pod| !pod.belongs_to_node());
    Ok(pods)
}

/// Returns all pods in `namespaces`.
pub(super) async fn pods_in(
    client: &Client,
    namespaces: BTreeSet<&str>,
) -> Result<Vec<Pod>, ApiError> {
    let mut pods = Vec::new();
    for namespace in namespaces {
        pods.extend(client.list(&pods_path(namespace)).await?);
    }
    Ok(pods)
}

impl Surroundings {
    pub(super) async fn read(
        objects: &ClusterObjects<'_>,
        request: &Maintenance,
    ) -> Result<Self, ApiError> {
        let (client, selector) =
            (objects.client, request.drain.as_ref().map_or("", |drain| &drain.selector));
        let pods = movable_pods(client, &request.node, selector).await?;
        match request.drain {
            Some(_) => Self::of(objects, pods).await?.with_controllers(client).await,
            None => Self::with_neighbours(client, pods).await,
        }
    }

    /// Like [`Self::read`], but observes again while the API fails over.
    pub(super) async fn read_patiently(
        client: &Client,
        request: &Maintenance,
    ) -> Result<Self, ApiError> {
        retry(|| async { Self::read(&ClusterObjects::new(client), request).await }).await
    }

    pub(super) async fn with_controllers(self, client: &Client) -> Result<Self, ApiError> {
        let controllers = self.workloads().into_iter().map(|workload| async move {
            let Some(path) = workload.template_path() else { return Ok(None) };
            Ok::<_, ApiError>(
                client.find(&path).await?.map(|controller| (workload.uid, controller)),
            )
        });
        Ok(Self {
            controllers: try_join_all(controllers).await?.into_iter().flatten().collect(),
            ..self
        })
    }

    async fn with_neighbours(client: &Client, pods: Vec<Pod>) -> Result<Self, ApiError> {
        let namespaces = pods.iter().map(|pod| pod.metadata.namespace.as_str()).collect();
        let neighbours = pods_in(client, namespaces).await?;
        Ok(Self { pods, neighbours, ..Self::default() })
    }

    /// Reads what bears on the deletion of `pods`, except for their controllers.
    pub(super) async fn of(objects: &ClusterObjects<'_>, pods: Vec<Pod>) -> Result<Self, ApiError> {
        let mut all = Self::with_neighbours(objects.client, pods).await?;
        all.nodes = objects.nodes().await?.to_vec();
        all.budgets = objects.budgets().await?.to_vec();
        let mut mounts = all.pods.iter().flat_map(|pod| &pod.spec.volumes);
        if mounts.any(|it| !it.persistent_volume_claim.claim_name.is_empty()) {
            all.volumes = objects.volumes().await?.to_vec();
            all.deleted_claims = deleted_claims::find(objects.claims().await?, &all.neighbours);
        }
        Ok(all)
    }

    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.metadata.name == name)
    }

    /// Returns the reason that draining `name` would achieve nothing.
    pub(super) fn obstacle(&self, name: &str) -> Option<&'static str> {
        match self.node(name) {
            None => Some("it is not a Kubernetes node"),
            Some(_) if self.nodes.len() == 1 => Some("it is the only node"),
            Some(node) => node.problem().map(|_| "it is not Ready, so its pods cannot be stopped"),
        }
    }

    /// Returns whether a drain would evict the pod of a Job.
    pub(super) fn has_jobs(&self) -> bool {
        self.pods.iter().filter_map(|pod| pod.metadata.controller()).any(|it| it.kind == "Job")
    }

    /// Returns the replicated workloads that have a ready pod on the node.
    pub(super) fn workloads(&self) -> Vec<Workload> {
        let mut workloads: Vec<Workload> = Vec::new();
        for pod in self.pods.iter().filter(|pod| pod.is_ready()) {
            let workload = Workload::of(pod, &self.neighbours);
            workloads.extend(workload.filter(|new| workloads.iter().all(|old| old.uid != new.uid)));
        }
        workloads
    }

    /// Returns the other nodes that may run `workload` once they are not cordoned.
    pub(super) fn places(&self, node: &str, workload: &Workload) -> Vec<&Node> {
        let controller = self.controllers.get(&workload.uid);
        let is_bound =
            controller.is_some_and(|it| !text(it, "/spec/template/spec/nodeName").is_empty());
        let pod = self.pods.iter().find(|pod| workload.owns(pod) && !is_bound);
        let fits =
            |other: &&Node| pod.is_some_and(|pod| fits_without_cordon(pod, other, &self.volumes));
        self.nodes.iter().filter(|it| it.metadata.name != node).filter(fits).collect()
    }

    /// Returns the workloads that have no ready pod on another node.
    pub(super) fn confined(&self) -> Vec<Workload> {
        let mut workloads = self.workloads();
        workloads.retain(|workload| workload.count_ready(&self.pods) >= workload.ready);
        workloads
    }

    pub(super) fn plan(&self, request: &Maintenance) -> MaintenancePlan {
        let (node, workloads) = (&request.node, self.workloads());
        let mut plan =
            MaintenancePlan { is_due: !workloads.is_empty(), ..MaintenancePlan::default() };
        if request.drain.is_none() {
            return plan;
        }
        if let Some(obstacle) = self.obstacle(node) {
            plan.warnings.extend(
                (!self.pods.is_empty()).then(|| format!("{node} is not drained: {obstacle}")),
            );
            return plan;
        }
        plan.is_due = true;
        for pod in &self.pods {
            plan.evictions.push(pod.metadata.qualified_name());
            if pod.metadata.controller().is_none() {
                plan.unmanaged.push(pod.metadata.qualified_name());
            }
        }
        plan.blocking_budgets = blocking_budgets(&self.budgets, &self.pods);
        plan.warnings.extend(cordon_problem(self, node).map(|problem| problem.sentence()));
        plan.warnings.extend(self.moving_host_paths(node).iter().map(|it| {
            format!(
                "{} may move to another node, and then gets that node's hostPath {}",
                it.workload, it.path
            )
        }));
        plan.warnings.extend(self.moving_host_ports(node));
        let pinned = self.pinned(node);
        let describe = |workload: Workload| {
            let pod = self.pods.iter().find(|pod| workload.owns(pod))?;
            let is_pinned = pinned.contains(&workload.uid);
            let has_scratch = pod.spec.volumes.iter().any(|it| it.empty_dir.is_some());
            let may_return = !is_pinned && tolerates_cordon(pod);
            let notes = [
                (
                    is_pinned,
                    " (which fits on no other node, so it is down until this node returns or you give it another)",
                ),
                (may_return, " (which tolerates the cordon, so its pods may return to this node)"),
                (has_scratch, " (which loses the files in its emptyDir)"),
            ];
            let notes: String =
                notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
            (is_pinned || may_return || workload.ready == 1)
                .then(|| format!("{}{notes}", workload.name))
        };
        let interrupted: Vec<String> = self.confined().into_iter().filter_map(describe).collect();
        if !interrupted.is_empty() {
            plan.warnings.push(format!(
                "draining {node} interrupts the workloads that have no other ready pod: {}",
                interrupted.join(", ")
            ));
        }
        plan
    }
}

/// Returns whether the scheduler may put a copy of `pod` on a cordoned node.
pub(crate) fn tolerates_cordon(pod: &Pod) -> bool {
    pod.spec.tolerations.iter().any(|it| {
        ["", "node.kubernetes.io/unschedulable"].contains(&it.key.as_str())
            && ["", "NoSchedule"].contains(&it.effect.as_str())
    })
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::DrainOptions;
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{budget, node, parse, pod};

    fn plan(nodes: &[&str], budgets: Vec<DisruptionBudget>) -> MaintenancePlan {
        let pods = vec![
            pod("web-1", "a", Some("ReplicaSet")),
            pod("db-0", "a", Some("StatefulSet")),
            pod("debug", "a", None),
        ];
        let neighbours = [pods.clone(), vec![pod("web-2", "b", Some("ReplicaSet"))]].concat();
        let nodes = nodes.iter().map(|name| node(name)).collect();
        let request = Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
        Surroundings { nodes, pods, neighbours, budgets, ..Surroundings::default() }.plan(&request)
    }

    #[test]
    fn a_plan_names_what_blocks_a_drain_and_what_it_interrupts() {
        let plan = plan(&["a", "b"], vec![budget("web", "web", 0), budget("other", "other", 0)]);
        assert_eq!(plan.evictions, ["shop/web-1", "shop/db-0", "shop/debug"]);
        assert_eq!(plan.unmanaged, ["shop/debug"]);
        assert_eq!(
            plan.blocking_budgets,
            [
                "the PodDisruptionBudget shop/web allows no disruption (2 pods are healthy, and it needs 2)"
            ]
        );
        assert!(plan.warnings[0].ends_with("no other ready pod: StatefulSet shop/db"), "{plan:?}");
    }

    #[test]
    fn replicas_that_may_return_to_the_cordoned_node_are_announced() {
        for (toleration, expected) in [
            (json!({ "operator": "Exists" }), 1),
            (json!({ "operator": "Exists", "effect": "NoExecute" }), 0),
            (json!({ "operator": "Exists", "key": "CriticalAddonsOnly" }), 0),
        ] {
            let mut web = pod("web-1", "a", Some("ReplicaSet"));
            web.spec.tolerations = parse(json!([toleration]));
            let (nodes, pods) = (vec![node("a"), node("b")], vec![web.clone(), web]);
            let all =
                Surroundings { nodes, neighbours: pods.clone(), pods, ..Surroundings::default() };
            let request =
                Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
            assert_eq!(all.plan(&request).warnings.len(), expected, "{toleration}");
        }
    }

    #[test]
    fn overlapping_budgets_block_even_if_each_allows_a_disruption() {
        assert!(plan(&["a", "b"], vec![budget("one", "web", 1)]).blocking_budgets.is_empty());
        let plan = plan(&["a", "b"], vec![budget("one", "web", 1), budget("two", "web", 1)]);
        assert!(plan.blocking_budgets[0].contains("shop/one and shop/two"), "{plan:?}");
    }

    #[test]
    fn the_only_node_is_not_drained_but_its_workloads_are_recorded() {
        let plan = plan(&["a"], vec![budget("web", "web", 0)]);
        assert!(plan.is_due && plan.evictions.is_empty() && plan.blocking_budgets.is_empty());
        assert_eq!(plan.warnings, ["a is not drained: it is the only node"]);
    }
}
