//! The write-ahead log, which stores one member's Raft entries and vote on disk.
//!
//! It is independent of Raft: entries, the vote, the purge marker and the commit marker are opaque
//! bytes, and entries have contiguous indexes from 0. One flush thread does all writes. A call
//! returns immediately, and its callback runs once a single fdatasync has made it durable together
//! with all other queued operations.
//!
//! # Policies
//!
//! - **Segments** of [`WalOptions::segment_bytes`] are preallocated with `fallocate` and never
//!   change size, so fdatasync has no file size to write (measured on ext4: 82 µs instead of 112).
//!   They are never reused. The next segment is prepared in advance, so a full disk is detected
//!   ([`Wal::low_space`]) while one segment of space remains for essential writes.
//! - **Every segment starts with all metadata** (vote, purge marker, log bounds), so a purge only
//!   deletes whole segments, oldest first, once it is durable.
//! - **A write or fsync error stops the log**: every later call returns [`WalError::Failed`],
//!   nothing is retried, and the member must stop.
//! - **Recovery** discards the remains of a group that was being written during a power cut, which
//!   was never acknowledged. Any other deviation is [`WalError::Damaged`]. `scan` has the rules
//!   that distinguish the two cases, and docs/storage.md describes the format.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

mod disk;
mod error;
mod flush;
mod format;
mod index;
mod read;
mod recover;
mod scan;
mod writer;

#[cfg(test)]
mod tests;

use disk::{DiskFile, RealDisk, WalDisk};
pub use error::WalError;
pub use flush::{SyncObserver, WalCallback};
use flush::{WalFailure, WalOperation, WalShared, WalState};
use format::{SECTOR, WalMeta};
use index::{EntryCache, EntryLocations};
use recover::Recovery;
use writer::{OpenSegment, PART_NAME, SegmentWriter};

/// The maximum size of an entry, vote or marker in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The options of the write-ahead log.
#[derive(Clone)]
pub struct WalOptions {
    /// The size of a segment in bytes, from 4 KiB to 1 GiB. A segment is made larger if a single
    /// entry requires it.
    pub segment_bytes: u64,
    /// The size in bytes of the cache of newest entries.
    pub cache_bytes: usize,
    /// The idle time after which a seal record marks everything as durable. After that, corruption
    /// of the last entries cannot be mistaken for an unfinished write.
    pub seal_after: Duration,
    /// Receives the duration of each fdatasync.
    pub observer: Option<SyncObserver>,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 32 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            seal_after: Duration::from_millis(200),
            observer: None,
        }
    }
}

/// The contents of a log at the time it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// Whether the log was newly created.
    pub fresh: bool,
    /// The vote last saved.
    pub vote: Option<Bytes>,
    /// First index held, which is the one after the last purged.
    pub first_index: u64,
    /// Last index held; `None` when the log holds no entry.
    pub last_index: Option<u64>,
    /// The marker passed with the last purge.
    pub purged: Option<Bytes>,
    /// A saved commit marker, not necessarily the latest.
    pub committed: Option<Bytes>,
}

/// An exclusive lock on a log directory, held for the lifetime of this value.
pub struct WalDirLock(RealDisk);

impl WalDirLock {
    /// Opens or creates the log and reads its contents.
    pub fn open(self, options: WalOptions) -> Result<(Wal, RecoveredLog), WalError> {
        Wal::open_on(Arc::new(self.0), options)
    }
}

/// An open write-ahead log. It is closed when dropped.
pub struct Wal {
    shared: Arc<WalShared>,
    log_id: u64,
    directory: std::path::PathBuf,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Wal {
    /// Opens the log in `dir`, creating both if missing, and reads its contents. Only one process
    /// can have a log open.
    pub fn open(dir: &Path, options: WalOptions) -> Result<(Self, RecoveredLog), WalError> {
        Self::claim(dir)?.open(options)
    }

    /// Locks the log in `dir`, creating the directory if missing. Does not read the log.
    pub fn claim(dir: &Path) -> Result<WalDirLock, WalError> {
        match RealDisk::open(dir) {
            Ok(disk) => Ok(WalDirLock(disk)),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                Err(WalError::InUse { path: dir.to_owned() })
            }
            Err(error) => Err(WalError::io("open", dir)(error)),
        }
    }

