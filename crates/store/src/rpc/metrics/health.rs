//! Metrics for the results of `/livez` and `/readyz` checks (etcd
//! `server/etcdserver/api/etcdhttp/health.go`).

use prometheus::{IntCounterVec, IntGaugeVec, Registry};

use super::{counters, gauges};

/// Check results by endpoint, check name and outcome.
pub(crate) struct HealthChecks {
    last_result: IntGaugeVec,
    totals: IntCounterVec,
}

impl HealthChecks {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        Ok(Self {
            last_result: gauges(
                registry,
                "etcd_server_healthcheck",
                "The result of each kind of healthcheck.",
                &["type", "name"],
            )?,
            totals: counters(
                registry,
                "etcd_server_healthchecks_total",
                "The total number of each kind of healthcheck.",
                &["type", "name", "status"],
            )?,
        })
    }

    /// Records the result of a check.
    pub(crate) fn record(&self, endpoint: &str, name: &str, passed: bool) {
        self.last_result.with_label_values(&[endpoint, name]).set(i64::from(passed));
        let status = if passed { "success" } else { "error" };
        self.totals.with_label_values(&[endpoint, name, status]).inc();
    }
}
