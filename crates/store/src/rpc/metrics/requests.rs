//! Metrics for read, membership and maintenance requests (etcd `server/etcdserver/metrics.go`,
//! `server/mvcc/metrics.go`, `server/mvcc/backend/metrics.go`).

use std::time::Instant;

use prometheus::{
    Histogram, HistogramOpts, HistogramTimer, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    Registry,
};

use super::{counter, counters, gauge, histogram, registered};

/// Request metrics, recorded by the member that received the request.
pub(crate) struct RequestMetrics {
    /// Linearizable reads that timed out waiting for the leader.
    pub(crate) reads_slow: IntCounter,
    /// Linearizable reads that failed for another reason.
    pub(crate) reads_failed: IntCounter,
    /// Successful learner promotions requested through this member.
    pub(crate) promoted: IntCounter,
    /// Failed learner promotions, by reason.
    pub(crate) not_promoted: IntCounterVec,
    /// Duration of each `Hash` call, in seconds.
    pub(crate) hash_seconds: Histogram,
    /// Duration of each hash of the keys up to a revision, in seconds.
    pub(crate) hash_revision_seconds: Histogram,
    /// Duration of each snapshot download by a client, in seconds.
    pub(crate) snapshot_seconds: Histogram,
    /// Duration of successful and of failed range reads, in seconds.
    range_seconds: [Histogram; 2],
    /// Duration of each defragmentation, in seconds.
    defragment_seconds: Histogram,
    /// 1 while a defragmentation is in progress.
    defragmenting: IntGauge,
}

/// A guard that reports a defragmentation as in progress until it is dropped.
pub(crate) struct DefragmentGuard {
    in_progress: IntGauge,
    _timer: HistogramTimer,
}

impl Drop for DefragmentGuard {
    fn drop(&mut self) {
        self.in_progress.set(0);
    }
}

impl RequestMetrics {
    pub(super) fn new(r: &Registry) -> prometheus::Result<Self> {
        Ok(Self {
            reads_slow: counter(
                r,
                "etcd_server_slow_read_indexes_total",
                "The total number of pending read indexes not in sync with leader's or timed out read \
                 index requests.",
            )?,
            reads_failed: counter(
                r,
                "etcd_server_read_indexes_failed_total",
                "The total number of failed read indexes seen.",
            )?,
            promoted: counter(
                r,
                "etcd_server_learner_promote_successes",
                "The total number of successful learner promotions while this member is leader.",
            )?,
            not_promoted: counters(
                r,
                "etcd_server_learner_promote_failures",
                "The total number of failed learner promotions (likely learner not ready) while this \
                 member is leader.",
                &["Reason"],
            )?,
            hash_seconds: exponential_histogram(
                r,
                "etcd_mvcc_hash_duration_seconds",
                "The latency distribution of storage hash operation.",
                (0.01, 15),
            )?,
            hash_revision_seconds: exponential_histogram(
                r,
                "etcd_mvcc_hash_rev_duration_seconds",
                "The latency distribution of storage hash by revision operation.",
                (0.01, 15),
            )?,
            snapshot_seconds: exponential_histogram(
                r,
                "etcd_disk_backend_snapshot_duration_seconds",
                "The latency distribution of backend snapshots.",
                (0.01, 17),
            )?,
            range_seconds: range_seconds(r)?,
            defragment_seconds: exponential_histogram(
                r,
                "etcd_disk_backend_defrag_duration_seconds",
                "The latency distribution of backend defragmentation.",
                (0.1, 13),
            )?,
            defragmenting: gauge(
                r,
                "etcd_disk_defrag_inflight",
                "Whether or not defrag is active on the member. 1 means active, 0 means not.",
            )?,
        })
    }

    /// Times a read of a range.
    pub(crate) fn time_range<T, E>(&self, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let started_at = Instant::now();
        let result = read();
        let [read, failure_histogram] = &self.range_seconds;
        let seconds = if result.is_ok() { read } else { failure_histogram };
        seconds.observe(started_at.elapsed().as_secs_f64());
        result
    }

    /// Records the start of a defragmentation.
    pub(crate) fn start_defragment(&self) -> DefragmentGuard {
        self.defragmenting.set(1);
        let in_progress = self.defragmenting.clone();
        DefragmentGuard { in_progress, _timer: self.defragment_seconds.start_timer() }
    }
}

fn range_seconds(registry: &Registry) -> prometheus::Result<[Histogram; 2]> {
    let name = "etcd_server_range_duration_seconds";
    let options = HistogramOpts::new(name, "The latency distributions of txn.Range")
        .buckets(prometheus::exponential_buckets(0.0001, 2.0, 20)?);
    let seconds = registered(registry, HistogramVec::new(options, &["success"]))?;
    let with_label = |success| seconds.get_metric_with_label_values(&[success]);
    Ok([with_label("true")?, with_label("false")?])
}

/// Creates a histogram with etcd's buckets: `count` buckets that start at `first` seconds and
/// double each time.
fn exponential_histogram(
    registry: &Registry,
    name: &str,
    help: &str,
    (first, count): (f64, usize),
) -> prometheus::Result<Histogram> {
    histogram(registry, name, help, prometheus::exponential_buckets(first, 2.0, count)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defragmentation_is_in_progress_until_the_guard_drops() {
        let metrics = RequestMetrics::new(&Registry::new()).unwrap();
        let in_progress = metrics.start_defragment();
        assert_eq!(
            (metrics.defragmenting.get(), metrics.defragment_seconds.get_sample_count()),
            (1, 0)
        );
        drop(in_progress);
        assert_eq!(
            (metrics.defragmenting.get(), metrics.defragment_seconds.get_sample_count()),
            (0, 1)
        );
    }
}
