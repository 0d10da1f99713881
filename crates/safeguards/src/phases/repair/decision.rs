//! Decides whether a node is broken, and how and when `up` repairs it. Performs no I/O.

use k3sup_rs_protocol::ServiceFacts;
use k3sup_rs_protocol::view::ClusterView;
use serde::Serialize;

/// The seconds for which a running node may fail to respond because its host is busy.
const BUSY_S: u64 = 20;

/// The seconds that a node gets to notice that the servers are back, or to outlast a peak of load.
const RECOVERY_S: u64 = 60;

/// The seconds for which a new process may be starting, on a slow host.
const STARTUP_S: u64 = 180;

/// The state of a node's main process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProcessState {
    /// Whether a signal has stopped it.
    pub(super) is_frozen: bool,
    pub(super) age_s: u64,
    /// The number of times that the service manager has restarted it.
    pub(super) restarts: u32,
}

/// The state of the store, as the servers report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreState {
    /// There is a leader. The flag says whether this node's member responds.
    Serving { has_vote: bool },
    /// There is no leader, and a server is down.
    LacksServers,
    /// No server reports a leader, although all of them run.
    Unknown,
}

/// A node that has been set up before.
#[derive(Clone, Copy)]
pub(super) struct NodeObservation<'a> {
    pub(super) is_server: bool,
    pub(super) service: &'a ServiceFacts,
    pub(super) process: ProcessState,
    /// The node's own report, if it responds.
    pub(super) view: Option<&'a ClusterView>,
}

/// The reason that a node serves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outage {
    Stopped,
    Crashing,
    Frozen,
}

/// The group with which a node is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairStage {
    /// Servers that do not vote. They start in parallel, because they may need each other.
    DownServers,
    /// Servers that may vote, and therefore restart one at a time.
    Voters,
    Agents,
}

/// The repair of one node. `plays/repair.yml` describes the fields.
#[derive(Clone, Debug, Serialize)]
pub(super) struct NodeRepair {
    #[serde(skip)]
    pub(super) stage: RepairStage,
    pub(super) reason: String,
    pub(super) outage: Option<Outage>,
    pub(super) grace: u64,
    pub(super) patience: u64,
    pub(super) only_waits: bool,
    pub(super) keeps_release: bool,
    pub(super) is_retried: bool,
}

impl NodeObservation<'_> {
    /// Returns why the node is not ready, by its own report.
    pub(super) fn problem(&self) -> Option<&str> {
        match self.view {
            None if self.service.starting => Some("it has not finished starting"),
            None => Some("it does not respond"),
            Some(view) if view.ready => view.kubernetes.as_ref()?.problem.as_deref(),
            Some(view) => Some(view.not_ready_reason.as_deref().unwrap_or("it is not ready")),
        }
    }

    /// Returns the evidence that the node is down, and not merely slow.
    pub(super) fn outage(&self) -> Option<Outage> {
        let Self { service, process, .. } = self;
        let is_between_starts = service.starting && service.pid.is_none();
        let is_looping = process.restarts >= 2 && process.age_s < BUSY_S && self.view.is_none();
        if service.failed || is_between_starts {
            Some(Outage::Crashing)
        } else if !service.active && !service.starting {
            Some(Outage::Stopped)
        } else if process.is_frozen {
            Some(Outage::Frozen)
        } else {
            is_looping.then_some(Outage::Crashing)
        }
    }

    /// Returns the node's repair, or `None` if it works.
    pub(super) fn repair(&self, store: StoreState) -> Option<NodeRepair> {
        let has_vote = store == StoreState::Serving { has_vote: true };
        let outage = self.outage();
        let reason = match outage {
            Some(Outage::Stopped) => "its service is not running",
            Some(Outage::Crashing) => "its service keeps failing",
            Some(Outage::Frozen) => "its process is frozen",
            None => self.problem()?,
        };
        // A server that crashes late votes for a moment after each start.
        let is_flapping =
            has_vote && outage == Some(Outage::Crashing) && self.service.pid.is_some();
        let never_served = store == StoreState::Unknown && self.service.starting;
        let stage = match outage {
            _ if !self.is_server => RepairStage::Agents,
            Some(_) if !is_flapping => RepairStage::DownServers,
            None if never_served => RepairStage::DownServers,
            _ => RepairStage::Voters,
        };
        let is_serving = matches!(store, StoreState::Serving { .. });
        let kubernetes = self.view.and_then(|view| view.kubernetes.as_ref());
        let has_crash_loop = is_serving && kubernetes.is_some_and(|it| it.crash_loop().is_some());
        let startup_s = STARTUP_S.saturating_sub(self.process.age_s.saturating_add(BUSY_S));
        // A service that has a start time has told the service manager that it was ready.
        let has_hung = self.view.is_none() && self.service.active_since_unix_ms.is_some();
        let (grace, patience) = match store {
            _ if outage.is_some() || has_crash_loop => (0, 0),
            StoreState::LacksServers => (RECOVERY_S, RECOVERY_S),
            _ if !is_serving && !self.is_server => (RECOVERY_S, RECOVERY_S),
            // The other servers confirm that it does not respond.
            StoreState::Serving { has_vote: false } if has_hung && self.is_server => (BUSY_S, 0),
            _ if has_hung => (BUSY_S, RECOVERY_S),
            _ if self.service.starting => (BUSY_S, startup_s),
            _ => (BUSY_S, startup_s.max(RECOVERY_S)),
        };
        Some(NodeRepair {
            stage,
            reason: reason.to_owned(),
            outage: outage.filter(|_| !is_flapping),
            grace,
            patience,
            // A restart cannot give a member a leader, and takes away a vote.
            only_waits: self.is_server && !is_serving && outage.is_none() && self.view.is_some(),
            keeps_release: false,
            is_retried: false,
        })
    }
}

