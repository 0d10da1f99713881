//! Saves the labels, annotations and taints that the user has set on a node, before it is replaced.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_kube::Client;
use k3sup_rs_kube::node_metadata::{Successor, forget_successor, save_node_metadata};
use k3sup_rs_safeguards::address::NodeLocation;
use k3sup_rs_template::Engine;

use super::LeavingNode;
use crate::server::ServerSession;
use crate::{Context, kubernetes};

/// Saves them for the node of the host `name` in `target`, which gets them together with the inventory's
/// labels. The replacement may be what repairs the API, so a failure is a warning.
pub(super) async fn save(
    context: &Context,
    node: &LeavingNode,
    target: &Inventory,
    name: &str,
    is_same_host: bool,
) {
    let Some(host) = target.host(name).filter(|_| kubernetes::is_enabled(target)) else { return };
    let mut names = vec![name.to_owned()];
    if !context.options.check {
        let other = node_name(context, target, host).await;
        let other = context.or_warn(
            other,
            "the new node gets the old one's labels only if it has its host's name",
        );
        names.extend(other.flatten().filter(|other| other != name));
    }
    match store(context, node, &Successor { names, is_same_host }).await {
        Ok(items) if items.is_empty() => {}
        Ok(items) => context.warning(&format!(
            "note: the new node also gets what was set on {} outside the inventory: {}",
            node.name,
            items.join(", ")
        )),
        Err(failure) => context.warning(&format!(
            "warning: the labels and taints of {} cannot be saved, so set those again that are not in the inventory: {}",
            node.name, failure.message
        )),
    }
}

/// Deletes what an abandoned replacement has saved for `nodes`, so that their drains count on no successor. The
/// removal may be what repairs the API, and without an API there is no drain.
pub(super) async fn discard(context: &Context, inventory: &Inventory, nodes: &[LeavingNode]) {
    if context.options.check || !kubernetes::is_enabled(inventory) {
        return;
    }
    for node in nodes.iter().filter(|node| node.reachable) {
        let forget = async {
            let result = forget_successor(&connect(context, node).await?, &node.node).await;
            result.map_err(|error| Failure::new(ExitCode::HostFailed, error.to_string()))
        };
        context
            .or_warn(forget.await, "a drain may count on the successor of an abandoned `replace`");
    }
}

/// Returns the name of the node of `host`, if that can differ from its name in the inventory.
async fn node_name(
    context: &Context,
    inventory: &Inventory,
    host: &Host,
) -> Result<Option<String>, Failure> {
    let facts = ServerSession::open(inventory, &context.connector(inventory)?, host).await?.facts;
    let locate = |role| {
        NodeLocation::locate(
            &Engine::new(),
            &host.name,
            role,
            &host.vars,
            &facts,
            inventory.distribution,
        )
    };
    Ok(host.role().and_then(|role| Some(locate(role).k3s?.name)))
}

async fn store(
    context: &Context,
    node: &LeavingNode,
    successor: &Successor,
) -> Result<Vec<String>, Failure> {
    let client = connect(context, node).await?;
    save_node_metadata(&client, &node.node, successor, context.options.check)
        .await
        .map_err(|error| Failure::new(ExitCode::HostFailed, error.to_string()))
}

async fn connect(context: &Context, node: &LeavingNode) -> Result<Client, Failure> {
    let inventory = node.reachable_inventory();
    kubernetes::connect(&inventory, &context.connector(&inventory)?).await
}
