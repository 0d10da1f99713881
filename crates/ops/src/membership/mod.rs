//! Removes and replaces the nodes of a running cluster, without risking its quorum.

mod remove;
mod replace;

use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::health::{Aspect, HealthScope};
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::members;
use k3sup_rs_cluster::members::RemovalImpact;
use k3sup_rs_cluster::rolling::gates;
use k3sup_rs_cluster::safety::{SafetyFinding, node_of};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::__private::{Refusal, Remedy};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_runner::reach::InventoryConnector;
pub use remove::{RemoveOutcome, remove};
pub use replace::{ReplaceOutcome, ReplaceRequest, Replacement, replace};

use crate::operation::OperationSpec;
use crate::playbook_run::{PlaybookRun, Purpose, ensure_success};
use crate::volume::leaving::{self, Fate};
use crate::{Context, distribution, kubernetes, server, up};

/// Selects no host.
const NO_HOSTS: &str = "all:!all";

/// A node that is about to leave the cluster.
struct LeavingNode {
    /// The node's name in the inventory.
    name: String,
    /// The node's name in the cluster. An adopted K3s node may have a different name from its host.
    node: String,
    /// The current inventory.
    inventory: Inventory,
    /// The impact of removing the node.
    impact: RemovalImpact,
    /// Whether the node's host is reachable.
    reachable: bool,
    /// The directories of its volumes, which stay on the host.
    volume_paths: Vec<String>,
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// Reads the inventory for a command that takes `node` out of the cluster.
fn inventory_for(context: &Context, node: &str) -> Result<Inventory, Failure> {
    context.refuse_selection(&format!("this command applies only to {node}"))?;
    let mut inventory = context.inventory()?;
    install_only_on(&mut inventory, &[]);
    if inventory.host(node).is_some_and(|host| host.role() == Some(Role::LoadBalancer)) {
        return Err(bad_input(format!("{node} is a load balancer, not a node")).hint(
            "`k3sup-rs reset --limit` clears the host; then take it out of the inventory and run `k3sup-rs up`",
        ));
    }
    Ok(inventory)
}

/// Inspects the cluster and assesses whether `node` can leave.
///
/// # Errors
/// Fails if the node does not exist, no server responds, or the removal is unsafe.
async fn assess(
    context: &Context,
    inventory: Inventory,
    node: &str,
) -> Result<LeavingNode, Failure> {
    let connector = context.connector(&inventory)?;
    let view = server::wait_for_active(context, &inventory, &connector)
        .await
        .map_err(|failure| {
            failure.hint(
                "`k3sup-rs up` starts stopped servers; if quorum is lost, use `k3sup-rs recover`",
            )
        })?
        .view;
    let node_name = cluster_node_name(&inventory, &view, node)?;
    let impact = members::removal_impact(&view, &node_name).map_err(|finding| refused(&finding))?;
    if !impact.node && impact.member.is_none() && inventory.host(node).is_none() {
        let mut names: Vec<&str> = view.nodes.iter().map(|node| node.name.as_str()).collect();
        names.sort_unstable();
        let node_name = names.join(", ");
        return Err(bad_input(format!("neither the cluster nor the inventory has a node {node}"))
            .hint(format!("the cluster's nodes: {node_name}")));
    }
    let reachable = is_reachable(&inventory, &connector, node).await;
    let keeps_running = impact.member.is_some() && impact.healthy && !reachable;
    if keeps_running && distribution::select(inventory.distribution).removed_servers_rejoin() {
        return Err(would_rejoin(&inventory, node, &impact));
    }
    if reachable {
        check_api_remains(&inventory, &connector, &view, node).await?;
    }
    let name = node.to_owned();
    if !reachable {
        context.warning(&format!(
            "warning: {name} cannot be reached, so its service and data stay on that host"
        ));
    }
    Ok(LeavingNode {
        name,
        node: node_name,
        inventory,
        impact,
        reachable,
        volume_paths: Vec::new(),
    })
}

/// Refuses to remove the last working API server, before its node is drained.
async fn check_api_remains(
    inventory: &Inventory,
    connector: &InventoryConnector,
    view: &ClusterView,
    name: &str,
) -> Result<(), Failure> {
    let has_joined = |host: &&str| {
        let name = cluster_node_name(inventory, view, host).unwrap_or_default();
        view.nodes.iter().any(|node| node.name == name)
            || view.members.iter().any(|member| node_of(&member.name) == name)
    };
    let mut servers: Vec<&str> =
        inventory.servers().map(|it| it.name.as_str()).filter(has_joined).collect();
    let has_kubernetes = view.kubernetes.is_some()
        || distribution::select(inventory.distribution).descriptor().has_kubernetes;
    if !has_kubernetes || !servers.contains(&name) {
        return Ok(());
    }
    let health =
        kubernetes::health::observe(inventory, connector, HealthScope::ControlPlane).await?;
    // A server that runs only etcd has neither assessment.
    servers
        .retain(|it| health.get(it, Aspect::ApiServer).or(health.get(it, Aspect::Reach)).is_some());
    gates::check_api_remains(&health, &servers, &[name]).map_err(|finding| refused(&finding))
}

/// Returns the refusal to remove a running server that cannot be stopped.
fn would_rejoin(inventory: &Inventory, name: &str, impact: &RemovalImpact) -> Failure {
    let (obstacle, fix) = match inventory.host(name) {
        Some(_) => ("cannot be reached", "restore SSH access to the host"),
        None => ("is not in the inventory", "keep the host in the inventory until it is removed"),
    };
    // A single remaining voter has no quorum until the other member is removed.
    let alternative = if impact.voters_left > 1 { ", or shut it down" } else { "" };
    let message = format!(
        "{name} is a running server whose host {obstacle}, so it would rejoin after its removal"
    );
    let remedy = Remedy::manual(format!("{fix}{alternative}")).then_again();
    Refusal::new(message, remedy).nothing_changed().into()
}

/// Lets runs on `inventory` change the K3s of the hosts that are `joining` and of no other member:
/// an upgrade needs a drain and a rollback, which only `upgrade` has.
fn install_only_on(inventory: &mut Inventory, joining: &[&str]) {
    inventory.set_extra("k3sup_joining_hosts", joining);
}

/// Returns the cluster's name for the host `name`, matching by name and then by address.
///
/// # Errors
/// Fails if `name` is a node whose host has a different name in the inventory.
pub(crate) fn cluster_node_name(
    inventory: &Inventory,
    view: &ClusterView,
    name: &str,
) -> Result<String, Failure> {
    let engine = Engine::new();
    let address = |host: &Host| configured_address(&engine, &host.name, &host.vars);
    let node = view.nodes.iter().find(|node| node.name == name);
    match (inventory.host(name), node) {
        (Some(host), None) => {
            let address = address(host);
            let matching_node = view.nodes.iter().find(|node| node.internal_ip == address);
            Ok(matching_node.map_or(name, |node| node.name.as_str()).to_owned())
        }
        (None, Some(node)) => {
            // A host that has a node of its own name has left this one behind.
            let is_its_host = |host: &&Host| {
                address(host) == node.internal_ip
                    && view.nodes.iter().all(|it| it.name != host.name)
            };
            match inventory.hosts.iter().find(is_its_host) {
                Some(host) => {
                    let message = format!("node {name} is named {} in the inventory", host.name);
                    Err(Failure::new(ExitCode::BadInput, message)
                        .hint("refer to the node by its name in the inventory"))
                }
                None => Ok(name.to_owned()),
            }
        }
        _ => Ok(name.to_owned()),
    }
}

/// Returns whether the host `name` is reachable.
async fn is_reachable(inventory: &Inventory, connector: &InventoryConnector, name: &str) -> bool {
    match inventory.host(name) {
        Some(host) => server::session(connector, host).await.is_ok(),
        None => false,
    }
}

/// Converts a safety finding into the failure that stops a command.
pub(crate) fn refused(finding: &SafetyFinding) -> Failure {
    Refusal::new(format!("the operation is not safe: {finding}"), finding.remedy()).into()
}

impl LeavingNode {
    /// Names the node's volumes, and spares them when it leaves.
    async fn announce_volumes(&mut self, context: &Context, fate: Fate) -> Result<(), Failure> {
        self.volume_paths =
            Box::pin(leaving::announce(context, &self.inventory, &[&self.name], fate)).await?;
        Ok(())
    }