/// Returns the batches of the repair, in order. Agents need a working server, but not all of them.
pub(super) fn batches<'a>(
    nodes: &[(&'a str, RepairStage)],
    has_working_server: bool,
) -> Vec<Vec<&'a str>> {
    let of = |stage| nodes.iter().filter(move |node| node.1 == stage).map(|node| node.0);
    let mut batches: Vec<Vec<&str>> = vec![of(RepairStage::DownServers).collect()];
    batches.extend(of(RepairStage::Voters).map(|name| vec![name]));
    let position = if has_working_server { 1 } else { batches.len() };
    batches.insert(position, of(RepairStage::Agents).collect());
    batches.retain(|batch| !batch.is_empty());
    batches
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::RepairStage::{Agents, DownServers, Voters};
    use super::*;

    const VOTES: StoreState = StoreState::Serving { has_vote: true };
    const SILENT: StoreState = StoreState::Serving { has_vote: false };

    fn starting() -> ServiceFacts {
        ServiceFacts { exists: true, starting: true, pid: Some(7), ..ServiceFacts::default() }
    }

    fn active() -> ServiceFacts {
        ServiceFacts { active: true, starting: false, active_since_unix_ms: Some(1), ..starting() }
    }

    fn server(service: &ServiceFacts, age_s: u64) -> NodeObservation<'_> {
        let process = ProcessState { age_s, ..ProcessState::default() };
        NodeObservation { is_server: true, service, process, view: None }
    }

    fn timing(node: NodeObservation<'_>, store: StoreState) -> (RepairStage, u64, u64) {
        let repair = node.repair(store).unwrap();
        (repair.stage, repair.grace, repair.patience)
    }

    #[test]
    fn a_server_that_is_down_restarts_at_once() {
        let stopped = ServiceFacts::default();
        let failed = ServiceFacts { failed: true, ..ServiceFacts::default() };
        let (crashed, running) = (ServiceFacts { pid: None, ..starting() }, active());
        let (mut frozen, mut looping) = (server(&running, 1), server(&running, 1));
        (frozen.process.is_frozen, looping.process.restarts) = (true, 2);
        for node in [server(&stopped, 0), server(&failed, 0), server(&crashed, 0), frozen, looping]
        {
            assert_eq!(timing(node, SILENT), (DownServers, 0, 0));
        }
        assert_eq!(timing(looping, VOTES), (Voters, 0, 0));
    }

    #[test]
    fn a_server_whose_component_crashes_still_votes() {
        let component = json!({ "name": "kubelet", "problem": "it ended", "crashes": 2 });
        let kubernetes = json!({ "problem": "it ended", "components": [component] });
        let view = json!({ "ready": true, "kubernetes": kubernetes });
        let (view, service): (ClusterView, _) = (serde_json::from_value(view).unwrap(), active());
        let node = NodeObservation { view: Some(&view), ..server(&service, 5) };
        assert_eq!(timing(node, VOTES), (Voters, 0, 0));
    }

    #[test]
    fn a_slow_node_gets_time_before_it_counts_as_stuck() {
        assert_eq!(timing(server(&starting(), 10), SILENT), (Voters, 20, 150));
        assert_eq!(timing(server(&starting(), 600), SILENT), (Voters, 20, 0));
        assert_eq!(timing(server(&active(), 10), SILENT), (Voters, 20, 0));
        assert_eq!(timing(server(&active(), 600), StoreState::Unknown), (Voters, 20, 60));
        assert_eq!(timing(server(&starting(), 600), StoreState::Unknown), (DownServers, 20, 0));
    }

    #[test]
    fn a_node_that_waits_for_quorum_is_not_broken() {
        let (service, view) = (active(), ClusterView::default());
        let node = NodeObservation { view: Some(&view), ..server(&service, 600) };
        assert!(node.repair(StoreState::LacksServers).unwrap().only_waits);
        assert!(!node.repair(SILENT).unwrap().only_waits);
        let agent = NodeObservation { is_server: false, ..node };
        assert_eq!(timing(agent, StoreState::LacksServers), (Agents, 60, 60));
    }

    #[test]
    fn voters_restart_alone_and_precede_the_agents_if_no_server_works() {
        let nodes =
            [("a", Agents), ("b", Voters), ("c", Voters), ("d", DownServers), ("e", Agents)];
        let order = |works| batches(&nodes, works).iter().map(|it| it.concat()).collect::<Vec<_>>();
        assert_eq!(order(true), ["d", "ae", "b", "c"]);
        assert_eq!(order(false), ["d", "b", "c", "ae"]);
    }
}
