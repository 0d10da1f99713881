//! The flush thread of the write-ahead log. It takes all queued operations as one group, writes
//! them, syncs once, and runs their callbacks in order.
//!
//! When the log closes or has been idle for `seal_after`, the thread writes a seal record, which
//! states that all earlier records are durable. Records that have no log index are written with
//! index 0.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::disk::DiskFile;
use super::error::WalError;
use super::format::WalRecordKind;
use super::index::{EntryCache, EntryLocation, EntryLocations};
use super::writer::SegmentWriter;

/// Called once, on the flush thread, when the operation is durable or has failed. Must be quick.
pub type WalCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Called with the duration of each fdatasync.
pub type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// A queued write operation.
pub(super) enum WalOperation {
    Entries { entries: Vec<(u64, Bytes)>, callback: WalCallback },
    Truncate { next: u64, callback: WalCallback },
    Vote { vote: Bytes, callback: WalCallback },
    Purge { index: u64, marker: Bytes },
    Sync { callback: WalCallback },
}

/// The error that stopped the log.
#[derive(Clone, Debug)]
pub(super) struct WalFailure {
    kind: io::ErrorKind,
    reason: String,
}

impl WalFailure {
    pub(super) fn new(error: &io::Error) -> Self {
        Self { kind: error.kind(), reason: error.to_string() }
    }

    fn to_io(&self) -> io::Error {
        io::Error::new(self.kind, self.reason.clone())
    }

    pub(super) fn to_wal(&self) -> WalError {
        WalError::Failed { reason: self.reason.clone(), kind: self.kind }
    }
}

/// The state shared by the callers' threads and the flush thread.
pub(super) struct WalState {
    /// The first index and, below, the index after the last, from the caller's view. Both are
    /// updated as soon as a call returns.
    pub(super) first: u64,
    pub(super) next: u64,
    pub(super) cache: EntryCache,
    /// The locations of written entries, in record order. This lags behind `first` and `next`.
    pub(super) locations: EntryLocations,
    pub(super) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    pub(super) queue: Vec<WalOperation>,
    /// Number of operations ever queued.
    pub(super) queued: u64,
    /// The commit marker, which is written with the next group or when the log is idle.
    pub(super) committed: Option<Bytes>,
    pub(super) failure: Option<WalFailure>,
    pub(super) closing: bool,
    /// The reason why the next segment could not be prepared.
    pub(super) low_space: Option<String>,
}

pub(super) struct WalShared {
    pub(super) state: Mutex<WalState>,
    pub(super) wake: Condvar,
}

/// Changes to [`EntryLocations`] that a group made.
enum LocationChange {
    Push(EntryLocation),
    Truncate(u64),
    Purge(u64),
}

/// A group of operations that the flush thread takes from the queue.
struct WriteGroup {
    operations: Vec<WalOperation>,
    committed: Option<Bytes>,
    /// The sequence number of the last operation in the group.
    last: u64,
    closing: bool,
    idle: bool,
}

/// Runs until the log is closed or fails.
pub(super) fn run(
    shared: &WalShared,
    mut writer: SegmentWriter,
    seal_after: Duration,
    observer: Option<&SyncObserver>,
) {
    // Without this, a panic would leave the callers waiting for ever.
    let _guard = std::mem::DropGuard::new(shared, |shared| {
        if std::thread::panicking() {
            fail(shared, Vec::new(), &io::Error::other("the flush thread panicked"));
        }
    });
    let mut sealed = false;
    let mut preparation = SegmentPreparer::default();
    loop {
        preparation.run(shared, &mut writer);
        let seal_after = (!sealed).then_some(seal_after);
        let Some(group) = next_group(shared, seal_after, preparation.retry_after()) else {
            continue;
        };
        let WriteGroup { operations, committed, last, closing, idle } = group;
        let purged =
            operations.iter().any(|operation| matches!(operation, WalOperation::Purge { .. }));
        let mut callbacks = Vec::with_capacity(operations.len());
        let written = put_all(&mut writer, operations, committed, &mut callbacks)
            .and_then(|changes| {
                if closing || idle {
                    writer.put(WalRecordKind::Seal, 0, &Bytes::new())?;
                }
                Ok(changes)
            })
            .and_then(|changes| {
                if idle && !closing { writer.write() } else { sync(&mut writer, observer) }?;
                Ok(changes)
            });
        match written {
            Ok(changes) => {
                sealed = idle;
                apply(shared, &mut writer, changes, last);
                for callback in callbacks {
                    callback(Ok(()));
                }
                if purged {
                    remove_purged(shared, &writer);
                }
                if idle {
                    k3sup_rs_allocator::release_unused();
                }
            }
            Err(error) => return fail(shared, callbacks, &error),
        }
        if closing {
            return;
        }
    }
}