    /// Removes the node by running `playbook`. Returns whether anything changed, or would change in
    /// check mode.
    async fn leave(&self, context: &Context, playbook: &str) -> Result<bool, Failure> {
        let mut inventory = if self.reachable {
            self.inventory.clone()
        } else {
            self.inventory.clone().without(&self.name)
        };
        inventory.set_extra("leaving_node", self.node.as_str());
        let host = if self.reachable { self.name.as_str() } else { NO_HOSTS };
        inventory.set_extra("leaving_host", host);
        inventory.set_extra("k3sup_kept_paths", self.volume_paths.clone());
        let outcome =
            PlaybookRun::of(OperationSpec::REMOVE, playbook).on(inventory).run(context).await?;
        ensure_success(&outcome.summary, false)?;
        Ok(outcome.summary.changed)
    }

    /// Describes the node and its state for a confirmation prompt.
    fn describe(&self) -> String {
        let name = &self.name;
        match (&self.impact.member, self.impact.healthy) {
            (Some(_), true) => format!("{name}, a healthy server"),
            (Some(_), false) => format!("{name}, a server that does not respond"),
            (None, _)
                if self.impact.node && self.inventory.servers().any(|it| it.name == *name) =>
            {
                format!("{name}, a server without etcd")
            }
            (None, _) if self.impact.node => format!("{name}, an agent"),
            (None, _) => format!("{name}, which is not part of the cluster now"),
        }
    }
}

/// Brings `inventory` up, which updates references to the node and joins its replacement. Returns
/// whether anything changed.
async fn converge(context: &Context, inventory: Inventory) -> Result<bool, Failure> {
    let outcome = PlaybookRun::new(up::PLAYBOOK, Purpose::Up).on(inventory).run(context).await?;
    ensure_success(&outcome.summary, false)?;
    if !context.options.check {
        distribution::select(outcome.inventory.distribution).members_changed(&outcome).await?;
    }
    Ok(outcome.summary.changed)
}

/// Returns an error if the playbooks ran in check mode and found changes.
fn report_pending_changes(context: &Context, changed: bool) -> Result<(), Failure> {
    if context.options.check && changed {
        return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
    }
    Ok(())
}
