//! Backs up the volumes of this node, one at a time.

use std::path::Path;
use std::time::Duration;

use crate::directory::{self, Directory, OWN_PREFIX};
use crate::history::{COMPLETE, HOLDS, RELEASES, order_after, rival_of};
use crate::json::{number, text};
use crate::kubernetes::{self, Dump};
use crate::restic::{INCOMPLETE, Restic, TRANSFER_TIMEOUT};
use crate::retention::{expired, holds, is_on_time};
use crate::volume::COMMAND;
use crate::{
    Backup, BackupChoice, Config, NodeState, Result, Volume, VolumeState, now_unix_s, repository,
    state,
};

/// The time limit of a command that edits the list of backups.
const EDIT_TIMEOUT: Duration = Duration::from_secs(300);

/// The files by which databases are recognized.
const DATABASES: [(&str, &str); 3] =
    [("PG_VERSION", "PostgreSQL"), ("ibdata1", "MySQL"), ("WiredTiger", "MongoDB")];

/// The start of the problem of a run without the Kubernetes API.
pub(crate) const UNLISTED: &str = "cannot list the volumes, so new ones have no backup";

/// The volumes of a run.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    All,
    Claims(&'a [String]),
    /// Those that have failed, or have never been tried.
    Outstanding,
}

impl Scope<'_> {
    fn includes(self, state: &VolumeState) -> bool {
        match self {
            Self::All => true,
            Self::Claims(claims) => claims.contains(&state.volume.claim),
            Self::Outstanding => state.failure.is_some() || state.last.is_none(),
        }
    }
}

/// What the user accepts in one run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Consent {
    /// An emptied volume, another disk and a lost repository.
    pub(crate) force: bool,
    /// The expiry of the backups that were held before this run.
    pub(crate) release: bool,
}

/// Backs up the volumes in `scope`, and returns their results.
pub(crate) async fn run(config: &Config, scope: Scope<'_>, consent: Consent) -> Result<NodeState> {
    let force = consent.force;
    let lock = state::lock(config)?;
    let (mut state, started_at) = (NodeState::read(config), now_unix_s());
    state.problems.retain(|it| matches!(scope, Scope::Outstanding) && !it.starts_with(UNLISTED));
    let listing = kubernetes::volumes(config).await;
    let is_member = listing.is_ok();
    match listing {
        Ok(volumes) => state.volumes = merged(volumes, &state.volumes),
        Err(reason) => state.problems.push(format!("{UNLISTED}: {reason}")),
    }
    let restic = Restic { config, lock: Some(&lock) };
    let selected = state.volumes.iter().cloned().enumerate().filter(|it| scope.includes(&it.1));
    let (selected, writer) = (selected.collect::<Vec<_>>(), state.writer.clone());
    let older = if selected.is_empty() && !force {
        Ok(Vec::new())
    } else {
        list(&restic, force, is_member).await
    };
    state.lacks_repository = older.is_err();
    let mut job = Job { restic, writer, consent, older, expired: Vec::new() };
    let mut results = Vec::new();
    for (index, mut volume) in selected {
        volume.failure = job.back_up(&mut volume).await.err();
        if volume.failure.is_none() {
            state.repository = repository::location_digest(config);
        }
        results.push(volume.clone());
        state.volumes.splice(index..=index, [volume]);
        // The next volume may take hours. A failure is reported at the end.
        let _ = state.write(config);
    }
    // An old backup may be the only intact one.
    if !state.is_damaged {
        state.problems.extend(job.forget().await.err());
    }
    state.problems.dedup();
    if matches!(scope, Scope::All) {
        state.run_unix_s = started_at;
    }
    state.problems.extend(state.write(config).err());
    Ok(NodeState { volumes: results, ..state })
}

/// Returns the `current` volumes that have files here, with their `earlier` results.
fn merged(current: Vec<Volume>, earlier: &[VolumeState]) -> Vec<VolumeState> {
    let with_state = |volume: Volume| {
        let earlier = earlier.iter().find(|it| it.volume.claim_uid == volume.claim_uid);
        let is_here =
            earlier.is_some() || volume.sole_node().is_some() || Path::new(&volume.path).exists();
        is_here.then(|| VolumeState { volume, ..earlier.cloned().unwrap_or_default() })
    };
    current.into_iter().filter(|it| !it.is_excluded).filter_map(with_state).collect()
}

