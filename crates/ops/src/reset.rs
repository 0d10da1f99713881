//! Removes nodes and all their data from hosts.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;

use crate::Context;
use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::{PlaybookRun, Purpose};

/// Asks for confirmation, then returns the hosts to the state they had before `up`. The playbook's
/// `whole` flag says that all nodes are reset, so no cluster remains.
pub async fn reset(context: &Context) -> Result<(), Failure> {
    let inventory = context.inventory()?;
    let targets = context.options.limit.as_deref().map_or_else(
        || inventory.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
        |limit| format!("the hosts that match `{limit}`"),
    );
    let cluster = context.options.from_cluster.as_ref().unwrap_or(&inventory.cluster_name);
    let question =
        format!("Stop the nodes of cluster {cluster} on {targets} and remove ALL THEIR DATA?");
    // Resetting all nodes ends the cluster on purpose, so there is no quorum to protect.
    let whole = context.options.limit.as_deref().is_none_or(|limit| {
        let selected_hosts = inventory.select(limit).unwrap_or_default();
        let is_node = |host: &&Host| matches!(host.role, Some(Role::Server | Role::Agent));
        inventory.hosts.iter().filter(is_node).all(|node| selected_hosts.contains(&node.name))
    });
    let request = OperationRequest::new(context, OperationSpec::RESET, &inventory);
    request
        .run(async |operation| {
            operation.begin(&question).await?;
            let playbook = |whole| PlaybookRun::new("reset.yml", Purpose::Reset { whole });
            // A clone shares its name with a member that stays, and a foreign host has another token.
            let playbook = if operation.envelope.targets_only_strangers() {
                playbook(true).with_token(Secret::default())
            } else {
                playbook(whole)
            };
            playbook.on(inventory).run_to_success(operation.context).await.map(drop)
        })
        .await
}
