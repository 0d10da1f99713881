//! Rolling changes: the order of the servers, and the conditions before each one stops and after it
//! returns.
//!
//! Maps a cluster view to an order, a reason to wait or a refusal, without I/O.

pub mod gates;
pub(crate) mod server_order;
pub mod skew;
#[cfg(test)]
mod tests;
mod version;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::layout::ServerComponents;
use k3sup_rs_protocol::view::{ClusterView, MemberView};
pub use server_order::ServerCondition;

use super::safety::{SafetyRule, node_of};

/// The maximum lag, in log entries, at which a member counts as caught up. While clients write, a
/// follower is always slightly behind.
pub const LAG_ENTRIES_MAX: u64 = 1_000;

/// Orders servers for a rolling change: unresponsive ones first (stopping them costs nothing, and
/// the change may revive them), then followers, then the leader, and last the servers that run only
/// the API. The sort is stable.
pub fn order(view: Option<&ClusterView>, servers: &mut [String]) {
    servers.sort_by_cached_key(|server| {
        let store = !view.is_some_and(|view| runs_api_alone(view, server));
        ServerCondition::new(ServerComponents { store, api: true }).in_view(view, server).rank()
    });
}

/// Checks in advance that each of `servers` can be stopped in turn. Those that are down count as
/// recovered, because they are handled first.
///
/// # Errors
/// Fails if a stop would lose quorum. The finding gives the voter counts and an alternative.
pub fn check_feasible(
    view: Option<&ClusterView>,
    servers: &[String],
) -> Result<(), Problem<SafetyRule>> {
    let Some(view) = view.filter(|view| !view.members.is_empty()) else { return Ok(()) };
    if view.leader_id.is_none() {
        let message = "the cluster has no leader that a quorum follows";
        let hint = Remedy::up().which("starts the servers that are down").then_again();
        return Err(SafetyRule::QuorumLost.violated(message).advise(hint));
    }
    let voters: Vec<&MemberView> = view.members.iter().filter(|member| member.voter).collect();
    let is_selected =
        |member: &MemberView| servers.iter().any(|name| name == node_of(&member.name));
    let available = voters.iter().filter(|member| member.healthy || is_selected(member)).count();
    let first_to_stop = voters.iter().find(|member| member.healthy && is_selected(member));
    let Some(first) = first_to_stop.filter(|_| voters.len() > 1) else { return Ok(()) };
    let needed = needed_without_one(voters.len());
    if available > needed {
        return Ok(());
    }
    let down = voters.iter().filter(|member| !member.healthy && !is_selected(member));
    let down: Vec<&str> = down.map(|member| node_of(&member.name)).collect();
    let message = format!(
        "stopping {} would leave {} of {} voters, {needed} are needed: {} is down",
        node_of(&first.name),
        available.saturating_sub(1),
        voters.len(),
        down.join(", ")
    );
    let start = Remedy::up().to("bring the server that is down back").then_again();
    let remove = |name: &&str| {
        Remedy::run(&format!("remove {name}")).when(&format!("{name} is lost for good"))
    };
    let remedy = down.iter().map(remove).fold(start, Remedy::or);
    Err(SafetyRule::QuorumRisk.violated(message).advise(remedy))
}

/// Checks that the server `node` may stop: there is a leader, no learner, and enough other voters
/// are up and caught up. `view` is the node's own; an unresponsive node may always stop.
///
/// # Errors
/// Returns the unmet condition.
pub fn check_can_stop(view: Option<&ClusterView>, node: &str) -> Result<(), String> {
    let Some(view) = view.filter(|view| !view.members.is_empty()) else { return Ok(()) };
    check_stable(view)?;
    let voters = view.members.iter().filter(|member| member.voter).count();
    if voters < 2 {
        return Ok(());
    }
    let others =
        || view.members.iter().filter(|member| member.voter && node_of(&member.name) != node);
    let problems: Vec<String> = others().filter_map(|member| check_voter(member).err()).collect();
    let available = others().count() - problems.len();
    let needed = needed_without_one(voters);
    if available >= needed {
        return Ok(());
    }
    Err(format!(
        "without {node}, {available} of {voters} voters are left and {needed} are needed: {}",
        problems.join(", ")
    ))
}

/// Checks that the server `node` has recovered: it votes, responds, is ready and has caught up, and
/// there is a leader and no learner.
///
/// # Errors
/// Returns the unmet condition.
pub fn check_caught_up(view: Option<&ClusterView>, node: &str) -> Result<(), String> {
    let view = view.ok_or("the node does not answer")?;
    if !view.ready {
        let reason = view.not_ready_reason.as_deref().unwrap_or("no reason given");
        return Err(format!("{node} is not ready: {reason}"));
    }
    if view.members.is_empty() {
        return Ok(());
    }
    check_stable(view)?;
    match member_of(view, node) {
        Some(member) => check_voter(member),
        None if runs_api_alone(view, node) => Ok(()),
        None => Err(format!("no member of the cluster belongs to {node}")),
    }
}

/// Returns whether the roles of `node` mark it as a K3s server that is not a store member.
fn runs_api_alone(view: &ClusterView, node: &str) -> bool {
    let entry = view.nodes.iter().find(|candidate| candidate.name == node);
    let has_role =
        |role: &str| entry.is_some_and(|entry| entry.roles.iter().any(|entry| entry == role));
    has_role("control-plane") && !has_role("etcd")
}

/// Returns whether `node` is the leader and another healthy voter can take over.
pub fn should_transfer_leadership(view: Option<&ClusterView>, node: &str) -> bool {
    let Some(view) = view else { return false };
    let has_successor = view
        .members
        .iter()
        .any(|member| member.voter && member.healthy && node_of(&member.name) != node);
    has_successor && member_of(view, node).is_some_and(|member| is_leader(view, member))
}

/// Checks that there is a leader and no learner.
fn check_stable(view: &ClusterView) -> Result<(), String> {
    if view.leader_id.is_none() {
        return Err("the cluster has no leader".to_owned());
    }
    match view.members.iter().find(|member| !member.voter) {
        Some(learner) if learner.name.is_empty() => {
            Err(format!("member {} has not started", learner.id))
        }
        Some(learner) => Err(format!("{} does not vote yet", node_of(&learner.name))),
        None => Ok(()),
    }
}

/// Checks that a voter is healthy and caught up.
fn check_voter(member: &MemberView) -> Result<(), String> {
    let name = node_of(&member.name);
    match member.lag {
        _ if !member.healthy => Err(format!("{name} does not answer")),
        Some(lag) if lag > LAG_ENTRIES_MAX => Err(format!("{name} is {lag} entries behind")),
        _ => Ok(()),
    }
}

/// Returns how many other voters must be up while one of `voters` is stopped. With two voters, one
/// cannot form a quorum, but it must be up when the other returns.
fn needed_without_one(voters: usize) -> usize {
    if voters == 2 { 1 } else { quorum(voters) }
}

fn is_leader(view: &ClusterView, member: &MemberView) -> bool {
    view.leader_id.as_deref() == Some(member.id.as_str())
}

fn member_of<'a>(view: &'a ClusterView, node: &str) -> Option<&'a MemberView> {
    let node_members = view.members.iter().filter(|member| node_of(&member.name) == node);
    node_members.max_by_key(|member| (member.voter, member.healthy))
}
