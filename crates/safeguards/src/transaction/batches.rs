//! Divides a batch whose nodes together may hold every replica of a workload or of its data.

use std::collections::BTreeSet;

use k3sup_rs_protocol::health::WorkloadState;

use super::node::Node;
use super::{api, conditions};
use crate::Run;

/// Returns the groups of `nodes` that are disrupted one after another.
pub(super) async fn divide(run: &mut Run<'_>, nodes: Vec<Node>) -> Vec<Vec<Node>> {
    if has_conditions(run, &nodes).await {
        run.context.warn(
            "`agent_batch` has no effect, because each node waits for the maintenance conditions",
        );
        return nodes.into_iter().map(|node| vec![node]).collect();
    }
    let drained = nodes.iter().filter(|node| node.interrupts() && node.request.drain);
    let drained: BTreeSet<String> =
        drained.map(|node| run.cluster.node_name(&node.name).to_owned()).collect();
    if drained.len() < 2 || !run.cluster.has_kubernetes() {
        return vec![nodes];
    }
    let reason = match api::workloads(run).await {
        Ok(workloads) => match workloads.iter().find(|workload| is_spread_over(workload, &drained))
        {
            Some(workload) => format!("they have all ready pods of {}", workload.name),
            None => return vec![nodes],
        },
        Err(error) => format!("their pods are unknown: {error}"),
    };
    run.context.warn(format!(
        "{} are drained one at a time, because {reason}",
        Vec::from_iter(drained).join(", ")
    ));
    nodes.into_iter().map(|node| vec![node]).collect()
}

/// Returns whether several of `nodes` are disrupted, and a condition must hold between two of them.
async fn has_conditions(run: &mut Run<'_>, nodes: &[Node]) -> bool {
    let gated: Vec<&Node> = nodes.iter().filter(|node| conditions::is_gated(run, node)).collect();
    if gated.len() < 2 {
        return false;
    }
    for node in gated {
        if conditions::any_applies(run, node.index).await {
            return true;
        }
    }
    false
}

/// Returns whether `workload` survives the drain of any one of `nodes`, but not of all.
fn is_spread_over(workload: &WorkloadState, nodes: &BTreeSet<String>) -> bool {
    let places: BTreeSet<String> = workload.ready_on.iter().cloned().collect();
    !["Service", "DaemonSet"].contains(&workload.kind())
        && places.len() > 1
        && places.is_subset(nodes)
}
