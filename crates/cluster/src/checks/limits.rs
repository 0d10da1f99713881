//! The thresholds of all checks, each with its source. docs/reference/preflight.md lists them.

/// The target p99 fsync latency of a server's log, in microseconds (etcd's FAQ and metrics
/// documentation: "p99 duration should be less than 10ms").
pub(super) const FSYNC_GOOD_US: u64 = 10_000;

/// The p99 fsync latency above which a server is refused, in microseconds. A 100 ms heartbeat then
/// queues behind a few writes, and leaders are lost under load.
pub(super) const FSYNC_REFUSED_US: u64 = 25_000;

/// The target p99 commit latency of the applied state, in microseconds (etcd's metrics
/// documentation).
pub(super) const COMMIT_GOOD_US: u64 = 25_000;

/// The minimum number of CPUs of a server (K3s's requirements).
pub(super) const SERVER_CPUS: u32 = 2;

/// The minimum memory of a server, in bytes. K3s requires 2 GB, and a machine sold with 2 GiB
/// reports about a tenth less because the kernel reserves some.
pub(super) const SERVER_MEMORY_BYTES: u64 = 1800 * MIB;

/// The minimum memory of an agent, in bytes: K3s's 512 MB, with the same allowance.
pub(super) const AGENT_MEMORY_BYTES: u64 = 460 * MIB;

/// The available memory below which a host is nearly out of memory, in bytes (the kubelet's default
/// eviction threshold).
pub(super) const MEMORY_AVAILABLE_MIN_BYTES: u64 = 100 * MIB;

/// The free space that a server needs for its store to grow to the quota, in bytes (etcd's default
/// quota).
pub(super) const STORE_HEADROOM_BYTES: u64 = k3sup_rs_core::limits::QUOTA_BYTES_DEFAULT;

/// The percentage of free space below which a disk is filling up (the kubelet's default threshold).
pub(super) const DISK_LOW_PERCENT: u64 = 10;

/// The percentage of free space below which a disk is full: K3s's kubelet starts evicting
/// (`nodefs.available<5%`).
pub(super) const DISK_FULL_PERCENT: u64 = 5;

/// The free space, in bytes, from which the percentage thresholds no longer apply.
pub(super) const DISK_AMPLE_BYTES: u64 = 20 * 1024 * MIB;

/// The skew from the median above which a clock is refused, in milliseconds (k0sctl's limit).
pub(super) const SKEW_REFUSED_MS: u64 = 30_000;

/// The skew above which a clock gets a warning, in milliseconds. K3s exits when a certificate on
/// disk is this much newer than the one in the datastore.
pub(super) const SKEW_WARNED_MS: u64 = 3_000;

/// The round-trip time between servers above which a warning is given, in microseconds. This is
/// half the 100 ms heartbeat interval, and the peer latency that etcd's metrics documentation
/// recommends.
pub(super) const RTT_WARNED_US: u64 = 50_000;

/// The member lag, in entries, that triggers a warning.
pub(super) const LAG_WARNED: u64 = 1_000;

/// The lag, in entries, at which etcd refuses writes (`maxGapBetweenApplyAndCommitIndex`).
pub(super) const LAG_BAD: u64 = 5_000;

/// The percentage of the quota that triggers a warning.
pub(super) const QUOTA_WARNED_PERCENT: u64 = 80;

/// The percentage of the quota at which writes are about to be refused (etcd's alert
/// `etcdDatabaseQuotaLowSpace`).
pub(super) const QUOTA_BAD_PERCENT: u64 = 95;

/// Leaf certificates with fewer days left get a warning. They are normally renewed with 120 days
/// left, so something is preventing renewal.
pub(super) const LEAF_EXPIRY_WARNING_DAYS: u64 = 30;

/// CAs with fewer days left get a warning, because they are not renewed automatically.
pub(super) const CA_EXPIRY_WARNING_DAYS: u64 = 180;

/// The time for which a restart counts as a cause of leader changes, in seconds.
pub(super) const LEADER_WINDOW_S: u64 = 15 * 60;

/// The number of leader changes per hour above which a warning is given.
pub(super) const LEADER_CHANGES_WARNED_PER_HOUR: u64 = 1;

/// The age in seconds after which a learner counts as stuck. A learner is normally promoted as soon
/// as it has caught up.
pub(super) const LEARNER_STUCK_AFTER_S: u64 = 5 * 60;

/// The time in seconds after which a node no longer counts as just started.
pub(super) const SETTLED_AFTER_S: u64 = 30;

/// The load per CPU above which a host is overloaded, in thousandths.
pub(super) const LOAD_PER_CPU_MILLI: u64 = 2_000;

pub(super) const MIB: u64 = 1024 * 1024;
