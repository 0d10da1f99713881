//! Implements `order: rolling`: the cluster is observed again before each wave (`serial` batch of
//! hosts), and [`ServerCondition::rank`] decides which server is next.

use k3sup_rs_cluster::health::HealthScope;
use k3sup_rs_cluster::rolling;
use k3sup_rs_cluster::rolling::ServerCondition;
use k3sup_rs_core::error::Failure;

use crate::Run;
use crate::health::observe_health;
use crate::observe::ClusterRun as _;
use crate::phases::api_servers::guards_kubernetes;
use crate::phases::{CLUSTER_STATE, add_phases};

/// Sorts the remaining hosts of a play. Before the first wave, also checks that the whole
/// rollout is feasible.
///
/// # Errors
/// Returns an error, before anything is stopped, if the rollout is not feasible.
pub(crate) async fn sort_rolling(
    run: &mut Run<'_>,
    host_indices: &mut [usize],
    is_first_wave: bool,
) -> Result<(), Failure> {
    add_phases(run, CLUSTER_STATE).await?;
    if !is_first_wave && !run.context.options.check {
        run.reobserve_cluster().await;
    }
    let hosts = host_indices.iter().filter_map(|index| run.hosts.get(*index));
    let nodes: Vec<String> =
        hosts.map(|host| run.cluster.node_name(host.name()).to_owned()).collect();
    if is_first_wave && let Err(finding) = rolling::check_feasible(run.best_view(), &nodes) {
        return run.refuse(&[finding]);
    }
    let health = if guards_kubernetes(run) && host_indices.len() > 1 {
        Some(observe_health(run, HealthScope::ControlPlane).await)
    } else {
        None
    };
    host_indices.sort_by_cached_key(|index| {
        let host = run.hosts.get(*index)?.name();
        let mut server = ServerCondition::new(run.cluster.components(host))
            .in_view(run.best_view(), run.cluster.node_name(host));
        if let Some(health) = &health {
            (server.has_working_api, server.works) = rolling::gates::soundness(health, host);
            server.has_unverified_change = run.policy.transactions.is_open(host);
        }
        Some(server.rank())
    });
    Ok(())
}
