//! Gives new settings first to the agents on which their harm would interrupt the fewest workloads.

use k3sup_rs_protocol::health::WorkloadState;
use k3sup_rs_protocol::layout::Role;

use crate::Run;

/// Returns the number of `workloads` that have all their ready pods on `node`.
fn confined_count(workloads: &[WorkloadState], node: &str) -> usize {
    let is_confined = |it: &&WorkloadState| {
        !it.ready_on.is_empty() && it.ready_on.iter().all(|place| place == node)
    };
    workloads.iter().filter(|it| it.kind() != "Service").filter(is_confined).count()
}

/// Ranks the agents that are `restarting`. One whose change has yet to be verified precedes them all.
pub(crate) fn rank_agents(run: &mut Run<'_>, restarting: &[String], workloads: &[WorkloadState]) {
    for (index, host) in run.hosts.iter().enumerate() {
        let name = host.name();
        if host.fleet.role != Some(Role::Agent) || !run.cluster.is_ready(name) {
            continue;
        }
        if run.policy.transactions.is_open(name) {
            run.policy.transactions.ranks.insert(index, 0);
        } else if restarting.iter().any(|it| it == name) {
            let count = confined_count(workloads, run.cluster.node_name(name));
            run.policy.transactions.ranks.insert(index, 1 + count);
        }
    }
}

/// Sorts the ranked ones of `hosts`. The others keep their places, on which the sizes of the batches depend.
pub(crate) fn sort_agents(run: &Run<'_>, hosts: &mut [usize]) {
    let ranks = &run.policy.transactions.ranks;
    let mut ranked: Vec<usize> =
        hosts.iter().copied().filter(|it| ranks.contains_key(it)).collect();
    ranked.sort_by_key(|it| ranks.get(it).copied());
    for (place, index) in hosts.iter_mut().filter(|it| ranks.contains_key(&**it)).zip(ranked) {
        *place = index;
    }
}
