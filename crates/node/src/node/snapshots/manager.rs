//! Manages the snapshots of a running server: saving, listing, deleting and pruning.
//!
//! One snapshot is taken at a time, and writes to the store continue meanwhile: a point-in-time
//! state is read incrementally. A file gets its final name only after it is durable and has been
//! read back, and a later S3 failure never affects it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use k3sup_rs_cluster::snapshots::{SnapshotName, check_base, check_file_name, expired_snapshots};
use k3sup_rs_core::error::chain;
use k3sup_rs_core::fs::{create_private_dir, local_mounts, parent, remove_file, sync_dir};
use k3sup_rs_protocol::snapshots::{ServerSnapshotStatus, SnapshotView};
use k3sup_rs_store::raft::api::RaftStatus;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::ClusterId;
use parking_lot::Mutex as Lock;
use tokio::sync::Mutex;

use super::inspect::read_metadata;
use super::read_recorded_metadata;
use super::s3::{Bucket, S3Error};
use super::take::SnapshotJob;
use crate::node::config::{S3Config, SnapshotConfig};
use crate::node::identity::DataDir;
use crate::node::records::unix_now;

/// An error from taking or deleting a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotManagerError {
    /// The request is invalid.
    #[error("{0}")]
    Request(String),
    /// Another snapshot is in progress.
    #[error("snapshot save already in progress")]
    Busy,
    /// The member is still a learner.
    #[error("unable to take snapshot: not supported for learner")]
    Learner,
    /// The disk lacks space.
    #[error(
        "no room for a snapshot in {dir}: {free} bytes are free, up to {wanted} are \
             needed; free space there or set \
             etcd-snapshot-dir"
    )]
    NoRoom {
        /// The snapshot directory.
        dir: String,
        /// Free bytes.
        free: u64,
        /// Required bytes.
        wanted: u64,
    },
    /// Reading or writing failed.
    #[error("{0}")]
    Disk(#[from] io::Error),
    /// The snapshot failed verification after it was written.
    #[error("the snapshot that was just written is invalid: {0}")]
    Wrong(String),
}

/// The options of a snapshot operation. Unset fields default to the server's configuration.
#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// The base name.
    pub base: Option<String>,
    /// The snapshot directory.
    pub dir: Option<PathBuf>,
    /// Whether to compress the snapshot as a zip archive.
    pub compress: Option<bool>,
    /// The S3 settings; `Some(None)` skips S3.
    pub s3: Option<Option<S3Config>>,
}

/// The result of a snapshot operation.
#[derive(Clone, Debug, Default)]
pub struct SnapshotOutcome {
    /// The new snapshots.
    pub created: Vec<SnapshotView>,
    /// The names of the deleted snapshots.
    pub deleted: Vec<String>,
    /// Non-fatal problems.
    pub problems: Vec<String>,
}

/// Fails if `dir` belongs on a disk that is not mounted. The next mount would hide its snapshots.
fn require_mount(dir: &Path) -> io::Result<()> {
    let Some(mount) = local_mounts::missing_above(dir).map_err(io::Error::other)? else {
        return Ok(());
    };
    Err(io::Error::other(format!(
        "the snapshot directory is below {mount}; mount it, or change etcd-snapshot-dir"
    )))
}

/// Fails if `dir` is read-only. The sandbox of a node without Kubernetes opens it only if it exists at the node's start.
fn require_writable(dir: &Path, node: &str) -> io::Result<()> {
    if rustix::fs::access(dir, rustix::fs::Access::WRITE_OK) != Err(rustix::io::Errno::ROFS) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} is read-only for the node; if it was created after the node had started, run \
         `k3sup-rs restart {node}`, and otherwise check its disk",
        dir.display()
    )))
}

/// The snapshot manager of a server.
pub struct SnapshotManager {
    pub(super) node: String,
    cluster: ClusterId,
    state: Arc<State>,
    pub(super) config: SnapshotConfig,
    pub(super) dir: PathBuf,
    pub(super) metadata: PathBuf,
    store_dir: PathBuf,
    started_at: Instant,
    busy: Mutex<()>,
    pub(super) snapshot_status: Lock<ServerSnapshotStatus>,
    /// The reason that the last scheduled run has left expired snapshots in S3.
    retention_failure: Lock<Option<String>>,
    failures: std::sync::atomic::AtomicU64,
}

