//! Takes one snapshot. The file gets its final name only after it is durable and has been read
//! back.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_core::fs::{create_private_dir, sync_dir, write_atomic};
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_store::raft::snapfile;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::ClusterId;
use zip::write::SimpleFileOptions;

use super::inspect::inspect;
use super::manager::SnapshotManagerError;
use crate::node::records::unix_now;

/// The disk space to leave free after a snapshot, because the server's Raft log is often on the
/// same disk.
const RESERVED_FREE_BYTES: u64 = 256 * 1024 * 1024;

fn free_bytes(directory: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(directory)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Returns the space that a snapshot of `size` needs. The reserve does not apply if the store would keep it even on the
/// same disk. Comparing devices instead would miss the subvolumes and datasets that share a pool.
fn wanted_bytes(size: u64, free_for_store: u64) -> u64 {
    let with_reserve = size.saturating_add(RESERVED_FREE_BYTES);
    if free_for_store >= with_reserve { size } else { with_reserve }
}

/// The parameters of one snapshot, which is taken on a blocking thread.
pub(super) struct SnapshotJob {
    pub(super) dir: PathBuf,
    pub(super) store_dir: PathBuf,
    pub(super) metadata: PathBuf,
    pub(super) node: String,
    pub(super) base: String,
    pub(super) compress: bool,
    pub(super) cluster: ClusterId,
    pub(super) state: Arc<State>,
}

impl SnapshotJob {
    pub(super) fn run(self) -> Result<SnapshotView, SnapshotManagerError> {
        self.check_free_space()?;
        let path = self.unused_path();
        if self.compress {
            self.write_zip(&path)?;
        } else {
            snapfile::write(&path, self.cluster, self.state.export())?;
        }
        let mut view = inspect(&path)?;
        if let Some(problem) = view.problem {
            std::fs::remove_file(&path)?;
            return Err(SnapshotManagerError::Wrong(problem));
        }
        view.node.clone_from(&self.node);
        create_private_dir(&self.metadata)?;
        let metadata_json = serde_json::to_vec(&view).map_err(io::Error::other)?;
        write_atomic(&self.metadata.join(&view.name), &metadata_json)?;
        Ok(view)
    }

    /// Returns the first unused name, counting up from the current second.
    fn unused_path(&self) -> PathBuf {
        let mut unix_s = unix_now();
        loop {
            let name = SnapshotName::new(&self.base, &self.node, unix_s, self.compress);
            let path = self.dir.join(name.to_string());
            if path.symlink_metadata().is_err() {
                return path;
            }
            unix_s += 1;
        }
    }

    fn check_free_space(&self) -> Result<(), SnapshotManagerError> {
        let (free, size) = (free_bytes(&self.dir)?, self.state.size_bytes().total);
        let wanted = wanted_bytes(size, free_bytes(&self.store_dir).unwrap_or_default());
        if free >= wanted {
            return Ok(());
        }
        Err(SnapshotManagerError::NoRoom { dir: self.dir.display().to_string(), free, wanted })
    }

    /// Writes the snapshot as the only file of a zip archive, which is renamed into place after
    /// verification.
    fn write_zip(&self, path: &Path) -> Result<(), SnapshotManagerError> {
        // The directory is removed on every exit path.
        let temp_dir = tempfile::Builder::new().prefix(".snapshot-").tempdir_in(&self.dir)?;
        let name = path.file_stem().unwrap_or_default();
        let plain = temp_dir.path().join(name);
        snapfile::write(&plain, self.cluster, self.state.export())?;
        let part = temp_dir.path().join("archive");
        let file = k3sup_rs_core::fs::create_private_file(&part)?;
        let mut archive = zip::ZipWriter::new(io::BufWriter::new(file));
        let options = SimpleFileOptions::default().large_file(true).unix_permissions(0o600);
        archive.start_file(name.to_string_lossy(), options).map_err(io::Error::from)?;
        io::copy(&mut std::fs::File::open(&plain)?, &mut archive)?;
        let buffered = archive.finish().map_err(io::Error::from)?;
        let file = buffered.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        if let Some(problem) = inspect(&part)?.problem {
            return Err(SnapshotManagerError::Wrong(problem));
        }
        std::fs::rename(&part, path)?;
        sync_dir(&self.dir)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_that_is_short_of_space_needs_the_reserve() {
        let wanted = [9, 10].map(|spare| wanted_bytes(10, RESERVED_FREE_BYTES + spare));
        assert_eq!(wanted, [10 + RESERVED_FREE_BYTES, 10]);
    }
}
