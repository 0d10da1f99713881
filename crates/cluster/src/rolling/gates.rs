//! The conditions of a rolling change that concern Kubernetes rather than the store's quorum.

use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::health::Aspect;

use crate::health::{ClusterHealth, follows_a_deleted_node, is_loss_of_node};
use crate::safety::SafetyRule;

/// Returns a key that sorts the most broken servers first: stopping them costs the least, and may
/// repair what the others need before they can stop.
pub fn soundness(health: &ClusterHealth, host: &str) -> (bool, bool) {
    let has_api_fault = health.faults_on(host).any(|fault| fault.check == Aspect::ApiServer);
    (!has_api_fault, health.faults_on(host).next().is_none())
}

/// Checks that an API server keeps working while the hosts `stopping` are down. `api_servers` are the
/// hosts that belong to the cluster and should run one.
///
/// # Errors
/// Fails only if there is something to lose: not with a single API server, nor if none works.
pub fn check_api_remains(
    health: &ClusterHealth,
    api_servers: &[&str],
    stopping: &[&str],
) -> Result<(), Problem<SafetyRule>> {
    let working = health.ready_api_servers();
    if api_servers.len() < 2
        || working.is_empty()
        || working.iter().any(|it| !stopping.contains(it))
    {
        return Ok(());
    }
    let broken: Vec<&str> =
        api_servers.iter().copied().filter(|it| !working.contains(it)).collect();
    let mut lines =
        vec![format!("stopping {} would leave no working API server", working.join(", "))];
    lines.extend(broken.iter().filter_map(|host| health.faults_on(host).next()).map(Problem::line));
    let hint = if broken.is_empty() {
        "set `serial: 1` on the play".to_owned()
    } else {
        let hosts = broken.join(", ");
        format!("repair {hosts} first with `k3sup-rs up`; `k3sup-rs doctor` names the cause")
    };
    Err(SafetyRule::QuorumRisk.violated(lines.join("; ")).advise(hint))
}

/// The places at which a new fault of an aspect counts against the restart of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blame {
    /// On that node, if the aspect was good there.
    Node,
    /// Like [`Self::Node`], and on any host that is lost since the restart of an API server.
    NodeAndClients,
    /// On any host on which it was good. An old fault moves with the pods, so there must be more
    /// faults than before, unless the fault is in the node's own rules.
    Network,
    /// Anywhere. Only faults of such an aspect are reported, so there must be more than before.
    Cluster,
    Never,
}

const fn blame(aspect: Aspect) -> Blame {
    match aspect {
        Aspect::Reach
        | Aspect::Service
        | Aspect::Components
        | Aspect::ApiServer
        | Aspect::Controllers
        | Aspect::Kubelet
        | Aspect::Pods => Blame::Node,
        Aspect::Node => Blame::NodeAndClients,
        Aspect::ServiceRules | Aspect::PodNetwork | Aspect::Dns => Blame::Network,
        Aspect::Store
        | Aspect::Extensions
        | Aspect::UpstreamDns
        | Aspect::HostPorts
        | Aspect::Endpoints => Blame::Cluster,
        // The first three are warnings about objects that users create at any time. Workloads are
        // compared one by one.
        Aspect::Claims | Aspect::LoadBalancers | Aspect::NetworkPolicies | Aspect::Workloads => {
            Blame::Never
        }
    }
}

/// Returns the faults that restarting the hosts `restarted` has introduced, causes first.
pub fn regressions<'a>(
    before: &ClusterHealth,
    after: &'a ClusterHealth,
    restarted: &[&str],
) -> Vec<&'a Problem<Aspect>> {
    let has_api_server = before.ready_api_servers().iter().any(|it| restarted.contains(it));
    let is_new = |fault: &&Problem<Aspect>| {
        let aspect = if fault.check == Aspect::Reach { Aspect::Service } else { fault.check };
        let host = fault.host();
        let earlier = || before.assessments.iter().filter(move |it| it.check == aspect);
        let was_good = earlier()
            .any(|it| it.severity == Severity::Good && (host.is_none() || it.host() == host));
        let is_local = host.is_some_and(|host| restarted.contains(&host));
        let count =
            |health: &ClusterHealth| health.faults().filter(|it| it.check == aspect).count();
        let has_spread = count(after) > count(before);
        match blame(aspect) {
            _ if follows_a_deleted_node(fault) => false,
            Blame::Node => was_good && is_local,
            Blame::NodeAndClients => {
                was_good
                    && (is_local || (has_api_server && host.is_some() && is_loss_of_node(fault)))
            }
            Blame::Network => {
                was_good && (has_spread || (is_local && aspect == Aspect::ServiceRules))
            }
            Blame::Cluster => has_spread && earlier().all(|it| it.severity != Severity::Unknown),
            Blame::Never => false,
        }
    };
    after.faults().filter(is_new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

    /// Returns the health with one of `+` (good), `-` (bad) and `?` (not checked) for each server.
    fn health(aspect: Aspect, states: &str) -> ClusterHealth {
        let assess = |(host, state)| {
            let severity = match state {
                '+' => Severity::Good,
                '-' => Severity::Bad,
                _ => Severity::Unknown,
            };
            Problem::of(aspect, severity, "down").on(host)
        };
        let assessments = SERVERS.into_iter().zip(states.chars()).map(assess).collect();
        ClusterHealth { assessments, ..ClusterHealth::default() }
    }

    #[test]
    fn only_the_last_working_api_server_of_several_must_stay() {
        let check = |states, servers: &[&str], stopping: &[&str]| {
            check_api_remains(&health(Aspect::ApiServer, states), servers, stopping)
        };
        assert_eq!(
            check("-+-", &SERVERS, &["s2"]).unwrap_err().message,
            "stopping s2 would leave no working API server; s1: down; s3: down"
        );
        assert!(check("+++", &SERVERS, &SERVERS).is_err());
        assert_eq!(check("-+-", &SERVERS, &["s1", "s3"]), Ok(()));
        assert_eq!(check("++-", &SERVERS, &["s2"]), Ok(()));
        assert_eq!(check("---", &SERVERS, &["s2"]), Ok(()));
        assert_eq!(check("+--", &["s1"], &["s1"]), Ok(()), "the others have yet to join");
    }

    #[test]
    fn only_what_worked_before_must_work_again() {
        for (aspect, before, after, count) in [
            (Aspect::Kubelet, "+-+", "--+", 1),
            (Aspect::Kubelet, "-++", "-++", 0),
            (Aspect::Kubelet, "?++", "-++", 0),
            (Aspect::Kubelet, "+++", "+-+", 0),
            (Aspect::PodNetwork, "+++", "+-+", 1),
            (Aspect::PodNetwork, "+-+", "-++", 0),
            (Aspect::PodNetwork, "+-+", "--+", 1),
            (Aspect::Extensions, "+++", "---", 3),
            (Aspect::Extensions, "-++", "+-+", 0),
            (Aspect::Extensions, "???", "---", 0),
            (Aspect::Endpoints, "+++", "+-+", 1),
            (Aspect::Store, "+++", "+-+", 1),
            (Aspect::Workloads, "+++", "---", 0),
        ] {
            let later = health(aspect, after);
            let found = regressions(&health(aspect, before), &later, &["s1"]);
            assert_eq!(found.len(), count, "{aspect:?}: {before} to {after}");
        }
    }
}