impl SnapshotManager {
    /// Creates the manager for the server `node`, and finds its newest existing snapshot.
    pub fn new(
        node: &str,
        cluster: ClusterId,
        state: Arc<State>,
        data: &DataDir,
        config: SnapshotConfig,
    ) -> Self {
        let dir = config.dir.clone().unwrap_or_else(|| data.snapshots());
        let snapshot_status = ServerSnapshotStatus {
            node: node.to_owned(),
            schedule: config.schedule.as_ref().map_or_default(ToString::to_string),
            ..ServerSnapshotStatus::default()
        };
        let manager = Self {
            node: node.to_owned(),
            cluster,
            state,
            dir,
            metadata: data.snapshot_notes(),
            store_dir: data.store(),
            config,
            started_at: Instant::now(),
            busy: Mutex::new(()),
            snapshot_status: Lock::new(snapshot_status),
            retention_failure: Lock::new(None),
            failures: std::sync::atomic::AtomicU64::new(0),
        };
        let newest = manager.list_local(&manager.dir).unwrap_or_default().into_iter();
        let newest = newest.filter(|view| view.problem.is_none() && view.verified_unix_s.is_some());
        if let Some(newest) = newest.max_by_key(|view| view.created_unix_s) {
            manager.record_success(&newest);
        }
        manager
    }

    /// Returns the snapshot settings.
    pub fn config(&self) -> &SnapshotConfig {
        &self.config
    }

    /// Returns the current snapshot status.
    pub fn snapshot_status(&self) -> ServerSnapshotStatus {
        let mut snapshot_status = self.snapshot_status.lock().clone();
        if let Some(schedule) = &self.config.schedule {
            let now = unix_now();
            snapshot_status.next_unix_s = super::schedule::next(schedule, now);
            // The clock may have been wrong at the start, or at the last snapshot.
            let started = now.saturating_sub(self.started_at.elapsed().as_secs());
            let since = snapshot_status
                .last_unix_s
                .filter(|last| *last <= now + 60)
                .unwrap_or(0)
                .max(started);
            snapshot_status.overdue = super::schedule::is_overdue(schedule, since, now);
        }
        if snapshot_status.s3_error.is_none() {
            snapshot_status.set_retention_failure(self.retention_failure.lock().as_deref());
        }
        snapshot_status.problem =
            snapshot_status.problem.or_else(|| snapshot_status.not_in_s3.clone());
        snapshot_status
    }

