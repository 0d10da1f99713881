//! The seconds that each step in starting a node may take.
//!
//! A rollback never gets less than the default: a short timeout may be why the upgrade failed.

const START: u64 = 300;
/// A K3s server's start blocks until there is a quorum.
const K3S_CLUSTER_START: u64 = 900;
const K3S_AGENT_JOIN: u64 = 180;
/// A kubelet reports its node some time after K3s has started.
const K3S_READY_MIN: u64 = 60;
const READY_WITHOUT_KUBERNETES: u64 = 120;

/// Returns the timeout of `step` for K3s, given `k3s_start_timeout`, unless the step is unknown.
pub fn k3s(step: &str, configured: Option<u64>) -> Option<u64> {
    Some(match step {
        "start" | "upgrade" => configured.unwrap_or(START),
        "start_cluster" => configured.unwrap_or(K3S_CLUSTER_START),
        "join_agent" => configured.unwrap_or(K3S_AGENT_JOIN),
        "ready" => configured.unwrap_or(START).max(K3S_READY_MIN),
        "rollback" => configured.unwrap_or(START).max(START),
        _ => return None,
    })
}

/// Returns the timeout of `step` for the built-in node, given the time that its Kubernetes needs
/// and `upgrade_timeout`, unless the step is unknown.
pub fn built_in(step: &str, kubernetes: Option<u64>, upgrade: Option<u64>) -> Option<u64> {
    let ready = kubernetes.unwrap_or(READY_WITHOUT_KUBERNETES);
    Some(match step {
        "start" | "start_cluster" | "join_agent" => START,
        "ready" => ready,
        "upgrade" => upgrade.unwrap_or(ready),
        "rollback" => upgrade.unwrap_or(ready).max(READY_WITHOUT_KUBERNETES),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_timeout_does_not_apply_to_the_rollback() {
        let steps = ["start", "start_cluster", "join_agent", "ready", "upgrade", "rollback"];
        let of_k3s = |configured| steps.map(|step| k3s(step, configured).unwrap());
        assert_eq!(of_k3s(None), [300, 900, 180, 300, 300, 300]);
        assert_eq!(of_k3s(Some(5)), [5, 5, 5, 60, 5, 300]);
        assert_eq!(k3s("rollback", Some(600)), Some(600));
        let of_node = |kube, upgrade| steps.map(|step| built_in(step, kube, upgrade).unwrap());
        assert_eq!(of_node(None, None), [300, 300, 300, 120, 120, 120]);
        assert_eq!(of_node(Some(300), None), [300; 6]);
        assert_eq!(of_node(Some(300), Some(5)), [300, 300, 300, 300, 5, 120]);
    }
}
