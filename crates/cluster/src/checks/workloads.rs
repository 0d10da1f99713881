//! Checks whether applications survive the loss of a node, and whether their network works.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::ConditionState;

/// The number of objects that a finding names.
const NAMES_MAX: usize = 10;

/// The state of a cluster's workloads.
#[derive(Clone, Debug, Default)]
pub struct WorkloadFacts {
    /// All Kubernetes nodes.
    pub nodes: Vec<NodeLoss>,
    /// The nodes with a ready pod of the cluster's DNS, if it has a Service.
    pub dns_nodes: Option<Vec<String>>,
    /// The results of the network test, if it ran.
    pub network: Vec<NetworkResult>,
}

/// The effect of losing one node. Objects are named `namespace/name`.
#[derive(Clone, Debug, Default)]
pub struct NodeLoss {
    /// The node's name.
    pub node: String,
    /// The reason that the node is not Ready.
    pub problem: Option<String>,
    /// The Services whose ready pods are all on this node.
    pub services: Vec<String>,
    /// The claims whose volumes only this node can use.
    pub claims: Vec<String>,
    /// The pods that no controller would recreate.
    pub unmanaged_pods: Vec<String>,
}

/// The result of the network test on one node.
#[derive(Clone, Debug, Default)]
pub struct NetworkResult {
    /// The node's name.
    pub node: String,
    /// The reason that the test did not run.
    pub problem: Option<String>,
    /// The nodes whose pods did not respond.
    pub unreachable: Vec<String>,
    /// The nodes whose pods sent a small response, but not a large one.
    pub stalled: Vec<String>,
    /// Whether the cluster's DNS resolved a Service.
    pub resolves_names: bool,
}

/// Returns the findings about the applications, given the Services whose pods have their data on their
/// node. A finding's host is the name of a Kubernetes node.
pub fn check_applications(facts: &WorkloadFacts, stateful: &[String]) -> Vec<Problem> {
    let mut findings = Vec::new();
    // That everything depends on the only node is no news.
    for node in facts.nodes.iter().filter(|_| facts.nodes.len() > 1) {
        let found = [check_services(node, stateful), check_volumes(node)];
        findings.extend(found.map(|finding| finding.on(&node.node)));
    }
    let has_dns = facts.dns_nodes.is_some();
    findings
        .extend(facts.network.iter().map(|result| check_network(result, has_dns).on(&result.node)));
    findings
}

/// Returns the finding for workloads that could not be read.
pub fn unreadable(check: Check, reason: &str) -> Problem {
    Problem::unknown(check, format!("the Kubernetes API cannot be queried: {reason}"))
}

/// Returns the finding for a disruption budget that blocks every drain.
pub fn blocking_budget(Problem { message, remedy, .. }: &Problem) -> Problem {
    Problem::warning(
        Check::Workloads,
        "blocks drains",
        format!("{message}, so `reboot` and `upgrade` cannot drain its nodes"),
    )
    .advise(remedy.clone())
}

/// Returns the finding for a condition that must hold before a node is disrupted.
pub fn maintenance_condition(state: &ConditionState) -> Problem {
    let problems: Vec<String> = state.problems.iter().map(|it| it.message.clone()).collect();
    let finding = if problems.is_empty() {
        Problem::passed(Check::Workloads, state.description.as_str())
    } else {
        let message = format!("restarts, reboots and removals are held back: {}", names(&problems));
        Problem::warning(Check::Workloads, "blocks maintenance", message)
            .advise(condition_remedy(state))
    };
    finding.with_impact(
        "a node that goes down may have the last copy of data that is not replicated again yet",
    )
}

fn condition_remedy(state: &ConditionState) -> Remedy {
    // Settings that cannot be read have no name.
    if state.name.is_empty() {
        return Remedy::manual("correct that variable in the inventory");
    }
    let mut ignored: Vec<&str> = state.problems.iter().map(|it| it.value.as_str()).collect();
    ignored.sort_unstable();
    ignored.dedup();
    if ignored.len() > NAMES_MAX {
        ignored = vec![state.name.as_str()];
    }
    let is_mistake = state.problems.iter().any(|it| !it.is_transient && it.value == state.name);
    let repair = if is_mistake && state.name.starts_with(char::is_uppercase) {
        format!("correct the entry with `kind: {}` in `maintenance_conditions`", state.name)
    } else {
        format!("remove the cause, so that {}", state.description)
    };
    let ignore = format!("add `{}` to the list `maintenance_ignore`", ignored.join("`, `"));
    Remedy::manual(repair).or(Remedy::manual(ignore).when("you accept the risk"))
}

