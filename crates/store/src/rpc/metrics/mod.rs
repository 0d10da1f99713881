//! The metrics for `/metrics`, under etcd's names. They never contain keys, values or client names.

mod calls;
mod health;
mod peers;
mod process;
mod requests;
mod work;

use prometheus::core::Collector;
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramTimer, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, TextEncoder,
};
use tonic::Code;

pub(crate) use self::calls::Rpc;
use self::calls::RpcMetrics;
use self::health::HealthChecks;
pub use self::peers::PeerMetrics;
use self::process::ProcessMetrics;
use self::requests::RequestMetrics;
use self::work::WorkCounters;
use super::ETCD_API_VERSION;
use super::convert::alarm_type;
use super::member::Member;
use crate::store::types::MemberId;

/// The metrics of one member, with handles that other modules update.
pub struct Metrics {
    registry: Registry,
    calls: RpcMetrics,
    /// Bytes received from clients.
    pub(crate) client_received: IntCounter,
    /// Bytes sent to clients.
    pub(crate) client_sent: IntCounter,
    /// Duration of each fdatasync of the log, in seconds.
    pub wal_fsync_seconds: Histogram,
    /// Duration of each write of the checkpoint, in seconds.
    pub backend_commit_seconds: Histogram,
    /// Duration of writing a snapshot file, in seconds.
    pub snapshot_save_seconds: Histogram,
    /// Leader changes seen by this member.
    pub(crate) leader_changes: IntCounter,
    /// Proposals that failed.
    pub(crate) proposals_failed: IntCounter,
    /// Pending proposals.
    pub(crate) proposals_pending: IntGauge,
    /// Watchers that are open.
    pub(crate) watchers: IntGauge,
    /// Streams of watchers that are open.
    pub(crate) watch_streams: IntGauge,
    /// Events that were sent to watchers.
    pub(crate) events: IntCounter,
    pub(crate) health_success: IntCounter,
    pub(crate) health_failures: IntCounter,
    /// The results of `/livez` and `/readyz` checks.
    pub(crate) checks: HealthChecks,
    /// Metrics for read, membership and maintenance requests.
    pub(crate) requests: RequestMetrics,
    process: ProcessMetrics,
    state: StateGauges,
    work: WorkCounters,
}

impl Metrics {
    /// Creates all metrics in a new registry.
    pub fn new() -> prometheus::Result<Self> {
        let registry = Registry::new();
        let r = &registry;
        Ok(Self {
            process: ProcessMetrics::new(r)?,
            calls: RpcMetrics::new(r)?,
            client_received: counter(
                r,
                "etcd_network_client_grpc_received_bytes_total",
                "The total number of bytes received from grpc clients.",
            )?,
            client_sent: counter(
                r,
                "etcd_network_client_grpc_sent_bytes_total",
                "The total number of bytes sent to grpc clients.",
            )?,
            wal_fsync_seconds: disk_latency_histogram(
                r,
                "etcd_disk_wal_fsync_duration_seconds",
                "The latency distributions of fsync called by WAL.",
            )?,
            backend_commit_seconds: disk_latency_histogram(
                r,
                "etcd_disk_backend_commit_duration_seconds",
                "The latency distributions of commit called by backend.",
            )?,
            snapshot_save_seconds: disk_latency_histogram(
                r,
                "etcd_debugging_snap_save_total_duration_seconds",
                "The total latency distributions of save called by snapshot.",
            )?,
            leader_changes: counter(
                r,
                "etcd_server_leader_changes_seen_total",
                "The number of leader changes seen.",
            )?,
            proposals_failed: counter(
                r,
                "etcd_server_proposals_failed_total",
                "The total number of failed proposals seen.",
            )?,
            proposals_pending: gauge(
                r,
                "etcd_server_proposals_pending",
                "The current number of pending proposals to commit.",
            )?,
            watchers: gauge(r, "etcd_debugging_mvcc_watcher_total", "Total number of watchers.")?,
            watch_streams: gauge(
                r,
                "etcd_debugging_mvcc_watch_stream_total",
                "Total number of watch streams.",
            )?,
            events: counter(
                r,
                "etcd_debugging_mvcc_events_total",
                "Total number of events sent by this member.",
            )?,
            health_success: counter(
                r,
                "etcd_server_health_success",
                "The total number of successful health checks",
            )?,
            health_failures: counter(
                r,
                "etcd_server_health_failures",
                "The total number of failed health checks",
            )?,
            checks: HealthChecks::new(r)?,
            requests: RequestMetrics::new(r)?,
            state: StateGauges::new(r)?,
            work: WorkCounters::new(r)?,
            registry,
        })
    }

