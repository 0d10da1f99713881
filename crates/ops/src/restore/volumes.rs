//! Gives the snapshot's volumes their missing files, before any node is stopped or started.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_safeguards::volumes::{restores_files, skipped_claims};
use k3sup_rs_volumes::{BackupChoice, RestoreResult, Volume};

use super::job::RestoreJob;
use super::source::SelectedSnapshot;
use super::{hazards, node_names};
use crate::snapshot::s3_checks::Folder;
use crate::volume::forecast::{Forecast, Located, Prospect, Repository};
use crate::volume::placement::{HostVolumes, Placement};
use crate::volume::repositories;
use crate::volume::restore::{
    FileRestore, WITHOUT_FILES, choice_for, includes_files, refuse_unknown_claims,
};
use crate::{failures, kubernetes};

fn files<'a>(job: &'a RestoreJob<'_>, snapshot: &SelectedSnapshot) -> FileRestore<'a> {
    let mut files =
        FileRestore::of_missing(job.context, &job.inventory, &snapshot.volumes, choice(snapshot));
    files.hosts.retain(|it| !job.is_left_out(&it.host.name));
    files
}

fn choice(snapshot: &SelectedSnapshot) -> BackupChoice {
    choice_for(&snapshot.requested, snapshot.view.created_unix_s)
}

/// Lists the repositories of all nodes that take part: one without a volume in the snapshot may have a newer one.
async fn list(job: &RestoreJob<'_>, snapshot: &SelectedSnapshot) -> Vec<Repository> {
    let mut hosts = snapshot.volumes.on_all_hosts(&job.inventory);
    hosts.retain(|it| !job.is_left_out(&it.host.name) && restores_files(&it.host.vars));
    let former = snapshot.volumes.nodes_without_hosts(&job.inventory);
    // Another host lists those, with its own settings.
    if let Some(&HostVolumes { host, .. }) = hosts.first() {
        hosts.extend(former.iter().map(|node| HostVolumes {
            host,
            node: node.clone(),
            volumes: Vec::new(),
        }));
    }
    let mut repositories = repositories::list(job.context, &job.inventory, &hosts).await;
    for repository in &mut repositories {
        repository.has_host = !former.contains(&repository.node);
    }
    repositories
}

fn describe(volume: &Volume, prospect: &Prospect<'_>) -> String {
    let node = volume.sole_node().unwrap_or("any node");
    let without_files = |reason| {
        format!(
            "is NOT RESTORED, because {reason}; {}",
            Volume::advice_without_files(node, &volume.path)
        )
    };
    let otherwise = "keeps its files if it has any, and otherwise";
    let effect = match prospect {
        Prospect::Restored(all) => {
            let backups: Vec<_> =
                all.iter().map(|Located { backup, .. }| backup.to_string()).collect();
            format!("{otherwise} gets those of the backup {}", backups.join(" or "))
        }
        Prospect::Unreadable(reason) => {
            format!("{otherwise} needs its repository, which cannot be listed yet ({reason})")
        }
        Prospect::OptedOut => "has opted out of backups".to_owned(),
        Prospect::NoCompleteBackup => {
            format!("{otherwise} {}", without_files("it has no complete backup"))
        }
        Prospect::NoRepository => without_files(
            "its files are not in the snapshot, and no host of its node takes part with `volume_backup`",
        ),
    };
    format!("volume {} ({node}:{}) {effect}", volume.claim, volume.path)
}

/// Names the backups that the restore does not use. The hosts must be prepared.
pub(super) async fn leftovers(job: &RestoreJob<'_>, snapshot: &SelectedSnapshot) -> Vec<String> {
    if !includes_files(&job.inventory) {
        return Vec::new();
    }
    let (cluster, repositories) = (&job.inventory.cluster_name, list(job, snapshot).await);
    let forecast = Forecast::new(cluster, &snapshot.volumes, &repositories, &choice(snapshot));
    let unlisted = repositories.iter().filter_map(Repository::describe_failure);
    forecast.leftovers.iter().map(ToString::to_string).chain(unlisted).collect()
}

