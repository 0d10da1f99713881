//! A Deployment whose pods leave a node that has a taint, or that runs with `evicting` in its
//! configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::health::{Applications, ClusterObjects, WorkloadCause, WorkloadState};
use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiError, ApiQuery, ConditionState, DrainObstacles, KubeletRestart,
    MaintenancePlan, NodeEffect, NodeMetadata, ObjectChange, ObjectChangeKind, PodRejection,
};

use super::FakeHost;

const NAME: &str = "Deployment shop/web";

#[derive(Clone, Debug, Default)]
pub(crate) struct FakeApplication {
    pub(crate) replicas: usize,
    pub(crate) ready_on: Vec<String>,
    /// The nodes that have no room for a pod.
    pub(crate) full: BTreeSet<String>,
    pub(crate) cordoned: BTreeSet<String>,
    pub(crate) taints: BTreeMap<String, Vec<String>>,
    /// Whether it has ever been without a ready pod.
    pub(crate) was_down: bool,
    /// The nodes that were drained, in order.
    pub(crate) drained: Vec<String>,
    /// The nodes from which its disruption budget allows no eviction.
    pub(crate) pinned: BTreeSet<String>,
    /// Whether the API fails to list it for a check of the health.
    pub(crate) is_unreadable: bool,
    /// Whether the API fails to list it with its rollouts.
    pub(crate) has_unknown_rollouts: bool,
    /// Whether its pods are ready only at every third look, once a node has started.
    pub(crate) flaps_after_a_start: bool,
    pub(crate) is_flapping: bool,
    pub(crate) looks: Arc<AtomicU32>,
    /// Whether it has replicated storage, which is degraded once a node has started.
    pub(crate) has_storage: bool,
    pub(crate) is_degraded: bool,
    /// The unsafe sysctl that its pods set.
    pub(crate) sysctl: Option<String>,
    /// Whether its nodes have lost the label that it selects.
    pub(crate) is_unselected: bool,
    /// Whether every node has a record of its maintenance, as it does between its hooks.
    pub(crate) is_recorded: bool,
    /// The number of times that a server was asked to wait for it.
    pub(crate) waits: usize,
}

impl FakeApplication {
    /// Ends the pods that their nodes no longer admit, and replaces those that it can.
    pub(super) fn reconcile(&mut self, hosts: &BTreeMap<String, FakeHost>) {
        let admits = |node: &String| {
            hosts[node].started_with.as_ref().is_some_and(|files| !files.contains("evicting"))
                && !self.taints.contains_key(node)
        };
        self.ready_on.retain(admits);
        self.was_down |= self.ready_on.is_empty();
        let is_free =
            |it: &&String| admits(it) && !self.cordoned.contains(*it) && !self.full.contains(*it);
        if let Some(node) = hosts.keys().find(is_free) {
            self.ready_on.resize(self.replicas, node.clone());
        }
    }

    pub(super) fn perform(&mut self, action: &ApiAction) {
        match action {
            ApiAction::EvictPods { node, .. } => {
                self.cordoned.insert(node.clone());
                if let Some(index) = self.ready_on.iter().position(|it| it == node) {
                    self.ready_on.remove(index);
                }
            }
            ApiAction::StartMaintenance(request) if request.drain.is_some() => {
                self.cordoned.insert(request.node.clone());
                self.drained.push(request.node.clone());
            }
            ApiAction::FinishMaintenance { node, timeout_ms, .. } => {
                self.cordoned.remove(node);
                self.waits += usize::from(timeout_ms.is_some_and(|it| it > 0));
            }
            ApiAction::SetNodeMetadata(nodes) => {
                self.taints.extend(nodes.iter().map(|it| (it.name.clone(), it.taints.clone())));
                self.taints.retain(|_, taints| !taints.is_empty());
            }
            _ => {}
        }
    }

