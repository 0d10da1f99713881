//! Removes nodes and all their data from hosts.

use k3sup_rs_cluster::health::HealthScope;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Host;

use crate::Context;
use crate::kubernetes::{health, require_other_api_server};
use crate::operation::{OperationRequest, OperationSpec};
use crate::playbook_run::{PlaybookRun, Purpose};
use crate::volume::leaving::{self, Fate};
use crate::volume::placement;

/// Asks for confirmation, then returns the hosts to the state they had before `up`. The playbook's
/// `whole` flag says that all nodes are reset, so no cluster remains.
pub async fn reset(context: &Context) -> Result<(), Failure> {
    let mut inventory = context.inventory()?;
    inventory.set_extra("k3sup_delete_snapshots", context.options.delete_snapshots);
    let targets = context.options.limit.as_deref().map_or_else(
        || inventory.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
        |limit| format!("the hosts that match `{limit}`"),
    );
    let cluster = context.options.from_cluster.as_ref().unwrap_or(&inventory.cluster_name).clone();
    // Resetting all nodes ends the cluster on purpose, so there is no quorum to protect.
    let selected =
        context.options.limit.as_deref().map(|it| inventory.select(it).unwrap_or_default());
    let is_selected = |node: &&Host| selected.as_ref().is_none_or(|it| it.contains(&node.name));
    let whole = placement::hosts(&inventory).all(|node| is_selected(&node));
    let request = OperationRequest::new(context, OperationSpec::RESET, &inventory);
    request
        .run(async |operation| {
            let nodes: Vec<_> = placement::hosts(&inventory)
                .filter(is_selected)
                .map(|it| it.name.as_str())
                .collect();
            if let Err(refusal) = require_other_api_server(&inventory, &nodes)
                && !operation.envelope.targets_only_strangers()
                {
if !health(context, HealthScope::ControlPlane).await?.ready_api_servers().is_empty() { return Err(refusal); }
context.warning(&format!("warning: {}, and none is known to be ready", refusal.message));
}
            // The volumes of a cluster that goes on are still its data.
            let erases_volumes = whole || operation.envelope.targets_only_strangers();
            let fate = if erases_volumes { Fate::Erased } else { Fate::Inherited };
            let volumes = Box::pin(leaving::announce(context, &inventory, &nodes, fate)).await?;
            if !erases_volumes {
                inventory.set_extra("k3sup_kept_paths", volumes);
            }
            let spared = match (context.options.delete_snapshots, erases_volumes) {
                (true, true) => "including snapshots",
                (true, false) => "including snapshots, but not the cluster's volumes",
                (false, true) => "except snapshots",
                (false, false) => "except snapshots and the cluster's volumes",
            };
            let question = format!(
                "Stop the nodes of cluster {cluster} on {targets} and remove ALL THEIR DATA, {spared}?"
            );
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
