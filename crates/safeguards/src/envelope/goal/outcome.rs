//! Compares the nodes before and after a command with its goal. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_cluster::split_brain::best_view;
use k3sup_rs_protocol::health::{NodeState, WorkloadCause, WorkloadState};
use k3sup_rs_protocol::view::ClusterView;

use super::{Expectation, Goal, count};

/// What the cluster says about one node.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeStatus {
    is_ready: bool,
    /// Whether it runs pods and is not cordoned; `None` if it has no Node object.
    is_schedulable: Option<bool>,
    program: String,
    kubernetes: String,
    /// The sum of the expiry times of a server's certificates.
    certificate_times: u64,
}

/// The nodes of a cluster, by their names.
pub(super) type Nodes = BTreeMap<String, NodeStatus>;

/// Combines the `views` of the servers with the Node `objects`.
pub(super) fn nodes(views: &[ClusterView], objects: &[NodeState]) -> Nodes {
    let mut nodes = Nodes::new();
    for node in best_view(views.iter()).iter().flat_map(|view| &view.nodes) {
        let (is_ready, program) = (node.ready, node.version.clone());
        nodes.insert(node.name.clone(), NodeStatus { is_ready, program, ..NodeStatus::default() });
    }
    for view in views {
        let Some(node) = nodes.get_mut(&view.node_name) else { continue };
        node.kubernetes = view.kubernetes.as_ref().map_or_default(|it| it.version.clone());
        node.certificate_times =
            view.certificates.iter().fold(0, |sum, it| sum.saturating_add(it.not_after_unix_s));
    }
    for object in objects {
        let unlisted = || NodeStatus { is_ready: true, ..NodeStatus::default() };
        let node = nodes.entry(object.name.clone()).or_insert_with(unlisted);
        node.is_ready &= object.problem.is_none();
        node.is_schedulable = Some(node.is_ready && !object.is_cordoned);
        node.kubernetes.clone_from(&object.version);
    }
    nodes
}

/// Counts the nodes with these `names` as not ready, whatever the cluster says about them.
pub(super) fn mark_unready(nodes: &mut Nodes, names: &[String]) {
    for (_, node) in nodes.iter_mut().filter(|(name, _)| names.contains(name)) {
        node.is_ready = false;
        node.is_schedulable = node.is_schedulable.and(Some(false));
    }
}

/// Counts the pods on the nodes with these `names` as not ready.
pub(super) fn discount_absent(workloads: &mut [WorkloadState], names: &[String]) {
    for workload in workloads {
        if let Some(node) = workload.ready_on.extract_if(.., |it| names.contains(it)).last() {
            let problem = (WorkloadCause::Cluster, format!("its node {node} is unreachable"));
            workload.problem.get_or_insert(problem);
        }
    }
}

/// The facts from which the end of a command is judged.
pub(super) struct Outcome<'a> {
    pub(super) goal: Goal,
    pub(super) expectation: &'a Expectation,
    /// The node of each reachable host that the command covers.
    pub(super) targets: &'a BTreeMap<String, String>,
    /// The hosts that leave, each with its node.
    pub(super) leaving: &'a [(&'a str, &'a str)],
    /// The number of hosts that the command has disrupted.
    pub(super) disrupted: usize,
    pub(super) before: &'a Nodes,
    pub(super) after: &'a Nodes,
}

