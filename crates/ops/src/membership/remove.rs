//! Removes nodes from the cluster permanently.

use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::{HostMention, Inventory};
use k3sup_rs_kube::maintenance::pinned_workloads;
use k3sup_rs_kube::retry;

use super::{
    Fate, LeavingNode, assess_all, bad_input, converge, inventory_for, node_metadata, refused,
    rehearse, report_pending_changes,
};
use crate::kubernetes::{self, require_other_api_server};
use crate::operation::{OperationRequest, OperationSpec};
use crate::token::is_rotating;
use crate::{Context, server};

/// The result of removing nodes.
#[derive(Debug)]
pub struct RemoveOutcome {
    /// The lines of the inventory that still name the nodes.
    pub inventory_lines: Vec<HostMention>,
}

/// Removes the members and nodes called `names`, and deletes the data of each whose host is reachable.
/// All removals are checked, and confirmed together, before the first. Servers that are down leave
/// first, then agents, then the other servers.
pub async fn remove(context: &Context, names: &[&str]) -> Result<RemoveOutcome, Failure> {
    require_distinct(names)?;
    let inventory = &inventory_for(context, names)?;
    require_other_api_server(inventory, names)?;
    let remaining = names.iter().copied().fold(inventory.clone(), Inventory::without);
    // With an external datastore, no check of the quorum notices this.
    if names.len() > 1 && remaining.servers().next().is_none() {
        let remedy = Remedy::manual("leave a server out of the list")
            .or(Remedy::run("reset").when("the cluster is to end"));
        let message = "no server would remain: the cluster would end";
        return Err(refused(&SafetyRule::QuorumLost.violated(message).advise(remedy)));
    }
    OperationRequest::new(context, OperationSpec::REMOVE, inventory)
        .about_each(names)
        .run(async |operation| {
            let context = operation.context;
            let mut nodes = assess_all(context, inventory, names).await?;
            let pinned = Box::pin(find_pinned(context, inventory, &nodes)).await?;
            if let Some(refusal) = pinned.as_deref().and_then(refuse_outage) {
                return Err(refusal.nothing_changed().into());
            } else if pinned.is_none() {
                context.warning(
                    "warning: the Kubernetes API responds on no server, so it is unknown whether the \
                     applications can run on the nodes that remain",
                );
            }
            for node in &mut nodes {
                node.announce_volumes(context, Fate::Stranded).await?;
            }
            rehearse(context, &remaining, false).await?;
            operation.begin(&question(&nodes, &inventory.cluster_name)).await?;
            Box::pin(node_metadata::discard(context, inventory, &nodes)).await;
            let changed = leave_in_turn(context, inventory, nodes, pinned.is_some()).await?;
            let has_updated = update_remaining(context, &remaining, names).await?;
            report_pending_changes(context, changed || has_updated)?;
            let mut lines: Vec<_> = names.iter().flat_map(|it| inventory.mentions_of(it)).collect();
            if names.len() > 1 {
                lines.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
                lines.dedup_by(|a, b| a.file == b.file && a.line == b.line);
            }
            Ok(RemoveOutcome { inventory_lines: lines })
        })
        .await
}

fn require_distinct(names: &[&str]) -> Result<(), Failure> {
    if names.is_empty() {
        return Err(bad_input("no node to remove was given".to_owned()));
    }
    for name in names {
        if name.contains(',') {
            return Err(bad_input(format!("`{name}` is not the name of a node"))
                .hint("separate several nodes with spaces"));
        }
        if names.iter().filter(|it| *it == name).count() > 1 {
            return Err(bad_input(format!("{name} is given twice")));
        }
    }
    Ok(())
}

/// Returns the applications that may run only on `nodes`, or `None` if no API server responds. That is no
/// failure, because the removal may be what repairs the API.
async fn find_pinned(
    context: &Context,
    inventory: &Inventory,
    nodes: &[LeavingNode],
) -> Result<Option<Vec<String>>, Failure> {
    let leaving: Vec<_> = nodes.iter().map(LeavingNode::maintenance).collect();
    if !kubernetes::is_enabled(inventory) || leaving.iter().all(|it| it.drain.is_none()) {
        return Ok(Some(Vec::new()));
    }
    let Ok(client) = kubernetes::connect(inventory, &context.connector(inventory)?).await else {
        return Ok(None);
    };
    retry(|| pinned_workloads(&client, &leaving)).await.map(Some).map_err(|error| {
        Failure::new(ExitCode::HostFailed, format!("cannot list the pods of the nodes: {error}"))
            .hint("run `k3sup-rs doctor` for the cause, or pass `--no-drain`")
    })
}