    pub(super) fn answer(&self, query: &ApiQuery) -> Option<ApiAnswer> {
        Some(match query {
            ApiQuery::Workloads => ApiAnswer::Workloads(self.state()),
            ApiQuery::Applications if self.has_unknown_rollouts => {
                ApiAnswer::Response(Err(ApiError::other("the list has timed out")))
            }
            ApiQuery::Applications => {
                let applications =
                    Applications { workloads: self.state(), ..Applications::default() };
                ApiAnswer::Applications(applications)
            }
            ApiQuery::ClusterHealth => {
                let mut objects = ClusterObjects {
                    workloads: (!self.is_unreadable).then(|| self.state()),
                    ..ClusterObjects::default()
                };
                if self.is_flapping && !self.looks.fetch_add(1, Ordering::Relaxed).is_multiple_of(3)
                {
                    objects.workloads.iter_mut().flatten().for_each(|it| it.ready_on.clear());
                }
                ApiAnswer::Health(objects.into())
            }
            ApiQuery::Maintenance(request) => ApiAnswer::Maintenance(MaintenancePlan {
                is_due: request.drain.is_some() && !self.cordoned.contains(&request.node),
                ..MaintenancePlan::default()
            }),
            ApiQuery::DrainObstacles(request) => ApiAnswer::DrainObstacles(DrainObstacles {
                lasting: Vec::from_iter(
                    self.pinned.get(&request.node).map(|_| Problem::new("a budget", "relax it")),
                ),
                ..DrainObstacles::default()
            }),
            ApiQuery::Conditions(_) if self.has_storage => {
                let problem =
                    Problem::new("data is degraded", "wait").with_value("data").transient();
                ApiAnswer::Conditions(Some(vec![ConditionState {
                    name: "longhorn".to_owned(),
                    description: "the volumes are healthy".to_owned(),
                    problems: Vec::from_iter(self.is_degraded.then_some(problem)),
                }]))
            }
            ApiQuery::InMaintenance(node) => {
                ApiAnswer::Flag(self.is_recorded || self.cordoned.contains(node))
            }
            ApiQuery::Readmission(restarts) => ApiAnswer::PodRejections(
                restarts.iter().filter_map(|it| self.rejection(it)).collect(),
            ),
            ApiQuery::NodeEffects(nodes) => ApiAnswer::NodeEffects(self.effects(nodes)),
            ApiQuery::NodeMetadata(nodes) => {
                let change = |effect: NodeEffect| ObjectChange {
                    object: format!("Node {}", effect.previous.name),
                    kind: ObjectChangeKind::Update,
                    before: None,
                    after: None,
                };
                ApiAnswer::Changes(self.effects(nodes).into_iter().map(change).collect())
            }
            _ => return None,
        })
    }

    /// Says whether it has all its pods, and counts that as a look.
    pub(super) fn recovery(&self) -> Result<(), String> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        if self.ready_on.len() < self.replicas {
            Err(format!("{NAME} lacks a pod"))
        } else {
            Ok(())
        }
    }

    fn rejection(&self, restart: &KubeletRestart) -> Option<PodRejection> {
        let is_lost =
            |it: &String| restart.former_sysctls.contains(it) && !restart.sysctls.contains(it);
        let is_rejected = self.is_unselected || self.sysctl.as_ref().is_some_and(is_lost);
        (is_rejected && self.ready_on.contains(&restart.node)).then(|| PodRejection {
            node: restart.node.clone(),
            problem: format!("it would end a pod of {NAME}"),
            step: "admit it".to_owned(),
            is_survivable: false,
        })
    }

    fn state(&self) -> Vec<WorkloadState> {
        let mut state = WorkloadState::default();
        (state.name, state.desired, state.ready_on) =
            (NAME.to_owned(), self.replicas, self.ready_on.clone());
        let problem = (WorkloadCause::Cluster, "Unschedulable".to_owned());
        state.problem = (self.ready_on.len() < self.replicas).then_some(problem);
        vec![state]
    }

    fn effects(&self, nodes: &[NodeMetadata]) -> Vec<NodeEffect> {
        let effect = |node: &NodeMetadata| {
            let mut effect = NodeEffect::default();
            let taints = self.taints.get(&node.name).cloned().unwrap_or_default();
            effect.previous = NodeMetadata { taints, ..node.clone() };
            effect.evicted.extend(self.ready_on.contains(&node.name).then(|| NAME.to_owned()));
            (effect.previous != *node).then_some(effect)
        };
        nodes.iter().filter_map(effect).collect()
    }
}
