//! Determines which pods a disruption of a node affects, and what would block a drain.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k3sup_rs_cluster::health::DeletedClaim;
use k3sup_rs_cluster::protocol::{ApiError, DrainObstacle, Maintenance, MaintenancePlan};
use serde_json::Value as Json;

use super::is_cordoned_by_user;
use super::recovery::Workload;
use crate::health::heartbeats::{Silence, silent_nodes};
use crate::json::text;
use crate::objects::{DisruptionBudget, Node, PersistentVolume, Pod};
use crate::workloads::placement::{fits_without_cordon, is_repelled, selects};
use crate::workloads::problems::has_crashed;
use crate::workloads::{deleted_claims, name_of};
use crate::{Client, escape};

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
    /// The Nodes that are not Ready, or whose kubelets have gone silent.
    pub(super) lost_nodes: BTreeSet<String>,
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
        pods.extend(client.list(&format!("/api/v1/namespaces/{}/pods", escape(namespace))).await?);
    }
    Ok(pods)
}

/// Describes the disruption budgets that block every drain of their pods' nodes.
pub async fn lasting_budgets(client: &Client) -> Result<BTreeSet<DrainObstacle>, ApiError> {
    let budgets = disruption_budgets(client).await?;
    let namespaces = budgets.iter().map(|it| it.metadata.namespace.as_str()).collect();
    let neighbours = pods_in(client, namespaces).await?;
    let all = Surroundings { neighbours, budgets, ..Surroundings::default() };
    let movable = all.neighbours.iter().filter(|pod| !pod.belongs_to_node());
    Ok(movable.filter_map(|pod| all.lasting_budget(pod)).collect())
}

impl Surroundings {
    pub(super) async fn read(client: &Client, request: &Maintenance) -> Result<Self, ApiError> {
        let selector = request.drain.as_ref().map_or("", |drain| &drain.selector);
        let pods = movable_pods(client, &request.node, selector).await?;
        if request.drain.is_none() {
            return Self::with_neighbours(client, pods).await;
        }
        let mut all = Self::of(client, pods).await?;
        let unready = all.nodes.iter().filter(|it| it.problem().is_some());
        all.lost_nodes = unready.map(|it| it.metadata.name.clone()).collect();
        all.lost_nodes.extend(silent_nodes(client, Silence::Overdue).await.unwrap_or_default());
        all.read_controllers(client).await;
        Ok(all)
    }

    pub(super) async fn read_controllers(&mut self, client: &Client) {
        let controllers = self.workloads().into_iter().map(|workload| async move {
            let controller: Json = client.get(&workload.template_path()?).await.ok()?;
            Some((workload.uid, controller))
        });
        self.controllers.extend(join_all(controllers).await.into_iter().flatten());
    }

    async fn with_neighbours(client: &Client, pods: Vec<Pod>) -> Result<Self, ApiError> {
        let namespaces = pods.iter().map(|pod| pod.metadata.namespace.as_str()).collect();
        let neighbours = pods_in(client, namespaces).await?;
        Ok(Self { pods, neighbours, ..Self::default() })
    }

    /// Reads what bears on the deletion of `pods`, except for the lost nodes and the controllers.
    pub(super) async fn of(client: &Client, pods: Vec<Pod>) -> Result<Self, ApiError> {
        let mut all = Self::with_neighbours(client, pods).await?;
        all.nodes = client.list("/api/v1/nodes").await?;
        all.budgets = disruption_budgets(client).await?;
        let mut mounts = all.pods.iter().flat_map(|pod| &pod.spec.volumes);
        if mounts.any(|it| !it.persistent_volume_claim.claim_name.is_empty()) {
            all.volumes = client.list("/api/v1/persistentvolumes").await?;
            all.deleted_claims = deleted_claims::read(client).await?;
        }
        Ok(all)
    }

