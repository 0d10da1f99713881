//! Restores volumes on this node. Files are verified beside their directory before they enter it.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::directory::{Directory, create_parent};
use crate::download::{Download, Inner};
use crate::history::rival_of;
use crate::json::text;
use crate::restic::Restic;
use crate::{
    Backup, BackupChoice, Config, NodeState, Result, Volume, at, kubernetes, repository, state,
};

/// The options of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreOptions {
    /// The backup of each volume.
    pub choice: BackupChoice,
    /// Moves existing files aside, instead of keeping them.
    pub overwrite: bool,
    /// Refuses a volume that a pod uses. It needs the Kubernetes API.
    pub checks_pods: bool,
    /// Accepts a disk that is not mounted or becomes nearly full, and a directory with another claim's files.
    pub force: bool,
    /// The claims that get no files.
    pub skipped: Vec<String>,
    /// Only says what would happen.
    pub check: bool,
}

/// What a restore has done with one volume, or would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
    /// How the files of a volume that keeps them compare with its newest backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// The most files that are counted in a volume.
const COUNTED_FILES_MAX: u64 = 10_000;

/// The files that a volume keeps, beside those of its newest backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Comparison {
    /// The numbers of files.
    Files {
        /// In the volume.
        volume: u64,
        /// In the backup.
        backup: u64,
    },
    /// The backups cannot be listed, for this reason.
    Unknown(String),
}

impl std::fmt::Display for Comparison {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Files { volume, backup } => {
                let bound = if *volume == COUNTED_FILES_MAX { "at least " } else { "" };
                write!(f, "files: {bound}{volume} in the volume, {backup} in its newest backup")
            }
            Self::Unknown(reason) => write!(f, "its backups cannot be listed: {reason}"),
        }
    }
}

/// The outcome of a restore for one volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
    /// It has no files, and `volume_restore_except` lists it.
    Skipped,
}

impl RestoreResult {
    /// Returns whether the volume has files afterwards.
    pub fn has_files(&self) -> bool {
        !matches!(self, Self::Excluded | Self::NoBackup | Self::Skipped)
    }
}

