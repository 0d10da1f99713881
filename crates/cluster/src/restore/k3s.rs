//! Determines whether a K3s server's data predates a restore or belongs to the restored cluster.
//!
//! K3s stores nothing on disk that distinguishes them: the CA is the same, and etcd derives the
//! cluster ID from the initial member's address. However, a member that was reset or has rejoined
//! gets a new name (`pkg/etcd/etcd.go`, `setName`), and while it is fenced only the restore can
//! cause that. The fence, a file that marks a restore as in progress on a server, therefore lists
//! the previous names in `past`. Its `first` is the server that is reset, which the others join.

use k3sup_rs_protocol::view::DiskView;

use crate::fence::{Fence, FenceOperation};

/// The placeholder ID of the cluster from before the restore.
const PRE_RESTORE_CLUSTER: &str = "before";

/// Identifies the cluster that the data of `server` belongs to: the pre-restore cluster, or the
/// restore that created it. `restored` is the record of the last completed restore. With neither a
/// fence nor a record, the ID is the CA hash, as elsewhere.
pub fn cluster_of_k3s(
    server: &str,
    disk: &DiskView,
    fence: Option<&Fence>,
    restored: Option<&Fence>,
) -> String {
    let Some(record) = fence.or(restored) else {
        return disk.restore_id.clone().unwrap_or_else(|| disk.cluster_id.clone());
    };
    let name = &disk.member_name;
    // A store whose member has no name yet was not created by a restore.
    let is_old = name.is_empty() || record.past.contains(name);
    // A server that had no old data to put back joins the old cluster under a new name.
    let is_rolled_back = record.operation == FenceOperation::Rollback && record.is_open();
    if is_old || is_rolled_back {
        return PRE_RESTORE_CLUSTER.to_owned();
    }
    // The server was reset, or joined the one that was. An unfinished reset counts as the old
    // cluster.
    let is_first = record.first == server;
    match &disk.restore_id {
        Some(id) => id.clone(),
        None if is_first && fence.is_some() => PRE_RESTORE_CLUSTER.to_owned(),
        None => record.restore_id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fence::FenceStage;

    fn fence() -> Fence {
        Fence {
            restore_id: "7-r".into(),
            first: "s1".into(),
            past: vec!["s1-00000001".into(), "s2-00000002".into()],
            ..Fence::default()
        }
    }

    fn disk(member: &str, restore: Option<&str>) -> DiskView {
        DiskView {
            cluster_id: "ca".into(),
            member_name: member.into(),
            restore_id: restore.map(str::to_owned),
            ..DiskView::default()
        }
    }

    fn server(disk: &DiskView) -> &str {
        disk.member_name.get(..2).unwrap_or_default()
    }

    #[test]
    fn a_members_name_tells_old_data_from_new() {
        let fence = fence();
        let of = |disk: &DiskView| cluster_of_k3s(server(disk), disk, Some(&fence), None);
        assert_eq!(of(&disk("s2-00000002", None)), PRE_RESTORE_CLUSTER);
        assert_eq!(
            of(&disk("s1-00000001", Some("3-r"))),
            PRE_RESTORE_CLUSTER,
            "created by an earlier restore"
        );
        assert_eq!(of(&disk("", None)), PRE_RESTORE_CLUSTER);
        assert_eq!(of(&disk("s1-000000aa", Some("7-r"))), "7-r");
        assert_eq!(of(&disk("s2-000000bb", None)), "7-r", "it joined");
        assert_eq!(of(&disk("s1-000000aa", None)), PRE_RESTORE_CLUSTER, "an unfinished reset");
        let after_its_host = disk("ip-10-0-0-1-000000aa", None);
        assert_eq!(cluster_of_k3s("s1", &after_its_host, Some(&fence), None), PRE_RESTORE_CLUSTER);
    }

    #[test]
    fn a_server_that_joins_in_a_rollback_belongs_to_the_old_cluster() {
        let of = |stage| {
            let fence = Fence { operation: FenceOperation::Rollback, stage, ..fence() };
            cluster_of_k3s("s2", &disk("s2-000000bb", None), Some(&fence), None)
        };
        assert_eq!(of(FenceStage::Closed), "7-r");
        assert_eq!(of(FenceStage::Open), PRE_RESTORE_CLUSTER);
    }

    #[test]
    fn finished_restore_is_identified_by_its_record() {
        let fence = fence();
        let of = |disk: &DiskView| cluster_of_k3s(server(disk), disk, None, Some(&fence));
        assert_eq!(of(&disk("s2-00000002", None)), PRE_RESTORE_CLUSTER);
        assert_eq!(of(&disk("s2-000000bb", None)), "7-r");
        assert_eq!(
            of(&disk("s1-000000cc", None)),
            "7-r",
            "the first server has since been reinstalled"
        );
        assert_eq!(cluster_of_k3s("s2", &disk("s2-00000002", None), None, None), "ca");
    }
}
