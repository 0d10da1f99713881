//! Fences a K3s server, so that its service cannot start during a restore: a closed fence blocks
//! the start, an open one allows it. K3s has no fencing, so the fence is a systemd drop-in with an
//! assertion, which works for any unit, including one that K3s's installer wrote.

use bytes::Bytes;
use k3sup_rs_cluster::fence::{FENCE_PATH, Fence, FenceStage};
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Change, FileContent};

use crate::client::{make_directory, put_file};
use crate::restore::server::RestoreServer;

impl RestoreServer {
    /// Returns the path of the drop-in that prevents K3s from starting.
    fn fence_drop_in_path(&self) -> String {
        format!("{}.d/k3sup-fence.conf", self.location.layout.unit_file)
    }

    /// Closes the fence. The fence file is marked as closed only in the last step.
    pub(super) async fn close(&mut self, fence: &Fence) -> Result<(), Failure> {
        self.write_fence(&Fence { stage: FenceStage::Changing, ..fence.clone() }, FENCE_PATH)
            .await?;
        let drop_in = self.fence_drop_in_path();
        let directory = drop_in.rsplit_once('/').map(|(directory, _)| directory.to_owned());
        let text = format!(
            "# Written by k3sup-rs, and taken away by it: {}.\n# From the control machine: {}.\n[Unit]\n\
             AssertPathExists=!{}\n",
            fence.reason,
            fence.advice(),
            self.data_path(FENCE_PATH)
        );
        let changes = vec![
            make_directory(directory.unwrap_or_default(), 0o755),
            put_file(drop_in, FileContent::Bytes(Bytes::from(text)), 0o644),
            Change::ReloadUnits,
        ];
        self.client.apply(changes).await?;
        self.write_fence(fence, FENCE_PATH).await
    }

    /// Opens the fence. The fence file is marked as open only in the last step.
    pub(super) async fn open(&mut self, fence: &Fence) -> Result<(), Failure> {
        self.write_fence(&Fence { stage: FenceStage::Changing, ..fence.clone() }, FENCE_PATH)
            .await?;
        self.remove_drop_in().await?;
        self.write_fence(fence, FENCE_PATH).await
    }

    /// Removes the drop-in, and its directory if that is then empty.
    async fn remove_drop_in(&mut self) -> Result<(), Failure> {
        let drop_in = self.fence_drop_in_path();
        let directory = drop_in.rsplit_once('/').map(|(directory, _)| directory.to_owned());
        let rmdir = Change::RemoveEmptyDirectory { path: directory.unwrap_or_default() };
        let changes = vec![Change::Remove { path: drop_in }, rmdir, Change::ReloadUnits];
        Ok(self.client.apply(changes).await?)
    }
}
