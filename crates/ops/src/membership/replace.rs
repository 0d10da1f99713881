//! Replaces a dead or damaged node with a fresh one.

use std::sync::Arc;

use k3sup_rs_cluster::members::should_add_before_removing;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::{HostMention, Inventory};
use k3sup_rs_runner::reach::InventoryConnector;

use super::{
    Fate, LeavingNode, assess, bad_input, converge, install_only_on, inventory_for, node_metadata,
    rehearse, report_pending_changes,
};
use crate::kubernetes::require_other_api_server;
use crate::operation::{Expectation, Operation, OperationRequest, OperationSpec};
use crate::volume::leaving;
use crate::{Context, Preflight, distribution, preflight, server};

/// The node to replace, and its replacement.
#[derive(Clone, Debug, Default)]
pub struct ReplaceRequest {
    /// The node's name.
    pub node: String,
    /// A new address for the node, or another host of the inventory. `None` reuses its host.
    pub with: Option<String>,
    /// The treatment of preflight checks on the host that joins.
    pub preflight: Preflight,
}

/// The host that takes a node's place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// The same host, with fresh data.
    SameHost,
    /// The host at this address, under the node's name.
    Address(String),
    /// This other host of the inventory.
    Host(String),
}

/// The result of replacing a node.
#[derive(Debug)]
pub struct ReplaceOutcome {
    /// The host that took the node's place.
    pub replacement: Replacement,
    /// The lines of the inventory that name the replaced node.
    pub inventory_lines: Vec<HostMention>,
}

/// Replaces a node. The old node leaves only after its replacement has passed all checks.
pub async fn replace(
    context: &Context,
    request: &ReplaceRequest,
) -> Result<ReplaceOutcome, Failure> {
    // The new host is checked up front: once the old node has left, no check may stop the run.
    let context =
        &context.with_options(|options| options.preflight = Preflight { skip: true, force: true });
    let inventory = inventory_for(context, &[&request.node])?;
    // The records of the old node are deleted through the API before its successor joins.
    require_other_api_server(&inventory, &[&request.node])?;
    OperationRequest::new(context, OperationSpec::REPLACE, &inventory)
        .about(&request.node)
        .with_arguments(request.with.iter().flat_map(|with| ["--with", with]))
        .run(async |operation| replace_node(operation, &inventory, request).await)
        .await
}

async fn replace_node(
    operation: &Operation<'_>,
    inventory: &Inventory,
    request: &ReplaceRequest,
) -> Result<ReplaceOutcome, Failure> {
    let context = operation.context;
    let mut node = assess(context, inventory, &request.node).await?;
    let other_host = request.with.as_deref().filter(|with| node.inventory.host(with).is_some());
    install_only_on(&mut node.inventory, &[other_host.unwrap_or(&request.node)]);
    let (replacement, target) = find_replacement(operation, request, &node).await?;
    let connector = context.connector(&target)?;
    distribution::select(target.distribution)
        .check_joining_version(context, &target, &connector)
        .await?;
    let fate = match replacement {
        Replacement::Host(_) => Fate::Stranded,
        Replacement::Address(_) if node.reachable => Fate::Moved,
        _ => Fate::Inherited,
    };
    node.announce_volumes(context, fate).await?;
    if matches!(replacement, Replacement::Address(_)) && !node.volume_paths.is_empty() {
        Box::pin(leaving::refuse_outdated_files(context, &node.inventory, &target, &node.name))
            .await?;
    }
    // The successor of another name joins before a working node leaves.
    if !matches!(replacement, Replacement::Host(_)) {
        let works = node.reachable && (node.is_ready_agent || node.impact.healthy);
        rehearse(context, &target, works).await?;
    }
    operation.begin(&question(&node, &replacement)).await?;
    let successor = other_host.unwrap_or(&request.node);
    operation.expect(Expectation::Successor(successor.to_owned()));
    let is_same_host = replacement == Replacement::SameHost;
    Box::pin(node_metadata::save(context, &node, &target, successor, is_same_host)).await;
    let mut changed = false;
    if let Replacement::Host(_) = replacement {
        let has_only_api = other_host.is_some_and(|new| {
            require_other_api_server(&target.clone().without(new), &[&request.node]).is_err()
        });
        // The pods of an agent may need the room, or the labels, of its successor.
        let has_pods = node.is_ready_agent && node.reachable;
        if has_only_api || has_pods || should_add_before_removing(&node.impact) {
            changed |= converge(context, target.clone()).await?;
        }
        changed |= node.leave(context, "remove.yml").await?;
        changed |= converge(context, target.without(&request.node)).await?;
    } else {
        // The first backup shows that the repository works, and the second has the last writes.
        let moves_files = matches!(fate, Fate::Moved) && !node.volume_paths.is_empty();
        let save = || {
            Box::pin(leaving::save_for_successor(context, &node.inventory, &node.name, &node.node))
        };
        if moves_files {
            save().await?;
        }
        changed |= node.leave(context, "replace.yml").await?;
        if moves_files {
            save().await?;
        }
        changed |= converge(context, target).await?;
    }
    report_pending_changes(context, changed)?;
    Ok(ReplaceOutcome { replacement, inventory_lines: node.inventory.mentions_of(&request.node) })
}

