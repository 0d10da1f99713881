//! Servers whose stores have nothing to do with each other. K3s's clusters are known by their CA, but a server with
//! `--cluster-init` that lost its membership or its data starts a new store under the same one.

use super::view::ClusterView;

/// Whether two servers have members, and none in common.
pub fn are_apart(one: &ClusterView, other: &ClusterView) -> bool {
    let is_shared = |name: &str| other.members.iter().any(|member| member.name == name);
    !one.members.is_empty()
        && !other.members.is_empty()
        && !one.members.iter().any(|member| is_shared(&member.name))
}

/// The view that counts: the first with a leader, else the first; of stores that are apart, the larger one's.
pub fn best_view<'a>(views: impl Iterator<Item = &'a ClusterView>) -> Option<&'a ClusterView> {
    let views: Vec<&ClusterView> = views.collect();
    let is_splinter = |view: &ClusterView| {
        views.iter().any(|other| other.members.len() > view.members.len() && are_apart(view, other))
    };
    let rest = || views.iter().copied().filter(|view| !is_splinter(view));
    rest().find(|view| view.leader_id.is_some()).or_else(|| rest().next())
}