/// Checks the address in the kubeconfig. `server` is the only server that it leads to, if any.
pub fn check_endpoint(url: &str, server: Option<&str>) -> Problem {
    let Some(server) = server else { return Problem::passed(Check::Endpoint, url) };
    let message = format!(
        "the kubeconfig points at {server} ({url}); if that server dies, kubectl fails although the cluster runs"
    );
    let step = "set `api_vip` to a free address, add a load balancer, or set `api_endpoint` to a \
                name for all servers; see docs/guide/loadbalancers.md";
    Problem::warning(Check::Endpoint, url, message).advise(step)
}

fn check_services(node: &NodeLoss, stateful: &[String]) -> Problem {
    let mut effects = Vec::new();
    if !node.services.is_empty() {
        effects
            .push(format!("these Services lose their last ready pod: {}", names(&node.services)));
    }
    if !node.unmanaged_pods.is_empty() {
        effects
            .push(format!("no controller recreates these pods: {}", names(&node.unmanaged_pods)));
    }
    if effects.is_empty() {
        return Problem::passed(Check::Workloads, "redundant");
    }
    let value = format!("{} at risk", node.services.len() + node.unmanaged_pods.len());
    Problem::warning(Check::Workloads, value, format!("if this node dies, {}", effects.join("; ")))
        .advise(redundancy_remedy(node, stateful))
}

/// Returns one sentence for each kind of application that depends on `node`.
fn redundancy_remedy(node: &NodeLoss, stateful: &[String]) -> Remedy {
    let (with_data, without_data): (Vec<String>, Vec<String>) =
        node.services.iter().cloned().partition(|service| stateful.contains(service));
    let advice = [
        (
            &without_data,
            "run two or more replicas, and spread them with `topologySpreadConstraints`; a workload that has both needs `kubectl rollout restart`",
        ),
        (
            &with_data,
            "add no replica, because the data is on this node; back it up, or move it to replicated storage",
        ),
        (&node.unmanaged_pods, "create a Deployment in the place of the pod"),
    ];
    let advice = advice.into_iter().filter(|(objects, _)| !objects.is_empty());
    let remedies =
        advice.map(|(objects, step)| Remedy::manual(format!("for {}, {step}", names(objects))));
    remedies.reduce(Remedy::or).unwrap_or_default()
}

fn check_volumes(node: &NodeLoss) -> Problem {
    if node.claims.is_empty() {
        return Problem::passed(Check::Volumes, "none");
    }
    let message = format!(
        "if this node dies, the pods of these claims cannot start elsewhere, because the volumes are on it: {}",
        names(&node.claims)
    );
    let step =
        "back up their contents, which no snapshot of the cluster has, or use replicated storage";
    Problem::warning(Check::Volumes, format!("{} local", node.claims.len()), message).advise(step)
}

