//! Describes the cluster that a restore replaces, and decides whether a rollback can return to it.

use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::view::ClusterView;
use serde::{Deserialize, Serialize};

use super::{RestoreIntent, RestoreServerState};
use crate::fence::{Fence, FenceOperation};

/// The path of the [`OldCluster`] on each server of a restore, relative to the data directory.
pub const OLD_CLUSTER_PATH: &str = "server/old-cluster.json";

/// The cluster as it was when a restore or recovery stopped it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OldCluster {
    /// The ID of the restore or recovery.
    pub restore_id: String,
    /// The number of voting members, which is 0 if the servers had no store.
    pub voters: usize,
    /// The names of all members, if a server has listed them.
    pub members: Vec<String>,
    /// The name of the snapshot that the restore has saved of this cluster.
    pub safety_snapshot: Option<String>,
}

/// The reason that a rollback would not result in one working cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollbackObstacle {
    /// These servers belong to the restored cluster, but took no part in the restore.
    #[error("{} joined after the restore, and would remain a second cluster", .0.join(", "))]
    LaterMembers(Vec<String>),
    /// The old data is gone from all servers.
    #[error("no server still has the old data")]
    NoData,
    /// Too few servers have the old data.
    #[error(
        "the old cluster needs {} of its {voters} servers, but only {} can return to it",
        quorum(*.voters),
        .holders.join(", ")
    )]
    NoQuorum {
        /// The servers that have the old data.
        holders: Vec<String>,
        /// The number of voting members of the old cluster.
        voters: usize,
    },
}

impl OldCluster {
    /// Describes the cluster that `intent` is about to replace, from the `view` of a server if one
    /// responds.
    pub fn of(
        intent: &RestoreIntent,
        states: &[RestoreServerState],
        view: Option<&ClusterView>,
    ) -> Self {
        let members = view.map_or(&[][..], |view| &view.members);
        let has_store = |host: &RestoreServerState| host.disk.is_some();
        // An empty server may be new in a restore, but has lost its data in a recovery. Only a
        // server that has no store by design runs without data.
        let was_member = |host: &&RestoreServerState| {
            has_store(host)
                || !host.reachable
                || (intent.operation == FenceOperation::Recover && !host.running)
        };
        let voters = match members.iter().filter(|member| member.voter).count() {
            _ if !states.iter().any(has_store) => 0,
            0 => states.iter().filter(was_member).count(),
            listed => listed,
        };
        Self {
            restore_id: intent.id.clone(),
            voters,
            members: members.iter().map(|member| member.name.clone()).collect(),
            safety_snapshot: None,
        }
    }

    /// Returns what the last `fence` of a restore shows, for a release that kept no other record:
    /// only whether any server had data.
    pub fn of_fence(fence: &Fence) -> Self {
        let voters = usize::from(!fence.supersedes.is_empty());
        Self { restore_id: fence.restore_id.clone(), voters, ..Self::default() }
    }