impl Outcome<'_> {
    /// Returns each covered host that stays, with its node before and after.
    fn staying(&self) -> impl Iterator<Item = (&str, Option<&NodeStatus>, Option<&NodeStatus>)> {
        let staying = self
            .targets
            .iter()
            .filter(|(host, _)| self.leaving.iter().all(|(leaving, _)| *leaving != host.as_str()));
        staying.map(|(host, node)| (host.as_str(), self.before.get(node), self.after.get(node)))
    }

    /// Describes everything that keeps the goal from being reached.
    pub(super) fn shortfalls(&self) -> Vec<String> {
        let mut shortfalls = Vec::new();
        for (host, before, after) in self.staying() {
            match after.filter(|it| it.is_ready) {
                Some(after) => shortfalls.extend(self.shortfall_of(host, before, after)),
                None if before.is_some_and(|it| it.is_ready) => {
                    shortfalls.push(format!("{host} is no longer ready"));
                }
                None => {}
            }
        }
        match (self.goal, self.expectation, self.leaving) {
            (Goal::Removed, _, leaving) => {
                let listed = leaving.iter().filter(|(_, node)| self.after.contains_key(*node));
                shortfalls
                    .extend(listed.map(|(host, _)| format!("the cluster still lists {host}")));
            }
            (Goal::Replaced, Expectation::Successor(new), &[(_, old)]) => {
                let names = [Some(new), self.targets.get(new)];
                let is_ready = names
                    .into_iter()
                    .flatten()
                    .filter_map(|it| self.after.get(it))
                    .any(|it| it.is_ready);
                let is_due = self.before.get(old).is_some_and(|it| it.is_ready)
                    || self.before.values().any(|it| it.is_ready) && self.after.contains_key(new);
                shortfalls.extend((is_due && !is_ready).then(|| format!("{new} is not ready")));
            }
            (Goal::Restored(_) | Goal::Started, ..) => {
                let accepts_none = |nodes: &Nodes| {
                    nodes.values().filter_map(|it| it.is_schedulable).max() == Some(false)
                };
                let is_new = accepts_none(self.after)
                    && !(accepts_none(self.before) && self.after.values().all(|it| !it.is_ready));
                shortfalls.extend(is_new.then(|| "no node accepts pods".to_owned()));
            }
            _ => {}
        }
        shortfalls
    }

    fn shortfall_of(
        &self,
        host: &str,
        before: Option<&NodeStatus>,
        after: &NodeStatus,
    ) -> Option<String> {
        if let Expectation::Release { program, kubernetes, exempt_hosts } = self.expectation {
            let pairs = [(&after.kubernetes, kubernetes), (&after.program, program)];
            return pairs.into_iter().filter(|_| !exempt_hosts.contains(host)).find_map(
                |(actual, expected)| {
                    let expected = expected.as_ref()?;
                    (Version::parse(actual)? != Version::parse(expected)?)
                        .then(|| format!("{host} runs {actual} instead of {expected}"))
                },
            );
        }
        let is_old = before.is_some_and(|it| {
            it.certificate_times > 0 && it.certificate_times == after.certificate_times
        });
        (self.goal == Goal::Recertified && is_old).then(|| format!("{host} has no new certificate"))
    }

    /// Says what the command has achieved, and which nodes are not in service.
    pub(super) fn describe(&self) -> [Option<String>; 2] {
        let leaving = list(&self.leaving.iter().map(|(host, _)| *host).collect::<Vec<_>>());
        let disrupted = |action: &str| {
            (self.disrupted > 0).then(|| format!("{action} {}", count(self.disrupted, "host")))
        };
        let action = match (self.goal, self.expectation) {
            (Goal::Working(action), _) => disrupted(action),
            (Goal::Recertified, _) => disrupted("Renewed the certificates of"),
            (Goal::Upgraded, _) => Some(self.describe_upgrade()),
            (Goal::Removed, _) => Some(format!("Removed {leaving}")),
            (Goal::Replaced, Expectation::Successor(new)) if *new != leaving => {
                Some(format!("Replaced {leaving} with {new}"))
            }
            (Goal::Replaced, _) => Some(format!("Replaced {leaving}")),
            (Goal::Revoked, Expectation::Rejection { .. }) => {
                Some("The servers reject the old token".to_owned())
            }
            (Goal::Restored(action), Expectation::Release { kubernetes: Some(version), .. }) => {
                Some(format!("{action} with {version}"))
            }
            (Goal::Restored(_), Expectation::Rollback) => {
                Some("Started the old cluster".to_owned())
            }
            (Goal::Started, _) => Some("Started the cluster".to_owned()),
            (Goal::Restored(action), _) => Some(action.to_owned()),
            (Goal::Revoked | Goal::Deployed | Goal::Own, _) => None,
        };
        let idle =
            self.after.iter().filter(|(_, it)| !it.is_ready || it.is_schedulable == Some(false));
        let idle: Vec<&String> = idle.map(|(name, _)| name).collect();
        let exceptions =
            if idle.is_empty() { String::new() } else { format!(" (not {})", list(&idle)) };
        let state = if self.after.values().any(|it| it.is_schedulable.is_some()) {
            "ready and schedulable"
        } else {
            "ready"
        };
        let total = self.after.len();
        let verb = if total == 1 { "is" } else { "are" };
        let nodes = format!(
            "{} of {} {verb} {state}{exceptions}",
            total - idle.len(),
            count(total, "node")
        );
        let is_news = action.is_none()
            || !idle.is_empty()
            || !matches!(self.goal, Goal::Upgraded | Goal::Working(_));
        [action, is_news.then_some(nodes)]
    }

    fn describe_upgrade(&self) -> String {
        let pairs: Vec<_> =
            self.staying().filter_map(|(_, before, after)| before.zip(after)).collect();
        let fields: [fn(&NodeStatus) -> &str; 2] = [|it| &it.kubernetes, |it| &it.program];
        let versions = |all: &mut dyn Iterator<Item = &str>| {
            Vec::from_iter(all.filter(|it| !it.is_empty()).collect::<BTreeSet<_>>()).join(" and ")
        };
        for field in fields {
            let pairs = pairs.iter().map(|(before, after)| (field(before), field(after)));
            let changed: Vec<_> =
                pairs.filter(|(old, new)| old != new && !old.is_empty()).collect();
            if !changed.is_empty() {
                let old = versions(&mut changed.iter().map(|(old, _)| *old));
                let new = versions(&mut changed.iter().map(|(_, new)| *new));
                return format!("Upgraded {} from {old} to {new}", count(changed.len(), "node"));
            }
        }
        let [kubernetes, program] =
            fields.map(|field| versions(&mut pairs.iter().map(|(_, after)| field(after))));
        match self.disrupted {
            0 if kubernetes.is_empty() => format!("Nothing to upgrade: the nodes run {program}"),
            0 => format!("Nothing to upgrade: the nodes run {kubernetes}"),
            nodes => format!("Installed another build of {program} on {}", count(nodes, "node")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses nodes such as `a=v1.33.4`, `a=down` and `a=cordoned`.
    fn parse(text: &str) -> Nodes {
        let object = |word: &str| {
            let (mut node, (name, state)) = (NodeState::default(), word.split_once('=').unwrap());
            (node.name, node.version) = (name.to_owned(), state.to_owned());
            node.problem = (state == "down").then(String::new);
            node.is_cordoned = state == "cordoned";
            node
        };
        nodes(&[], &text.split_whitespace().map(object).collect::<Vec<_>>())
    }

    #[test]
    fn a_pod_on_an_absent_node_does_not_serve() {
        let on = |nodes: &[&str]| {
            let mut workload = WorkloadState::default();
            (workload.name, workload.desired) = ("web".to_owned(), nodes.len());
            workload.ready_on = nodes.iter().map(|it| (*it).to_owned()).collect();
            workload
        };
        let mut workloads = [on(&["b", "b"]), on(&["a", "b"])];
        discount_absent(&mut workloads, &["b".to_owned()]);
        assert_eq!(workloads[0].to_string(), "web has no ready pod (its node b is unreachable)");
        assert_eq!(workloads[1].ready_on, ["a"]);
    }

    #[test]
    fn a_goal_is_reached_only_if_the_nodes_show_it() {
        let kubernetes = Some("v1.34.3".to_owned());
        let release =
            Expectation::Release { program: None, kubernetes, exempt_hosts: BTreeSet::new() };
        let (none, successor) = (Expectation::None, Expectation::Successor("b".to_owned()));
        let (restart, restore) = (Goal::Working("Restarted"), Goal::Restored("Restored"));
        for (goal, expectation, before, after, expected) in [
            (
                Goal::Upgraded,
                &release,
                "a=v1.33.4 b=v1.33.4",
                "a=v1.34.3 b=v1.34.3",
                "Upgraded 2 nodes from v1.33.4 to v1.34.3",
            ),
            (
                Goal::Upgraded,
                &release,
                "a=v1.33.4 b=v1.33.4",
                "a=v1.34.3 b=v1.33.4",
                "b runs v1.33.4 instead of v1.34.3",
            ),
            (restart, &none, "a=1 b=1", "a=1 b=down", "b is no longer ready"),
            (
                restart,
                &none,
                "a=1 b=down",
                "a=1 b=down",
                "Restarted 1 host; 1 of 2 nodes are ready and schedulable (not b)",
            ),
            (Goal::Removed, &none, "a=1 b=1", "a=1 b=down", "the cluster still lists b"),
            (
                Goal::Removed,
                &none,
                "a=1 b=1",
                "a=1",
                "Removed b; 1 of 1 node is ready and schedulable",
            ),
            (Goal::Replaced, &successor, "a=1 b=down", "a=1 b=down", "b is not ready"),
            (restore, &none, "", "a=cordoned", "no node accepts pods"),
            (restore, &release, "a=v1.35.0", "a=v1.35.0", "a runs v1.35.0 instead of v1.34.3"),
        ] {
            let leaving = matches!(goal, Goal::Removed | Goal::Replaced).then_some(("b", "b"));
            let outcome = Outcome {
                goal,
                expectation,
                targets: &["a", "b"].map(|it| (it.to_owned(), it.to_owned())).into(),
                leaving: leaving.as_slice(),
                disrupted: 1,
                before: &parse(before),
                after: &parse(after),
            };
            let mut lines = outcome.shortfalls();
            if lines.is_empty() {
                lines.extend(outcome.describe().into_iter().flatten());
            }
            assert_eq!(lines.join("; "), expected);
        }
    }
}
