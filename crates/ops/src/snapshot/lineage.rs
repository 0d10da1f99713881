//! Tells a cluster's snapshots from those of others in the same S3 folder, such as a restore drill.

use k3sup_rs_protocol::snapshots::{SnapshotFormat, SnapshotView};
use k3sup_rs_protocol::view::DiskView;

use crate::restore::server::UNKNOWN_CLUSTER;

/// The IDs that the servers' cluster has now, and had before its restores.
#[derive(Default)]
pub(crate) struct Lineage {
    current: Vec<String>,
    ancestors: Vec<String>,
}

/// An etcd snapshot does not record its cluster.
fn cluster_of(view: &SnapshotView) -> Option<&String> {
    Some(&view.cluster_id).filter(|id| view.format != SnapshotFormat::Etcd && !id.is_empty())
}

impl Lineage {
    pub(crate) fn of<'a>(disks: impl IntoIterator<Item = &'a DiskView>) -> Self {
        let mut lineage = Self::default();
        for disk in
            disks.into_iter().filter(|it| !["", UNKNOWN_CLUSTER].contains(&it.cluster_id.as_str()))
        {
            lineage.current.push(disk.cluster_id.clone());
            lineage.ancestors.extend_from_slice(&disk.supersedes);
        }
        lineage
    }

    /// Returns whether the servers have a cluster, and `view` is known to be of another.
    pub(crate) fn is_foreign(&self, view: &SnapshotView) -> bool {
        !self.current.is_empty() && self.other_cluster(view).is_some()
    }

    /// Returns the cluster of `view`, unless the servers are known to have or have had it.
    pub(crate) fn other_cluster<'a>(&self, view: &'a SnapshotView) -> Option<&'a String> {
        cluster_of(view).filter(|id| !self.current.contains(id) && !self.ancestors.contains(id))
    }

    /// Returns whether retention may delete `view`. An ancestor may still be running, and use the bucket.
    pub(crate) fn may_expire(&self, view: &SnapshotView) -> bool {
        let is_local = !view.location.starts_with("s3://");
        cluster_of(view)
            .is_none_or(|id| self.current.contains(id) || (is_local && self.ancestors.contains(id)))
    }

    /// Returns the newest snapshot of another cluster than that of `newest`, if the hosts are empty. They
    /// cannot tell a cluster's predecessor from the original of a drill.
    pub(crate) fn alternative<'a>(
        &self,
        newest: &SnapshotView,
        all: &'a [SnapshotView],
    ) -> Option<&'a SnapshotView> {
        let id = cluster_of(newest).filter(|_| self.current.is_empty())?;
        all.iter()
            .filter(|it| cluster_of(it).is_some_and(|other| other != id))
            .max_by_key(|it| it.created_unix_s)
    }
}
