//! Removes nodes and all their data from hosts.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::Failure;

use crate::Context;
use crate::playbook_run::{PlaybookRun, Purpose};

/// Asks for confirmation, then returns the hosts to the state they had before `up`. The playbook's
/// `whole` flag says that all nodes are reset, so no cluster remains.
pub async fn reset(context: &Context) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    if !context.options.check {
        let target_hosts = context.options.limit.as_deref().map_or_else(
            || inventory.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
            |limit| format!("the hosts that match `{limit}`"),
        );
        let question = format!(
            "Stop the nodes of cluster {} on {target_hosts} and remove ALL THEIR DATA?",
            inventory.cluster_name
        );
        context.confirm(&question)?;
    }
    // Resetting all nodes ends the cluster on purpose, so there is no quorum to protect.
    let whole = context.options.limit.as_deref().is_none_or(|limit| {
        let selected_hosts = inventory.select(limit).unwrap_or_default();
        let is_node = |host: &&Host| matches!(host.role, Some(Role::Server | Role::Agent));
        inventory.hosts.iter().filter(is_node).all(|node| selected_hosts.contains(&node.name))
    });
    let playbook = PlaybookRun::new("reset.yml", Purpose::Reset { whole });
    playbook.on(inventory).run_to_success(context).await.map(drop)
}
