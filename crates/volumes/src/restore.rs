//! Restores volumes on this node. Files are verified beside their directory before they enter it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::parent;
use serde::{Deserialize, Serialize};

use crate::directory::{Directory, create_parent, device, missing_mount};
use crate::history::rival_of;
use crate::json::{items, text};
use crate::restic::{Restic, TRANSFER_TIMEOUT};
use crate::{
    Backup, BackupChoice, Config, NodeState, Result, Volume, at, attributes, kubernetes,
    repository, state,
};

/// The options of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The backup of each volume.
    pub choice: BackupChoice,
    /// Moves existing files aside, instead of keeping them.
    pub overwrite: bool,
    /// Refuses a volume that a pod uses. It needs the Kubernetes API.
    pub checks_pods: bool,
    /// Accepts a disk that is not mounted or becomes nearly full, and a directory with another claim's files.
    pub force: bool,
    /// Only says what would happen.
    pub check: bool,
}

/// What a restore has done with one volume, or would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Restoration {
    /// The claim, as `namespace/name`.
    pub claim: String,
    /// The node.
    pub node: String,
    /// The directory.
    pub path: String,
    /// The outcome.
    pub result: RestoreResult,
    /// The directory that has the former files.
    pub previous: Option<PathBuf>,
    /// The time of the snapshot by which the backup was chosen.
    snapshot_unix_s: Option<u64>,
    /// The ID of the newest backup of a volume that has only incomplete ones.
    incomplete: Option<String>,
}

/// The outcome of a restore for one volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RestoreResult {
    /// It gets the files of this backup.
    Restored(Box<Backup>),
    /// It has files, which stay.
    Kept,
    /// The same, but another host has had the volume since, and has saved this backup.
    Outdated(Box<Backup>),
    /// It has opted out of backups.
    Excluded,
    /// It has neither files nor a backup.
    NoBackup,
}

impl RestoreResult {
    /// Returns whether the volume has files afterwards.
    pub fn has_files(&self) -> bool {
        !matches!(self, Self::Excluded | Self::NoBackup)
    }
}

impl std::fmt::Display for Restoration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { claim, node, path, result, previous, snapshot_unix_s, incomplete } = self;
        write!(f, "volume {claim} ({node}:{path}) ")?;
        match result {
            RestoreResult::Restored(backup) => {
                let kind = if backup.is_complete { "" } else { "INCOMPLETE " };
                write!(f, "gets the {kind}backup {backup}, with {} files", backup.files)?;
                if let Some(time) = *snapshot_unix_s {
                    let side = if backup.created_unix_s > time { "AFTER" } else { "before" };
                    write!(
                        f,
                        " from {} s {side} the snapshot",
                        backup.created_unix_s.abs_diff(time)
                    )?;
                }
                if backup.claim != *claim {
                    write!(f, " of {}", backup.claim)?;
                }
            }
            RestoreResult::Kept => write!(f, "keeps its current files")?,
            RestoreResult::Outdated(newer) => write!(
                f,
                "keeps files that may be OUTDATED: another host has saved the backup {newer}; to use that, run `k3sup-rs volume restore {claim} --backup {} --overwrite`",
                newer.id
            )?,
            RestoreResult::Excluded => {
                write!(
                    f,
                    "has opted out of backups; {}",
                    Volume::advice_without_files(node, path)
                )?;
            }
            RestoreResult::NoBackup => {
                match incomplete {
                    Some(id) => write!(
                        f,
                        "has no files, and only an INCOMPLETE backup; to use that, run `k3sup-rs volume restore {claim} --backup {id} --overwrite`"
                    )?,
                    None => write!(f, "has NO BACKUP and no files")?,
                }
                write!(f, "; {}", Volume::advice_without_files(node, path))?;
            }
        }
        previous.iter().try_for_each(|it| write!(f, "; its former files are in {}", it.display()))
    }
}

/// Restores `volumes`, and stops at the first failure. Those that were never on this node are left out.
pub(crate) async fn run(
    config: &Config,
    volumes: &[Volume],
    options: &RestoreOptions,
) -> Result<Vec<Restoration>> {
    let lock = (!options.check).then(|| state::lock(config)).transpose()?;
    let is_member = kubernetes::volumes(config).await.is_ok();
    let mut job =
        Job { is_member, restic: Restic { config, lock: lock.as_ref() }, options, listing: None };
    let snapshot_unix_s =
        if let BackupChoice::Nearest(time) = options.choice { Some(time) } else { None };
    let mut restorations = Vec::new();
    // An outer volume would seem to have its files once an inner one has been restored.
    let mut volumes: Vec<_> = volumes.iter().collect();
    volumes.sort_by_key(|it| Directory::resolve(config, &it.path).ok().map(|it| it.path));
    for volume in volumes {
        let Volume { claim, path, .. } = volume.clone();
        let (result, previous) = job
            .restore(volume)
            .await
            .map_err(|reason| format!("cannot restore the volume {claim}: {reason}"))?;
        if volume.sole_node().is_some() || result.has_files() {
            let listed = job.listing.iter().flatten().flatten().flatten();
            let own =
                listed.filter(|it| matches!(result, RestoreResult::NoBackup) && it.is_of(volume));
            restorations.push(Restoration {
                incomplete: own.filter(|it| !it.is_complete).map(|it| it.id.clone()).next_back(),
                claim,
                node: config.node.clone(),
                path,
                result,
                previous,
                snapshot_unix_s,
            });
        }
    }
    // A host that returns is a new installation, so that it never prefers its former backups again.
    let newest = job.listing.and_then(|it| it.ok()??.pop());
    let has_returned =
        !is_member && newest.is_some_and(|it| it.cluster == rival_of(&config.cluster));
    if has_returned
        && !options.check
        && restorations.iter().any(|it| matches!(it.result, RestoreResult::Restored(_)))
    {
        NodeState { writer: String::new(), run_unix_s: 0, ..NodeState::read(config) }
            .write(config)?;
    }
    Ok(restorations)
}