    /// Registers a collector from another module.
    ///
    /// # Errors
    /// Fails if a metric with the same name is already registered.
    pub fn register(&self, collector: impl Collector + 'static) -> prometheus::Result<()> {
        self.registry.register(Box::new(collector))
    }

    /// Registers the identity metrics of member `local` and returns its peer metrics.
    ///
    /// # Errors
    /// Fails if they are already registered.
    pub fn register_member(&self, local: MemberId) -> prometheus::Result<PeerMetrics> {
        let register_info_gauge = |name: &str, help: &str, label: &str, value: &str| {
            let gauge = IntGauge::with_opts(Opts::new(name, help).const_label(label, value))?;
            gauge.set(1);
            self.register(gauge)
        };
        register_info_gauge(
            "etcd_server_id",
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
            "server_id",
            &format!("{local:x}"),
        )?;
        register_info_gauge(
            "etcd_server_version",
            "Which version is running. 1 for 'server_version' label with current version.",
            "server_version",
            ETCD_API_VERSION,
        )?;
        register_info_gauge(
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
            "cluster_version",
            ETCD_API_VERSION.rsplit_once('.').map_or(ETCD_API_VERSION, |(short, _)| short),
        )?;
        let features = gauges(
            &self.registry,
            "etcd_server_feature_enabled",
            "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
            &["name", "stage"],
        )?;
        for (name, stage, enabled) in FEATURES {
            features.get_metric_with_label_values(&[name, stage])?.set(i64::from(enabled));
        }
        PeerMetrics::new(&self.registry, local)
    }

    /// Records the start of a call by request path and client version. The returned timer records
    /// the latency when dropped.
    pub(crate) fn call_started(&self, path: &str, version: Option<&str>) -> Option<HistogramTimer> {
        self.calls.call_started(path, version)
    }

    /// Counts a received stream message.
    pub(crate) fn message_received(&self, rpc: Rpc) {
        self.calls.message_received(rpc);
    }

    /// Counts a sent stream message.
    pub(crate) fn message_sent(&self, rpc: Rpc) {
        self.calls.message_sent(rpc);
    }

    /// Counts a call that ended.
    pub(crate) fn handled(&self, rpc: Rpc, code: Code) {
        self.calls.handled(rpc, code);
    }

