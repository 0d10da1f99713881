//! Gives the snapshot's volumes their missing files, before any node is stopped or started.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_volumes::Volume;

use super::job::RestoreJob;
use super::source::SelectedSnapshot;
use crate::volume::placement::Placement;
use crate::volume::restore::{FileRestore, WITHOUT_FILES, choice_for, includes_files};
use crate::{failures, kubernetes};

fn files<'a>(job: &'a RestoreJob<'_>, snapshot: &SelectedSnapshot) -> FileRestore<'a> {
    let choice = choice_for(&snapshot.requested, snapshot.view.created_unix_s);
    let mut files = FileRestore::of_missing(job.context, &job.inventory, &snapshot.volumes, choice);
    files.hosts.retain(|it| !job.is_left_out(&it.host.name));
    files
}

/// Reads the volumes into `snapshot`, which is on the control node or on `server`. Returns notes for the plan.
pub(super) async fn plan(
    job: &RestoreJob<'_>,
    snapshot: &mut SelectedSnapshot,
    server: &str,
) -> Result<Vec<String>, Failure> {
    let is_needed = includes_files(&job.inventory);
    // A note alone is not worth a download.
    if !kubernetes::is_enabled(&job.inventory) || !(is_needed || snapshot.local.is_some()) {
        return Ok(Vec::new());
    }
    let read = super::loss::open(job, snapshot, server).await.and_then(|(_, contents)| {
        Placement::of_snapshot(&contents).map_err(|reason| Failure::new(ExitCode::BadInput, reason))
    });
    snapshot.volumes = match read {
        Err(failure) if is_needed => {
            return Err(failures::prefixed("cannot read the snapshot's volumes", failure)
                .hint(WITHOUT_FILES));
        }
        other => other.unwrap_or_default(),
    };
    let hosts = files(job, snapshot).hosts;
    let describe = |volume: &Volume| {
        let effect = if volume.is_excluded {
            "has opted out of backups"
        } else if hosts.iter().flat_map(|it| &it.volumes).any(|it| it.name == volume.name) {
            "keeps its files if it has any, and otherwise gets them from its backup"
        } else if is_needed {
            "is NOT RESTORED: no host of that name takes part and has `volume_backup`"
        } else {
            "is NOT RESTORED: its files are not in the snapshot, and `volume_backup` is not in use"
        };
        format!(
            "volume {} ({}:{}) {effect}",
            volume.claim,
            volume.sole_node().unwrap_or("any node"),
            volume.path
        )
    };
    Ok(snapshot.volumes.volumes.iter().filter(|it| it.is_local_and_bound()).map(describe).collect())
}

/// Restores the files. An unreachable agent must not prevent a restore, and gets them from `up`.
pub(super) async fn restore(
    job: &RestoreJob<'_>,
    snapshot: &SelectedSnapshot,
) -> Result<(), Failure> {
    let files = files(job, snapshot);
    let mut unseen: Vec<_> = snapshot
        .volumes
        .volumes
        .iter()
        .filter(|it| it.is_local_and_bound() && !it.is_excluded)
        .collect();
    let total = unseen.len();
    let mut is_complete = !files.hosts.is_empty();
    for (host, result) in files.hosts.iter().zip(files.on_each_host(false).await) {
        match result {
            Ok(restorations) => {
                for restoration in restorations {
                    unseen.retain(|it| it.claim != restoration.claim);
                    job.report_notice("volume", &restoration.to_string())?;
                }
            }
            // A connection that broke only once would let the node start without its files.
            Err(failure)
                if crate::server::session(&job.context.connector(&job.inventory)?, host.host)
                    .await
                    .is_err() =>
            {
                is_complete = false;
                job.report_notice(
                    "volume",
                    &format!("{}; `k3sup-rs up` restores its volumes", failure.message),
                )?;
            }
            Err(failure) => return Err(failure.hint(WITHOUT_FILES)),
        }
    }
    // A volume without an affinity may be on any node, so no single one notices a wrong repository.
    if is_complete && total > 0 && unseen.len() == total {
        return Err(Failure::new(
            ExitCode::BadInput,
            "no volume has files or a backup on any node",
        )
        .hint("check `volume_backup.repository` and the names of the hosts")
        .hint(WITHOUT_FILES));
    }
    for volume in unseen.iter().filter(|_| !files.hosts.is_empty()) {
        job.report_notice(
            "volume",
            &format!("volume {} has NOT been restored on any node", volume.claim),
        )?;
    }
    Ok(())
}
