//! Proves that the volumes of a snapshot restore, on the control node and with the inventory alone.

use std::path::{Path, PathBuf};
use std::time::Instant;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_volumes::{Backup, BackupChoice, RepositoryReader};
use serde::Serialize;
use tempfile::TempDir;

use super::forecast::{Forecast, Located, Prospect, Repository};
use super::node::has_backups;
use super::placement::Placement;
use super::repositories::LocalAccess;
use crate::cluster_state::io_failure;
use crate::{Context, units};

/// A request to include volumes in a rehearsal.
#[derive(Clone, Debug, Default)]
pub struct VolumeRehearsalRequest {
    /// The claims, each `namespace/name` or a unique name; all if there are none.
    pub claims: Vec<String>,
    /// The directory that receives the files, one volume at a time. By default, the temporary one.
    pub scratch_dir: Option<PathBuf>,
}

/// The findings about the volumes of a snapshot.
#[derive(Clone, Debug, Default, Serialize)]
pub struct VolumeRehearsal {
    /// The volumes whose files were restored and verified.
    pub restored: Vec<RehearsedVolume>,
    /// The volumes that a restore would not bring back.
    pub problems: Vec<String>,
    /// The volumes that have opted out, and the backups that a restore would not use.
    pub warnings: Vec<String>,
}

/// A volume whose files were restored and verified.
#[derive(Clone, Debug, Serialize)]
pub struct RehearsedVolume {
    /// The node in whose repository the backup is.
    pub node: String,
    /// The backup.
    pub backup: Backup,
    /// The time that it took.
    pub seconds: f64,
}

/// A directory for restored files, which is deleted on drop even if they are read-only.
struct Scratch(TempDir);

impl Scratch {
    fn create(parent: &Path) -> Result<Self, Failure> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("k3sup-rs-volumes-");
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        builder.tempdir_in(parent).map(Self).map_err(|error| io_failure(parent, &error))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(RepositoryReader::discard(self.0.path()));
    }
}

/// Restores the backups that `choice` selects for the volumes of `snapshot`.
pub(crate) async fn rehearse(
    context: &Context,
    snapshot: &Placement,
    choice: &BackupChoice,
    request: &VolumeRehearsalRequest,
) -> Result<VolumeRehearsal, Failure> {
    let (inventory, mut snapshot) = (context.inventory()?, snapshot.clone());
    if !super::is_enabled(&inventory) {
        return Err(super::not_configured());
    }
    snapshot.select(&request.claims)?;
    let is_whole = request.claims.is_empty();
    let (mut accesses, mut repositories) = (Vec::new(), Vec::new());
    for host in snapshot.on_all_hosts(&inventory) {
        if has_backups(host.host) && (is_whole || !host.volumes.is_empty()) {
            let access = LocalAccess::open(&inventory, host.host, &host.node).await?;
            repositories.push(Repository {
                node: host.node.clone(),
                has_host: true,
                backups: access.list().await,
            });
            accesses.push((host.node, access));
        }
    }
    let forecast = Forecast::new(&inventory.cluster_name, &snapshot, &repositories, choice);
    let (mut report, mut chosen) = (VolumeRehearsal::default(), Vec::new());
    for (volume, prospect) in forecast.volumes {
        let problem = match prospect {
            Prospect::Restored(backups) => {
                chosen.extend(backups);
                continue;
            }
            Prospect::OptedOut if is_whole => {
                report.warnings.push(format!("volume {} has opted out of backups", volume.claim));
                continue;
            }
            Prospect::OptedOut => "it has opted out of backups".to_owned(),
            Prospect::NoRepository => {
                "its node is not in the inventory with `volume_backup`".to_owned()
            }
            Prospect::Unreadable(reason) => {
                format!("this machine cannot read its repository: {reason}")
            }
            Prospect::NoCompleteBackup => "it has no complete backup".to_owned(),
        };
        report.problems.push(format!("volume {}: {problem}", volume.claim));
    }
    report.warnings.extend(forecast.leftovers.iter().filter(|_| is_whole).map(ToString::to_string));
    if chosen.is_empty() {
        return Ok(report);
    }
    let scratch = Scratch::create(&request.scratch_dir.clone().unwrap_or_else(std::env::temp_dir))?;
    announce(context, &chosen, scratch.0.path())?;
    for Located { node, backup } in chosen {
        let Some((_, access)) = accesses.iter().find(|(name, _)| name == node) else { continue };
        context.progress(&format!(
            "restoring {} ({})",
            backup.claim,
            units::bytes(backup.bytes)
        ))?;
        let started_at = Instant::now();
        match access.reader.rehearse(backup, &scratch.0.path().join("files")).await {
            Ok(()) => report.restored.push(RehearsedVolume {
                node: node.to_owned(),
                backup: backup.clone(),
                seconds: started_at.elapsed().as_secs_f64(),
            }),
            Err(reason) => report.problems.push(format!(
                "volume {0}: {reason}. If the repository is at fault, run `k3sup-rs volume backup {0} --verify`: until it is repaired, new backups refer to the same data",
                backup.claim
            )),
        }
    }
    Ok(report)
}

/// Says how much will be downloaded, and refuses if the largest volume does not fit into `scratch`.
fn announce(context: &Context, chosen: &[Located<'_>], scratch: &Path) -> Result<(), Failure> {
    let free =
        RepositoryReader::free_bytes(scratch).map_err(|error| io_failure(scratch, &error))?;
    if let Some(Located { backup, .. }) = chosen.iter().find(|it| it.backup.bytes > free) {
        let message = format!(
            "the files of {} need {}, but {} has {} free",
            backup.claim,
            units::bytes(backup.bytes),
            scratch.display(),
            units::bytes(free)
        );
        let step =
            "name a directory on a larger disk with --scratch-dir, or other claims with --claim";
        return Err(Problem::new(message, Remedy::manual(step).then_again()).into());
    }
    let total = units::bytes(chosen.iter().map(|it| it.backup.bytes).sum());
    context.progress(&format!(
        "downloading up to {total} of volume backups into {}",
        scratch.display()
    ))
}