struct Job<'a> {
    restic: Restic<'a>,
    options: &'a RestoreOptions,
    /// Whether this host is the node now. Otherwise another host's later backups are its successor's.
    is_member: bool,
    /// The listing of the repository. Its failure stops only the volumes that lack their files.
    listing: Option<Result<Option<Vec<Backup>>>>,
}

impl Job<'_> {
    async fn restore(&mut self, volume: &Volume) -> Result<(RestoreResult, Option<PathBuf>)> {
        let directory = match Directory::resolve(self.restic.config, &volume.path) {
            // Such a volume, for example a socket, has never been backed up.
            Err(_) if Path::new(&volume.path).exists() && !self.options.overwrite => {
                return Ok((RestoreResult::Kept, None));
            }
            Err(_) if volume.is_excluded => return Ok((RestoreResult::Excluded, None)),
            other => other?,
        };
        if self.keeps(&directory)? {
            return Ok((self.judge_kept(volume).await, None));
        }
        if volume.is_excluded {
            if volume.is_provisioned && !self.options.check && !directory.path.exists() {
                create_empty(&directory).map_err(at(&directory.path))?;
            }
            return Ok((RestoreResult::Excluded, None));
        }
        let Some(backup) = self.select(volume).await? else {
            return Ok((RestoreResult::NoBackup, None));
        };
        self.check_mount(&directory, &backup)?;
        self.check_users(volume, &directory).await?;
        let mut previous = None;
        if !self.options.check {
            let result = self.download_and_exchange(volume, &directory, &backup).await;
            let cleanup = directory.discard_staged();
            previous = result?;
            cleanup.map_err(at(&directory.staging))?;
        }
        Ok((RestoreResult::Restored(Box::new(backup)), previous))
    }

    fn keeps(&self, directory: &Directory) -> Result<bool> {
        Ok(!self.options.overwrite && !directory.is_half_restored() && directory.has_files()?)
    }

    async fn backups(&mut self) -> Result<Option<Vec<Backup>>> {
        if let Some(listing) = &self.listing {
            return listing.clone();
        }
        self.listing.insert(repository::list(&self.restic).await).clone()
    }

    /// A node may return to a host that still has its former files.
    async fn judge_kept(&mut self, volume: &Volume) -> RestoreResult {
        let all = self.backups().await.unwrap_or_default().into_iter().flatten();
        let newest = all.rev().find(|it| it.is_complete && it.is_of(volume));
        let rival = newest.filter(|it| it.cluster == rival_of(&self.restic.config.cluster));
        rival.map_or(RestoreResult::Kept, |it| RestoreResult::Outdated(Box::new(it)))
    }

    async fn select(&mut self, volume: &Volume) -> Result<Option<Backup>> {
        let cluster = &self.restic.config.cluster;
        match self.backups().await? {
            Some(mut all) => {
                for backup in
                    all.iter_mut().filter(|it| !self.is_member && it.cluster == rival_of(cluster))
                {
                    backup.cluster.clone_from(cluster);
                }
                Ok(self.options.choice.select(&all, cluster, volume).cloned())
            }
            // The node may be a new one.
            None if volume.sole_node().is_none() => Ok(None),
            None => Err("the node has no repository; check `volume_backup.repository`".to_owned()),
        }
    }

    /// Refuses to put files where a disk will hide them once it is mounted. A new host may have other disks.
    fn check_mount(&self, directory: &Directory, backup: &Backup) -> Result<()> {
        let is_same_place = backup.writer == NodeState::read(self.restic.config).writer
            && directory.path == Path::new(&backup.path);
        let former = (is_same_place && backup.mount.len() > directory.mount_tag().len())
            .then(|| PathBuf::from(&backup.mount));
        match former.or_else(|| missing_mount(&directory.path)).filter(|_| !self.options.force) {
            Some(mount) => Err(format!(
                "its disk {} is not mounted; mount it, or use `k3sup-rs volume restore --force`",
                mount.display()
            )),
            None => Ok(()),
        }
    }

    /// Checks everything that uses the files in `directory`, which other claims may share.
    async fn check_users(&self, volume: &Volume, directory: &Directory) -> Result<()> {
        if !self.options.checks_pods {
            return Ok(());
        }
        let config = self.restic.config;
        let is_inside = |it: &&Volume| {
            it.name != volume.name
                && Directory::resolve(config, &it.path)
                    .is_ok_and(|it| it.path.starts_with(&directory.path))
        };
        for other in kubernetes::volumes(config).await?.iter().filter(is_inside) {
            if !self.options.force {
                return Err(format!(
                    "it also holds the files of {} ({}); to replace those too, stop their pods and add --force",
                    other.claim, other.path
                ));
            }
            self.check_pods(other).await?;
        }
        self.check_pods(volume).await
    }

    async fn check_pods(&self, volume: &Volume) -> Result<()> {
        // A pod that waits for a missing directory starts once all files are there.
        let exists = Path::new(&volume.path).exists();
        let pods = kubernetes::pods(self.restic.config, volume).await?;
        let Some(pod) = pods.iter().find(|it| exists || text(it, "/status/phase") != "Pending")
        else {
            return Ok(());
        };
        Err(format!(
            "the pod {} uses it; stop its workload with `kubectl -n {} scale --replicas=0 KIND/NAME`, and wait until the pod is gone",
            text(pod, "/metadata/name"),
            text(pod, "/metadata/namespace"),
        ))
    }

    async fn download_and_exchange(
        &self,
        volume: &Volume,
        directory: &Directory,
        backup: &Backup,
    ) -> Result<Option<PathBuf>> {
        let target = directory.start_staging().map_err(at(&directory.staging))?;
        let path = target.to_string_lossy();
        let mut arguments =
            vec!["restore", "--no-lock", "--sparse", "--verify", "--target", &path, &backup.id];
        // restic would try to remove the labels that the backup lacks.
        let needs_labels = attributes::is_labelled(&self.restic.config.directory)
            && !self.has_labels(backup).await;
        let without_labels = format!("--exclude-xattr={}", attributes::LABEL);
        arguments.extend(needs_labels.then_some(without_labels.as_str()));
        let watch = |status: &str| {
            self.restic.config.report_progress(&format!("{}: {status}", volume.claim));
            self.check_space(directory)
        };
        if let Err(reason) = self.restic.run(&arguments, TRANSFER_TIMEOUT, &watch).await?.success()
        {
            // A full disk must not stay full during the check.
            directory.discard_staged().map_err(at(&directory.staging))?;
            return Err(self.with_damage(reason).await);
        }
        self.check_space(directory)?;
        // A controller may have started the application meanwhile.
        self.check_users(volume, directory).await?;
        if self.keeps(directory)? {
            return Err("something has written to it during the restore, and its files were kept"
                .to_owned());
        }
        let previous =
            directory.take(&target, Path::new(&backup.path)).map_err(at(&directory.path))?;
        if needs_labels {
            attributes::relabel(&directory.path).await.map_err(at(&directory.path))?;
        }
        Ok(previous)
    }

    /// Returns whether the volume had SELinux labels when it was saved.
    async fn has_labels(&self, backup: &Backup) -> bool {
        let tree = format!("{}:{}", backup.id, parent(Path::new(&backup.path)).display());
        let tree = self.restic.read(&["cat", "tree", &tree]).await.unwrap_or_default();
        let tree = serde_json::from_str(&tree).unwrap_or_default();
        items(&tree, "/nodes/0/extended_attributes")
            .iter()
            .any(|it| text(it, "/name") == attributes::LABEL)
    }

    /// Adds to the `reason` of a failed download whether the repository is damaged, and records that.
    async fn with_damage(&self, reason: String) -> String {
        let mut state = NodeState::read(self.restic.config);
        if repository::check(&self.restic, &mut state, "--with-cache").await.is_ok()
            || !state.is_damaged
        {
            return reason;
        }
        let _ = state.write(self.restic.config);
        format!("{reason}; {}", NodeState::DAMAGE)
    }

    /// Fails before the kubelet would evict pods. The size of sparse files cannot be known in advance.
    fn check_space(&self, directory: &Directory) -> Result<()> {
        let Config { directory: own, reserve_percent, .. } = self.restic.config;
        let is_short = rustix::fs::statvfs(&directory.staging)
            .is_ok_and(|it| it.f_bavail * 100 < it.f_blocks * reserve_percent);
        if is_short && !self.options.force && device(&directory.staging) == device(own) {
            return Err(format!(
                "it would leave less than {reserve_percent} % of {} free, and the kubelet would evict pods; free some space",
                directory.mount_point.display()
            ));
        }
        Ok(())
    }
}

/// Creates the directory as local-path-provisioner does, which never creates it a second time.
fn create_empty(directory: &Directory) -> std::io::Result<()> {
    create_parent(&directory.path)?;
    std::fs::create_dir(&directory.path)?;
    std::fs::set_permissions(&directory.path, Permissions::from_mode(0o777))
}