    /// Refreshes the gauges and renders all metrics in the Prometheus text format.
    pub(crate) fn render(&self, member: &Member) -> prometheus::Result<Vec<u8>> {
        self.process.refresh();
        self.state.refresh(member);
        self.work.refresh(&member.state);
        let mut text = Vec::with_capacity(64 * 1024);
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}

/// The feature gates of etcd 3.6: name, stage, and whether this store implements the feature.
const FEATURES: [(&str, &str, bool); 7] = [
    ("CompactHashCheck", "ALPHA", false),
    ("InitialCorruptCheck", "ALPHA", false),
    ("LeaseCheckpoint", "ALPHA", true),
    ("LeaseCheckpointPersist", "ALPHA", true),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", false),
];

/// Gauges that are refreshed on each scrape.
struct StateGauges {
    has_leader: IntGauge,
    is_leader: IntGauge,
    is_learner: IntGauge,
    committed: IntGauge,
    applied: IntGauge,
    revision: IntGauge,
    compacted: IntGauge,
    size: IntGauge,
    size_in_use: IntGauge,
    quota: IntGauge,
    alarms: IntGaugeVec,
}

impl StateGauges {
    fn new(r: &Registry) -> prometheus::Result<Self> {
        Ok(Self {
            has_leader: gauge(
                r,
                "etcd_server_has_leader",
                "Whether or not a leader exists. 1 is existence, 0 is not.",
            )?,
            is_leader: gauge(
                r,
                "etcd_server_is_leader",
                "Whether or not this member is a leader. 1 if is, 0 otherwise.",
            )?,
            is_learner: gauge(
                r,
                "etcd_server_is_learner",
                "Whether or not this member is a learner. 1 if is, 0 otherwise.",
            )?,
            committed: gauge(
                r,
                "etcd_server_proposals_committed_total",
                "The total number of consensus proposals committed.",
            )?,
            applied: gauge(
                r,
                "etcd_server_proposals_applied_total",
                "The total number of consensus proposals applied.",
            )?,
            revision: gauge(
                r,
                "etcd_debugging_mvcc_current_revision",
                "The current revision of store.",
            )?,
            compacted: gauge(
                r,
                "etcd_debugging_mvcc_compact_revision",
                "The revision of the last compaction in store.",
            )?,
            size: gauge(
                r,
                "etcd_mvcc_db_total_size_in_bytes",
                "Total size of the underlying database physically allocated in bytes.",
            )?,
            size_in_use: gauge(
                r,
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Total size of the underlying database logically in use in bytes.",
            )?,
            quota: gauge(
                r,
                "etcd_server_quota_backend_bytes",
                "Current backend storage quota size in bytes.",
            )?,
            alarms: gauges(
                r,
                "etcd_debugging_server_alarms",
                "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for \
                 'alarm_type' label with type of this alarm",
                &["server_id", "alarm_type"],
            )?,
        })
    }

    fn refresh(&self, member: &Member) {
        let saturating_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let status = member.status.borrow().clone();
        let size = member.size();
        self.has_leader.set(i64::from(status.leader.is_some()));
        self.is_leader.set(i64::from(status.is_leader()));
        self.is_learner.set(i64::from(status.is_learner()));
        self.committed.set(saturating_i64(status.committed_index));
        self.applied.set(saturating_i64(status.applied_index));
        self.revision.set(member.state.revision());
        self.compacted.set(member.state.compact_revision());
        self.size.set(saturating_i64(size.total));
        self.size_in_use.set(saturating_i64(size.in_use));
        self.quota.set(saturating_i64(member.settings.quota_bytes));
        self.alarms.reset();
        for (member_id, kind) in member.state.alarms() {
            let member_id = format!("{member_id:x}");
            self.alarms
                .with_label_values(&[member_id.as_str(), alarm_type(kind).as_str_name()])
                .set(1);
        }
    }
}

/// Registers a collector and returns it.
fn registered<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: prometheus::Result<C>,
) -> prometheus::Result<C> {
    let collector = collector?;
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

fn counter(registry: &Registry, name: &str, help: &str) -> prometheus::Result<IntCounter> {
    registered(registry, IntCounter::new(name, help))
}

fn counters(
    registry: &Registry,
    name: &str,
    help: &str,
    labels: &[&str],
) -> prometheus::Result<IntCounterVec> {
    registered(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

fn gauge(registry: &Registry, name: &str, help: &str) -> prometheus::Result<IntGauge> {
    registered(registry, IntGauge::new(name, help))
}

fn gauges(
    registry: &Registry,
    name: &str,
    help: &str,
    labels: &[&str],
) -> prometheus::Result<IntGaugeVec> {
    registered(registry, IntGaugeVec::new(Opts::new(name, help), labels))
}

/// Creates a histogram with etcd's buckets for disk latency, doubling from 1 ms to 8 s. Two finer
/// buckets are added because every fdatasync on an SSD would fall into the first.
fn disk_latency_histogram(
    registry: &Registry,
    name: &str,
    help: &str,
) -> prometheus::Result<Histogram> {
    let mut buckets = vec![0.000_25, 0.000_5];
    buckets.extend(prometheus::exponential_buckets(0.001, 2.0, 14)?);
    histogram(registry, name, help, buckets)
}

fn histogram(
    registry: &Registry,
    name: &str,
    help: &str,
    buckets: Vec<f64>,
) -> prometheus::Result<Histogram> {
    registered(registry, Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
}
