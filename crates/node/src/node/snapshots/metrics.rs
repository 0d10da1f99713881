//! Snapshot status metrics for `/metrics`. K3s has no equivalent metrics for the newest valid
//! snapshot.

use std::sync::Arc;

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, Opts};

use super::manager::SnapshotManager;

/// A collector that reads the snapshot manager on each scrape.
pub(crate) struct SnapshotMetrics {
    manager: Arc<SnapshotManager>,
    last: IntGauge,
    uploaded: IntGauge,
    overdue: IntGauge,
    missing: IntGauge,
    failures: IntGauge,
}

impl SnapshotMetrics {
    /// Creates the metrics for `manager`.
    ///
    /// # Errors
    /// Never fails in practice, because the metric names are fixed.
    pub(crate) fn new(manager: Arc<SnapshotManager>) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| IntGauge::with_opts(Opts::new(name, help));
        Ok(Self {
            manager,
            last: gauge(
                "k3sup_snapshot_last_success_timestamp_seconds",
                "When the newest good snapshot on this server's disk was taken; 0 when there is none.",
            )?,
            uploaded: gauge(
                "k3sup_snapshot_last_upload_timestamp_seconds",
                "When the newest snapshot that this server copied to S3 was taken; 0 when there is none.",
            )?,
            overdue: gauge(
                "k3sup_snapshot_overdue",
                "Whether a scheduled snapshot should have been taken by now and was not.",
            )?,
            missing: gauge(
                "k3sup_snapshot_not_in_s3",
                "Whether S3 should have a snapshot of this server that it does not have.",
            )?,
            failures: gauge(
                "k3sup_snapshot_failures_total",
                "How many snapshots or their copies to S3 failed since this server started.",
            )?,
        })
    }

    fn gauges(&self) -> [&IntGauge; 5] {
        [&self.last, &self.uploaded, &self.overdue, &self.missing, &self.failures]
    }
}

impl Collector for SnapshotMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let status = self.manager.snapshot_status();
        let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.last.set(number(status.last_unix_s.unwrap_or(0)));
        self.uploaded.set(number(status.uploaded_unix_s.unwrap_or(0)));
        self.overdue.set(i64::from(status.overdue));
        self.missing.set(i64::from(status.not_in_s3.is_some()));
        self.failures.set(number(self.manager.failures()));
        self.gauges().into_iter().flat_map(Collector::collect).collect()
    }
}