/// Keeps the next segment prepared, and delays retries so that a full disk is not hit for every
/// group.
#[derive(Default)]
struct SegmentPreparer {
    failed_at: Option<Instant>,
}

impl SegmentPreparer {
    const RETRY_AFTER: Duration = Duration::from_secs(1);

    /// Returns the time until the next retry, which also happens when the log is idle.
    fn retry_after(&self) -> Option<Duration> {
        self.failed_at.map(|failed_at| Self::RETRY_AFTER.saturating_sub(failed_at.elapsed()))
    }

    fn run(&mut self, shared: &WalShared, writer: &mut SegmentWriter) {
        if writer.is_prepared()
            || self.failed_at.is_some_and(|failed_at| failed_at.elapsed() < Self::RETRY_AFTER)
        {
            return;
        }
        let failure = writer.prepare().err().map(|error| error.to_string());
        if let Some(failure) = &failure {
            tracing::warn!(error = %failure, "write-ahead log: cannot prepare the next segment");
        }
        self.failed_at = failure.is_some().then(Instant::now);
        shared.state.lock().low_space = failure;
    }
}

/// Waits for operations to write. Returns `None` when it is time to retry preparing a segment.
fn next_group(
    shared: &WalShared,
    seal_after: Option<Duration>,
    retry_after: Option<Duration>,
) -> Option<WriteGroup> {
    let deadline_after =
        |after: Option<Duration>| after.and_then(|after| Instant::now().checked_add(after));
    let (seal_at, retry_at) = (deadline_after(seal_after), deadline_after(retry_after));
    let mut state = shared.state.lock();
    let mut idle = false;
    while state.queue.is_empty() && !state.closing && !idle {
        let Some(next) = [seal_at, retry_at].into_iter().flatten().min() else {
            shared.wake.wait(&mut state);
            continue;
        };
        let timed_out = shared.wake.wait_until(&mut state, next).timed_out();
        if timed_out && state.queue.is_empty() && !state.closing {
            if seal_at != Some(next) {
                return None;
            }
            idle = true;
        }
    }
    let operations = std::mem::take(&mut state.queue);
    let idle = idle && operations.is_empty();
    let committed = state.committed.take();
    Some(WriteGroup { operations, committed, last: state.queued, closing: state.closing, idle })
}

