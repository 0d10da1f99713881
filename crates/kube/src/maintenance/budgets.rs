//! Finds the disruption budgets that hold up evictions, for now or for good.

use std::collections::BTreeSet;

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;

use super::planning::{Surroundings, pods_in};
use crate::objects::{DisruptionBudget, Pod};
use crate::{Client, ClusterObjects};

/// Describes the disruption budgets that block every drain of their pods' nodes.
pub async fn lasting_budgets(client: &Client) -> Result<BTreeSet<Problem>, ApiError> {
    let budgets = ClusterObjects::new(client).budgets().await?.to_vec();
    let namespaces = budgets.iter().map(|it| it.metadata.namespace.as_str()).collect();
    let neighbours = pods_in(client, namespaces).await?;
    let all = Surroundings { neighbours, budgets, ..Surroundings::default() };
    let movable = all.neighbours.iter().filter(|pod| !pod.belongs_to_node());
    Ok(movable.filter_map(|pod| all.lasting_budget(pod)).collect())
}

impl Surroundings {
    /// Describes the budgets that can never allow the eviction of `pod`.
    pub(super) fn lasting_budget(&self, pod: &Pod) -> Option<Problem> {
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
                Some(Problem::new(problem, format!("relax the budget {name}, or add a replica")))
            }
            several => Some(Problem::new(
                describe_overlap(several),
                "change the selectors of the budgets so that only one covers each pod",
            )),
        }
    }

    fn starved_budget(&self, pods: &[Pod]) -> Option<String> {
        self.budgets.iter().find_map(|budget| {
            let pod =
                pods.iter().find(|pod| budget.covers(pod) && !self.may_be_lifted(budget, pod))?;
            let blocking =
                blocking_budgets(std::slice::from_ref(budget), std::slice::from_ref(pod)).pop()?;
            let mut covered = self.neighbours.iter().filter(|pod| budget.covers(pod));
            let waiting = covered.find(|pod| pod.scheduling_problem().is_some())?;
            Some(format!("{blocking}, and {} finds no node", waiting.metadata.qualified_name()))
        })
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
}

/// Describes a budget that holds back one of `pods` because another of its pods finds no node.
pub(super) async fn find_starved(
    client: &Client,
    pods: &[Pod],
) -> Result<Option<String>, ApiError> {
    let mut budgets = ClusterObjects::new(client).budgets().await?.to_vec();
    budgets.retain(|budget| !blocking_budgets(std::slice::from_ref(budget), pods).is_empty());
    let namespaces = budgets.iter().map(|budget| budget.metadata.namespace.as_str()).collect();
    let neighbours = pods_in(client, namespaces).await?;
    Ok(Surroundings { neighbours, budgets, ..Surroundings::default() }.starved_budget(pods))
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
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn a_budget_is_starved_only_while_one_of_its_pods_finds_no_node() {
        let running = [pod("web-1", "a", None)];
        let budget: DisruptionBudget = parse(json!({
            "metadata": { "name": "web", "namespace": running[0].metadata.namespace },
            "spec": { "selector": {} },
            "status": { "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 2 },
        }));
        for (reason, is_starved) in [("Unschedulable", true), ("", false)] {
            let mut other = pod("web-2", "", None);
            other.status =
                parse(json!({ "conditions": [{ "type": "PodScheduled", "reason": reason }] }));
            let (neighbours, budgets) = (vec![running[0].clone(), other], vec![budget.clone()]);
            let all = Surroundings { neighbours, budgets, ..Surroundings::default() };
            assert_eq!(all.starved_budget(&running).is_some(), is_starved);
        }
    }
}
