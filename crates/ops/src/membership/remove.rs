//! Removes a node from the cluster permanently.

use k3sup_rs_ansible::inventory::HostMention;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{Fate, LeavingNode, assess, converge, inventory_for, report_pending_changes};
use crate::Context;
use crate::kubernetes::require_other_api_server;
use crate::operation::{OperationRequest, OperationSpec};
use crate::token::is_rotating;

/// The result of removing a node.
#[derive(Debug)]
pub struct RemoveOutcome {
    /// The lines of the inventory that still name the node.
    pub inventory_lines: Vec<HostMention>,
}

/// Removes the member and node called `name`, and deletes its data if its host is reachable.
pub async fn remove(context: &Context, name: &str) -> Result<RemoveOutcome, Failure> {
    let inventory = inventory_for(context, name)?;
    require_other_api_server(&inventory, &[name])?;
    OperationRequest::new(context, OperationSpec::REMOVE, &inventory)
        .about(name)
        .run(async |operation| {
            let context = operation.context;
            let mut node = assess(context, inventory, name).await?;
node.announce_volumes(context, Fate::Stranded).await?;
            operation.begin(&question(&node)).await?;
            let mut changed = node.leave(context, "remove.yml").await?;
            let remaining = node.inventory.clone().without(name);
            match converge(context, remaining.clone()).await {
                Err(failure)
                    if failure.code == ExitCode::Refused && is_rotating(context, &remaining).await =>
                {
                    context.observer().warning(&format!(
                        "a token rotation is unfinished, so the other hosts were not updated. Delete \
                         {name} from the inventory, and run `k3sup-rs token rotate` and `k3sup-rs up`"
                    ));
                }
                other => changed |= other?,
            }
            report_pending_changes(context, changed)?;
            Ok(RemoveOutcome { inventory_lines: node.inventory.mentions_of(name) })
        })
        .await
}

fn question(node: &LeavingNode) -> String {
    let quorum_note = match (&node.impact.member, node.impact.voters_left) {
        (None, _) => String::new(),
        (Some(_), voters) => {
            format!(
                "; {voters} voters will remain, which tolerate {} failures",
                node.impact.survives
            )
        }
    };
    let data = if node.reachable {
        " and ALL ITS DATA except volumes"
    } else {
        " (its host cannot be reached)"
    };
    format!(
        "Remove {}{data} from cluster {}{quorum_note}?",
        node.describe(),
        node.inventory.cluster_name
    )
}
