//! Metrics for store operations, under etcd's names (`server/storage/mvcc/metrics.go`,
//! `server/lease/metrics.go`).

use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};

use super::{counter, gauge};
use crate::store::state::{State, StoreActivity};

/// Extracts the value of one counter.
type CounterGetter = fn(&StoreActivity) -> u64;

/// The name, help text and value of each counter. `keys.forgotten` is the number of versions
/// removed by compaction.
const COUNTERS: [(&str, &str, CounterGetter); 10] = [
    ("etcd_mvcc_put_total", "Total number of puts seen by this member.", |work| work.keys.puts),
    ("etcd_mvcc_delete_total", "Total number of deletes seen by this member.", |work| {
        work.keys.deletes
    }),
    ("etcd_mvcc_range_total", "Total number of ranges seen by this member.", |work| {
        work.keys.ranges
    }),
    ("etcd_debugging_mvcc_range_total", "Total number of ranges seen by this member.", |work| {
        work.keys.ranges
    }),
    ("etcd_mvcc_txn_total", "Total number of txns seen by this member.", |work| work.keys.txns),
    (
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Total number of db keys compacted.",
        |work| work.keys.forgotten,
    ),
    ("etcd_debugging_lease_granted_total", "The total number of granted leases.", |work| {
        work.granted
    }),
    ("etcd_debugging_lease_revoked_total", "The total number of revoked leases.", |work| {
        work.revoked
    }),
    (
        "etcd_debugging_lease_renewed_total",
        "The number of renewed leases seen by the leader.",
        |work| work.renewed,
    ),
    ("etcd_debugging_server_lease_expired_total", "The total number of expired leases.", |work| {
        work.expired
    }),
];

/// Metrics copied from the state's own counters on each scrape.
pub(super) struct WorkCounters {
    /// Locked, so that concurrent scrapes do not both add the same increase.
    counters: Mutex<Vec<(IntCounter, CounterGetter)>>,
    put_bytes: IntGauge,
    keys: IntGauge,
    auth_revision: IntGauge,
    watchers_behind: IntGauge,
}

impl WorkCounters {
    pub(super) fn new(r: &Registry) -> prometheus::Result<Self> {
        let registered =
            COUNTERS.into_iter().map(|(name, help, get)| Ok((counter(r, name, help)?, get)));
        Ok(Self {
            counters: Mutex::new(registered.collect::<prometheus::Result<_>>()?),
            put_bytes: gauge(
                r,
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "The total size of put kv pairs seen by this member.",
            )?,
            keys: gauge(r, "etcd_debugging_mvcc_keys_total", "Total number of keys.")?,
            auth_revision: gauge(
                r,
                "etcd_debugging_auth_revision",
                "The current revision of auth store.",
            )?,
            watchers_behind: gauge(
                r,
                "etcd_debugging_mvcc_slow_watcher_total",
                "Total number of unsynced slow watchers.",
            )?,
        })
    }

    pub(super) fn refresh(&self, state: &State) {
        let counters = self.counters.lock();
        let activity = state.activity();
        for (counter, get) in counters.iter() {
            counter.inc_by(get(&activity).saturating_sub(counter.get()));
        }
        let saturating_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.put_bytes.set(saturating_i64(activity.keys.put_bytes));
        self.keys.set(saturating_i64(state.key_count()));
        self.watchers_behind.set(saturating_i64(state.watchers_behind()));
        self.auth_revision.set(saturating_i64(state.with_auth(|auth, _| auth.revision)));
    }
}
