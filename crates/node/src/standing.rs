//! Waits for a member to lose its standing in the cluster.

use k3sup_rs_store::raft::api::RaftStatus;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// Waits until the member has stopped, or is removed or superseded.
///
/// The status changes several times per write. A task follows it on the worker thread that is awake
/// anyway, whereas the caller's main thread would have to be woken each time.
pub(crate) async fn wait_until_lost(mut status: watch::Receiver<RaftStatus>) {
    let is_lost = |it: &RaftStatus| it.failed.is_some() || it.removed || it.superseded.is_some();
    let task = tokio::spawn(async move { drop(status.wait_for(is_lost).await) });
    drop(AbortOnDropHandle::new(task).await);
}
