//! An in-memory journal that outlives its member and supports fault injection.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::raft::journal::{Journal, RecoveredLog, WalCallback};

#[derive(Clone, Default)]
pub(super) struct MemJournal(Arc<Mutex<MemJournalState>>);

#[derive(Default)]
struct MemJournalState {
    vote: Option<Bytes>,
    purged: Option<Bytes>,
    committed: Option<Bytes>,
    next: u64,
    entries: BTreeMap<u64, Bytes>,
    broken: bool,
}

impl MemJournal {
    pub(super) fn recovered(&self) -> RecoveredLog {
        let stored = self.0.lock();
        RecoveredLog {
            vote: stored.vote.clone(),
            purged: stored.purged.clone(),
            committed: stored.committed.clone(),
            last_index: stored.entries.last_key_value().map(|(index, _)| *index),
            ..RecoveredLog::default()
        }
    }

    pub(super) fn inject_failure(&self) {
        self.0.lock().broken = true;
    }

    fn write(&self, change: impl FnOnce(&mut MemJournalState)) -> io::Result<()> {
        let mut stored = self.0.lock();
        if stored.broken {
            return Err(io::Error::other("the disk is broken"));
        }
        change(&mut stored);
        Ok(())
    }
}

impl Journal for MemJournal {
    fn append(&self, entries: Vec<(u64, Bytes)>, done: WalCallback) -> io::Result<()> {
        let written = self.write(|stored| {
            for (index, bytes) in entries {
                assert_eq!(index, stored.next, "a hole in the log");
                stored.next = index + 1;
                stored.entries.insert(index, bytes);
            }
        });
        done(written);
        Ok(())
    }

    fn save_vote(&self, vote: Bytes, done: WalCallback) -> io::Result<()> {
        done(self.write(|stored| stored.vote = Some(vote)));
        Ok(())
    }

    fn save_committed(&self, committed: Bytes) -> io::Result<()> {
        self.write(|stored| stored.committed = Some(committed))
    }

    fn truncate_after(&self, last: Option<u64>, done: WalCallback) -> io::Result<()> {
        let from = last.map_or(0, |last| last + 1);
        done(self.write(|stored| {
            stored.entries.split_off(&from);
            stored.next = stored.next.min(from);
        }));
        Ok(())
    }

    fn purge_upto(&self, index: u64, marker: Bytes) -> io::Result<()> {
        self.write(|stored| {
            stored.entries = stored.entries.split_off(&(index + 1));
            stored.next = stored.next.max(index + 1);
            stored.purged = Some(marker);
        })
    }

    fn entry_bytes(&self) -> u64 {
        self.0.lock().entries.values().map(|bytes| bytes.len() as u64).sum()
    }

    fn close(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let mut bytes = 0;
        let stored = self.0.lock();
        let fits = |(_, entry): &(&u64, &Bytes)| {
            let fits = bytes == 0 || bytes < bytes_max;
            bytes += entry.len();
            fits
        };
        let entries = stored.entries.range(range).take_while(fits);
        Ok(entries.map(|(index, bytes)| (*index, bytes.clone())).collect())
    }
}
