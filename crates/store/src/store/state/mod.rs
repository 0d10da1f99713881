//! The replicated state machine: a member's data after it applied the log up to an index.
//!
//! The state is in memory behind one lock, with one applying thread and many readers. It does no
//! I/O and reads no clock. `contents` holds the data and the effect of commands; this file holds
//! the lock and the read methods.
//!
//! A reader that releases the lock between steps pins its revision to protect it from compaction,
//! and checks `generation`, which changes when a snapshot replaces the contents.

mod check;
mod contents;
mod dirty;
mod dump;
mod pins;
mod quota;
mod range_cursor;
mod records;
#[cfg(test)]
mod tests;
mod transfer;
mod versions;
mod work;

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

pub use self::check::{StateChecker, StateSummary};
use self::contents::StateContents;
pub use self::dirty::StateChanges;
pub use self::dump::Dump;
pub use self::quota::cost;
pub use self::range_cursor::{RangeChunk, RangeCursor};
pub use self::records::{AppliedPosition, DecodedRecord, Header, Record};
pub use self::transfer::{Export, Import, ImportError, StateBuilder, StateReplaced};
use self::work::LocalCounters;
pub use self::work::StoreActivity;
use super::auth::{Auth, TokenHash};
use super::lease::{Lease, Leases};
use super::mvcc::{self, Scan};
use super::types::{
    AlarmKind, Command, Event, KeyRange, LeaseId, MemberId, MemberRecord, Outcome, RangeQuery,
    RangeResult, Revision, StoreError, Txn, TxnOutcome,
};
use super::watch::{WatchHub, WatchStream};

/// The number of keys a reader visits before releasing the lock.
const READ_STEP: usize = 1000;

/// The number of commands applied before releasing the lock.
const APPLY_STEP: usize = 64;

/// The number of changes freed with each applied batch while a compaction is in progress.
const TRIM_STEP: usize = 256;

/// The state of one member. Shared by reference; see the module's documentation.
#[derive(Debug)]
pub struct State {
    contents: RwLock<StateContents>,
    hub: WatchHub,
    local_counters: LocalCounters,
    // Copies of frequently read values, which are available without the lock.
    applied_index: AtomicU64,
    revision: AtomicI64,
    compact_revision: AtomicI64,
    size_total: AtomicU64,
    size_in_use: AtomicU64,
    auth_enabled: AtomicBool,
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl State {
    /// Creates the state before the first log entry: empty, at revision 1.
    pub fn new() -> Self {
        Self::from_contents(StateContents::new())
    }

    fn from_contents(contents: StateContents) -> Self {
        let state = Self {
            contents: RwLock::new(contents),
            hub: WatchHub::default(),
            local_counters: LocalCounters::default(),
            applied_index: AtomicU64::new(0),
            revision: AtomicI64::new(0),
            compact_revision: AtomicI64::new(0),
            size_total: AtomicU64::new(0),
            size_in_use: AtomicU64::new(0),
            auth_enabled: AtomicBool::new(false),
        };
        state.hub.reset(state.contents.read().mvcc.revision());
        state.publish_counters(&state.contents.read());
        state
    }

    /// Updates the values that are read without the lock.
    fn publish_counters(&self, contents: &StateContents) {
        let (total, in_use) = contents.mvcc.size();
        self.size_total.store(total, Ordering::Relaxed);
        self.size_in_use.store(in_use, Ordering::Relaxed);
        self.auth_enabled.store(contents.auth.enabled, Ordering::Release);
        self.compact_revision.store(contents.mvcc.compact_revision(), Ordering::Release);
        self.revision.store(contents.mvcc.revision(), Ordering::Release);
        self.applied_index.store(contents.applied.index, Ordering::Release);
    }

    /// Applies one committed command. Calls come from one thread, in log order.
    pub fn apply(&self, index: u64, term: u64, command: Command) -> Outcome {
        let mut contents = self.begin_apply();
        let outcome = contents.apply(index, term, command);
        self.finish_apply(&mut contents);
        outcome
    }

    /// Applies committed commands (index, term, command) in log order and returns one outcome for
    /// each. The lock is released periodically for readers.
    pub fn apply_batch(
        &self,
        commands: impl IntoIterator<Item = (u64, u64, Command)>,
    ) -> Vec<Outcome> {
        let mut commands = commands.into_iter().peekable();
        let mut outcomes = Vec::with_capacity(commands.size_hint().0);
        while commands.peek().is_some() {
            let mut contents = self.begin_apply();
            for (index, term, command) in commands.by_ref().take(APPLY_STEP) {
                outcomes.push(contents.apply(index, term, command));
            }
            self.finish_apply(&mut contents);
        }
        outcomes
    }

    /// Locks the state for applying commands.
    fn begin_apply(&self) -> RwLockWriteGuard<'_, StateContents> {
        let mut contents = self.contents.write();
        contents.recording = self.hub.has_watchers();
        contents
    }