    /// Checks that a rollback of the finished `restore` results in one cluster with a quorum.
    /// `holders` are the servers that would return to the old data, and `new_members` the members
    /// that the restored servers list.
    ///
    /// # Errors
    /// Fails if a server has joined since the restore, or too little of the old data is left.
    pub fn check_rollback(
        &self,
        restore: &RestoreIntent,
        states: &[RestoreServerState],
        holders: Vec<String>,
        new_members: &[String],
    ) -> Result<(), RollbackObstacle> {
        // The disk of a K3s server does not show its cluster, but a member that joins gets a new name.
        let is_new_name = |name: &String| {
            !name.is_empty()
                && (new_members.contains(name)
                    || !(self.members.is_empty() || self.members.contains(name)))
        };
        let has_joined = |host: &&RestoreServerState| {
            let Some(disk) = &host.disk else { return false };
            !restore.servers.contains(&host.name)
                && (restore.cluster.as_ref() == Some(&disk.cluster_id)
                    || is_new_name(&disk.member_name))
        };
        let later: Vec<_> = states.iter().filter(has_joined).map(|it| it.name.clone()).collect();
        match self.voters {
            _ if !later.is_empty() => Err(RollbackObstacle::LaterMembers(later)),
            0 => Ok(()),
            _ if holders.is_empty() => Err(RollbackObstacle::NoData),
            voters if holders.len() < quorum(voters) => {
                Err(RollbackObstacle::NoQuorum { holders, voters })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::{DiskView, MemberView};

    use super::*;

    fn server(name: &str, member: Option<&str>) -> RestoreServerState {
        let disk = |member: &str| DiskView { member_name: member.into(), ..DiskView::default() };
        let disk = member.map(disk);
        RestoreServerState { name: name.into(), reachable: true, disk, ..Default::default() }
    }

    fn intent(operation: FenceOperation, servers: &[&str]) -> RestoreIntent {
        let cluster = Some("new".to_owned());
        RestoreIntent { operation, cluster, servers: names(servers), ..RestoreIntent::default() }
    }

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_voters_are_counted_with_and_without_a_view() {
        let one_of_three = [server("a", Some("a-1")), server("b", None), server("c", None)];
        let voters = |operation, states: &[_], view| {
            OldCluster::of(&intent(operation, &[]), states, view).voters
        };
        let member = |voter| MemberView { voter, ..MemberView::default() };
        let members = [true, true, true, false].map(member).into();
        let view = ClusterView { members, ..ClusterView::default() };
        assert_eq!(voters(FenceOperation::Restore, &one_of_three, Some(&view)), 3);
        assert_eq!(voters(FenceOperation::Restore, &one_of_three, None), 1);
        assert_eq!(voters(FenceOperation::Recover, &one_of_three, None), 3);
        let left_out = RestoreServerState::default();
        let with_left_out = |first| [first, left_out.clone()];
        let states = with_left_out(server("a", Some("a-1")));
        assert_eq!(voters(FenceOperation::Restore, &states, None), 2);
        assert_eq!(voters(FenceOperation::Restore, &with_left_out(server("a", None)), None), 0);
    }

    #[test]
    fn a_rollback_needs_a_quorum_of_the_old_members() {
        let restore = intent(FenceOperation::Restore, &["a", "b", "c"]);
        for (voters, holders, is_possible) in [
            (3, &["a", "b"][..], true),
            (3, &["a"], false),
            // Two servers were left out of the restore.
            (5, &["a", "b"], false),
            // The restore has grown the cluster.
            (1, &["a"], true),
            (1, &[], false),
            (0, &[], true),
        ] {
            let old = OldCluster { voters, ..OldCluster::default() };
            let result = old.check_rollback(&restore, &[], names(holders), &[]);
            assert_eq!(result.is_ok(), is_possible, "{holders:?} of {voters}");
        }
    }

    #[test]
    fn a_later_member_is_recognized_by_either_list_of_members() {
        let restore = intent(FenceOperation::Restore, &["a"]);
        let has_joined = |member, old_members: &[&str], new_members: &[&str]| {
            let old = OldCluster { members: names(old_members), ..OldCluster::default() };
            let states = [server("a", Some("a-2")), server("b", Some(member))];
            old.check_rollback(&restore, &states, Vec::new(), &names(new_members)).is_err()
        };
        assert!(has_joined("b-2", &["a-1", "b-1"], &[]));
        assert!(has_joined("b-2", &[], &["a-2", "b-2"]));
        assert!(!has_joined("b-1", &["a-1", "b-1"], &["a-2"]));
        assert!(!has_joined("b-1", &[], &[]));
    }

    #[test]
    fn format_1_is_read() {
        let old = OldCluster {
            restore_id: "1700000000-0a1b2c3d".to_owned(),
            voters: 3,
            members: names(&["one-1a2b3c4d", "two-2b3c4d5e", "three-3c4d5e6f"]),
            safety_snapshot: Some("before-restore-one-1700000002".to_owned()),
        };
        let text = include_str!("fixtures/old-cluster.json");
        assert_eq!(serde_json::from_str::<OldCluster>(text).unwrap(), old);
    }
}
