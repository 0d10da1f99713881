//! The disk interface of the log store. `store::wal` implements it in production; tests inject
//! faults here.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::store::wal::Wal;
pub(crate) use crate::store::wal::{RecoveredLog, WalCallback};

/// A durable sequence of entries numbered from 0, and a vote. Write calls return immediately and
/// take effect in call order; submitted data is readable immediately. After a failed write, all
/// further calls fail.
pub(crate) trait Journal: Send + Sync + 'static {
    /// Appends entries. The first must directly follow the last stored entry.
    fn append(&self, entries: Vec<(u64, Bytes)>, on_durable: WalCallback) -> io::Result<()>;

    /// Replaces the vote.
    fn save_vote(&self, vote: Bytes, on_durable: WalCallback) -> io::Result<()>;

    /// Records the commit position without syncing it.
    fn save_committed(&self, committed: Bytes) -> io::Result<()>;

    /// Drops the entries after `last`, or all of them.
    fn truncate_after(&self, last: Option<u64>, on_durable: WalCallback) -> io::Result<()>;

    /// Drops entries up to and including `index`, and keeps `marker` in their place. The next entry
    /// after a purge beyond the end is `index + 1`.
    fn purge_upto(&self, index: u64, marker: Bytes) -> io::Result<()>;

    /// Reads entries from the start of `range`: at least one, and then as many as fit into
    /// `bytes_max`. Blocks on disk I/O.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>>;

    /// Returns the reason why space is low, if the disk is full or nearly full.
    fn low_space(&self) -> Option<String> {
        None
    }

    /// Returns the approximate size of the stored entries in bytes.
    fn entry_bytes(&self) -> u64;

    /// Makes everything durable and stops. Blocks on the disk.
    fn close(&self) -> io::Result<()>;
}

impl Journal for Wal {
    fn append(&self, entries: Vec<(u64, Bytes)>, on_durable: WalCallback) -> io::Result<()> {
        Ok(Self::append(self, entries, on_durable)?)
    }

    fn save_vote(&self, vote: Bytes, on_durable: WalCallback) -> io::Result<()> {
        Ok(Self::save_vote(self, vote, on_durable)?)
    }

    fn save_committed(&self, committed: Bytes) -> io::Result<()> {
        Ok(Self::save_committed(self, committed)?)
    }

    fn truncate_after(&self, last: Option<u64>, on_durable: WalCallback) -> io::Result<()> {
        Ok(Self::truncate_after(self, last, on_durable)?)
    }

    fn purge_upto(&self, index: u64, marker: Bytes) -> io::Result<()> {
        Ok(Self::purge_upto(self, index, marker)?)
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        Ok(Self::read(self, range, bytes_max)?)
    }

    fn low_space(&self) -> Option<String> {
        Self::low_space(self)
    }

    fn entry_bytes(&self) -> u64 {
        Self::entry_bytes(self)
    }

    fn close(&self) -> io::Result<()> {
        Ok(Self::close(self)?)
    }
}