/// Passes all operations to the writer. Their callbacks are added to `callbacks` even if one fails.
fn put_all(
    writer: &mut SegmentWriter,
    operations: Vec<WalOperation>,
    committed: Option<Bytes>,
    callbacks: &mut Vec<WalCallback>,
) -> io::Result<Vec<LocationChange>> {
    let mut changes = Vec::new();
    let mut result = Ok(());
    for operation in operations {
        // After a failure, only collect the remaining callbacks so that they get the error.
        let failed = result.is_err();
        let mut put = |kind, index, payload: &Bytes| {
            if failed { Ok((0, 0)) } else { writer.put(kind, index, payload) }
        };
        let put_result = match operation {
            WalOperation::Entries { entries, callback } => {
                callbacks.push(callback);
                entries.iter().try_for_each(|(index, payload)| {
                    let (segment, offset) = put(WalRecordKind::Entry, *index, payload)?;
                    changes.push(LocationChange::Push(slot(segment, offset, payload.len())));
                    Ok(())
                })
            }
            WalOperation::Truncate { next, callback } => {
                callbacks.push(callback);
                changes.push(LocationChange::Truncate(next));
                put(WalRecordKind::Truncate, next, &Bytes::new()).map(drop)
            }
            WalOperation::Vote { vote, callback } => {
                callbacks.push(callback);
                put(WalRecordKind::Vote, 0, &vote).map(drop)
            }
            WalOperation::Purge { index, marker } => {
                changes.push(LocationChange::Purge(index));
                put(WalRecordKind::Purge, index, &marker).map(drop)
            }
            WalOperation::Sync { callback } => {
                callbacks.push(callback);
                Ok(())
            }
        };
        result = result.and(put_result);
    }
    result?;
    if let Some(committed) = committed
        && writer.meta().committed.as_ref() != Some(&committed)
    {
        writer.put(WalRecordKind::Committed, 0, &committed)?;
    }
    Ok(changes)
}

fn slot(segment: u64, offset: usize, len: usize) -> EntryLocation {
    // Segments and payloads are below 4 GiB, see `WalOptions`.
    let offset = u32::try_from(offset).unwrap_or(u32::MAX);
    EntryLocation { segment, offset, len: u32::try_from(len).unwrap_or(u32::MAX) }
}

fn sync(writer: &mut SegmentWriter, observer: Option<&SyncObserver>) -> io::Result<()> {
    writer.write()?;
    if writer.is_dirty() {
        let started_at = Instant::now();
        writer.sync()?;
        if let Some(observer) = observer {
            observer(started_at.elapsed());
        }
    }
    Ok(())
}

/// Publishes a written group. Its entries can now be read from the files and evicted from the
/// cache. `last` is the sequence number of the group's last operation.
fn apply(shared: &WalShared, writer: &mut SegmentWriter, changes: Vec<LocationChange>, last: u64) {
    let mut state = shared.state.lock();
    state.files.extend(writer.take_opened());
    for change in changes {
        match change {
            LocationChange::Push(slot) => state.locations.push(slot),
            LocationChange::Truncate(next) => state.locations.truncate(next),
            LocationChange::Purge(index) => state.locations.purge(index),
        }
    }
    state.cache.evict(last);
}

/// Removes the segments that hold no live entry. This is safe because the purge is durable, and
/// every later segment starts with the vote and all other metadata.
fn remove_purged(shared: &WalShared, writer: &SegmentWriter) {
    let purged_segments: Vec<u64> = {
        let mut state = shared.state.lock();
        let first_live =
            state.locations.oldest_segment().unwrap_or(writer.segment()).min(writer.segment());
        let live = state.files.split_off(&first_live);
        std::mem::replace(&mut state.files, live).into_keys().collect()
    };
    if let Err(error) = writer.remove(&purged_segments) {
        // The segments only waste space until the first purge after the next start.
        tracing::warn!(%error, "write-ahead log: cannot remove purged segments");
    }
}

/// Stops the log, failing all queued and future operations.
fn fail(shared: &WalShared, callbacks: Vec<WalCallback>, error: &io::Error) {
    tracing::error!(%error, "write-ahead log: a write or fsync failed, so this etcd member must stop");
    let failure = WalFailure::new(error);
    let waiting = {
        let mut state = shared.state.lock();
        state.failure = Some(failure.clone());
        std::mem::take(&mut state.queue)
    };
    let waiting = waiting.into_iter().filter_map(|operation| match operation {
        WalOperation::Entries { callback, .. }
        | WalOperation::Truncate { callback, .. }
        | WalOperation::Vote { callback, .. }
        | WalOperation::Sync { callback } => Some(callback),
        WalOperation::Purge { .. } => None,
    });
    callbacks.into_iter().chain(waiting).for_each(|callback| callback(Err(failure.to_io())));
}
