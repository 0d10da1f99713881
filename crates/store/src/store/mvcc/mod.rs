//! The multi-version store: every change to a key creates a version, and each reader sees one
//! revision.
//!
//! It is purely in memory, with no locks, clock or disk, and is independent of Raft, protobuf and
//! the network. Suggested reading order: `version`, `history` (the versions of one key), `journal`
//! (all changes in order), `range` and `write` (reads and writes), `txn`, `validate`, `catchup`
//! (events from history), `compact`, `restore`, `hash`.

mod catchup;
mod compact;
mod hash;
mod history;
mod journal;
mod range;
mod restore;
mod txn;
mod validate;
mod version;
mod write;

use std::collections::BTreeMap;
use std::ops::Bound;

pub(crate) use self::compact::RemovedVersion;
use self::compact::TrimProgress;
pub(crate) use self::hash::HashCollector;
pub use self::hash::KeyHash;
pub(crate) use self::history::History;
use self::journal::ChangeJournal;
pub(crate) use self::range::Scan;
pub(crate) use self::restore::{InconsistentVersions, MvccBuilder};
pub(crate) use self::txn::{check_put, is_read_only, puts_anything, read, run};
pub use self::validate::validate;
pub use self::version::{Key, Version, VersionMeta};
pub(crate) use self::write::RevisionWriter;
use super::types::{KeyRange, Revision};

/// The measured overhead of a version in bytes, in addition to its key and value: its share of the
/// index, the journal and the allocator.
const VERSION_OVERHEAD: u64 = 160;

/// The keys with all their versions.
#[derive(Debug)]
pub(crate) struct Mvcc {
    keys: BTreeMap<Key, History>,
    journal: ChangeJournal,
    revision: Revision,
    compact_revision: Revision,
    trim: TrimProgress,
    /// The size of all versions in memory.
    bytes: u64,
    /// The size of all versions ever written to this store.
    written_bytes: u64,
    /// The size of the versions visible at the latest revision.
    live_bytes: u64,
    /// The number of keys at the latest revision.
    live_keys: u64,
    /// The operation counters.
    pub(crate) counts: OperationCounts,
}

/// Operation counters for metrics, counted as in etcd (`server/storage/mvcc/metrics_txn.go`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCounts {
    /// The number of puts.
    pub puts: u64,
    /// The total size of the keys and values in puts.
    pub put_bytes: u64,
    /// The number of delete operations, regardless of how many keys each matched.
    pub deletes: u64,
    /// The number of range reads.
    pub ranges: u64,
    /// The number of transactions with more than one put, delete or read.
    pub txns: u64,
    /// The number of versions removed by compaction.
    pub forgotten: u64,
}

impl OperationCounts {
    /// Adds the counts of one transaction.
    fn add(&mut self, counts: Self) {
        self.puts += counts.puts;
        self.put_bytes += counts.put_bytes;
        self.deletes += counts.deletes;
        self.ranges += counts.ranges;
        self.txns += u64::from(counts.puts + counts.deletes + counts.ranges > 1);
    }
}

impl Mvcc {
    /// Creates an empty, uncompacted store at revision 1.
    pub(crate) fn new() -> Self {
        Self {
            keys: BTreeMap::new(),
            journal: ChangeJournal::default(),
            revision: 1,
            compact_revision: -1,
            trim: TrimProgress::default(),
            bytes: 0,
            written_bytes: 0,
            live_bytes: 0,
            live_keys: 0,
            counts: OperationCounts::default(),
        }
    }

    /// Returns the latest revision.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the number of keys at the latest revision.
    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    /// Advances the revision by `by`. The skipped revisions do not exist.
    pub(crate) fn bump_revision(&mut self, by: Revision) {
        self.revision = self.revision.saturating_add(by.max(0));
    }

    /// Returns the revision of the last compaction, or -1 if there was none.
    pub(crate) fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// Returns the size of all versions, and of those visible at the latest revision.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.bytes, self.live_bytes)
    }

    /// Returns the size of all versions ever written, including compacted ones.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Adds a newly written version to the size counters.
    fn count_written(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.written_bytes += bytes;
    }

    /// Returns the versions of one key.
    pub(crate) fn history(&self, key: &[u8]) -> Option<&History> {
        self.keys.get(key)
    }

    /// Returns the stored key and mutable access to its versions.
    fn entry(&mut self, key: &[u8]) -> Option<(&Key, &mut History)> {
        self.keys.range_mut::<[u8], _>((Bound::Included(key), Bound::Included(key))).next()
    }

    /// Iterates in key order over the histories in `range`, starting at `from` if given.
    pub(crate) fn histories<'a>(
        &'a self,
        range: &KeyRange,
        from: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a History)> + use<'a> {
        let bounds = bounds(range);
        bounds
            .map(|(first, last)| {
                let first = match from {
                    Some(from) if from > range.key.as_ref() => Bound::Included(from),
                    _ => first,
                };
                self.keys.range::<[u8], _>((first, last))
            })
            .into_iter()
            .flatten()
    }
}

/// Returns whether `range` contains `key`. In etcd's encoding, an empty `end` means a single key,
/// and a single zero byte means no upper bound.
pub(crate) fn contains(range: &KeyRange, key: &[u8]) -> bool {
    match range.end.as_ref() {
        [] => range.key.as_ref() == key,
        [0] => range.key.as_ref() <= key,
        end => range.key.as_ref() <= key && key < end,
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Converts a range in etcd's encoding to bounds. Returns `None` if the range is empty.
fn bounds(range: &KeyRange) -> Option<Bounds<'_>> {
    let first = Bound::Included(range.key.as_ref());
    match range.end.as_ref() {
        [] => Some((first, Bound::Included(range.key.as_ref()))),
        [0] => Some((first, Bound::Unbounded)),
        end if end <= range.key.as_ref() => None,
        end => Some((first, Bound::Excluded(end))),
    }
}

/// Returns the size of a version as counted by [`Mvcc::size`].
fn version_size(version: &Version) -> u64 {
    VERSION_OVERHEAD + version.key().len() as u64 + version.value().len() as u64
}
