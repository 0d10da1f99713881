//! The member's on-disk data, as exposed to the Maintenance service.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k3sup_rs_core::fs::create_private_file;
use k3sup_rs_store::raft::{CHECKPOINT, CheckpointHandle, Observer, Observers};
use k3sup_rs_store::rpc::disk::Disk;
use k3sup_rs_store::rpc::metrics::Metrics;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{ClusterId, MemberId};

use super::database;

/// A member's files under the store directory.
pub struct StoreDisk {
    /// The directory.
    pub dir: PathBuf,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The state that a snapshot is taken of.
    pub state: Arc<State>,
    /// The state's checkpoint.
    pub checkpoint: CheckpointHandle,
}

impl Disk for StoreDisk {
    /// Returns the size of the database without the log, as etcd does.
    fn size(&self) -> Option<u64> {
        size(&self.dir.join(CHECKPOINT)).ok()
    }

    fn defragment(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { self.checkpoint.defragment().await.map_err(io::Error::other) })
    }

    /// Returns a snapshot in etcd's database format, which etcd's own tools can read.
    fn snapshot(&self) -> BoxFuture<'_, io::Result<File>> {
        let (dir, cluster, state) = (self.dir.clone(), self.cluster, Arc::clone(&self.state));
        Box::pin(async move {
            let task = tokio::task::spawn_blocking(move || {
                // Use a temporary directory, so that the file is removed on every exit path.
                let directory = tempfile::Builder::new().prefix(".snapshot-").tempdir_in(dir)?;
                let path = directory.path().join("snapshot");
                database::write(create_private_file(&path)?, cluster, &state.dump())?;
                File::open(&path)
            });
            task.await.map_err(io::Error::other)?
        })
    }
}

/// Returns the observers that feed the disk histograms and count peer traffic.
pub(crate) fn observers(metrics: &Metrics, member: MemberId) -> prometheus::Result<Observers> {
    let observer_for = |histogram: &prometheus::Histogram| -> Option<Observer> {
        let histogram = histogram.clone();
        Some(Arc::new(move |elapsed: Duration| histogram.observe(elapsed.as_secs_f64())))
    };
    Ok(Observers {
        wal_sync: observer_for(&metrics.wal_fsync_seconds),
        checkpoint: observer_for(&metrics.backend_commit_seconds),
        snapshot: observer_for(&metrics.snapshot_save_seconds),
        traffic: Some(Arc::new(metrics.register_member(member)?)),
    })
}

/// Returns the total size of the files under `dir`. Files that disappear during the scan are
/// ignored.
fn size(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        total += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size(&entry.path()).unwrap_or(0),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        };
    }
    Ok(total)
}