    /// Returns the reason that draining `name` would achieve nothing.
    pub(super) fn obstacle(&self, name: &str) -> Option<&'static str> {
        match self.nodes.iter().find(|node| node.metadata.name == name) {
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

    /// Describes the workloads that a drain would stop only because of the operator's cordons.
    fn cordon_problem(&self, node: &str) -> Option<DrainObstacle> {
        let (mut names, mut cordoned) = (Vec::new(), BTreeSet::new());
        for workload in self.confined() {
            let places = self.places(node, &workload);
            if !places.is_empty() && places.iter().copied().all(is_cordoned_by_user) {
                cordoned.extend(places.iter().map(|it| it.metadata.name.as_str()));
                names.push(workload.name);
            }
        }
        (!names.is_empty()).then(|| {
            let (names, cordoned) = (names.join(", "), Vec::from_iter(cordoned).join(" "));
            DrainObstacle::new(
                format!(
                    "{names} would have no ready pod, because the other nodes that fit are cordoned"
                ),
                format!("run `kubectl uncordon {cordoned}`"),
            )
        })
    }

    /// Describes what blocks the drain however long it waits.
    pub(super) fn lasting_obstacles(&self, request: &Maintenance) -> Vec<DrainObstacle> {
        let drain = request.drain.as_ref().filter(|_| self.obstacle(&request.node).is_none());
        let Some(drain) = drain else { return Vec::new() };
        let mut obstacles = BTreeSet::new();
        for pod in self.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
            if pod.metadata.controller().is_none() && !drain.force {
                let name = pod.metadata.qualified_name();
                let obstacle = DrainObstacle::new(
                    format!("no controller would recreate the pod {name}"),
                    format!("move {name} yourself"),
                );
                obstacles.insert(obstacle.or_force(format!("delete {name}")));
            }
            obstacles.extend(self.lasting_budget(pod));
        }
        obstacles.extend(self.lasting_harm(&request.node));
        obstacles.extend(self.confined().iter().filter_map(|it| self.failing_replica(it)));
        let workloads = self.workloads().into_iter().filter(|_| !drain.force);
        obstacles.extend(workloads.filter_map(|it| self.lost_replica(&request.node, &it)));
        obstacles.into_iter().collect()
    }

    /// Describes a replicated `workload` that has only one pod left, on `node`, because another node is down.
    fn lost_replica(&self, node: &str, workload: &Workload) -> Option<DrainObstacle> {
        let own = || self.neighbours.iter().filter(|pod| workload.owns(pod));
        let is_lost = |pod: &&Pod| {
            pod.spec.node_name != node && self.lost_nodes.contains(&pod.spec.node_name)
        };
        // A Deployment has replaced a pod that is being deleted. A StatefulSet has to wait for it.
        let is_replaced = |pod: &&Pod| {
            pod.metadata.deletion_timestamp.is_some() && workload.name.starts_with("ReplicaSet ")
        };
        let lost = &own().filter(is_lost).find(|pod| !is_replaced(pod))?.spec.node_name;
        (own().filter(|pod| pod.is_ready() && !is_lost(pod)).count() == 1).then(|| {
            let name = &workload.name;
            let problem = format!("it has the last working pod of {name}, because {lost} is down");
            DrainObstacle::new(problem, format!("bring {lost} back"))
                .or_force(format!("interrupt {name}"))
        })
    }

