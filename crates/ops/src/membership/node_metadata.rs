//! Saves the labels, annotations and taints that the user has set on a node, before it is replaced.

use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::Client;
use k3sup_rs_kube::node_metadata::{Successor, forget_successor, save_node_metadata};
use k3sup_rs_runner::address::NodeLocation;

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
        names.extend(node_name(context, target, host).await.filter(|it| it != name));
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
        if let Ok(client) = connect(context, node).await {
            drop(forget_successor(&client, &node.node).await);
        }
    }
}

/// Returns the name of the node of `host`, if that can differ from its name in the inventory.
async fn node_name(context: &Context, inventory: &Inventory, host: &Host) -> Option<String> {
    let connector = context.connector(inventory).ok()?;
    let facts = ServerSession::open(inventory, &connector, host).await.ok()?.facts;
    let (engine, role, distribution) = (Engine::new(), host.role()?, inventory.distribution);
    let location =
        NodeLocation::locate(&engine, &host.name, role, &host.vars, &facts, distribution);
    Some(location.k3s?.name)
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
