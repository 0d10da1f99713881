//! Removes and replaces the nodes of a running cluster, without risking its quorum.

mod node_metadata;
mod remove;
mod replace;

use k3sup_rs_cluster::health::HealthScope;
use k3sup_rs_cluster::members;
use k3sup_rs_cluster::members::RemovalImpact;
use k3sup_rs_cluster::rolling::gates;
use k3sup_rs_cluster::safety::{SafetyRule, describe, node_of};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::Maintenance;
use k3sup_rs_protocol::health::Aspect;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::drain_options;
use k3sup_rs_template::Engine;
pub use remove::{RemoveOutcome, remove};
pub use replace::{ReplaceOutcome, ReplaceRequest, Replacement, replace};

use crate::operation::OperationSpec;
use crate::playbook_run::{PlaybookRun, Purpose, ensure_success};
use crate::volume::leaving::{self, Fate};
use crate::{Context, distribution, failures, kubernetes, server, up};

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
    /// Whether the node is an agent that works.
    is_ready_agent: bool,
    /// The directories of its volumes, which stay on the host.
    volume_paths: Vec<String>,
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// Reads the inventory for a command that takes the nodes `names` out of the cluster.
fn inventory_for(context: &Context, names: &[&str]) -> Result<Inventory, Failure> {
    context.refuse_selection(&format!("this command applies only to {}", names.join(", ")))?;
    let mut inventory = context.inventory()?;
    install_only_on(&mut inventory, &[]);
    if let Some(host) = inventory.load_balancers().find(|it| names.contains(&it.name.as_str())) {
        return Err(bad_input(format!("{} is a load balancer, not a node", host.name)).hint(
            "`k3sup-rs reset --limit` clears the host; then take it out of the inventory and run `k3sup-rs up`",
        ));
    }
    Ok(inventory)
}

/// Inspects the cluster and assesses whether the node `name` can leave.
async fn assess(
    context: &Context,
    inventory: &Inventory,
    name: &str,
) -> Result<LeavingNode, Failure> {
    let node = assess_all(context, inventory, &[name]).await?.pop();
    node.ok_or_else(|| Failure::new(ExitCode::Error, format!("{name} was not assessed")))
}

/// Inspects the cluster, and returns the nodes `names` in an order in which they can leave it.
///
/// # Errors
/// Fails if a node does not exist, no server responds, or a removal is unsafe after the earlier ones.
async fn assess_all(
    context: &Context,
    inventory: &Inventory,
    names: &[&str],
) -> Result<Vec<LeavingNode>, Failure> {
    let connector = context.connector(inventory)?;
    let view = server::wait_for_active(context, inventory, &connector)
        .await
        .map_err(|failure| {
            failure.hint(
                "`k3sup-rs up` starts stopped servers; if quorum is lost, use `k3sup-rs recover`",
            )
        })?
        .view;
    let mut nodes = Vec::new();
    for (name, node, impact) in plan_removals(inventory, &view, names)? {
        let reachable = is_reachable(inventory, &connector, name).await;
        let keeps_running = impact.member.is_some() && impact.healthy && !reachable;
        if keeps_running && distribution::select(inventory.distribution).removed_servers_rejoin() {
            return Err(would_rejoin(inventory, name, &impact));
        }
        let is_ready_agent = inventory.servers().all(|it| it.name != name)
            && view.nodes.iter().any(|it| it.name == node && it.ready);
        let (name, inventory) = (name.to_owned(), inventory.clone());
        nodes.push(LeavingNode {
            name,
            node,
            inventory,
            impact,
            reachable,
            is_ready_agent,
            volume_paths: Vec::new(),
        });
    }
    let reachable: Vec<&str> =
        nodes.iter().filter(|it| it.reachable).map(|it| it.name.as_str()).collect();
    check_api_remains(inventory, &connector, &view, &reachable).await?;
    for LeavingNode { name, .. } in nodes.iter().filter(|it| !it.reachable) {
        let reason = if inventory.host(name).is_some() {
            "cannot be reached"
        } else {
            "is not in the inventory"
        };
        let consequence = if distribution::select(inventory.distribution).removed_servers_rejoin() {
            "; uninstall K3s there, or the node may rejoin"
        } else {
            ""
        };
        context.warning(&format!(
            "warning: {name} {reason}, so its service and data stay on that host{consequence}"
        ));
    }
    Ok(nodes)
}