/// Reads the volumes and nodes into `snapshot`, which is on the control node or on `server`. Returns notes for the plan.
pub(super) async fn plan(
    job: &RestoreJob<'_>,
    snapshot: &mut SelectedSnapshot,
    server: &str,
    has_empty_server: bool,
    pruned_folder: Option<&Folder>,
) -> Result<Vec<String>, Failure> {
    let is_needed = includes_files(&job.inventory);
    let has_names = node_names::depend_on_snapshot(&job.inventory);
    // A note alone is not worth a download.
    if !kubernetes::is_enabled(&job.inventory)
        || !(is_needed || has_names || pruned_folder.is_some() || snapshot.local.is_some())
    {
        return Ok(Vec::new());
    }
    let read = super::loss::open(job, snapshot, server).await;
    snapshot.volumes = match read.and_then(|(_, contents)| Placement::of_snapshot(&contents)) {
        Ok(placement) => placement,
        Err(failure) if is_needed => {
            return Err(failures::prefixed("cannot read the snapshot's volumes", failure)
                .hint(WITHOUT_FILES));
        }
        Err(failure) => {
            if let Some(folder) = pruned_folder {
                job.context.require_consent(hazards::unknown_servers(&failure.message, folder))?;
            }
            return Ok(vec![if has_names {
                node_names::without_snapshot(failure, has_empty_server)?
            } else {
                format!("the snapshot's volumes are unknown: {}", failure.message)
            }]);
        }
    };
    refuse_unknown_claims(&job.inventory, &snapshot.volumes)?;
    let (cluster, repositories) = (&job.inventory.cluster_name, list(job, snapshot).await);
    let Forecast { volumes, leftovers } =
        Forecast::new(cluster, &snapshot.volumes, &repositories, &choice(snapshot));
    // A restore that asks nothing names the leftovers once, at its end.
    let is_decisive = job.context.options.check || !job.context.options.assume_yes;
    let leftovers = leftovers.iter().filter(|_| is_decisive).map(ToString::to_string);
    Ok(volumes
        .iter()
        .map(|(volume, prospect)| describe(volume, prospect))
        .chain(leftovers)
        .collect())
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
    let (mut is_complete, mut lacking) = (!files.hosts.is_empty(), Vec::new());
    for (host, result) in files.hosts.iter().zip(files.on_each_host(false).await) {
        match result {
            Ok(restorations) => {
                for restoration in restorations {
                    unseen.retain(|it| it.claim != restoration.claim);
                    job.report_notice("volume", &restoration.to_string())?;
                    if matches!(restoration.result, RestoreResult::NoBackup) {
                        lacking.push(restoration.claim);
                    }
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
    if !lacking.is_empty() {
        return Err(refuse_lacking(&files, &lacking));
    }
    for volume in unseen.iter().filter(|_| !files.hosts.is_empty()) {
        job.report_notice(
            "volume",
            &format!("volume {} has NOT been restored on any node", volume.claim),
        )?;
    }
    Ok(())
}

/// A repository that is wrong for one node looks the same as a volume that is newer than all backups.
fn refuse_lacking(files: &FileRestore<'_>, claims: &[String]) -> Failure {
    let message = format!("there are neither files nor a complete backup of {}", claims.join(", "));
    let skipped = files.hosts.iter().flat_map(|it| skipped_claims(&it.host.vars));
    let all: BTreeSet<String> = skipped.chain(claims.iter().cloned()).collect();
    let except = format!("-e volume_restore_except={}", Vec::from_iter(all).join(","));
    let check = Remedy::manual("check the disks and `volume_backup.repository` of their nodes");
    Problem::new(message, check.then_again())
        .or(Remedy::again_with(&except).when("those files are lost"))
        .into()
}
