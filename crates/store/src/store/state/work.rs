//! Operation counters since startup, for metrics. They are not replicated and differ between
//! members.

use std::sync::atomic::{AtomicU64, Ordering};

use super::State;
use crate::store::mvcc::OperationCounts;

/// Counters for operations that bypass the log.
#[derive(Debug, Default)]
pub(super) struct LocalCounters {
    ranges: AtomicU64,
    txns: AtomicU64,
    renewed: AtomicU64,
    expired: AtomicU64,
}

/// Counters for applied lease commands.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseCounts {
    pub(super) granted: u64,
    pub(super) revoked: u64,
}

/// The number of operations since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreActivity {
    /// Operations on keys.
    pub keys: OperationCounts,
    /// Leases that were granted.
    pub granted: u64,
    /// Leases that were revoked, for any reason.
    pub revoked: u64,
    /// Leases that this member renewed as leader.
    pub renewed: u64,
    /// Leases that this member expired as leader.
    pub expired: u64,
}

impl State {
    /// Returns the operation counters since startup.
    pub fn activity(&self) -> StoreActivity {
        let contents = self.contents.read();
        let (mut keys, leases) = (contents.mvcc.counts, contents.lease_counts);
        drop(contents);
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        keys.ranges += load(&self.local_counters.ranges);
        keys.txns += load(&self.local_counters.txns);
        StoreActivity {
            keys,
            granted: leases.granted,
            revoked: leases.revoked,
            renewed: load(&self.local_counters.renewed),
            expired: load(&self.local_counters.expired),
        }
    }

    /// Returns the number of live keys.
    pub fn key_count(&self) -> u64 {
        self.contents.read().mvcc.live_keys()
    }

    /// Returns the number of watchers with undelivered events.
    pub fn watchers_behind(&self) -> u64 {
        u64::try_from(self.hub.behind_count()).unwrap_or(u64::MAX)
    }

    /// Counts the range reads of one request.
    pub(super) fn count_ranges(&self, ranges: u64) {
        self.local_counters.ranges.fetch_add(ranges, Ordering::Relaxed);
        self.local_counters.txns.fetch_add(u64::from(ranges > 1), Ordering::Relaxed);
    }

    /// Counts a lease renewal on this member.
    pub(crate) fn count_renewal(&self) {
        self.local_counters.renewed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a lease expiry on this member.
    pub(crate) fn count_expiry(&self) {
        self.local_counters.expired.fetch_add(1, Ordering::Relaxed);
    }
}