    /// Returns the number of failed attempts since startup.
    pub fn failures(&self) -> u64 {
        self.failures.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Takes a snapshot and uploads it to S3.
    ///
    /// # Errors
    /// Fails if no snapshot was taken. An S3 failure is reported in the outcome's problems instead.
    pub async fn save(
        &self,
        options: &SnapshotOptions,
        status: &RaftStatus,
    ) -> Result<SnapshotOutcome, SnapshotManagerError> {
        let base = options.base.as_deref().unwrap_or("on-demand");
        let saved = self.take_snapshot(base, options, status).await;
        if let Err(error) = &saved
            && !matches!(error, SnapshotManagerError::Busy | SnapshotManagerError::Request(_))
        {
            self.record_failure(error.to_string());
        }
        let view = saved?;
        let mut outcome =
            SnapshotOutcome { created: vec![view.clone()], ..SnapshotOutcome::default() };
        if let Some(bucket) = self.bucket(options) {
            let is_configured_bucket = options.s3.is_none();
            match self.upload_new_snapshot(bucket, &view, is_configured_bucket).await {
                Ok(copy) => outcome.created.push(copy),
                Err(problem) => outcome.problems.push(problem),
            }
        }
        Ok(outcome)
    }

    async fn take_snapshot(
        &self,
        base: &str,
        options: &SnapshotOptions,
        status: &RaftStatus,
    ) -> Result<SnapshotView, SnapshotManagerError> {
        check_base(base).map_err(|reason| {
            SnapshotManagerError::Request(format!("the snapshot name `{base}` {reason}"))
        })?;
        if status.is_learner() {
            return Err(SnapshotManagerError::Learner);
        }
        let _busy = self.busy.try_lock().map_err(|_| SnapshotManagerError::Busy)?;
        let job = SnapshotJob {
            dir: self.directory(options)?,
            store_dir: self.store_dir.clone(),
            metadata: self.metadata.clone(),
            node: self.node.clone(),
            base: base.to_owned(),
            compress: options.compress.unwrap_or(self.config.compress),
            cluster: self.cluster,
            state: Arc::clone(&self.state),
        };
        let view = tokio::task::spawn_blocking(move || job.run()).await;
        let view = view.map_err(io::Error::other)??;
        tracing::info!("Snapshot {} saved: revision {}.", view.name, view.revision);
        self.record_success(&view);
        Ok(view)
    }

    /// Returns the directory for a request. As in K3s, a custom directory must already exist.
    fn directory(&self, options: &SnapshotOptions) -> Result<PathBuf, SnapshotManagerError> {
        match options.dir.as_ref().filter(|dir| **dir != self.dir) {
            Some(dir) if !dir.is_absolute() || !dir.is_dir() => {
                let reason = format!(
                    "snapshot directory {} is not a directory (give the absolute path of \
                         an existing one)",
                    dir.display()
                );
                Err(SnapshotManagerError::Request(reason))
            }
            Some(dir) => Ok(dir.clone()),
            None => {
                if self.config.dir.is_some() && !self.dir.exists() {
                    require_mount(&self.dir)?;
                }
                create_private_dir(&self.dir)?;
                require_writable(&self.dir, &self.node)?;
                Ok(self.dir.clone())
            }
        }
    }

    fn bucket(&self, options: &SnapshotOptions) -> Option<Result<Bucket, S3Error>> {
        let config = options.s3.clone().unwrap_or_else(|| self.config.s3.clone());
        config.map(|config| Bucket::open(&config))
    }

    /// Lists the snapshots on this server's disk and in S3, along with any listing errors.
    pub async fn list(
        &self,
        options: &SnapshotOptions,
    ) -> Result<(Vec<SnapshotView>, Vec<String>), SnapshotManagerError> {
        let dir = options.dir.clone().unwrap_or_else(|| self.dir.clone());
        let mut views = self.list_local(&dir)?;
        let mut problems = Vec::new();
        if let Some(bucket) = self.bucket(options) {
            let listed = async { bucket?.list().await };
            match listed.await {
                Ok(listed) => views.extend(listed),
                Err(error) => problems.push(chain(&error)),
            }
        }
        views.sort_by_key(|view| (view.created_unix_s, view.name.clone()));
        Ok((views, problems))
    }

    /// Lists the snapshots in a directory. A missing directory is treated as empty.
    pub(super) fn list_local(&self, dir: &Path) -> io::Result<Vec<SnapshotView>> {
        let entries = match std::fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut views = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if SnapshotName::parse(&name).is_none() {
                continue;
            }
            let Ok(mut view) = read_metadata(&entry.path()) else { continue };
            if let Some(metadata) = read_recorded_metadata(&self.metadata.join(&name))
                .filter(|metadata| view.matches_record(metadata))
            {
                view.complete(metadata);
            }
            views.push(view);
        }
        Ok(views)
    }

    /// Deletes snapshots locally and in S3. Names that are not found are reported as problems.
    pub async fn delete(
        &self,
        names: &[String],
        options: &SnapshotOptions,
    ) -> Result<SnapshotOutcome, SnapshotManagerError> {
        if names.is_empty() {
            return Err(SnapshotManagerError::Request("no snapshots given for removal".to_owned()));
        }
        for name in names {
            let is_valid = check_file_name(name).is_ok() && SnapshotName::parse(name).is_some();
            if !is_valid {
                return Err(SnapshotManagerError::Request(format!(
                    "`{name}` is not the name of a snapshot"
                )));
            }
        }
        let (snapshots, mut problems) = self.list(options).await?;
        let mut outcome = SnapshotOutcome::default();
        for name in names {
            let locations: Vec<&SnapshotView> =
                snapshots.iter().filter(|view| view.name == *name).collect();
            if locations.is_empty() {
                problems.push(format!("Snapshot {name} not found."));
                continue;
            }
            match self.remove(name, &locations, options).await {
                Ok(()) => outcome.deleted.push(name.clone()),
                Err(error) => problems.push(error),
            }
        }
        Ok(SnapshotOutcome { problems, ..outcome })
    }