    fn open_on(
        disk: Arc<dyn WalDisk>,
        options: WalOptions,
    ) -> Result<(Self, RecoveredLog), WalError> {
        let directory = disk.path().to_owned();
        let segment_bytes =
            options.segment_bytes.clamp(4096, 1024 * 1024 * 1024).next_multiple_of(SECTOR as u64);
        let names = disk.list().map_err(WalError::io("list", &directory))?;
        if names.iter().any(|name| name == PART_NAME) {
            disk.remove(PART_NAME).map_err(WalError::io("clean up", &directory))?;
        }
        let (recovery, fresh) = match recover::recover(&*disk)? {
            Some(recovery) => (recovery, false),
            None => (create_first_segment(&*disk, segment_bytes)?, true),
        };
        let Recovery { log_id, meta, locations, files, current, spare } = recovery;
        let open = |number, bytes| {
            files.get(&number).map(|file| OpenSegment { number, bytes, file: file.clone() })
        };
        let (number, bytes, end) = current;
        let current = open(number, bytes).ok_or(WalError::Closed)?;
        let spare = spare.and_then(|(number, bytes)| open(number, bytes));
        let recovered = RecoveredLog {
            fresh,
            vote: meta.vote.clone(),
            first_index: meta.first,
            last_index: (meta.next > meta.first).then(|| meta.next - 1),
            purged: meta.marker.clone(),
            committed: meta.committed.clone(),
        };
        let state = new_state(&meta, locations, files, options.cache_bytes);
        let writer = SegmentWriter::new(disk, log_id, segment_bytes, meta, (current, end), spare)
            .map_err(WalError::io("write into", &directory))?;
        let shared = Arc::new(WalShared { state: Mutex::new(state), wake: Condvar::new() });
        let thread_shared = shared.clone();
        let thread = std::thread::Builder::new()
            .name("wal".to_owned())
            .spawn(move || {
                let WalOptions { seal_after, observer, .. } = options;
                flush::run(&thread_shared, writer, seal_after, observer.as_ref());
            })
            .map_err(WalError::io("start the flush thread for", &directory))?;
        Ok((Self { shared, log_id, directory, thread: Mutex::new(Some(thread)) }, recovered))
    }

    /// Appends entries with contiguous indexes that follow the last one (0 in a fresh log). They
    /// can be read at once; `on_done` is called when they are durable. On an error nothing is
    /// appended and `on_done` is not called.
    pub fn append(&self, entries: Vec<(u64, Bytes)>, on_done: WalCallback) -> Result<(), WalError> {
        let mut state = self.lock_if_usable()?;
        let mut expected = state.next;
        for (index, payload) in &entries {
            if *index != expected {
                return Err(WalError::Gap { expected, got: *index });
            }
            check_size(*index, payload)?;
            expected += 1;
        }
        state.next = expected;
        let operation = state.queued + 1;
        for (_, payload) in &entries {
            state.cache.push(payload.clone(), operation);
        }
        self.queue(state, WalOperation::Entries { entries, callback: on_done });
        Ok(())
    }

    /// Saves the vote; `on_done` is called when it is durable.
    pub fn save_vote(&self, vote: Bytes, on_done: WalCallback) -> Result<(), WalError> {
        check_size(0, &vote)?;
        self.queue(self.lock_if_usable()?, WalOperation::Vote { vote, callback: on_done });
        Ok(())
    }

    /// Records the commit position. It is written with the next group or when the log is idle, and
    /// never triggers a sync, so an older marker may be found after a power cut.
    pub fn save_committed(&self, committed: Bytes) -> Result<(), WalError> {
        check_size(0, &committed)?;
        self.lock_if_usable()?.committed = Some(committed);
        Ok(())
    }

    /// Removes the entries after `last`, or all entries if it is `None`. The removal is visible
    /// immediately; `on_done` is called when it is durable.
    pub fn truncate_after(&self, last: Option<u64>, on_done: WalCallback) -> Result<(), WalError> {
        let mut state = self.lock_if_usable()?;
        let next = last.map_or(0, |last| last.saturating_add(1)).clamp(state.first, state.next);
        state.next = next;
        state.cache.truncate(next);
        self.queue(state, WalOperation::Truncate { next, callback: on_done });
        Ok(())
    }