/// Orders `names`, and returns each with its name in the cluster and the impact of its removal on
/// what the earlier ones leave. Performs no I/O.
fn plan_removals<'a>(
    inventory: &Inventory,
    view: &ClusterView,
    names: &[&'a str],
) -> Result<Vec<(&'a str, String, RemovalImpact)>, Failure> {
    let member = |node: &str| view.members.iter().find(|it| node_of(&it.name) == node);
    let mut nodes = Vec::new();
    for &name in names {
        let node = cluster_node_name(inventory, view, name)?;
        let is_listed = member(&node).is_some() || view.nodes.iter().any(|it| it.name == node);
        if !is_listed && inventory.host(name).is_none() {
            let mut known: Vec<&str> = view.nodes.iter().map(|node| node.name.as_str()).collect();
            known.sort_unstable();
            let message = format!("neither the cluster nor the inventory has a node {name}");
            return Err(
                bad_input(message).hint(format!("the cluster's nodes: {}", known.join(", ")))
            );
        }
        nodes.push((name, node));
    }
    // Removing a dead member makes the quorum safer, and removing a healthy one makes it less safe.
    nodes.sort_by_key(|(_, node)| member(node).map_or(1, |it| if it.healthy { 2 } else { 0 }));
    let (mut rest, mut removals) = (view.clone(), Vec::new());
    let mut earlier: Vec<&str> = Vec::new();
    for (name, node) in nodes {
        let impact = members::removal_impact(&rest, &node).map_err(|finding| {
            if earlier.is_empty() {
                return refused(&finding);
            }
            let situation = format!("after the removal of {}", earlier.join(", "));
            failures::prefixed(&situation, refused(&finding)).hint("no node was removed")
        })?;
        rest.members.retain(|it| node_of(&it.name) != node);
        earlier.push(name);
        removals.push((name, node, impact));
    }
    Ok(removals)
}