fn check_network(result: &NetworkResult, has_dns: bool) -> Problem {
    if let Some(reason) = result.problem.as_ref().and_then(|it| it.strip_prefix(NO_SANDBOX)) {
        let step = format!(
            "repair the container runtime or the network plugin on {}, as the message says",
            result.node
        );
        return Problem::failure(
            Check::PodNetwork,
            "no pods",
            format!("no new pod starts on it: {reason}"),
        )
        .advise(step);
    }
    if let Some(problem) = &result.problem {
        return Problem::warning(
            Check::PodNetwork,
            "untested",
            format!("the pod of the network test did not run: {problem}"),
        )
        .advise("remove that cause, and repeat the test");
    }
    if !result.unreachable.is_empty() {
        let message = format!("its pods cannot reach the pods on {}", names(&result.unreachable));
        let step = "check that firewalls pass the pod network and its overlay's UDP port, and the \
                    nodes' routes";
        return Problem::failure(Check::PodNetwork, "unreachable", message).advise(step);
    }
    if !result.stalled.is_empty() {
        let message = format!(
            "small responses arrive from the pods on {}, but large ones stall",
            names(&result.stalled)
        );
        let step = "lower the MTU of the nodes' interfaces to that of the path between them, and \
                    restart the nodes";
        return Problem::failure(Check::PodNetwork, "mtu", message).advise(step);
    }
    if has_dns && !result.resolves_names {
        return Problem::failure(
            Check::PodNetwork,
            "no dns",
            "its pods cannot resolve the names of Services",
        )
        .advise(
            "check kube-proxy on this node, and: kubectl -n kube-system logs -l k8s-app=kube-dns",
        );
    }
    Problem::passed(Check::PodNetwork, "connected")
}

/// Lists the first few of `all`.
pub(crate) fn names(all: &[String]) -> String {
    match all.split_at_checked(NAMES_MAX) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        _ => all.join(", "),
    }
}

/// The start of a [`NetworkResult::problem`] if the node gave the pod no sandbox.
pub const NO_SANDBOX: &str = "the test pod got no sandbox: ";

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;

    use super::*;

    fn problems(facts: &WorkloadFacts) -> Vec<(Check, Option<String>)> {
        let findings = check_applications(facts, &[])
            .into_iter()
            .filter(|finding| finding.severity >= Severity::Warning);
        findings.map(|finding| (finding.check, finding.host().map(str::to_owned))).collect()
    }

    #[test]
    fn a_test_pod_without_a_sandbox_is_a_fault_and_one_without_its_image_is_not() {
        let severity = |problem: String| {
            let result = NetworkResult { problem: Some(problem), ..NetworkResult::default() };
            check_network(&result, true).severity
        };
        assert_eq!(severity(format!("{NO_SANDBOX}runc create failed")), Severity::Bad);
        assert_eq!(severity("ErrImagePull".to_owned()), Severity::Warning);
    }

    #[test]
    fn the_advice_for_a_condition_has_the_names_to_write() {
        let advice = |problem| {
            let (name, description) = ("Cluster".to_owned(), "each Cluster is ready".to_owned());
            String::from(condition_remedy(&ConditionState {
                name,
                description,
                problems: vec![problem],
            }))
        };
        let unready = advice(Problem::failure(Check::Workloads, "db", "").transient());
        assert!(unready.contains("add `db` to the list `maintenance_ignore`"), "{unready}");
        let unknown = advice(Problem::failure(Check::Workloads, "Cluster", ""));
        assert!(unknown.contains("the entry with `kind: Cluster`"), "{unknown}");
    }

    #[test]
    fn only_an_application_without_local_data_is_advised_to_add_replicas() {
        let advice = |services: &[&str]| {
            let services = services.iter().map(|it| (*it).to_owned()).collect();
            let node = NodeLoss { services, ..NodeLoss::default() };
            check_services(&node, &["shop/db".to_owned()]).remedy.to_string()
        };
        let both = advice(&["shop/db", "shop/web"]);
        assert!(both.starts_with("for shop/web, run two or more replicas"), "{both}");
        assert!(both.contains(". For shop/db, add no replica"), "{both}");
        assert!(!advice(&["shop/db"]).contains("two or more"));
    }

    #[test]
    fn single_points_of_failure_matter_only_with_several_nodes() {
        let node = |name: &str| NodeLoss { node: name.to_owned(), ..NodeLoss::default() };
        let busy = NodeLoss {
            services: vec!["shop/web".into()],
            claims: vec!["shop/db".into()],
            ..node("a")
        };
        let mut facts = WorkloadFacts {
            nodes: vec![busy],
            dns_nodes: Some(vec!["a".into()]),
            network: Vec::new(),
        };
        assert_eq!(problems(&facts), []);
        facts.nodes.push(node("b"));
        let a = Some("a".to_owned());
        assert_eq!(problems(&facts), [(Check::Workloads, a.clone()), (Check::Volumes, a)]);
    }
}
