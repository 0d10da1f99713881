//! Saves the state of a cluster before a change that cannot be undone.

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::snapshots::{CHANGE_SAFETY_BASE, CHANGE_SAFETY_RETENTION};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_safeguards::envelope::{Envelope, SafetySnapshot};

use super::remove::{expired, remove_one};
use super::save::save_and_verify;
use super::stores::SnapshotStores;
use crate::Context;

/// The snapshot that precedes the command of `envelope`.
pub(crate) struct SnapshotBeforeChange<'a> {
    pub(crate) context: &'a Context,
    pub(crate) envelope: &'a Envelope,
}

impl SafetySnapshot for SnapshotBeforeChange<'_> {
    fn save(&self) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let name = self.save_and_prune().await?;
            self.context
                .warning(&format!("note: the current state is saved in the snapshot {name}"));
            Ok(())
        })
    }

    fn find_earlier(&self) -> LocalBoxFuture<'_, Option<SnapshotView>> {
        Box::pin(super::s3_checks::find_earlier(self.context, &self.envelope.inventory))
    }
}

impl SnapshotBeforeChange<'_> {
    /// Saves the snapshot on a server that stays in the cluster, and returns its name.
    async fn save_and_prune(&self) -> Result<String, Failure> {
        let inventory =
            self.envelope.leaving_nodes().fold(self.envelope.inventory.clone(), Inventory::without);
        let mut stores = SnapshotStores::open(self.context, &inventory).await?;
        let mut result = Err(Failure::new(ExitCode::Unreachable, "no server is reachable"));
        for server in &mut stores.servers {
            result = save_and_verify(server, CHANGE_SAFETY_BASE).await.map_err(Failure::from);
            if result.is_ok() {
                break;
            }
        }
        let (saved, _) = result?;
        // The command itself reports the servers that cannot be reached.
        stores.problems.clear();
        let listed = stores.list().await;
        let retention = |_: &str| CHANGE_SAFETY_RETENTION;
        let expired =
            expired(&inventory, &mut stores, &listed, CHANGE_SAFETY_BASE, retention).await;
        for Failure { message, .. } in &stores.problems {
            self.context.warning(&format!("warning: older safety snapshots may stay: {message}"));
        }
        for old in expired {
            if let Err(error) = remove_one(&mut stores, &old).await {
                self.context.warning(&format!("warning: cannot remove {}: {error}", old.view.name));
            }
        }
        Ok(saved.name)
    }
}
