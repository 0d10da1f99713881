//! Decides whether a node can safely be removed or replaced. Maps a cluster view to a plan or a
//! refusal, without I/O.

#[cfg(test)]
mod tests;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_protocol::view::{ClusterView, MemberView};

use super::safety::{SafetyRule, node_of};

/// The impact of removing a node from the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovalImpact {
    /// The name of the server's member. `None` for an agent, or for a server that is no longer a
    /// member.
    pub member: Option<String>,
    /// Whether the member responds.
    pub healthy: bool,
    /// Whether the cluster has a node of this name.
    pub node: bool,
    /// The number of voters that remain.
    pub voters_left: usize,
    /// The number of further voter failures that the cluster survives.
    pub survives: usize,
}

/// Computes the impact of removing `node` from the cluster of `view`.
///
/// # Errors
/// Fails if the removal would lose quorum, or there is no quorum. The finding gives the voter
/// counts and an alternative.
pub fn removal_impact(
    view: &ClusterView,
    node: &str,
) -> Result<RemovalImpact, Problem<SafetyRule>> {
    let node_members: Vec<&MemberView> =
        view.members.iter().filter(|member| node_of(&member.name) == node).collect();
    let voters: Vec<&MemberView> = view.members.iter().filter(|member| member.voter).collect();
    let remaining_voters = || voters.iter().filter(|member| node_of(&member.name) != node);
    let remaining = remaining_voters().count();
    let healthy_count = remaining_voters().filter(|member| member.healthy).count();
    let impact = RemovalImpact {
        member: node_members.first().map(|member| member.name.clone()),
        healthy: node_members.iter().any(|member| member.healthy),
        node: view.nodes.iter().any(|node_view| node_view.name == node),
        voters_left: remaining,
        survives: fault_tolerance(remaining, healthy_count).unwrap_or(0),
    };
    if !node_members.iter().any(|member| member.voter) {
        return Ok(impact);
    }
    if remaining == 0 {
        let message = format!("{node} is the only server: the cluster would end");
        let remedy = Remedy::manual("add that host as a server")
            .then(Remedy::up())
            .then(Remedy::run(&format!("remove {node}")))
            .to("move it to another host")
            .or(Remedy::run("reset").when("the cluster is to end"));
        return Err(SafetyRule::QuorumLost.violated(message).advise(remedy));
    }
    if view.leader_id.is_none() {
        let message = format!(
            "the cluster has no leader: {healthy_count} of {remaining} voters other than {node} \
             respond, so the membership cannot change"
        );
        let remedy = Remedy::up()
            .to("bring a server back")
            .then_again()
            .or(Remedy::run("recover").when("too many are permanently lost"));
        return Err(SafetyRule::QuorumLost.violated(message).advise(remedy));
    }
    let needed = quorum(remaining);
    if healthy_count < needed {
        let down: Vec<&str> = remaining_voters()
            .filter(|member| !member.healthy)
            .map(|member| node_of(&member.name))
            .collect();
        let message = format!(
            "without {node}, {healthy_count} of {remaining} voters are left and {needed} are needed: {} is down",
            down.join(", ")
        );
        let start = Remedy::up().to(&format!("bring {} back", down.join(", "))).then_again();
        let replace =
            |name: &&str| Remedy::replace(name).then_again().when(&format!("{name} is damaged"));
        let remedy = down.iter().map(replace).fold(start, Remedy::or);
        return Err(SafetyRule::QuorumRisk.violated(message).advise(remedy));
    }
    Ok(impact)
}

/// Returns whether the new host's member should be added before the old one is removed. If the old
/// one is healthy, this order never reduces the number of voters.
pub const fn should_add_before_removing(impact: &RemovalImpact) -> bool {
    impact.member.is_some() && impact.healthy
}
