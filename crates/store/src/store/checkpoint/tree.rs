//! The checkpoint's backend: an index in one sled tree, plus the block file. This is the only file
//! that uses sled. The directory record holds the totals and the `mark`, the log position at which
//! the state is complete (`None` while it is incomplete).
//!
//! sled writes each record about five times before its page is full and stable, and copies the page
//! for each record. Most records are therefore stored in blocks, for which sled holds only a few
//! bytes.
//!
//! sled 0.34.7 does not fsync on `flush` (on Linux it uses `sync_file_range`), and silently loses
//! keys when a byte flips. That is the reason for the checksums, the directory record, the sync of
//! all files by `disk`, and the rule that all data here is disposable.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread::{sleep, yield_now};
use std::time::Duration;

use bytes::Bytes;

use super::blocks::BlockFile;
use super::digest::{Directory, unseal};
use super::edit::{BLOCK, DIRECTORY, IndexPair, IndexReader, RECORD, edit, read_entry};
use super::{Backend, Change, CheckpointError, CheckpointMark, damaged};

/// The size of sled's cache. It is enough because writes go to one end and reading is one
/// sequential pass. sled uses more memory than it accounts for.
const CACHE_BYTES: u64 = 2 * 1024 * 1024;
/// The number of entries read per batch and, below, the number of queued batches. A separate thread
/// reads them, which is faster and keeps its temporary allocations on different pages from the
/// loaded state, so that those pages can be released.
const LOAD_ENTRIES: usize = 16;
const LOAD_BATCHES: usize = 4;
/// The maximum number of collection rounds; remaining garbage waits until the next call. A round
/// frees up to 512 objects (crossbeam-epoch 0.9, `Global::COLLECT_STEPS` bags of `MAX_OBJECTS`).
const FREE_ROUNDS: u32 = 16 * 1024;
/// The number of retries when the database is locked. A database that was just closed may hold its
/// lock a little longer.
const LOCK_TRIES: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct SledBackend {
    db: sled::Db,
    blocks: BlockFile,
    directory: Directory,
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
fn backend_error(error: sled::Error) -> CheckpointError {
    CheckpointError::Backend(error.to_string())
}

impl SledBackend {
    /// Opens the database in `dir`, which exists.
    pub(super) fn open(dir: &Path) -> Result<Self, CheckpointError> {
        let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let mut tries = 0;
        let db = loop {
            match config.open() {
                Err(sled::Error::Io(error))
                    if tries < LOCK_TRIES && error.to_string().contains("lock") =>
                {
                    tries += 1;
                    sleep(LOCK_PAUSE);
                }
                other => break other.map_err(backend_error)?,
            }
        };
        let directory = match db.get(DIRECTORY).map_err(backend_error)? {
            Some(sealed) => read_directory(&sealed)?,
            None if db.is_empty() => Directory::default(),
            None => return Err(damaged("the directory record is missing")),
        };
        let blocks = BlockFile::open(dir, directory.blocks_end)?;
        free_replaced();
        Ok(Self { db, blocks, directory })
    }
}

fn read_directory(sealed: &[u8]) -> Result<Directory, CheckpointError> {
    let (_, value) = unseal(DIRECTORY, sealed)
        .ok_or_else(|| damaged("the directory record's checksum is wrong"))?;
    Directory::decode(value)
        .ok_or_else(|| damaged("the directory record has an unsupported format"))
}

/// A loaded index entry: a standalone record, or a block with its records.
enum LoadedEntry {
    Standalone { key: Vec<u8>, sum: u128, value: Bytes },
    Block { sum: u128, records: Vec<(Bytes, Bytes)> },
}

type LoadedEntries = Result<Vec<LoadedEntry>, CheckpointError>;

/// Reads all entries until the receiver is dropped.
fn read_all_entries(db: &sled::Db, blocks: &BlockFile, sender: &SyncSender<LoadedEntries>) {
    let mut loaded = db.iter().filter_map(|entry| match entry {
        Ok((key, sealed)) => load_entry(blocks, &key, &sealed).transpose(),
        Err(error) => Some(Err(backend_error(error))),
    });
    loop {
        let entries: LoadedEntries = loaded.by_ref().take(LOAD_ENTRIES).collect();
        let is_last = entries.as_ref().map_or(true, Vec::is_empty);
        if sender.send(entries).is_err() || is_last {
            return;
        }
    }
}

/// Reads one entry. Returns `None` for the directory.
fn load_entry(
    blocks: &BlockFile,
    key: &[u8],
    sealed: &[u8],
) -> Result<Option<LoadedEntry>, CheckpointError> {
    match key.split_first() {
        Some((&RECORD, record_key)) => {
            let (sum, value) =
                unseal(key, sealed).ok_or_else(|| damaged("a record's checksum is wrong"))?;
            let value = Bytes::copy_from_slice(value);
            Ok(Some(LoadedEntry::Standalone { key: record_key.to_vec(), sum, value }))
        }
        Some((&BLOCK, first)) => read_block(blocks, key, first, sealed).map(Some),
        _ if key == DIRECTORY => Ok(None),
        _ => Err(damaged("the index contains an unknown key")),
    }
}

/// Reads and verifies a block.
fn read_block(
    blocks: &BlockFile,
    key: &[u8],
    first: &[u8],
    sealed: &[u8],
) -> Result<LoadedEntry, CheckpointError> {
    let (sum, entry) = read_entry(key, sealed)?;
    let all_records = entry.read(first, blocks.read(entry.offset, entry.len)?.into())?;
    let live = (0..).zip(all_records).filter(|(number, _)| entry.is_live(*number));
    let records = live.map(|(_, record)| record).collect();
    Ok(LoadedEntry::Block { sum, records })
}

/// Frees the memory that sled has replaced. sled does this gradually during later operations, so
/// most garbage from a large batch would remain forever if no other batch followed.
pub(super) fn free_replaced() {
    let freed = Arc::new(AtomicBool::new(false));
    let flag = freed.clone();
    // Deferred functions run in order, so this one runs last.
    crossbeam_epoch::pin().defer(move || flag.store(true, Ordering::Relaxed));
    for _ in 0..FREE_ROUNDS {
        crossbeam_epoch::pin().flush();
        if freed.load(Ordering::Relaxed) {
            return;
        }
        // Nothing can be freed while a sled thread is pinned.
        yield_now();
    }
}

/// Adds an entry to the counters and passes its records to `on_record`.
fn emit_records(
    entry: LoadedEntry,
    totals: &mut Directory,
    on_record: &mut dyn FnMut(&[u8], Bytes),
) {
    let mut emit = |totals: &mut Directory, key: &[u8], value: Bytes| {
        totals.add_record(key.len() + value.len());
        on_record(key, value);
    };
    match entry {
        LoadedEntry::Standalone { key, sum, value } => {
            totals.add_entry(sum);
            emit(totals, &key, value);
        }
        LoadedEntry::Block { sum, records } => {
            totals.add_entry(sum);
            for (key, value) in records {
                emit(totals, &key, value);
            }
        }
    }
}

impl IndexReader for SledBackend {
    fn entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CheckpointError> {
        Ok(self.db.get(key).map_err(backend_error)?.map(|sealed| sealed.to_vec()))
    }

    fn entry_before(&self, key: &[u8]) -> Result<Option<IndexPair>, CheckpointError> {
        let entry = self.db.range(..=key).next_back().transpose().map_err(backend_error)?;
        Ok(entry.map(|(key, sealed)| (key.to_vec(), sealed.to_vec())))
    }

    fn content(&self, offset: u64, len: u64) -> Result<Bytes, CheckpointError> {
        Ok(self.blocks.read(offset, len)?.into())
    }
}

impl Backend for SledBackend {
    fn load(
        &mut self,
        on_record: &mut dyn FnMut(&[u8], Bytes),
    ) -> Result<Option<CheckpointMark>, CheckpointError> {
        let Some(mark) = self.directory.mark.clone() else { return Ok(None) };
        let mut totals = self.directory.with_zero_counts();
        let (sender, receiver) = mpsc::sync_channel(LOAD_BATCHES);
        let (db, blocks) = (&self.db, &self.blocks);
        std::thread::scope(|scope| {
            scope.spawn(move || read_all_entries(db, blocks, &sender));
            receiver.into_iter().try_for_each(|entries: LoadedEntries| {
                entries?.into_iter().for_each(|entry| emit_records(entry, &mut totals, on_record));
                Ok::<_, CheckpointError>(())
            })
        })?;
        if totals != self.directory {
            let reason = format!(
                "found {} records, expected {}; some are missing or stale",
                totals.records, self.directory.records
            );
            return Err(CheckpointError::Damaged(reason));
        }
        Ok(Some(mark))
    }

    fn commit(
        &mut self,
        changes: &[Change],
        mark: Option<&CheckpointMark>,
    ) -> Result<(), CheckpointError> {
        let index_changes = edit(self, &self.directory, changes, mark)?;
        self.blocks.append(self.directory.blocks_end, &index_changes.content)?;
        if mark.is_some() {
            // Sync the blocks before the index refers to them.
            self.blocks.sync()?;
        }
        let mut batch = sled::Batch::default();
        for (key, value) in index_changes.entries {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        self.db.apply_batch(batch).map_err(backend_error)?;
        self.directory = index_changes.directory;
        free_replaced();
        Ok(())
    }

    fn flush(&mut self) -> Result<(), CheckpointError> {
        self.db.flush().map(drop).map_err(backend_error)
    }

    fn live_totals(&self) -> (u64, u64) {
        (self.directory.records, self.directory.live_bytes)
    }
}