/// Returns the refusal for the `pinned` applications, if there are any.
fn refuse_outage(pinned: &[String]) -> Option<Problem> {
    let message = format!(
        "{} would stay down, because selectors or taints allow no node that remains",
        pinned.join(", ")
    );
    let step = "change the `nodeSelector`, affinity or tolerations, or give another node the labels that they select";
    let refusal = Problem::new(message, Remedy::manual(step).then_again())
        .or(Remedy::again_with("`--drain-force`").to("accept the outage"));
    (!pinned.is_empty()).then_some(refusal)
}

/// Removes one node after the other. Returns whether anything changed, or would change.
///
/// `is_checked` says whether [`find_pinned`] has had an answer. Otherwise the API may return before a drain.
async fn leave_in_turn(
    context: &Context,
    inventory: &Inventory,
    mut nodes: Vec<LeavingNode>,
    mut is_checked: bool,
) -> Result<bool, Failure> {
    // A playbook fails on every host that it cannot reach, also if that host is about to leave.
    let unreachable = nodes.iter().filter(|it| !it.reachable).map(|it| it.name.as_str());
    let mut hosts = unreachable.fold(inventory.clone(), Inventory::without);
    let (mut changed, mut has_fewer_members) = (false, false);
    while !nodes.is_empty() {
        if !is_checked
            && !context.options.check
            && nodes.first().is_some_and(|it| it.maintenance().drain.is_some())
            && let Some(pinned) = Box::pin(find_pinned(context, &hosts, &nodes)).await?
        {
            if let Some(refusal) = refuse_outage(&pinned) {
                return Err(refusal.into());
            }
            is_checked = true;
        }
        let mut node = nodes.remove(0);
        let is_member = node.impact.member.is_some();
        if context.options.check && has_fewer_members && is_member {
            // The playbook would judge the quorum by members that a check has not removed.
            context.progress(&format!("{} would be removed in the same way", node.name))?;
            changed = true;
        } else {
            if has_fewer_members && !context.options.check {
                // K3s may restart when its store elects another leader.
                server::wait_for_active(context, &hosts, &context.connector(&hosts)?).await?;
            }
            node.inventory = hosts.clone();
            changed |= node.leave(context, "remove.yml").await?;
        }
        has_fewer_members |= is_member;
        hosts = hosts.without(&node.name);
    }
    Ok(changed)
}

/// Removes the references to the nodes `names` from the `remaining` hosts. Returns whether anything
/// changed, or would change.
async fn update_remaining(
    context: &Context,
    remaining: &Inventory,
    names: &[&str],
) -> Result<bool, Failure> {
    match converge(context, remaining.clone()).await {
        Err(failure)
            if failure.code == ExitCode::Refused && is_rotating(context, remaining).await =>
        {
            context.warning(&format!(
                "warning: a token rotation is unfinished, so the other hosts were not updated. \
                 Delete {} from the inventory, and run `k3sup-rs token rotate` and `k3sup-rs up`",
                names.join(", ")
            ));
            Ok(false)
        }
        result => result,
    }
}

fn question(nodes: &[LeavingNode], cluster: &str) -> String {
    let last_member = nodes.iter().rfind(|node| node.impact.member.is_some());
    let quorum_note = last_member.map_or_else(String::new, |LeavingNode { impact, .. }| {
        format!(
            "; {} voters will remain, which tolerate {} failures",
            impact.voters_left, impact.survives
        )
    });
    let subject = match nodes {
        [node] if node.reachable => {
            format!("{} and ALL ITS DATA except volumes and snapshots", node.describe())
        }
        [node] => format!("{} (its host cannot be reached)", node.describe()),
        _ => {
            let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
            format!("{} and ALL THEIR DATA except volumes and snapshots", names.join(", "))
        }
    };
    format!("Remove {subject} from cluster {cluster}{quorum_note}?")
}
