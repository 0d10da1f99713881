//! Removes and replaces the nodes of a running cluster, without risking its quorum.

mod remove;
mod replace;

use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::members;
use k3sup_rs_cluster::members::Leaving;
use k3sup_rs_cluster::safety::SafetyFinding;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::said_address;
use k3sup_rs_runner::reach::Reach;
pub use remove::{RemoveOutcome, remove};
pub use replace::{ReplaceOutcome, ReplaceRequest, Replacement, replace};

use crate::playbook_run::{PlaybookRun, Purpose, ensure_success};
use crate::{Context, distribution, server, up};

/// Selects no host.
const NOBODY: &str = "all:!all";

/// A node that shall leave, and the way to all others.
struct LeavingNode {
    /// What the inventory calls it.
    name: String,
    /// What the cluster calls it: a K3s that was there before may have another name than its host.
    node: String,
    /// Who there is now.
    inventory: Inventory,
    /// What it means that the node leaves.
    leaving: Leaving,
    /// Its host can be reached.
    reachable: bool,
}

/// Looks at the cluster and judges.
///
/// # Errors
/// There is no such node, no server answers, or it is not safe.
async fn assess(context: &Context, node: &str) -> Result<LeavingNode, Failure> {
    let bad = |why: String| Failure::new(ExitCode::BadInput, why);
    if context.options.limit.is_some() {
        return Err(bad(format!("--limit makes no sense here: it is about {node}")));
    }
    let mut inventory = context.inventory()?;
    install_only_on(&mut inventory, &[]);
    if inventory.host(node).is_some_and(|host| host.role() == Some(Role::LoadBalancer)) {
        return Err(bad(format!("{node} is a load balancer and no node")).hint(
            "`k3sup-rs reset --limit` clears the host; then take it out of the inventory and run `k3sup-rs up`",
        ));
    }
    let reach = context.connector(&inventory)?;
    let view = server::wait_for_active(context, &inventory, &reach)
        .await
        .map_err(|failure| {
            failure.hint("`k3sup-rs up` starts what is down; without a quorum, `k3sup-rs recover`")
        })?
        .view;
    let known = known_as(&inventory, &view, node)?;
    let leaving = members::leave(&view, &known).map_err(|finding| refused(&finding))?;
    if !leaving.node && leaving.member.is_none() && inventory.host(node).is_none() {
        let mut names: Vec<&str> = view.nodes.iter().map(|node| node.name.as_str()).collect();
        names.sort_unstable();
        let known = names.join(", ");
        return Err(bad(format!("neither the cluster nor the inventory has a node {node}"))
            .hint(format!("the cluster's nodes: {known}")));
    }
    let reachable = reaches(&inventory, &reach, node).await;
    let name = node.to_owned();
    Ok(LeavingNode { name, node: known, inventory, leaving, reachable })
}

/// Lets runs on `inventory` change the K3s of the hosts that are `joining` and of no other member:
/// an upgrade needs a drain and a rollback, which only `upgrade` has.
fn install_only_on(inventory: &mut Inventory, joining: &[&str]) {
    inventory.set_extra("k3s_install_on", joining);
}

/// What the cluster calls the host `name`: by its name, or else by its address.
///
/// # Errors
/// It is the name of a node whose host has another one in the inventory.
fn known_as(inventory: &Inventory, view: &ClusterView, name: &str) -> Result<String, Failure> {
    let engine = Engine::new();
    let address = |host: &Host| said_address(&engine, &host.name, &host.vars);
    let node = view.nodes.iter().find(|node| node.name == name);
    match (inventory.host(name), node) {
        (Some(host), None) => {
            let address = address(host);
            let found = view.nodes.iter().find(|node| node.internal_ip == address);
            Ok(found.map_or(name, |node| node.name.as_str()).to_owned())
        }
        (None, Some(node)) => {
            match inventory.hosts.iter().find(|host| address(host) == node.internal_ip) {
                Some(host) => {
                    let message = format!("the inventory calls {name} {}", host.name);
                    Err(Failure::new(ExitCode::BadInput, message)
                        .hint("give the name that it has there"))
                }
                None => Ok(name.to_owned()),
            }
        }
        _ => Ok(name.to_owned()),
    }
}

/// Whether the host called `name` can be reached.
async fn reaches(inventory: &Inventory, reach: &Reach, name: &str) -> bool {
    match inventory.host(name) {
        Some(host) => server::session(reach, host).await.is_ok(),
        None => false,
    }
}

/// A finding that ends a command.
pub(crate) fn refused(finding: &SafetyFinding) -> Failure {
    let failure = Failure::new(ExitCode::Refused, format!("not safe: {finding}"));
    match &finding.hint {
        Some(hint) => failure.hint(hint.clone()),
        None => failure,
    }
}

impl LeavingNode {
    /// The node leaves, by `playbook`. In a check it is told what would be done; true when something
    /// was, or would be.
    async fn leave(&self, context: &Context, playbook: &str) -> Result<bool, Failure> {
        let mut inventory = if self.reachable {
            self.inventory.clone()
        } else {
            self.inventory.clone().without(&self.name)
        };
        inventory.set_extra("leaving_node", self.node.as_str());
        let host = if self.reachable { self.name.as_str() } else { NOBODY };
        inventory.set_extra("leaving_host", host);
        let outcome = PlaybookRun::new(playbook, Purpose::Tend).on(inventory).run(context).await?;
        ensure_success(&outcome.summary, false)?;
        Ok(outcome.summary.changed)
    }

    /// "server2, which votes and answers" and the like.
    fn describe(&self) -> String {
        let name = &self.name;
        match (&self.leaving.member, self.leaving.healthy) {
            (Some(_), true) => format!("{name}, a server that works"),
            (Some(_), false) => format!("{name}, a server that does not answer"),
            (None, _) if self.leaving.node => format!("{name}, an agent"),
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