    /// Publishes the applied changes to readers and watchers.
    fn finish_apply(&self, contents: &mut StateContents) {
        contents.trim(TRIM_STEP);
        self.hub.publish(contents.mvcc.revision(), contents.events.drain(..));
        self.publish_counters(contents);
    }

    /// Records a log entry without a command: either a blank entry, or a membership change with the
    /// opaque metadata that Raft needs after a restart.
    pub fn advance(&self, index: u64, term: u64, membership: Option<Bytes>) {
        let mut contents = self.contents.write();
        contents.advance(index, term, membership);
        self.publish_counters(&contents);
    }

    /// Advances the revision by `by`. Call it on a state restored from a snapshot, before the state
    /// is used.
    pub fn bump_revision(&self, by: Revision) {
        let mut contents = self.contents.write();
        contents.mvcc.bump_revision(by);
        self.publish_counters(&contents);
    }

    /// Returns the index and term of the last applied log entry, or zeros if there is none.
    pub fn applied(&self) -> (u64, u64) {
        let applied = self.contents.read().applied;
        (applied.index, applied.term)
    }

    /// Returns the index of the last applied log entry.
    pub fn applied_index(&self) -> u64 {
        self.applied_index.load(Ordering::Acquire)
    }

    /// Returns the Raft metadata last passed to [`State::advance`].
    pub fn membership(&self) -> Option<Bytes> {
        self.contents.read().membership.clone()
    }

