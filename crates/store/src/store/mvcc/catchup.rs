//! Replays events from history for a watcher that is catching up. A change is identified by
//! `modified`, its revision, and `sub`, its position within that revision.

use super::super::types::{Event, EventKind, KeyRange, KeyValue, Revision, StoreError};
use super::{Mvcc, Version, contains};

impl Mvcc {
    /// Calls `emit` with the events in `range` for each revision starting at `from`, including
    /// revisions without matching events. Stops when `emit` returns `false` or about `budget`
    /// changes were visited. Returns the last revision delivered.
    pub(crate) fn events_since(
        &self,
        range: &KeyRange,
        from: Revision,
        budget: usize,
        mut emit: impl FnMut(Revision, Vec<Event>) -> bool,
    ) -> Result<Revision, StoreError> {
        if from < self.compact_revision {
            return Err(StoreError::Compacted);
        }
        let mut changes = self.journal.since(from, 0).peekable();
        let mut visited = 0;
        while let Some(first) = changes.next() {
            let revision = first.modified;
            let mut events = Vec::new();
            let mut change = Some(first);
            while let Some(current) = change {
                visited += 1;
                if contains(range, current.key()) {
                    events.extend(self.event_of(current));
                }
                change = changes.next_if(|next| next.modified == revision);
            }
            if !emit(revision, events) || visited >= budget {
                return Ok(revision);
            }
        }
        Ok(self.revision)
    }

    /// Calls `emit` for the versions written in `from..=to`, in whole revisions, until about
    /// `budget` were delivered. `from` must be after the trimmed history. Returns the revision at
    /// which to continue.
    pub(crate) fn versions_since(
        &self,
        from: Revision,
        to: Revision,
        budget: usize,
        mut emit: impl FnMut(&Version),
    ) -> Revision {
        let mut last = None;
        for (delivered, change) in self.journal.since(from, 0).enumerate() {
            if change.modified > to {
                break;
            }
            let is_new_revision = last.is_some_and(|revision| revision != change.modified);
            if is_new_revision && delivered >= budget {
                return change.modified;
            }
            emit(change);
            last = Some(change.modified);
        }
        to + 1
    }

    /// Returns the event for a change, unless compaction at its revision removed it. If a key
    /// changed twice in that revision, only the last change remains.
    fn event_of(&self, change: &Version) -> Option<Event> {
        let history = self.keys.get(change.key())?;
        history.changes_of(change.modified).iter().find(|retained| retained.sub == change.sub)?;
        let is_creation = change.created == change.modified;
        // Like etcd, read the previous value at the preceding revision, and omit it if that is
        // compacted.
        let previous = (change.modified > self.compact_revision && !is_creation)
            .then(|| history.at(change.modified - 1))
            .flatten();
        Some(event(change, previous.map(Version::to_pair)))
    }
}

/// Builds the event for a change.
pub(super) fn event(version: &Version, prev_kv: Option<KeyValue>) -> Event {
    let kind = if version.is_tombstone() { EventKind::Delete } else { EventKind::Put };
    Event { kind, kv: version.to_pair(), prev_kv }
}
