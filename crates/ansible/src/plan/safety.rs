//! Checks whether a step is safe to run on all its hosts, before anything is sent.
//!
//! The check is inherently racy, because a server may fail a moment later. It is repeated before
//! each step with a fresh view of the cluster.

use k3sup_rs_cluster::safety::{SafetyRule, may_stop, node_of};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Change, ServiceAction};

use crate::modules::is_reboot;

/// The risk that a change poses to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumHazard {
    /// The node's service stops.
    Stops,
    /// The node's service restarts, or its host reboots.
    Restarts,
    /// A member is removed.
    Removes {
        /// The member ID, in hex.
        member_id: String,
    },
}

impl QuorumHazard {
    /// Returns the risk of `change` on a host whose node runs as `service`.
    pub fn from_change(change: &Change, service: &str) -> Option<Self> {
        match change {
            Change::Service { name, action: ServiceAction::Stop, .. } if name == service => {
                Some(Self::Stops)
            }
            Change::Service { name, action: ServiceAction::Restart, .. } if name == service => {
                Some(Self::Restarts)
            }
            Change::RemoveMember { member_id, .. } => {
                Some(Self::Removes { member_id: member_id.clone() })
            }
            Change::RemoveK3sMember { member, .. } => {
                Some(Self::Removes { member_id: member.clone() })
            }
            _ => is_reboot(change).then_some(Self::Restarts),
        }
    }
}

/// Checks whether all `hazards`, each paired with a server name, may happen at once. `view` is the
/// cluster as a live member sees it, or `None` if no member responds, in which case there is no
/// quorum to lose.
pub fn check(
    hazards: &[(&str, QuorumHazard)],
    view: Option<&ClusterView>,
) -> Vec<Problem<SafetyRule>> {
    let Some(view) = view else { return Vec::new() };
    let mut findings = Vec::new();
    let mut stops: Vec<&str> = hazards
        .iter()
        .filter(|(_, hazard)| matches!(hazard, QuorumHazard::Stops | QuorumHazard::Restarts))
        .map(|(node, _)| *node)
        .collect();
    stops.sort_unstable();
    stops.dedup();
    let (voters, _) = healthy_voters(view);
    match stops.as_slice() {
        [] => {}
        // Two voters cannot keep quorum while one restarts, but there is no other way to
        // reconfigure them, and no data is lost.
        [_] if voters <= 2
            && hazards.iter().all(|(_, hazard)| *hazard == QuorumHazard::Restarts) => {}
        [node] => findings.extend(may_stop(view, node).err()),
        several => findings.extend(check_simultaneous_stops(view, several)),
    }
    for (_, hazard) in hazards {
        if let QuorumHazard::Removes { member_id } = hazard {
            findings.extend(check_removal(view, member_id));
        }
    }
    findings
}

fn healthy_voters(view: &ClusterView) -> (usize, Vec<&str>) {
    let voters: Vec<_> = view.members.iter().filter(|member| member.voter).collect();
    let healthy = voters.iter().filter(|member| member.healthy);
    (voters.len(), healthy.map(|member| node_of(&member.name)).collect())
}

fn check_simultaneous_stops(view: &ClusterView, nodes: &[&str]) -> Option<Problem<SafetyRule>> {
    let (voters, healthy) = healthy_voters(view);
    let stopped: Vec<&str> = nodes.iter().copied().filter(|node| healthy.contains(node)).collect();
    let remaining = healthy.len().saturating_sub(stopped.len());
    if stopped.len() < 2 || remaining >= quorum(voters) {
        return None;
    }
    let message = format!(
        "stopping {} at once would leave {remaining} of {voters} voters, {} are needed",
        stopped.join(", "),
        quorum(voters)
    );
    Some(SafetyRule::QuorumRisk.violated(message).advise("set `serial: 1` on the play"))
}

fn check_removal(view: &ClusterView, member_id: &str) -> Option<Problem<SafetyRule>> {
    let member = view.members.iter().find(|member| member.id == member_id)?;
    if !member.voter {
        return None;
    }
    let (voters, healthy) = healthy_voters(view);
    let remaining = healthy.len() - usize::from(member.healthy);
    let needed = quorum(voters.saturating_sub(1));
    if remaining >= needed {
        return None;
    }
    let message = format!(
        "removing {} would leave {remaining} healthy of {} voters, but {needed} are \
             needed for quorum",
        member.name,
        voters.saturating_sub(1)
    );
    Some(
        SafetyRule::QuorumRisk
            .violated(message)
            .advise("bring the other servers up first: `k3sup-rs status` shows which are down"),
    )
}
