//! Manages the checkpoint's storage backend and its directory: opens, commits and rewrites it, and
//! sets it aside (renames the directory) on failure.
//!
//! A batch's `mark` is the log position at which the state is complete. A `reset` batch clears the
//! checkpoint first.

use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use k3sup_rs_core::fs::{create_private_dir, remove_dir_all};
use time::OffsetDateTime;

use super::disk::{self, Syncer};
use super::{
    Backend, CheckpointBatch, CheckpointError, CheckpointLoad, CheckpointMark, CheckpointSize,
};

/// Opens a backend in a directory that exists.
pub(super) type Opener = fn(&Path) -> Result<Box<dyn Backend>, CheckpointError>;

/// Below this size on disk a rewrite is not worth it.
const REWRITE_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The number of record bytes copied per transaction during a rewrite. sled retains replaced data
/// until the transaction ends.
const COPY_BYTES: usize = 1024 * 1024;

/// The outcome of a rewrite that left a usable checkpoint.
enum RewriteOutcome {
    Done,
    /// The rewrite failed, and the existing checkpoint is unchanged.
    Unchanged(CheckpointError),
}

pub(super) struct BackendManager {
    dir: PathBuf,
    open: Opener,
    /// `None` until the next reset if no usable checkpoint was found or the backend failed.
    ///
    /// A failed backend is never dropped, because its behaviour on drop is unknown.
    backend: Option<ManuallyDrop<Box<dyn Backend>>>,
    syncer: Syncer,
    /// The size on disk at which the next rewrite is considered, set after each rewrite or reset.
    rewrite_at_bytes: u64,
}

/// Runs a closure and converts a panic into an error.
fn catch_panic<T>(
    operation: impl FnOnce() -> Result<T, CheckpointError>,
) -> Result<T, CheckpointError> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Err(CheckpointError::Backend(format!("it panicked: {text}")))
    })
}

impl BackendManager {
    /// Opens the checkpoint in `dir` and passes its records to `on_record`. An unusable checkpoint
    /// is set aside; this fails only if the directory cannot be prepared.
    pub(super) fn open(
        dir: &Path,
        open: Opener,
        on_record: &mut dyn FnMut(&[u8], Bytes),
    ) -> Result<(Self, CheckpointLoad), CheckpointError> {
        remove_dir_all(&disk::with_suffix(dir, ".new"))?;
        let existed = dir.try_exists()?;
        create_private_dir(dir)?;
        let mut manager = Self {
            dir: dir.to_owned(),
            open,
            backend: None,
            syncer: Syncer::default(),
            rewrite_at_bytes: REWRITE_BYTES_MIN,
        };
        let loaded = catch_panic(|| {
            let backend = open(dir)?;
            let mark = manager.backend.insert(ManuallyDrop::new(backend)).load(on_record)?;
            Ok(mark)
        });
        match loaded {
            Ok(Some(mark)) => Ok((manager, CheckpointLoad::State(mark))),
            Ok(None) => {
                // Incremental changes on top of a missing state would look like a full state, so
                // only a reset may follow.
                manager.close()?;
                let reason = existed.then(|| "the checkpoint is incomplete".to_owned());
                Ok((manager, CheckpointLoad::Nothing { reason }))
            }
            Err(error) => {
                manager.abandon(&error);
                Ok((manager, CheckpointLoad::Nothing { reason: Some(error.to_string()) }))
            }
        }
    }

    /// Persists a batch. After an error the checkpoint is set aside, and the next batch must be a
    /// reset.
    pub(super) fn commit(&mut self, batch: &CheckpointBatch) -> Result<(), CheckpointError> {
        let result = self.try_commit(batch);
        if let Err(error) = &result
            && *error != CheckpointError::NeedsReset
        {
            self.abandon(error);
        }
        result
    }

    fn try_commit(&mut self, batch: &CheckpointBatch) -> Result<(), CheckpointError> {
        if batch.reset {
            self.reset()?;
        }
        let backend = self.backend.as_mut().ok_or(CheckpointError::NeedsReset)?;
        catch_panic(|| backend.commit(&batch.changes, batch.mark.as_ref()))?;
        if batch.mark.is_none() {
            // The batch has no effect until a later one carries a mark.
            return Ok(());
        }
        catch_panic(|| backend.flush())?;
        self.syncer.sync(&self.dir)?;
        if self.needs_rewrite()?
            && let RewriteOutcome::Unchanged(error) = self.rewrite()?
        {
            tracing::warn!(%error, "cannot rewrite the checkpoint; keeping it unchanged");
        }
        Ok(())
    }

    /// Starts over with an empty directory.
    fn reset(&mut self) -> Result<(), CheckpointError> {
        self.close()?;
        remove_dir_all(&self.dir)?;
        create_private_dir(&self.dir)?;
        self.reopen()?;
        self.syncer = Syncer::default();
        self.rewrite_at_bytes = REWRITE_BYTES_MIN;
        Ok(())
    }

    /// Closes the backend, if it is open.
    fn close(&mut self) -> Result<(), CheckpointError> {
        match self.backend.take() {
            Some(backend) => catch_panic(|| {
                drop(ManuallyDrop::into_inner(backend));
                Ok(())
            }),
            None => Ok(()),
        }
    }