    /// Returns the latest revision.
    pub fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    /// Returns the revision of the last compaction, or -1 if there was none.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision.load(Ordering::Acquire)
    }

    /// Reads a range. A large result is collected in steps, releasing the lock in between, but
    /// still reflects a single revision.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeResult, StoreError> {
        self.count_ranges(1);
        let contents = self.contents.read();
        let mut scan = Scan::new(Cow::Borrowed(query), &contents.mvcc, contents.mvcc.revision())?;
        if scan.step(&contents.mvcc, READ_STEP) {
            return Ok(scan.finish());
        }
        let mut generation = contents.generation;
        let mut _pin = contents.pins.pin(scan.revision());
        drop(contents);
        loop {
            let contents = self.contents.read();
            if contents.generation != generation {
                // A snapshot was installed, so the collected data may belong to a different
                // history.
                generation = contents.generation;
                scan = Scan::new(Cow::Borrowed(query), &contents.mvcc, contents.mvcc.revision())?;
                _pin = contents.pins.pin(scan.revision());
            }
            if scan.step(&contents.mvcc, READ_STEP) {
                return Ok(scan.finish());
            }
        }
    }

    /// Starts reading a range in chunks, in key order.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future.
    pub fn range_cursor(self: &Arc<Self>, query: RangeQuery) -> Result<RangeCursor, StoreError> {
        RangeCursor::open(self, query)
    }

    /// Opens a stream of watchers.
    pub fn watch_stream(self: &Arc<Self>) -> WatchStream {
        WatchStream::new(self.clone())
    }

    /// Returns the hub that distributes events to watchers.
    pub(super) fn hub(&self) -> &WatchHub {
        &self.hub
    }

    /// Runs `read` with the latest and the compacted revision while nothing is being applied.
    pub(super) fn with_revisions<R>(&self, read: impl FnOnce(Revision, Revision) -> R) -> R {
        let contents = self.contents.read();
        read(contents.mvcc.revision(), contents.mvcc.compact_revision())
    }

    /// Replays the events starting at `from`; see [`mvcc::Mvcc::events_since`].
    pub(super) fn history(
        &self,
        range: &KeyRange,
        from: Revision,
        budget: usize,
        emit: impl FnMut(Revision, Vec<Event>) -> bool,
    ) -> Result<Revision, StoreError> {
        self.contents.read().mvcc.events_since(range, from, budget, emit)
    }

    /// Runs a transaction that only reads ([`txn_is_readonly`]), without the log.
    pub fn txn_read(&self, txn: &Txn) -> Result<TxnOutcome, StoreError> {
        let (outcome, ranges) = mvcc::read(&self.contents.read().mvcc, txn)?;
        self.count_ranges(ranges);
        Ok(outcome)
    }

    /// Returns a lease with its keys.
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.contents.read().leases.get(id).cloned()
    }

    /// Returns all leases in ID order, each with the TTL that a new leader would assign.
    pub fn leases(&self) -> Vec<(LeaseId, i64)> {
        let contents = self.contents.read();
        contents.leases.iter().map(|(id, lease)| (id, lease.seconds_left())).collect()
    }

    /// Returns all leases in the form that [`super::lease::LeaseClock::promote`] takes: ID, granted
    /// TTL and checkpointed TTL (0 if none), in seconds.
    pub fn lease_times(&self) -> Vec<(LeaseId, i64, i64)> {
        let contents = self.contents.read();
        contents.leases.iter().map(|(id, lease)| (id, lease.ttl, lease.remaining)).collect()
    }

    /// Returns all member records in ID order.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.contents.read().members.values().cloned().collect()
    }

    /// Returns the record of one member.
    pub fn member(&self, id: MemberId) -> Option<MemberRecord> {
        self.contents.read().members.get(&id).cloned()
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> Vec<(MemberId, AlarmKind)> {
        self.contents.read().alarms.iter().copied().collect()
    }

    /// Returns whether authentication is enabled. Does not take the lock.
    pub fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Acquire)
    }

    /// Runs `read` with a consistent view of users, roles and leases.
    pub fn with_auth<R>(&self, read: impl FnOnce(&Auth, &Leases) -> R) -> R {
        let contents = self.contents.read();
        read(&contents.auth, &contents.leases)
    }

    /// Invalidates a token on this member only. Each member expires tokens by its own clock.
    pub(crate) fn forget_token(&self, token: &TokenHash) {
        self.contents.write().auth.forget_token(token);
    }

    /// Returns a system record: k3sup-rs's own data, stored outside etcd's key space.
    pub fn system(&self, key: &str) -> Option<Bytes> {
        self.contents.read().system.get(key).cloned()
    }

    /// Returns the system records whose key starts with `prefix`, in key order.
    pub fn system_prefix(&self, prefix: &str) -> Vec<(String, Bytes)> {
        self.contents
            .read()
            .system
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Returns the estimated memory used by keys and values, in bytes. Does not take the lock,
    /// because it is called for every put.
    pub fn size_bytes(&self) -> StateSize {
        StateSize {
            total: self.size_total.load(Ordering::Relaxed),
            in_use: self.size_in_use.load(Ordering::Relaxed),
        }
    }

    /// Returns whether `command` would grow the store beyond `quota_bytes`, in which case the
    /// receiving member raises the NOSPACE alarm and rejects it. This is never checked while
    /// applying, because members may have different quotas.
    pub fn exceeds_quota(&self, command: &Command, quota_bytes: u64) -> bool {
        let cost = cost(command);
        cost > 0 && self.size_bytes().total.saturating_add(cost) >= quota_bytes
    }

    /// Frees up to `budget` compacted changes and returns whether work remains. Each applied batch
    /// frees a few; when commands are rare, a background task calls this until it is done.
    pub fn trim(&self, budget: usize) -> bool {
        let mut contents = self.contents.write();
        let has_more = contents.trim(budget);
        self.publish_counters(&contents);
        has_more
    }

    /// Returns the hash of the key space at `revision`, or at the latest revision if it is 0 or
    /// less. The result equals etcd's for the same history.
    pub fn hash_kv(&self, revision: Revision) -> Result<mvcc::KeyHash, StoreError> {
        let contents = self.contents.read();
        let head = contents.mvcc.revision();
        let compact_revision = contents.mvcc.compact_revision();
        if revision > head {
            return Err(StoreError::FutureRevision);
        }
        let revision = if revision <= 0 { head } else { revision };
        if revision < compact_revision {
            return Err(StoreError::Compacted);
        }
        let generation = contents.generation;
        let _pin = contents.pins.pin(compact_revision);
        drop(contents);
        let mut collector = mvcc::HashCollector::new(revision, compact_revision);
        let mut next = None;
        loop {
            let contents = self.contents.read();
            if contents.generation != generation {
                return Err(StoreError::Compacted);
            }
            next = collector.step(&contents.mvcc, next.as_deref(), READ_STEP);
            if next.is_none() {
                break;
            }
        }
        Ok(mvcc::KeyHash { hash: collector.finish(), revision, compact_revision })
    }
}

/// Estimated memory use in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSize {
    /// The size of all versions.
    pub total: u64,
    /// The size of the versions visible at the latest revision.
    pub in_use: u64,
}

/// Returns whether both branches of a transaction only read. As in etcd, a nested transaction
/// counts as a write.
pub fn txn_is_readonly(txn: &Txn) -> bool {
    mvcc::is_read_only(txn)
}