/// Refuses to remove the last working API server, before any of the nodes `names` is drained.
async fn check_api_remains(
    inventory: &Inventory,
    connector: &InventoryConnector,
    view: &ClusterView,
    names: &[&str],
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
    if !has_kubernetes || !servers.iter().any(|it| names.contains(it)) {
        return Ok(());
    }
    let health =
        kubernetes::health::observe(inventory, connector, HealthScope::ControlPlane).await?;
    // A server that runs only etcd has neither assessment.
    servers
        .retain(|it| health.get(it, Aspect::ApiServer).or(health.get(it, Aspect::Reach)).is_some());
    gates::check_api_remains(&health, &servers, names).map_err(|finding| refused(&finding))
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
    Problem::new(message, remedy).nothing_changed().into()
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
            // A node that is named after its machine often has the first label of the DNS name.
            let has_label = |host: &Host, node: &str| host.name.split('.').next() == Some(node);
            let is_only_its_label = |node: &str| {
                k3sup_rs_inventory::is_named_by_hostname(&host.name, &host.vars)
                    && has_label(host, node)
                    && inventory.hosts.iter().filter(|it| has_label(it, node)).count() == 1
            };
            let matching_node = view.nodes.iter().find(|node| node.internal_ip == address);
            let matching_node =
                matching_node.or_else(|| view.nodes.iter().find(|it| is_only_its_label(&it.name)));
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
pub(crate) fn refused(finding: &Problem<SafetyRule>) -> Failure {
    let message = format!("the operation is not safe: {}", describe(finding));
    Problem::new(message, finding.remedy.clone()).into()
}

impl LeavingNode {
    /// Names the node's volumes, and spares them when it leaves.
    async fn announce_volumes(&mut self, context: &Context, fate: Fate) -> Result<(), Failure> {
        let fate = if fate == Fate::Stranded && !self.reachable { Fate::Lost } else { fate };
        self.volume_paths =
            Box::pin(leaving::announce(context, &self.inventory, &[&self.name], fate)).await?;
        Ok(())
    }

    /// Returns the node with the options of its drain, unless it is not drained.
    fn maintenance(&self) -> Maintenance {
        let host = self.inventory.host(&self.name).filter(|_| self.reachable);
        let drain = host.and_then(|host| drain_options(host.settings()));
        Maintenance { node: self.node.clone(), drain }
    }

    /// Returns the inventory, without the node's host if that cannot be reached.
    fn reachable_inventory(&self) -> Inventory {
        let inventory = self.inventory.clone();
        if self.reachable { inventory } else { inventory.without(&self.name) }
    }

    /// Removes the node by running `playbook`. Returns whether anything changed, or would change in
    /// check mode.
    async fn leave(&self, context: &Context, playbook: &str) -> Result<bool, Failure> {
        let mut inventory = self.reachable_inventory();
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

/// Runs [`converge`] in check mode, so that a mistake in `inventory` shows before a node has left.
///
/// A cluster with a broken node may fail that check for reasons that end when the node leaves. Only
/// invalid input counts then, which is so unless the check `is_strict`.
async fn rehearse(
    context: &Context,
    inventory: &Inventory,
    is_strict: bool,
) -> Result<(), Failure> {
    if context.options.check {
        return Ok(());
    }
    context.progress("Previewing the inventory before any node leaves; the changes follow")?;
    let context = context.with_options(|options| {
        (options.check, options.diff, options.verbosity) = (true, false, 0);
    });
    let run = PlaybookRun::new(up::PLAYBOOK, Purpose::Up).on(inventory.clone()).validation_only();
    let result = Box::pin(run.run(&context)).await;
    let Err(failure) = result.and_then(|it| ensure_success(&it.summary, false)) else {
        return Ok(());
    };
    match failure.code {
        ExitCode::BadInput | ExitCode::Interrupted => Err(failure),
        code if is_strict && (code == ExitCode::HostFailed || code == ExitCode::Refused) => {
            let situation = "no node has left, because the inventory cannot be applied";
            Err(failures::prefixed(situation, failure))
        }
        _ => {
            let reason = failure.message;
            context.warning(&format!(
                "warning: it is unknown whether the inventory can be applied: {reason}"
            ));
            Ok(())
        }
    }
}

/// Returns an error if the playbooks ran in check mode and found changes.
fn report_pending_changes(context: &Context, changed: bool) -> Result<(), Failure> {
    if context.options.check && changed {
        return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::MemberView;

    use super::*;
    use crate::testing::inventory_of;

    /// Plans the removal of `names` from five servers, of which s4 and s5 are down, and an agent.
    fn plan(names: &[&str]) -> Result<String, Failure> {
        let text =
            "servers: {hosts: {s1: {}, s2: {}, s3: {}, s4: {}, s5: {}}}\nagents: {hosts: {a1: {}}}";
        let member = |number: u8| MemberView {
            name: format!("s{number}-0123abcd"),
            voter: true,
            healthy: number <= 3,
            ..MemberView::default()
        };
        let view = ClusterView {
            members: (1..=5).map(member).collect(),
            leader_id: Some("1".to_owned()),
            ..ClusterView::default()
        };
        let removals = plan_removals(&inventory_of(text), &view, names)?;
        let steps = removals.iter().map(|(name, _, it)| format!("{name}:{}", it.voters_left));
        Ok(steps.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_removal_is_judged_after_the_earlier_ones_and_dead_servers_go_first() {
        assert_eq!(plan(&["s1", "a1", "s5", "s4"]).unwrap(), "s5:4 s4:3 a1:3 s1:2");
        for (names, code, expected) in [
            (&["a1", "s1"][..], ExitCode::Refused, "2 of 4 voters are left"),
            (&["s1", "s2", "s5"][..], ExitCode::Refused, "after the removal of s5, s1: "),
            (&["s1", "s2", "s3", "s4", "s5"][..], ExitCode::Refused, "s3 is the only server"),
            (&["a1", "a9"][..], ExitCode::BadInput, "has a node a9"),
        ] {
            let failure = plan(names).unwrap_err();
            assert!(failure.code == code && failure.message.contains(expected), "{failure}");
        }
    }
}
