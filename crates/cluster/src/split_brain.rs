//! Split-brain detection: servers that run unrelated stores. A K3s cluster is identified by its CA,
//! but a server with `--cluster-init` that lost its membership or its data starts a new store under
//! the same CA.

use k3sup_rs_protocol::view::ClusterView;

/// Returns whether both views have members and share none of them.
pub fn have_disjoint_members(one: &ClusterView, other: &ClusterView) -> bool {
    let is_shared = |name: &str| other.members.iter().any(|member| member.name == name);
    !one.members.is_empty()
        && !other.members.is_empty()
        && !one.members.iter().any(|member| is_shared(&member.name))
}

/// Returns the authoritative view: the first with a leader, or else the first. In a split brain,
/// only the larger store counts.
pub fn best_view<'a>(views: impl Iterator<Item = &'a ClusterView>) -> Option<&'a ClusterView> {
    let views: Vec<&ClusterView> = views.collect();
    let is_minority_store = |view: &ClusterView| {
        views.iter().any(|other| {
            other.members.len() > view.members.len() && have_disjoint_members(view, other)
        })
    };
    let candidates = || views.iter().copied().filter(|view| !is_minority_store(view));
    candidates().find(|view| view.leader_id.is_some()).or_else(|| candidates().next())
}
