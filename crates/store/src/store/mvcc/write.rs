//! Writes the changes of one revision, updating leases and producing events.

use super::super::lease::Leases;
use super::super::types::{
    DeleteOutcome, DeleteRange, Event, LeaseId, Put, PutOutcome, RangeQuery, RangeResult, Revision,
    StoreError,
};
use super::catchup::event;
use super::{History, Key, Mvcc, OperationCounts, Version, VersionMeta, range, version_size};

/// Writes one revision. All checks have already passed, so writes cannot fail.
pub(crate) struct RevisionWriter<'a> {
    mvcc: &'a mut Mvcc,
    leases: &'a mut Leases,
    start_revision: Revision,
    changes: u32,
    events: Option<Vec<Event>>,
    counts: OperationCounts,
}

impl<'a> RevisionWriter<'a> {
    /// Starts a revision. Watch events are collected only if `record` is set.
    pub(crate) fn new(mvcc: &'a mut Mvcc, leases: &'a mut Leases, record: bool) -> Self {
        let start_revision = mvcc.revision;
        let events = record.then(Vec::new);
        Self {
            mvcc,
            leases,
            start_revision,
            changes: 0,
            events,
            counts: OperationCounts::default(),
        }
    }

    /// Returns the current revision, which is one past the starting revision once anything has
    /// changed.
    pub(crate) fn revision(&self) -> Revision {
        self.start_revision + i64::from(self.changes > 0)
    }

    /// Ends the revision, advancing the store if anything changed. Returns the events in order.
    pub(crate) fn finish(self) -> Vec<Event> {
        self.mvcc.revision = self.revision();
        self.mvcc.counts.add(self.counts);
        self.events.unwrap_or_default()
    }

    /// Reads a range, including the writes made so far.
    pub(crate) fn range(&mut self, query: &RangeQuery) -> Result<RangeResult, StoreError> {
        self.counts.ranges += 1;
        range::range(query, self.mvcc, self.revision())
    }

    /// Writes a key. With `ignore_value` or `ignore_lease` on a missing key, which earlier checks
    /// reject, the value is empty and there is no lease.
    pub(crate) fn put(&mut self, put: &Put) -> PutOutcome {
        // The index lookup dominates the cost of a put, so skip it unless needed.
        let needs_current = put.ignore_value || put.ignore_lease || put.prev_kv;
        let history = needs_current.then(|| self.mvcc.history(&put.key)).flatten();
        let current = history.and_then(History::latest).cloned();
        let value = match &current {
            Some(version) if put.ignore_value => version.value(),
            None if put.ignore_value => &[],
            _ => &put.value,
        };
        let lease = match &current {
            Some(version) if put.ignore_lease => version.lease,
            _ => put.lease,
        };
        self.counts.puts += 1;
        self.counts.put_bytes += (put.key.len() + value.len()) as u64;
        self.write(&put.key, value, lease);
        let prev_kv = current.filter(|_| put.prev_kv).as_ref().map(Version::to_pair);
        PutOutcome { revision: self.revision(), prev_kv }
    }

    fn write(&mut self, key: &[u8], value: &[u8], lease: LeaseId) {
        let modified = self.start_revision + 1;
        let mut meta =
            VersionMeta { modified, sub: self.changes, created: modified, number: 1, lease };
        let mut old_lease = 0;
        let mut replaced_bytes = None;
        let version = if let Some((key, history)) = self.mvcc.entry(key) {
            if let Some(current) = history.latest() {
                old_lease = current.lease;
                meta.created = current.created;
                meta.number = current.number + 1;
                replaced_bytes = Some(version_size(current));
            }
            let version = Version::new(key.clone(), meta, value);
            if let Some(events) = &mut self.events {
                let previous =
                    history.at(self.start_revision).filter(|_| version.created < modified);
                events.push(event(&version, previous.map(Version::to_pair)));
            }
            history.push(version.clone());
            version
        } else {
            let key = Key::new(key);
            let version = Version::new(key.clone(), meta, value);
            if let Some(events) = &mut self.events {
                events.push(event(&version, None));
            }
            self.mvcc.keys.insert(key, History::One(version.clone()));
            version
        };
        let added_bytes = version_size(&version);
        self.mvcc.live_bytes = self.mvcc.live_bytes - replaced_bytes.unwrap_or(0) + added_bytes;
        self.mvcc.live_keys += u64::from(replaced_bytes.is_none());
        self.mvcc.count_written(added_bytes);
        if old_lease != lease {
            self.leases.detach(old_lease, version.key());
            if lease != 0 {
                self.leases.attach(lease, version.key().to_bytes());
            }
        }
        self.record_change(version);
    }

    /// Deletes all existing keys in a range.
    pub(crate) fn delete_range(&mut self, delete: &DeleteRange) -> DeleteOutcome {
        self.counts.deletes += 1;
        let mut keys = Vec::new();
        let mut prev_kvs = Vec::new();
        for (key, history) in self.mvcc.histories(&delete.range, None) {
            if let Some(version) = history.latest() {
                keys.push(key.clone());
                if delete.prev_kv {
                    prev_kvs.push(version.to_pair());
                }
            }
        }
        let deleted = i64::try_from(keys.len()).unwrap_or(i64::MAX);
        for key in keys {
            self.delete(&key);
        }
        DeleteOutcome { revision: self.revision(), deleted, prev_kvs }
    }

    /// Deletes one key, if it exists.
    pub(crate) fn delete_key(&mut self, key: &[u8]) {
        self.counts.deletes += 1;
        self.delete(key);
    }

    fn delete(&mut self, key: &[u8]) {
        let meta = VersionMeta::tombstone(self.start_revision + 1, self.changes);
        let Some((key, history)) = self.mvcc.entry(key) else { return };
        let Some(current) = history.latest() else { return };
        let (lease, replaced_bytes) = (current.lease, version_size(current));
        let tombstone = Version::new(key.clone(), meta, &[]);
        if let Some(events) = &mut self.events {
            let prev_kv = history.at(self.start_revision).map(Version::to_pair);
            events.push(event(&tombstone, prev_kv));
        }
        history.push(tombstone.clone());
        self.mvcc.live_bytes -= replaced_bytes;
        self.mvcc.live_keys -= 1;
        self.mvcc.count_written(version_size(&tombstone));
        self.leases.detach(lease, tombstone.key());
        self.record_change(tombstone);
    }

    fn record_change(&mut self, version: Version) {
        self.changes += 1;
        self.mvcc.journal.push(version);
    }
}