/// Returns the earlier backups. `is_member` says that the cluster has confirmed this host as its node.
async fn list(restic: &Restic<'_>, force: bool, is_member: bool) -> Result<Vec<Backup>> {
    match repository::list(restic).await? {
        // The stale files of a replaced host must not become the newest backup.
        Some(backups)
            if !is_member
                && !force
                && backups
                    .last()
                    .is_some_and(|it| it.cluster == rival_of(&restic.config.cluster)) =>
        {
            Err("another host has taken this node's place".to_owned())
        }
        Some(backups) => Ok(backups),
        None if force => repository::create(restic).await.map(|()| Vec::new()),
        None => Err(repository::LOST.to_owned()),
    }
}

struct Job<'a> {
    restic: Restic<'a>,
    writer: String,
    consent: Consent,
    /// The backups from before this run.
    older: Result<Vec<Backup>>,
    expired: Vec<String>,
}

impl Job<'_> {
    async fn back_up(&mut self, state: &mut VolumeState) -> Result<()> {
        let (config, volume) = (self.restic.config, &state.volume);
        let older = self.older.as_ref()?;
        state.last = BackupChoice::Newest.select(older, &config.cluster, volume).cloned();
        let directory = Directory::resolve(config, &volume.path)?;
        state.was_empty |= !directory.has_data()?;
        self.check(volume, &directory, state.last.as_ref())?;
        config.report_progress(&format!("{}: starting", volume.claim));
        let expects_dump =
            volume.command.is_some() || older.iter().any(|it| it.has_dump && it.is_of(volume));
        let dump = match kubernetes::dump(config, volume).await? {
            Dump::Skipped(_) if !expects_dump => Dump::Unrequested,
            other => other,
        };
        let created_unix_s = now_unix_s();
        let mut backup = Backup {
            created_unix_s,
            order: order_after(older, created_unix_s),
            has_dump: matches!(dump, Dump::Written),
            releases: self.consent.release,
            cluster: config.cluster.clone(),
            claim: volume.claim.clone(),
            claim_uid: volume.claim_uid.clone(),
            volume: volume.name.clone(),
            writer: self.writer.clone(),
            path: directory.path.to_string_lossy().into_owned(),
            mount: directory.mount_tag(),
            ..Backup::default()
        };
        let mut result = self.upload(&mut backup).await;
        if result.is_ok() {
            let is_earlier = |it: &&Backup| {
                it.is_complete
                    && it.is_of(volume)
                    && state.last.as_ref().is_some_and(|last| last.cluster == it.cluster)
            };
            let earlier: Vec<_> = older.iter().rev().filter(is_earlier).collect();
            backup.holds = holds(&earlier, &backup, config.retention, state.was_empty);
            result = self.mark_complete(&mut backup).await;
        }
        // The backups of a database that is down must not displace those from when it worked.
        if !backup.id.is_empty() && !matches!(dump, Dump::Skipped(_)) {
            let follows = |last: &Backup| is_on_time(last, &backup, |it| config.next_after(it));
            let on_time = state.last.as_ref().is_none_or(follows);
            self.expired.extend(expired(older, &backup, config.retention, config.periods, on_time));
        }
        result?;
        (state.warnings, state.last) = (warnings(volume, &directory, dump), Some(backup));
        state.was_empty = false;
        Ok(())
    }

    /// Refuses a directory whose backup would displace good ones, although it has lost its files.
    fn check(&self, volume: &Volume, directory: &Directory, last: Option<&Backup>) -> Result<()> {
        let Volume { claim, path, .. } = volume;
        let restore = format!("`k3sup-rs volume restore {claim}`");
        if directory.is_half_restored() {
            return Err(format!("a restore of {path} was interrupted; run {restore}"));
        }
        if !directory.path.exists() {
            return Err(format!("{path} does not exist; mount its disk, or run {restore}"));
        }
        let change = match last.filter(|_| !self.consent.force) {
            Some(last) if last.writer == self.writer && last.mount != directory.mount_tag() => {
                format!("was on the mount {}, and is now on {}", last.mount, directory.mount_tag())
            }
            Some(last) if directory.has_data_in(last) && !directory.has_data()? => {
                "has become empty".to_owned()
            }
            _ => return Ok(()),
        };
        Err(format!(
            "{path} {change}; mount its disk, or run {restore}. If that is intended, run `k3sup-rs volume backup {claim} --force`"
        ))
    }

    /// Runs restic, and fills in what it reports.
    async fn upload(&self, backup: &mut Backup) -> Result<()> {
        let config = self.restic.config;
        let (tags, own) = (backup.tags(), format!("--exclude={OWN_PREFIX}*restore-*"));
        let arguments = ["backup", "--host", &config.node, "--tag", &tags, &own, &backup.path];
        let report = |status: &str| {
            config.report_progress(&format!("{}: {status}", backup.claim));
            Ok(())
        };
        let outcome = self.restic.run(&arguments, TRANSFER_TIMEOUT, &report).await?;
        let summary = outcome.messages.last().cloned().unwrap_or_default();
        backup.id = format!("{:.8}", text(&summary, "/snapshot_id"));
        backup.files = number(&summary, "/total_files_processed");
        backup.bytes = number(&summary, "/total_bytes_processed");
        if outcome.code != INCOMPLETE {
            return outcome.success().map(drop);
        }
        // The files of a disk that has gone away look deleted too.
        let is_in_place = Directory::resolve(config, &backup.path)
            .is_ok_and(|it| it.path.exists() && it.mount_tag() == backup.mount);
        if outcome.lacks_only_deleted_files && is_in_place {
            return Ok(());
        }
        Err(format!("the backup {} is incomplete: {}", backup.id, outcome.error))
    }

    /// Adds the tags that depend on the result, which gives the backup another ID.
    async fn mark_complete(&self, backup: &mut Backup) -> Result<()> {
        let holds = backup.holds.iter().map(|id| format!("{HOLDS}{id}"));
        let marks = [COMPLETE].into_iter().chain(backup.releases.then_some(RELEASES));
        let tags = holds.chain(marks.map(str::to_owned)).collect::<Vec<_>>().join(",");
        let tagged = self.restic.call(&["tag", "--add", &tags, &backup.id], EDIT_TIMEOUT).await?;
        let mut id =
            tagged.iter().find_map(|it| it.get("new_snapshot_id")?.as_str().map(str::to_owned));
        if id.is_none() {
            // restic reports no ID if it cannot delete the original, as in an append-only repository.
            let mut all = repository::list(&self.restic).await?.into_iter().flatten();
            id = all.find(|it| it.is_complete && it.original == backup.id).map(|it| it.id);
        }
        backup.id = format!("{:.8}", id.ok_or("restic has not marked the backup as complete")?);
        backup.is_complete = true;
        Ok(())
    }

    async fn forget(&self) -> Result<()> {
        if self.expired.is_empty() {
            return Ok(());
        }
        let arguments: Vec<_> =
            std::iter::once("forget").chain(self.expired.iter().map(String::as_str)).collect();
        let result = self.restic.call(&arguments, EDIT_TIMEOUT).await;
        result.map(drop).map_err(|reason| format!("cannot delete expired backups: {reason}; for an append-only repository, set `volume_backup.retention: 0`"))
    }
}

fn warnings(volume: &Volume, directory: &Directory, dump: Dump) -> Vec<String> {
    let consistency = match dump {
        Dump::Written => None,
        Dump::Skipped(reason) => Some(format!("no dump was written: {reason}")),
        Dump::Unrequested => database(&directory.path, 2).map(|name| {
            format!("a live copy of {name} may not start; annotate the claim with `{COMMAND}`")
        }),
    };
    let ignored = volume
        .ignored_annotations
        .iter()
        .map(|key| format!("the annotation `{key}` is ignored: check its name and value"));
    consistency.into_iter().chain(ignored).collect()
}

/// Names the database in `path`, or in one of its first directories down to `depth`.
fn database(path: &Path, depth: u8) -> Option<&'static str> {
    let here = DATABASES.iter().find(|(file, _)| path.join(file).exists());
    here.map(|it| it.1).or_else(|| {
        let depth = depth.checked_sub(1)?;
        directory::entries(path).ok()?.iter().take(16).find_map(|it| database(it, depth))
    })
}