fn question(node: &LeavingNode, replacement: &Replacement) -> String {
    let replacement_text = match replacement {
        Replacement::SameHost => {
            "by the same host with fresh data (its current data is moved aside)".to_owned()
        }
        Replacement::Address(address) => format!("by a fresh host at {address}"),
        Replacement::Host(name) => format!("by {name}"),
    };
    format!(
        "Replace {}, {replacement_text} in cluster {}?",
        node.describe(),
        node.inventory.cluster_name
    )
}

/// Returns the replacement and the inventory that contains it, after checking that it can join.
async fn find_replacement(
    operation: &Operation<'_>,
    request: &ReplaceRequest,
    node: &LeavingNode,
) -> Result<(Replacement, Inventory), Failure> {
    let context = operation.context;
    let inventory = &node.inventory;
    let old = inventory.host(&request.node);
    let Some(with) = &request.with else {
        let Some(_) = old else {
            return Err(bad_input(format!("{} is not in the inventory", request.node))
                .hint("to remove a node whose host no longer exists, use `k3sup-rs remove`"));
        };
        if !node.reachable {
            let message = format!("{} cannot be reached, so it cannot join again", request.node);
            return Err(Failure::new(ExitCode::Unreachable, message).hint(
                "start the host (its disk may be empty), or give `--with` a new address or another host of \
                 the inventory; nothing was changed",
            ));
        }
        // A host that runs a healthy node needs no preflight checks.
        if !context.options.check && !node.impact.healthy {
            let connector = context.starting_connector(inventory, Arc::new(|_, _| {}))?;
            run_preflight(context, request, inventory, &connector, &request.node).await?;
        }
        return Ok((Replacement::SameHost, inventory.clone()));
    };
    let (replacement, target, name) = if let Some(new) = inventory.host(with) {
        if new.name == request.node {
            return Err(bad_input(format!("{with} cannot replace itself under another name"))
                .hint("omit `--with`: the same host then rejoins with fresh data"));
        }
        if old.is_some_and(|old| old.role() != new.role()) {
            return Err(bad_input(format!(
                "{with} and {} have different roles in the inventory",
                request.node
            )));
        }
        (Replacement::Host(with.clone()), inventory.clone(), with.as_str())
    } else {
        let Some(old) = old else {
            let hint = format!(
                "add a line such as `{with}: {{ansible_host: …}}` to the group of {} first",
                request.node
            );
            return Err(bad_input(format!("the inventory has no host {with}")).hint(hint));
        };
        let moved = inventory.clone().moved(&old.name, with).map_err(bad_input)?;
        // The comparison speaks of the inventory, but this address is from the command line. Its advice
        // would edit the inventory, or act on the host at the old address.
        operation.identify(&moved).await.map_err(|mut failure| {
            failure.message = format!("with {} at {with}, {}", old.name, failure.message);
            failure.hints = [
                "`--with` needs an empty host's own address, not a virtual IP or a node's",
                "to reuse a host of another cluster, take it out with the command `remove` and that cluster's inventory",
                "nothing was changed",
            ]
            .map(str::to_owned)
            .into();
            failure
        })?;
        (Replacement::Address(with.clone()), moved, old.name.as_str())
    };
    if context.options.check {
        return Ok((replacement, target));
    }
    let connector = context.starting_connector(&target, Arc::new(|_, _| {}))?;
    let host =
        target.host(name).ok_or_else(|| bad_input(format!("the inventory has no host {name}")))?;
    server::session(&connector, host).await.map_err(|failure| {
        failure
            .hint("the new host must be reachable before the old one leaves; nothing was changed")
    })?;
    run_preflight(context, request, &target, &connector, name).await?;
    Ok((replacement, target))
}

async fn run_preflight(
    context: &Context,
    request: &ReplaceRequest,
    inventory: &Inventory,
    connector: &InventoryConnector,
    name: &str,
) -> Result<(), Failure> {
    if request.preflight.skip {
        return Ok(());
    }
    let (force, keeps_data) = (request.preflight.force, request.with.is_some());
    preflight::check_joining_host(context, inventory, connector, name, force, keeps_data).await
}