    async fn remove(
        &self,
        name: &str,
        locations: &[&SnapshotView],
        options: &SnapshotOptions,
    ) -> Result<(), String> {
        for location in locations {
            if let Some(path) = location.location.strip_prefix("file://") {
                self.remove_local(Path::new(path)).map_err(|error| error.to_string())?;
            } else if let Some(bucket) = self.bucket(options) {
                let removed = async { bucket?.remove(name).await };
                removed.await.map_err(|error| chain(&error))?;
            }
        }
        tracing::info!("Snapshot {name} deleted.");
        Ok(())
    }

    fn remove_local(&self, path: &Path) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        for path in [path.to_owned(), self.metadata.join(&*name), self.upload_marker(&name)] {
            remove_file(&path)?;
        }
        sync_dir(parent(path))
    }

    /// Deletes this server's snapshots with a base name that exceed the retention, separately on
    /// disk and in S3. If given, `keep` applies to both. Snapshots of another or an unknown
    /// cluster stay.
    pub async fn prune(
        &self,
        keep: Option<usize>,
        options: &SnapshotOptions,
    ) -> Result<SnapshotOutcome, SnapshotManagerError> {
        Ok(self.delete_expired(keep, options).await?.0)
    }

    /// Like [`Self::prune`], but also returns the first of the problems that concern S3.
    async fn delete_expired(
        &self,
        keep: Option<usize>,
        options: &SnapshotOptions,
    ) -> Result<(SnapshotOutcome, Option<String>), SnapshotManagerError> {
        let base = options.base.as_deref().unwrap_or(&self.config.name);
        let (snapshots, mut problems) = self.list(options).await?;
        let mut s3_problem = problems.first().cloned();
        let mut outcome = SnapshotOutcome::default();
        // A rebuilt cluster has the same names and bucket as the lost one. So has a restored copy, whose
        // ancestor may still be running.
        let ancestors = crate::node::reset::superseded_clusters(&self.state);
        let is_own = |view: &&SnapshotView| {
            ClusterId::from_str_radix(&view.cluster_id, 16).is_ok_and(|id| {
                id == self.cluster
                    || (ancestors.contains(&id) && view.location.starts_with("file://"))
            })
        };
        let s3 = options.s3.clone().unwrap_or_else(|| self.config.s3.clone());
        let locations = [
            ("file://", keep.unwrap_or(self.config.retention)),
            ("s3://", keep.or(s3.map(|s3| s3.retention)).unwrap_or(0)),
        ];
        for (scheme, keep) in locations {
            let stored_snapshots: Vec<&SnapshotView> =
                snapshots.iter().filter(|view| view.location.starts_with(scheme)).collect();
            let own = stored_snapshots.iter().copied().filter(is_own);
            for name in expired_snapshots(own, base, &self.node, keep, unix_now()) {
                let location: Vec<&SnapshotView> =
                    stored_snapshots.iter().copied().filter(|view| view.name == name).collect();
                match self.remove(&name, &location, options).await {
                    Ok(()) => outcome.deleted.push(name),
                    Err(error) => {
                        s3_problem = s3_problem.or((scheme == "s3://").then(|| error.clone()));
                        problems.push(error);
                    }
                }
            }
        }
        Ok((SnapshotOutcome { problems, ..outcome }, s3_problem))
    }

    /// Performs a scheduled run: takes a snapshot, retries earlier failed uploads, and prunes.
    pub async fn tick(&self, status: &RaftStatus) -> Result<(), SnapshotManagerError> {
        let options =
            SnapshotOptions { base: Some(self.config.name.clone()), ..SnapshotOptions::default() };
        let saved = self.save(&options, status).await?;
        if saved.problems.is_empty() {
            self.retry_uploads().await;
        }
        // Each location has its own retention, so local pruning does not depend on S3.
        let (pruned, s3_problem) = self.delete_expired(None, &options).await?;
        for problem in &pruned.problems {
            tracing::warn!("snapshot retention: {problem}");
        }
        if saved.problems.is_empty() {
            *self.retention_failure.lock() = s3_problem;
        }
        Ok(())
    }

    fn record_success(&self, view: &SnapshotView) {
        let mut snapshot_status = self.snapshot_status.lock();
        snapshot_status.last = Some(view.name.clone());
        snapshot_status.last_unix_s = Some(view.created_unix_s);
        snapshot_status.problem = None;
    }

    pub(super) fn count_failure(&self) {
        self.failures.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }

    pub(super) fn record_failure(&self, problem: String) {
        self.count_failure();
        self.snapshot_status.lock().problem = Some(problem);
    }
}