    /// Removes the entries up to and including `index`, which a snapshot covers, and stores
    /// `marker` in their place. If `index` is past the last entry, the log becomes empty and
    /// continues after `index`. The flush thread deletes obsolete files later.
    pub fn purge_upto(&self, index: u64, marker: Bytes) -> Result<(), WalError> {
        check_size(index, &marker)?;
        let mut state = self.lock_if_usable()?;
        if index < state.first {
            return Ok(());
        }
        state.first = index.saturating_add(1);
        state.next = state.next.max(state.first);
        let next = state.next;
        state.cache.purge(index, next);
        self.queue(state, WalOperation::Purge { index, marker });
        Ok(())
    }

    /// Calls `on_done` when all earlier operations are durable.
    pub fn sync(&self, on_done: WalCallback) -> Result<(), WalError> {
        self.queue(self.lock_if_usable()?, WalOperation::Sync { callback: on_done });
        Ok(())
    }

    /// Returns the range of indexes in the log.
    pub fn bounds(&self) -> Range<u64> {
        let state = self.shared.state.lock();
        state.first..state.next
    }

    /// Returns the payload size of the entries written so far, in bytes.
    pub fn entry_bytes(&self) -> u64 {
        self.shared.state.lock().locations.bytes()
    }

    /// Returns the reason why the next segment could not be prepared, if any. The disk is then full
    /// or nearly full, and only the rest of the current segment can be written.
    pub fn low_space(&self) -> Option<String> {
        self.shared.state.lock().low_space.clone()
    }

    /// Syncs the log, writes a seal record (which marks everything as durable) and stops it. Later
    /// calls return [`WalError::Closed`].
    pub fn close(&self) -> Result<(), WalError> {
        self.shared.state.lock().closing = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.lock().take() {
            let _ = thread.join();
        }
        match &self.shared.state.lock().failure {
            Some(failure) => Err(failure.to_wal()),
            None => Ok(()),
        }
    }

    fn lock_if_usable(&self) -> Result<MutexGuard<'_, WalState>, WalError> {
        let state = self.shared.state.lock();
        match &state.failure {
            Some(failure) => Err(failure.to_wal()),
            None if state.closing => Err(WalError::Closed),
            None => Ok(state),
        }
    }

    fn queue(&self, mut state: MutexGuard<'_, WalState>, operation: WalOperation) {
        state.queued += 1;
        state.queue.push(operation);
        drop(state);
        self.shared.wake.notify_one();
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "write-ahead log: closed after an error");
        }
    }
}

fn check_size(index: u64, payload: &Bytes) -> Result<(), WalError> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(WalError::TooLarge { index, bytes: payload.len(), limit: PAYLOAD_BYTES_MAX });
    }
    Ok(())
}

/// Creates the first segment of a new log.
fn create_first_segment(disk: &dyn WalDisk, segment_bytes: u64) -> Result<Recovery, WalError> {
    let log_id = getrandom::u64().map_err(|error| {
        WalError::io("create", disk.path())(std::io::Error::other(error.to_string()))
    })?;
    let first = SegmentWriter::create(disk, log_id, 1, segment_bytes)
        .map_err(WalError::io("create a segment in", disk.path()))?;
    Ok(Recovery {
        log_id,
        meta: WalMeta::default(),
        locations: EntryLocations::default(),
        files: [(1, first.file)].into(),
        current: (1, first.bytes, format::DATA_START),
        spare: None,
    })
}

fn new_state(
    meta: &WalMeta,
    locations: EntryLocations,
    files: std::collections::BTreeMap<u64, Arc<dyn DiskFile>>,
    cache_bytes: usize,
) -> WalState {
    WalState {
        first: meta.first,
        next: meta.next,
        cache: EntryCache::new(meta.next, cache_bytes),
        locations,
        files,
        queue: Vec::new(),
        queued: 0,
        committed: None,
        failure: None::<WalFailure>,
        closing: false,
        low_space: None,
    }
}
