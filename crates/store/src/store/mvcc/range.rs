//! Executes a [`RangeQuery`] at one revision, in steps between which the lock can be released.

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;

use super::super::types::{
    KeyValue, RangeQuery, RangeResult, Revision, SortOrder, SortTarget, StoreError,
};
use super::{History, Key, Mvcc, VersionMeta};

/// A query in progress. It reads one revision, regardless of writes between its steps.
pub(crate) struct Scan<'q> {
    query: Cow<'q, RangeQuery>,
    read_revision: Revision,
    head: Revision,
    next: Option<Key>,
    kvs: Vec<KeyValue>,
    count: i64,
    matching: usize,
    /// The maximum number of pairs to collect, in key order, before sorting.
    collect_limit: usize,
}

impl<'q> Scan<'q> {
    /// Starts a scan. `head` is the latest revision from the caller's view, which is one ahead of
    /// the store's inside a transaction that has written.
    pub(crate) fn new(
        query: Cow<'q, RangeQuery>,
        mvcc: &Mvcc,
        head: Revision,
    ) -> Result<Self, StoreError> {
        if query.revision > head {
            return Err(StoreError::FutureRevision);
        }
        let read_revision = if query.revision <= 0 { head } else { query.revision };
        if read_revision < mvcc.compact_revision {
            return Err(StoreError::Compacted);
        }
        let gather_max = collect_limit(&query);
        Ok(Self {
            query,
            read_revision,
            head,
            next: None,
            kvs: Vec::new(),
            count: 0,
            matching: 0,
            collect_limit: gather_max,
        })
    }

    /// Returns the revision being read.
    pub(crate) fn revision(&self) -> Revision {
        self.read_revision
    }

    /// Visits up to `budget` keys. Returns whether the scan is complete.
    pub(crate) fn step(&mut self, mvcc: &Mvcc, budget: usize) -> bool {
        if self.query.range.end.is_empty() {
            if let Some(history) = mvcc.history(&self.query.range.key) {
                self.visit(history);
            }
            return true;
        }
        let from = self.next.take();
        let mut remaining = budget;
        for (key, history) in mvcc.histories(&self.query.range, from.as_deref()) {
            if remaining == 0 {
                self.next = Some(key.clone());
                return false;
            }
            remaining -= 1;
            self.visit(history);
        }
        true
    }

    fn visit(&mut self, history: &History) {
        let Some(version) = history.at(self.read_revision) else { return };
        self.count += 1;
        if self.query.count_only {
            return;
        }
        if !matches_filters(&self.query, version) {
            return;
        }
        self.matching += 1;
        if self.matching <= self.collect_limit {
            let drop_value = self.query.keys_only && self.query.target != SortTarget::Value;
            self.kvs.push(if drop_value { version.to_bare_pair() } else { version.to_pair() });
        }
    }

    /// Returns the pairs collected since they were last taken.
    pub(crate) fn collected(&self) -> &[KeyValue] {
        &self.kvs
    }

    /// Returns whether the limit is reached, so that the rest of the scan only counts.
    pub(crate) fn is_full(&self) -> bool {
        self.matching >= self.collect_limit
    }

    /// Takes the collected pairs. Valid only for queries in key order.
    pub(crate) fn take(&mut self) -> Vec<KeyValue> {
        std::mem::take(&mut self.kvs)
    }

    /// Sorts and truncates the pairs and returns the result.
    pub(crate) fn finish(mut self) -> RangeResult {
        let query = &*self.query;
        if !is_sorted(query) {
            sort(&mut self.kvs, query);
            self.kvs.truncate(limit(query));
        }
        if query.keys_only {
            for pair in &mut self.kvs {
                pair.value = Bytes::new();
            }
        }
        RangeResult {
            more: self.matching > limit(query),
            kvs: self.kvs,
            count: self.count,
            revision: self.head,
        }
    }
}

/// Runs a query in a single step.
pub(super) fn range(
    query: &RangeQuery,
    mvcc: &Mvcc,
    head: Revision,
) -> Result<RangeResult, StoreError> {
    let mut scan = Scan::new(Cow::Borrowed(query), mvcc, head)?;
    scan.step(mvcc, usize::MAX);
    Ok(scan.finish())
}

fn limit(query: &RangeQuery) -> usize {
    usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Returns the number of pairs to collect. Given a sort target but no sort order or filter, etcd
/// truncates to the limit plus one before sorting (`rangeLimit` in
/// `server/etcdserver/txn/range.go`).
fn collect_limit(query: &RangeQuery) -> usize {
    let filters = [
        query.min_mod_revision,
        query.max_mod_revision,
        query.min_create_revision,
        query.max_create_revision,
    ];
    if is_sorted(query) {
        limit(query)
    } else if query.order == SortOrder::None && filters == [0; 4] {
        limit(query).saturating_add(1)
    } else {
        usize::MAX
    }
}

/// Returns whether the requested order is the index order.
fn is_sorted(query: &RangeQuery) -> bool {
    query.target == SortTarget::Key && query.order != SortOrder::Descend
}

fn matches_filters(query: &RangeQuery, version: &VersionMeta) -> bool {
    let within = |number, min, max| (min == 0 || number >= min) && (max == 0 || number <= max);
    within(version.modified, query.min_mod_revision, query.max_mod_revision)
        && within(version.created, query.min_create_revision, query.max_create_revision)
}

fn sort(kvs: &mut [KeyValue], query: &RangeQuery) {
    let ascending = |a: &KeyValue, b: &KeyValue| -> Ordering {
        match query.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        }
    };
    match query.order {
        SortOrder::Descend => kvs.sort_by(|a, b| ascending(b, a)),
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(ascending),
    }
}