    /// Drops the pages cached while loading. sled bounds its cache only loosely and retains up to
    /// 16,384 pages that were each read once (sled 0.34 `lru.rs`: 256 shards, each of which checks
    /// its size after 64 reads).
    pub(super) fn drop_read_cache(&mut self) {
        if self.backend.is_none() {
            return;
        }
        if let Err(error) = self.reopen() {
            self.abandon(&error);
        }
    }

    /// Reopens the backend, discarding all its in-memory state.
    fn reopen(&mut self) -> Result<(), CheckpointError> {
        self.close()?;
        let (dir, open) = (&self.dir, self.open);
        self.backend = Some(ManuallyDrop::new(catch_panic(|| open(dir))?));
        Ok(())
    }

    fn abandon(&mut self, error: &CheckpointError) {
        // The backend is leaked on purpose; see the field's documentation.
        self.backend = None;
        match disk::set_aside(&self.dir, OffsetDateTime::now_utc()) {
            Ok(aside) => tracing::warn!(
                %error, aside = %aside.unwrap_or_default().display(),
                "the checkpoint is unusable and was moved aside; the state will be \
                     rebuilt from the snapshot and the log"
            ),
            Err(failed) => {
                tracing::warn!(%error, %failed, "cannot move the directory of the unusable checkpoint aside");
            }
        }
    }

    /// Returns the size of the checkpoint.
    pub(super) fn size(&self) -> Result<CheckpointSize, CheckpointError> {
        let (records, live_bytes) =
            self.backend.as_ref().map_or((0, 0), |backend| backend.live_totals());
        let disk_bytes = if self.dir.try_exists()? { disk::size(&self.dir)? } else { 0 };
        Ok(CheckpointSize { live_bytes, disk_bytes, records })
    }

    fn needs_rewrite(&self) -> Result<bool, CheckpointError> {
        let CheckpointSize { live_bytes, disk_bytes, .. } = self.size()?;
        Ok(disk_bytes >= self.rewrite_at_bytes && live_bytes.saturating_mul(2) < disk_bytes)
    }

    /// Copies the live records into a new directory that replaces the current one. On error, the
    /// checkpoint is either unchanged or set aside.
    pub(super) fn defragment(&mut self) -> Result<(), CheckpointError> {
        match self.rewrite() {
            Ok(RewriteOutcome::Done) => Ok(()),
            Ok(RewriteOutcome::Unchanged(error)) => Err(error),
            Err(error) => {
                if error != CheckpointError::NeedsReset {
                    self.abandon(&error);
                }
                Err(error)
            }
        }
    }

    fn rewrite(&mut self) -> Result<RewriteOutcome, CheckpointError> {
        let new = disk::with_suffix(&self.dir, ".new");
        match self.copy_to(&new) {
            Ok(()) => {}
            Err(error @ (CheckpointError::NeedsReset | CheckpointError::Damaged(_))) => {
                return Err(error);
            }
            // Most likely a full disk. The existing checkpoint is still valid.
            Err(error) => {
                remove_dir_all(&new)?;
                self.postpone_rewrite()?;
                return Ok(RewriteOutcome::Unchanged(error));
            }
        }
        self.close()?;
        disk::exchange(&new, &self.dir)?;
        self.reopen()?;
        self.syncer = Syncer::default();
        self.postpone_rewrite()?;
        Ok(RewriteOutcome::Done)
    }

    fn copy_to(&mut self, new: &Path) -> Result<(), CheckpointError> {
        remove_dir_all(new)?;
        create_private_dir(new)?;
        let backend = self.backend.as_mut().ok_or(CheckpointError::NeedsReset)?;
        let open = self.open;
        catch_panic(|| {
            let mut copy = open(new)?;
            let mark = copy_records(&mut ***backend, &mut *copy)?;
            copy.commit(&[], Some(&mark))?;
            copy.flush()
        })?;
        Ok(Syncer::default().sync(new)?)
    }

    /// Raises the rewrite threshold, so that a backend with high space overhead is not rewritten
    /// repeatedly.
    fn postpone_rewrite(&mut self) -> Result<(), CheckpointError> {
        let CheckpointSize { disk_bytes, .. } = self.size()?;
        self.rewrite_at_bytes = REWRITE_BYTES_MIN.max(disk_bytes.saturating_mul(2));
        Ok(())
    }
}

impl Drop for BackendManager {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "failed to close the checkpoint");
        }
    }
}

fn copy_records(
    from: &mut dyn Backend,
    to: &mut dyn Backend,
) -> Result<CheckpointMark, CheckpointError> {
    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut result = Ok(());
    let mark = from.load(&mut |key, value| {
        bytes += key.len() + value.len();
        changes.push((key.to_owned(), Some(value)));
        if bytes >= COPY_BYTES && result.is_ok() {
            result = to.commit(&changes, None);
            changes.clear();
            bytes = 0;
        }
    })?;
    result?;
    to.commit(&changes, None)?;
    mark.ok_or(CheckpointError::NeedsReset)
}
