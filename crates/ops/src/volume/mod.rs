//! Lists, backs up and restores the files of local volumes.

mod backup;
pub(crate) mod exposure;
mod fetch;
pub(crate) mod forecast;
pub(crate) mod leaving;
mod node;
pub(crate) mod placement;
pub(crate) mod rehearsal;
pub(crate) mod report;
pub(crate) mod repositories;
pub(crate) mod restore;

use std::collections::BTreeMap;

pub use backup::{BackupRequest, backup};
pub use fetch::{VolumeFetchRequest, fetch};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::Inventory;
pub use k3sup_rs_volumes::{Backup, Restoration, RestoreResult};
pub use rehearsal::{RehearsedVolume, VolumeRehearsal, VolumeRehearsalRequest};
pub use report::{VolumeList, VolumeReport, list};
pub use restore::{VolumeRestoreRequest, restore};

use crate::Context;

/// Returns the environment with which plain restic opens the repository of `node`, which may have left.
pub fn environment(context: &Context, node: &str) -> Result<BTreeMap<String, Secret>, Failure> {
    let inventory = context.inventory()?;
    let host = inventory.host(node).or_else(|| {
        context.warning(&format!(
            "note: {node} is not in the inventory, so the settings of another node are used"
        ));
        placement::hosts(&inventory).find(|it| node::has_backups(it))
    });
    let settings = node::settings(host.ok_or_else(not_configured)?)?;
    Ok(settings.environment(node).into_iter().map(|(name, value)| (name, value.0)).collect())
}

/// Returns whether any node backs up its volumes.
pub(crate) fn is_enabled(inventory: &Inventory) -> bool {
    placement::hosts(inventory).any(node::has_backups) && crate::kubernetes::is_enabled(inventory)
}

fn not_configured() -> Failure {
    Failure::new(ExitCode::BadInput, "`volume_backup` is not set")
        .hint("see docs/operations/volumes.md")
}