impl std::fmt::Display for Restoration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { claim, node, path, result, previous, snapshot_unix_s, incomplete, comparison } =
            self;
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
                } else if backup.path != *path {
                    write!(f, "; they were saved from {}", backup.path)?;
                }
            }
            RestoreResult::Kept => {
                write!(f, "keeps its current files")?;
                comparison.iter().try_for_each(|it| write!(f, " ({it})"))?;
            }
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
            RestoreResult::Skipped => write!(
                f,
                "is NOT RESTORED, as `volume_restore_except` says; to restore it, run `k3sup-rs volume restore {claim}`, whose --backup selects one of the older backups that `k3sup-rs volume ls {claim}` lists"
            )?,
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
    let snapshot_unix_s =
        if let BackupChoice::Nearest(time) = options.choice { Some(time) } else { None };
    let mut restorations = Vec::new();
    // An outer volume would seem to have its files once an inner one has been restored.
    let mut volumes: Vec<_> = volumes.iter().collect();
    volumes.sort_by_key(|it| Directory::resolve(config, &it.path).ok().map(|it| it.path));
    let restic = Restic { config, lock: lock.as_ref() };
    let mut job = Job {
        restic,
        options,
        volumes: volumes.clone(),
        filled: BTreeMap::new(),
        is_member,
        listing: None,
    };
    for volume in volumes {
        let Volume { claim, path, .. } = volume.clone();
        let (result, previous) = job
            .restore(volume)
            .await
            .map_err(|reason| {
                let mut message = format!("cannot restore the volume {claim}: {reason}");
                if !options.checks_pods && !options.check {
                    let claims = [&options.skipped[..], std::slice::from_ref(&claim)].concat().join(",");
                    message = format!("{message}. To continue without this volume, add -e volume_restore_except={claims}");
                }
                message
            })?;
        if volume.sole_node().is_some() || result.has_files() {
            let listed = job.listing.iter().flatten().flatten().flatten();
            let own =
                listed.filter(|it| matches!(result, RestoreResult::NoBackup) && it.is_of(volume));
            restorations.push(Restoration {
                comparison: matches!(result, RestoreResult::Kept)
                    .then(|| job.compare(volume))
                    .flatten(),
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
    /// All volumes of the request, outer ones first.
    volumes: Vec<&'a Volume>,
    /// The backups with which the restore of an outer volume has filled others, by their volumes' names.
    filled: BTreeMap<String, Backup>,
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
        if let Some(backup) = self.filled.remove(&volume.name).filter(|_| directory.path.exists()) {
            return Ok((RestoreResult::Restored(Box::new(backup)), None));
        }
        if self.keeps(&directory)? {
            return Ok((self.judge_kept(volume).await, None));
        }
        if volume.is_excluded {
            if volume.is_provisioned && !self.options.check && !directory.path.exists() {
                create_empty(&directory).map_err(at(&directory.path))?;
            }
            return Ok((RestoreResult::Excluded, None));
        }
        if self.options.skipped.contains(&volume.claim) {
            return Ok((RestoreResult::Skipped, None));
        }
        let backup = self.select(volume).await?;
        let adds_nothing = !backup.as_ref().is_some_and(|it| directory.has_data_in(it));
        if adds_nothing
            && !self.options.overwrite
            && !directory.is_half_restored()
            && directory.has_files()?
        {
            return Ok((RestoreResult::Kept, None));
        }
        let Some(backup) = backup else { return Ok((RestoreResult::NoBackup, None)) };
        self.check_mount(&directory, &backup)?;
        self.check_users(volume, &directory).await?;
        let mut previous = None;
        if !self.options.check {
            let result = self.fill(volume, &directory, &backup).await;
            let cleanup = directory.discard_staged();
            previous = result?;
            cleanup.map_err(at(&directory.staging))?;
        }
        Ok((RestoreResult::Restored(Box::new(backup)), previous))
    }

    fn keeps(&self, directory: &Directory) -> Result<bool> {
        Ok(!self.options.overwrite && !directory.is_half_restored() && directory.has_data()?)
    }

    fn compare(&self, volume: &Volume) -> Option<Comparison> {
        let directory = Directory::resolve(self.restic.config, &volume.path).ok()?;
        match self.listing.as_ref().filter(|_| !volume.is_excluded)? {
            Err(reason) => Some(Comparison::Unknown(reason.clone())),
            Ok(all) => {
                let backup = all
                    .iter()
                    .flatten()
                    .rfind(|backup| backup.is_complete && backup.is_of(volume))?
                    .files;
                let files = directory.count_files(&[], COUNTED_FILES_MAX);
                Some(files.map_or_else(Comparison::Unknown, |volume| Comparison::Files {
                    backup,
                    volume,
                }))
            }
        }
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
        match former.or(directory.missing_mount()?).filter(|_| !self.options.force) {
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
        let (namespace, name) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
        let stop = match kubernetes::scalable_owner(pod) {
            Some(owner) => format!("run `kubectl -n {namespace} scale --replicas=0 {owner}`"),
            None => "stop its workload".to_owned(),
        };
        Err(format!(
            "the pod {namespace}/{name} uses it; {stop}, and wait until the pod is gone. After the restore, start the workload again with its former number of replicas"
        ))
    }

    /// Returns the volumes in `directory` whose own backups are better than what `outer` has of them.
    /// Restoring those afterwards would not survive an interruption, because they would have files.
    async fn better_inner_backups(
        &mut self,
        directory: &Directory,
        outer: &Backup,
    ) -> Result<Vec<Inner>> {
        let (mut better, choice) = (Vec::<Inner>::new(), &self.options.choice);
        for volume in self.volumes.clone().into_iter().filter(|it| !it.is_excluded) {
            let Ok(Directory { path, .. }) = Directory::resolve(self.restic.config, &volume.path)
            else {
                continue;
            };
            let Ok(place) = path.strip_prefix(&directory.path) else { continue };
            let covering = better.iter().rfind(|it| place.starts_with(&it.place));
            let covering = covering.map_or(outer, |it| &it.backup).clone();
            let own = self.select(volume).await?.filter(|it| {
                !self.options.skipped.contains(&volume.claim)
                    && choice.distance(it) < choice.distance(&covering)
            });
            self.filled.insert(volume.name.clone(), own.clone().unwrap_or(covering));
            better.extend(own.map(|backup| Inner { place: place.to_owned(), backup }));
        }
        Ok(better)
    }

    /// Gives `directory` the files of `backup`. Returns the place of its former files.
    async fn fill(
        &mut self,
        volume: &Volume,
        directory: &Directory,
        backup: &Backup,
    ) -> Result<Option<PathBuf>> {
        let inner = self.better_inner_backups(directory, backup).await?;
        let download = Download::new(&self.restic, directory, backup, self.options.force).await;
        let inner_mounts = directory.inner_mounts().map_err(|error| error.to_string())?;
        let previous = if let Some(mount) = inner_mounts.first() {
            if directory.has_data()? && !directory.is_half_restored() {
                return Err(format!(
                    "its files cannot be moved aside, because {} is mounted inside it; move them out of both file systems yourself",
                    mount.display()
                ));
            }
            download.in_place(&inner).await?
        } else {
            let tree = download.beside(&inner).await?;
            // A controller may have started the application meanwhile.
            self.check_users(volume, directory).await?;
            if self.keeps(directory)? {
                return Err(
                    "something has written to it during the restore, and its files were kept"
                        .to_owned(),
                );
            }
            directory.take(&tree, Path::new(&backup.path)).map_err(at(&directory.path))?
        };
        download.relabel().await.map(|()| previous)
    }
}

/// Creates the directory as local-path-provisioner does, which never creates it a second time.
fn create_empty(directory: &Directory) -> std::io::Result<()> {
    create_parent(&directory.path)?;
    std::fs::create_dir(&directory.path)?;
    std::fs::set_permissions(&directory.path, Permissions::from_mode(0o777))
}
