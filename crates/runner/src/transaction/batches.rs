//! Divides a batch whose drains would together stop every replica of a workload.

use std::collections::BTreeSet;

use k3sup_rs_cluster::health::WorkloadState;

use super::api;
use super::node::Node;
use crate::Run;

/// Returns the groups of `nodes` that are disrupted one after another.
pub(super) async fn divide(run: &mut Run<'_>, nodes: Vec<Node>) -> Vec<Vec<Node>> {
    let drained = nodes.iter().filter(|node| node.interrupts() && node.request.drain);
    let drained: BTreeSet<String> =
        drained.map(|node| run.cluster.node_name(&node.name).to_owned()).collect();
    if drained.len() < 2 || !run.cluster.has_kubernetes() {
        return vec![nodes];
    }
    // A drain itself reports an API that does not respond.
    let workloads = api::workloads(run).await.unwrap_or_default();
    let Some(workload) = workloads.iter().find(|it| is_spread_over(it, &drained)) else {
        return vec![nodes];
    };
    run.context.warn(format!(
        "{} are drained one at a time, because they have all ready pods of {}",
        Vec::from_iter(drained).join(", "),
        workload.name
    ));
    nodes.into_iter().map(|node| vec![node]).collect()
}

/// Returns whether `workload` survives the drain of any one of `nodes`, but not of all.
fn is_spread_over(workload: &WorkloadState, nodes: &BTreeSet<String>) -> bool {
    let places: BTreeSet<String> = workload.ready_on.iter().cloned().collect();
    !["Service", "DaemonSet"].contains(&workload.kind())
        && places.len() > 1
        && places.is_subset(nodes)
}