    /// Describes the evictions that would succeed, but whose pods or data would not return.
    pub(super) fn lasting_harm(&self, node: &str) -> impl Iterator<Item = DrainObstacle> + use<'_> {
        let running = self.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        running
            .flat_map(|pod| self.deleted_claim(pod).into_iter().chain(self.homeless_workload(pod)))
            .chain(self.cordon_problem(node))
    }

    fn deleted_claim(&self, pod: &Pod) -> Option<DrainObstacle> {
        let claim = deleted_claims::used_by(&self.deleted_claims, pod)?;
        Some(DrainObstacle::new(claim.to_string(), claim.remedy().to_string()))
    }

    /// Describes the workload of `pod` if no node would take it again. A running pod outlives the label
    /// that it was scheduled for, and ignores a later `NoSchedule` taint.
    fn homeless_workload(&self, pod: &Pod) -> Option<DrainObstacle> {
        let workload = name_of(pod).filter(|_| pod.is_ready())?;
        let selected: Vec<_> = self.nodes.iter().filter(|node| selects(pod, node)).collect();
        if selected.is_empty() {
            return Some(DrainObstacle::new(
                format!(
                    "no node matches the selector or affinity of {workload}, so its pods would not return"
                ),
                format!("label a node, or correct {workload}"),
            ));
        }
        selected.iter().all(|node| is_repelled(pod, node)).then(|| {
            DrainObstacle::new(
                format!("every node that fits {workload} has a taint that it does not tolerate, so its pods would not return"),
                format!("remove a taint, or add a toleration to {workload}"),
            )
        })
    }

    /// Describes a replica of `workload` that shows how the replacement of its steady pods would fail.
    fn failing_replica(&self, workload: &Workload) -> Option<DrainObstacle> {
        let mut ready = self.pods.iter().filter(|pod| workload.owns(pod) && pod.is_ready());
        let failure = workload.failure(&self.neighbours).filter(|_| !ready.all(has_crashed))?;
        let name = &workload.name;
        let problem = format!("it has the last ready pod of {name}, and {failure}");
        Some(DrainObstacle::new(problem, format!("repair {name}")))
    }

    /// Describes the budgets that can never allow the eviction of `pod`.
    pub(super) fn lasting_budget(&self, pod: &Pod) -> Option<DrainObstacle> {
        let covering: Vec<_> = self.budgets.iter().filter(|it| it.covers(pod)).collect();
        if !pod.is_ready() || covering.iter().any(|it| self.may_be_lifted(it, pod)) {
            return None;
        }
        match covering.as_slice() {
            [] => None,
            [budget] if budget.status.desired_healthy < budget.status.expected_pods => None,
            // The controller has yet to count its pods.
            [budget] if budget.status.expected_pods == 0 => None,
            [budget] => {
                let (name, status) = (budget.metadata.qualified_name(), &budget.status);
                let problem = format!(
                    "the PodDisruptionBudget {name} can never allow an eviction, because it needs {} of {} pods",
                    status.desired_healthy, status.expected_pods,
                );
                Some(DrainObstacle::new(
                    problem,
                    format!("relax the budget {name}, or add a replica"),
                ))
            }
            several => Some(DrainObstacle::new(
                describe_overlap(several),
                "change the selectors of the budgets so that only one covers each pod",
            )),
        }
    }

    /// Returns whether an operator may lift `budget` once the node of `pod` is cordoned. `CloudNativePG` and
    /// Longhorn do, and own their pods. Zalando's operator moves the label of the primary, which its
    /// budget selects, to another pod of a `StatefulSet`.
    fn may_be_lifted(&self, budget: &DisruptionBudget, pod: &Pod) -> bool {
        // Rook's budget for its monitors has no owner, and allows nothing until all are in quorum again.
        let is_owned = !budget.metadata.owner_references.is_empty()
            || budget.metadata.name == "rook-ceph-mon-pdb";
        let Some(owner) = pod.metadata.controller() else { return is_owned };
        let is_sibling = |it: &&Pod| it.metadata.controller().is_some_and(|it| it.uid == owner.uid);
        is_owned
            || !["apps/v1", "v1"].contains(&owner.api_version.as_str())
            || self.neighbours.iter().filter(is_sibling).any(|it| !budget.covers(it))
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
        plan.warnings.extend(self.cordon_problem(node).map(|it| it.to_string()));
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
            (is_pinned || may_return || workload.ready == 1).then(|| workload.name + &notes)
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

pub(super) async fn disruption_budgets(client: &Client) -> Result<Vec<DisruptionBudget>, ApiError> {
    match client.list("/apis/policy/v1/poddisruptionbudgets").await {
        // Kubernetes 1.20 and earlier.
        Err(error) if error.is("NotFound") => {
            client.list("/apis/policy/v1beta1/poddisruptionbudgets").await
        }
        other => other,
    }
}

/// Describes the budgets because of which the API server refuses to evict any of `pods`.
pub(super) fn blocking_budgets(budgets: &[DisruptionBudget], pods: &[Pod]) -> Vec<String> {
    let mut descriptions = BTreeSet::new();
    for pod in pods
        .iter()
        .filter(|pod| pod.status.phase == "Running" && pod.metadata.deletion_timestamp.is_none())
    {
        let covering: Vec<&DisruptionBudget> =
            budgets.iter().filter(|budget| budget.covers(pod)).collect();
        match covering.as_slice() {
            [] => {}
            [budget] => {
                let status = &budget.status;
                // A pod that is not ready may leave as long as the budget is met without it.
                let is_met = status.current_healthy >= status.desired_healthy;
                if status.disruptions_allowed <= 0 && (pod.is_ready() || !is_met) {
                    descriptions.insert(format!(
                        "the PodDisruptionBudget {} allows no disruption ({} pods are healthy, and it needs {})",
                        budget.metadata.qualified_name(),
                        status.current_healthy,
                        status.desired_healthy,
                    ));
                }
            }
            several => drop(descriptions.insert(describe_overlap(several))),
        }
    }
    descriptions.into_iter().collect()
}

fn describe_overlap(budgets: &[&DisruptionBudget]) -> String {
    let names: Vec<String> = budgets.iter().map(|it| it.metadata.qualified_name()).collect();
    format!(
        "the PodDisruptionBudgets {} cover the same pod, which Kubernetes then refuses to evict",
        names.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::DrainOptions;
    use serde_json::json;

    use super::*;
    use crate::objects::OwnerReference;
    use crate::objects::samples::{node, parse, pod};

    fn budget(name: &str, app: &str, allowed: i64) -> DisruptionBudget {
        parse(json!({
            "metadata": { "name": name, "namespace": "shop" },
            "spec": { "selector": { "matchExpressions": [{ "key": "app", "operator": "In", "values": [app] }] } },
            "status": { "disruptionsAllowed": allowed, "currentHealthy": 2, "desiredHealthy": 2 - allowed },
        }))
    }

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
    fn only_the_operators_cordons_that_leave_a_workload_no_node_are_a_problem() {
        let problem = |second_pod_on: &str, other: Node| {
            let replica = |name, node| pod(name, node, Some("ReplicaSet"));
            let neighbours = vec![replica("web-1", "a"), replica("web-2", second_pod_on)];
            let pods = neighbours.iter().filter(|it| it.spec.node_name == "a").cloned().collect();
            let nodes = vec![node("a"), other];
            Surroundings { nodes, pods, neighbours, ..Surroundings::default() }.cordon_problem("a")
        };
        let mut cordoned = node("b");
        let taint = json!({ "key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule" });
        cordoned.spec = parse(json!({ "unschedulable": true, "taints": [taint] }));
        let message = problem("a", cordoned.clone()).unwrap().to_string();
        assert!(message.starts_with("ReplicaSet shop/web") && message.contains("uncordon b"));
        assert_eq!(problem("b", cordoned.clone()), None);
        assert_eq!(problem("a", node("b")), None);
        let record = json!({ "cordoned": true }).to_string();
        cordoned.metadata.annotations.insert(super::super::ANNOTATION.to_owned(), record);
        assert_eq!(problem("a", cordoned), None);
    }

    #[test]
    fn a_cordon_is_no_problem_for_a_pod_that_its_volume_ties_to_the_node() {
        let problem = |volumes| {
            let mut database = pod("db-0", "a", Some("StatefulSet"));
            database.spec.volumes =
                parse(json!([{ "persistentVolumeClaim": { "claimName": "db" } }]));
            let mut nodes = vec![node("a"), node("b")];
            nodes[1].spec.unschedulable = true;
            let (pods, neighbours) = (vec![database.clone()], vec![database]);
            Surroundings { nodes, pods, neighbours, volumes, ..Surroundings::default() }
                .cordon_problem("a")
        };
        let term = json!({ "key": "metadata.name", "operator": "In", "values": ["a"] });
        let local = parse(json!({ "spec": {
            "claimRef": { "namespace": "shop", "name": "db" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchFields": [term] }] } },
        } }));
        assert!(problem(Vec::new()).is_some());
        assert_eq!(problem(vec![local]), None);
    }

    #[test]
    fn a_pod_that_no_node_would_take_again_is_an_obstacle() {
        let obstacles = |label_on_b: bool| {
            let (mut db, mut nodes) =
                (pod("db-0", "a", Some("StatefulSet")), vec![node("a"), node("b")]);
            db.spec.node_selector = parse(json!({ "disk": "ssd" }));
            nodes[1]
                .metadata
                .labels
                .extend(db.spec.node_selector.clone().into_iter().filter(|_| label_on_b));
            let request =
                Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
            Surroundings { nodes, pods: vec![db], ..Surroundings::default() }
                .lasting_obstacles(&request)
        };
        assert!(obstacles(false)[0].problem.contains("StatefulSet shop/db"));
        assert!(obstacles(true).is_empty());
    }

    #[test]
    fn the_last_ready_pod_is_an_obstacle_while_another_cannot_start() {
        let obstacles = |reason: &str| {
            let [last, mut other] = [("web-1", "a"), ("web-2", "b")]
                .map(|(name, node)| pod(name, node, Some("ReplicaSet")));
            other.status = parse(
                json!({ "containerStatuses": [{ "state": { "waiting": { "reason": reason } } }] }),
            );
            let request =
                Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
            let (nodes, pods) = (vec![node("a"), node("b")], vec![last.clone()]);
            Surroundings { nodes, pods, neighbours: vec![last, other], ..Surroundings::default() }
                .lasting_obstacles(&request)
        };
        assert!(
            obstacles("CreateContainerConfigError")[0]
                .problem
                .contains("web-2 does not start on b")
        );
        assert!(obstacles("ContainerCreating").is_empty());
    }

    #[test]
    fn a_deleted_claim_and_taints_on_all_nodes_are_obstacles() {
        let obstacles = |is_deleted: bool, taint: &str, tainted: usize| {
            let (mut db, mut nodes) =
                (pod("db-0", "a", Some("StatefulSet")), vec![node("a"), node("b")]);
            db.spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
            for node in nodes.iter_mut().take(tainted) {
                node.spec.taints = parse(json!([{ "key": taint, "effect": "NoSchedule" }]));
            }
            let deleted_claims = if is_deleted { deleted_claims::sample(&db) } else { Vec::new() };
            let pods = vec![db];
            let request =
                Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
            Surroundings {
                nodes,
                neighbours: pods.clone(),
                pods,
                deleted_claims,
                ..Surroundings::default()
            }
            .lasting_obstacles(&request)
            .into_iter()
            .map(|it| it.problem)
            .collect::<String>()
        };
        assert!(obstacles(true, "", 0).contains("shop/data is being deleted"));
        assert!(obstacles(false, "maintenance", 2).contains("has a taint"));
        assert_eq!(obstacles(false, "maintenance", 1), "");
        assert_eq!(obstacles(false, "node.kubernetes.io/unschedulable", 2), "");
    }

    #[test]
    fn the_last_working_pod_is_an_obstacle_while_the_node_of_its_replica_is_down() {
        for (places, force, expected) in [
            (&["a", "b"][..], false, 1),
            (&["a", "b"], true, 0),
            (&["a", "b", "c"], false, 0),
            (&["a", "c"], false, 0),
        ] {
            let neighbours: Vec<Pod> =
                places.iter().map(|it| pod("web-1", it, Some("ReplicaSet"))).collect();
            let drain = DrainOptions { force, ..DrainOptions::default() };
            let all = Surroundings {
                nodes: ["a", "b", "c"].map(node).into(),
                pods: neighbours[..1].to_vec(),
                neighbours,
                lost_nodes: BTreeSet::from(["b".to_owned()]),
                ..Surroundings::default()
            };
            let request = Maintenance { node: "a".to_owned(), drain: Some(drain) };
            assert_eq!(all.lasting_obstacles(&request).len(), expected, "{places:?} {force}");
        }
    }

    #[test]
    fn overlapping_budgets_block_even_if_each_allows_a_disruption() {
        assert!(plan(&["a", "b"], vec![budget("one", "web", 1)]).blocking_budgets.is_empty());
        let plan = plan(&["a", "b"], vec![budget("one", "web", 1), budget("two", "web", 1)]);
        assert!(plan.blocking_budgets[0].contains("shop/one and shop/two"), "{plan:?}");
    }

    #[test]
    fn only_a_budget_that_needs_all_pods_and_has_no_operator_blocks_for_good() {
        let count = |edit: fn(&mut DisruptionBudget, &mut Vec<Pod>)| {
            let mut pods = vec![
                pod("web-1", "a", Some("StatefulSet")),
                pod("web-2", "b", Some("StatefulSet")),
            ];
            for pod in &mut pods {
                "apps/v1".clone_into(&mut pod.metadata.owner_references[0].api_version);
            }
            let mut budget = budget("web", "web", 0);
            budget.status.expected_pods = 2;
            edit(&mut budget, &mut pods);
            let (nodes, budgets) = (vec![node("a"), node("b")], vec![budget]);
            let (pods, neighbours) = (pods[..1].to_vec(), pods);
            let request =
                Maintenance { node: "a".to_owned(), drain: Some(DrainOptions::default()) };
            Surroundings { nodes, pods, neighbours, budgets, ..Surroundings::default() }
                .lasting_obstacles(&request)
                .len()
        };
        assert_eq!(count(|_, _| ()), 1);
        assert_eq!(count(|budget, _| budget.status.expected_pods = 0), 0, "it is new");
        assert_eq!(count(|budget, _| budget.status.expected_pods = 3), 0, "a replica is starting");
        assert_eq!(
            count(|budget, _| budget.metadata.owner_references.push(OwnerReference::default())),
            0
        );
        assert_eq!(
            count(|_, pods| pods[0].metadata.owner_references[0].api_version =
                "longhorn.io/v1".into()),
            0
        );
        assert_eq!(count(|_, pods| pods[1].metadata.labels.clear()), 0, "it selects a primary");
        assert_eq!(count(|_, pods| pods[0].metadata.owner_references.clear()), 2);
    }

    #[test]
    fn the_only_node_is_not_drained_but_its_workloads_are_recorded() {
        let plan = plan(&["a"], vec![budget("web", "web", 0)]);
        assert!(plan.is_due && plan.evictions.is_empty() && plan.blocking_budgets.is_empty());
        assert_eq!(plan.warnings, ["a is not drained: it is the only node"]);
    }
}
