//! Creates, lists and maintains a node's repository.

use std::time::Duration;

use k3sup_rs_core::digest::Sha256;

use crate::config::local_path;
use crate::history::{drop_twins, mark_rivals, sort};
use crate::json::{items, number, text};
use crate::restic::{LOCKED, NO_REPOSITORY, Restic, TRANSFER_TIMEOUT};
use crate::{Backup, Config, NodeState, Result, Storage, now_unix_s, state, storage};

/// The time limit of a query. By itself, restic retries an unreachable repository for 15 minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(45);

/// The same for a query whose only result is a warning.
const HINT_TIMEOUT: Duration = Duration::from_secs(10);

const WEEK_SECONDS: u64 = 7 * 24 * 3600;

/// The first release that reports the new ID of a tagged snapshot.
const VERSION_MIN: [u32; 2] = [0, 18];

pub(crate) const LOST: &str = "the node's repository no longer exists; bring its storage back, or start a new one with `k3sup-rs volume backup --force`";

/// Checks that `config` works, and creates the repository of a new node or at a new location.
pub async fn open(config: &Config) -> Result<()> {
    // The lock is not awaited, because a backup may hold it for hours.
    k3sup_rs_core::fs::create_private_dir(&config.directory)
        .map_err(crate::at(&config.directory))?;
    let restic = Restic { config, lock: None };
    let messages = restic.call(&["version"], QUERY_TIMEOUT).await?;
    let version = messages.first().map_or_default(|it| text(it, "/version"));
    if version.split('.').map_while(|it| it.parse::<u32>().ok()).lt(VERSION_MIN) {
        return Err("restic is too old: volume backups need 0.18 or later".to_owned());
    }
    // This writes and deletes a lock, which read-only keys cannot.
    let outcome = restic.run(&["cat", "config"], QUERY_TIMEOUT, &|_| Ok(())).await?;
    match outcome.code {
        NO_REPOSITORY if NodeState::read(config).repository == location_digest(config) => {
            Err(LOST.to_owned())
        }
        NO_REPOSITORY => create(&restic).await,
        // The settings are right, and the service tries again until the lock has gone or is stale.
        LOCKED => Ok(()),
        _ => outcome.success().map(drop),
    }
}

/// Returns the warnings of `up` about the repository: the backups that a new cluster will not use, or
/// else a place on the node's own disk. It changes nothing.
pub async fn inspect(config: &Config, is_new_cluster: bool) -> Result<Vec<String>> {
    storage::require_mount(config)?;
    let Config { node, cluster, .. } = config;
    if is_new_cluster {
        // The test of the configuration reports a repository that does not open.
        let listing =
            tokio::time::timeout(HINT_TIMEOUT, list(&Restic { config, lock: None })).await;
        let mut backups = listing.into_iter().flatten().flatten().flatten();
        // The new cluster's backups would make them expire.
        return backups.rfind(|it| it.cluster == *cluster).map_or(Ok(Vec::new()), |newest| {
            Err(format!(
                "the repository of {node} has backups of cluster {cluster}, such as {newest} for {}, but `up` can only create an EMPTY cluster; to bring the old one back, run `k3sup-rs restore` with one of its snapshots. To start without the data, set another `volume_backup.repository`, or add --allow-empty-cluster",
                newest.claim
            ))
        });
    }
    let Some(path) = local_path(config.location()).filter(|_| !config.is_off_site) else {
        return Ok(Vec::new());
    };
    let warning = Storage::of_directory(path).await?.own_disk.map(|_| {
        format!(
            "the repository {} is on a disk of {node}, so its backups are lost with that host; use other storage, or set `volume_backup.off_site: true` if this storage outlasts the host",
            path.display()
        )
    });
    Ok(Vec::from_iter(warning))
}

pub(crate) async fn create(restic: &Restic<'_>) -> Result<()> {
    restic.call(&["init"], QUERY_TIMEOUT).await.map(drop)
}

/// The location may contain a password.
pub(crate) fn location_digest(config: &Config) -> String {
    hex::encode(Sha256::digest(config.location().as_bytes()))
}

/// Returns the backups, oldest first, or `None` if there is no repository.
pub(crate) async fn list(restic: &Restic<'_>) -> Result<Option<Vec<Backup>>> {
    let outcome = restic.run(&["snapshots", "--no-lock"], QUERY_TIMEOUT, &|_| Ok(())).await?;
    if outcome.code == NO_REPOSITORY {
        return Ok(None);
    }
    let messages = outcome.success()?;
    let mut backups: Vec<_> =
        messages.iter().flat_map(|it| items(it, "")).map(Backup::from_snapshot).collect();
    backups.retain(|it| !it.claim.is_empty());
    sort(&mut backups);
    drop_twins(&mut backups);
    mark_rivals(&mut backups, &restic.config.cluster, &NodeState::read(restic.config).writer);
    Ok(Some(backups))
}

/// Checks the repository with restic's `option`, and records any damage.
pub(crate) async fn check(restic: &Restic<'_>, state: &mut NodeState, option: &str) -> Result<()> {
    restic.config.report_progress("checking the repository");
    let outcome = restic.run(&["check", option], TRANSFER_TIMEOUT, &|_| Ok(())).await?;
    state.is_damaged |= outcome.messages.iter().any(|it| number(it, "/num_errors") > 0);
    outcome.success().map(drop)
}

/// Checks that no file of the repository is missing. Once a week, it also reads a twentieth of the
/// data, and deletes what no backup needs.
pub(crate) async fn maintain(config: &Config) -> Result<()> {
    let lock = state::lock(config)?;
    let (restic, mut state) = (Restic { config, lock: Some(&lock) }, NodeState::read(config));
    let is_weekly = now_unix_s().abs_diff(state.maintained_unix_s) > WEEK_SECONDS;
    let mut result = check(
        &restic,
        &mut state,
        if is_weekly { "--read-data-subset=5%" } else { "--with-cache" },
    )
    .await;
    if is_weekly && result.is_ok() && !state.is_damaged && config.retention > 0 {
        result = restic.call(&["prune"], TRANSFER_TIMEOUT).await.map(drop);
    }
    if is_weekly && result.is_ok() {
        state.maintained_unix_s = now_unix_s();
    }
    state
        .problems
        .extend(result.err().map(|it| format!("cannot check and prune the repository: {it}")));
    state.write(config)
}

/// Reads all of the repository, and records whether it is damaged, which it returns.
pub(crate) async fn verify(config: &Config) -> Result<bool> {
    let lock = state::lock(config)?;
    let (restic, mut state) = (Restic { config, lock: Some(&lock) }, NodeState::read(config));
    match check(&restic, &mut state, "--read-data").await {
        Ok(()) => state.is_damaged = false,
        Err(reason) if !state.is_damaged => return Err(reason),
        Err(_) => {}
    }
    state.write(config).map(|()| state.is_damaged)
}
