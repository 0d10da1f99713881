//! Member startup options and their translation into the openraft configuration.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::{Config, ConfigError, SnapshotPolicy};

use super::net::identity::PeerTls;
use super::net::traffic::Traffic;
use crate::store::types::{ClusterId, MemberRecord};
use crate::store::wal::WalError;

/// The number of entries retained in the log before a snapshot, so that a briefly offline follower
/// needs no snapshot (etcd's `SnapshotCatchUpEntries`).
const CATCH_UP_ENTRIES: u64 = 5_000;

/// The minimum number of entries purged at a time.
const PURGE_ENTRIES: u64 = 1_000;

/// The heartbeat interval and election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Milliseconds between heartbeats (etcd's `--heartbeat-interval`, default 100).
    pub heartbeat_ms: u64,
    /// The approximate time in milliseconds from the last leader contact until a member starts an
    /// election (etcd's `--election-timeout`, default 1000). The actual time is 0.9 to 1.2 times
    /// this value.
    pub election_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_ms: 1000 }
    }
}

impl Timing {
    /// Returns the request timeout: as in etcd, 5 s + 2 × election timeout.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election()
    }

    /// Returns the time after which a leader that is silent or has no quorum is considered lost. It
    /// is slightly longer than the time until an election starts, so that a healthy cluster does
    /// not appear leaderless.
    pub(crate) fn leader_timeout(&self) -> Duration {
        self.election() * 3 / 2
    }

    /// Returns the election timeout.
    pub(crate) fn election(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }
}

/// The startup options of a member.
#[derive(Clone)]
pub struct RaftOptions {
    /// The cluster that the member belongs to.
    pub cluster: ClusterId,
    /// The clusters that this one replaced through a restore or reset. Their members are notified
    /// when they contact this member.
    pub supersedes: Vec<ClusterId>,
    /// The record of this member. Peers connect to its peer URLs; its name and client URLs are
    /// published when they differ from the cluster's record.
    pub member: MemberRecord,
    /// The directory for the log, snapshots and checkpoint. Created if missing.
    pub dir: PathBuf,
    /// The addresses on which to listen for peers.
    pub listen: Vec<SocketAddr>,
    /// The TLS settings for peer authentication. `None` means unauthenticated plain TCP.
    pub tls: Option<PeerTls>,
    /// The heartbeat interval and election timeout.
    pub timing: Timing,
    /// Entries between snapshots (etcd's `--snapshot-count`).
    pub snapshot_count: u64,
    /// The observers for disk latency and peer traffic.
    pub observers: Observers,
}

/// A callback that receives the duration of an operation.
pub type Observer = Arc<dyn Fn(Duration) + Send + Sync>;

/// Observers for disk write latency and peer traffic. None are set by default.
#[derive(Clone, Default)]
pub struct Observers {
    /// Observes each fdatasync of the log.
    pub wal_sync: Option<Observer>,
    /// Observes the time until each checkpoint batch is durable.
    pub checkpoint: Option<Observer>,
    /// Observes each snapshot, from capturing the state to verifying the file.
    pub snapshot: Option<Observer>,
    /// Observes the traffic between this member and its peers.
    pub traffic: Option<Arc<dyn Traffic>>,
}

/// Runs `operation` and reports its duration to the observer, if any.
pub(crate) fn observe_duration<T>(observer: Option<&Observer>, operation: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = operation();
    if let Some(observer) = observer {
        observer(started.elapsed());
    }
    result
}

impl RaftOptions {
    /// Builds the openraft configuration.
    pub(crate) fn raft_config(&self) -> Result<Config, ConfigError> {
        let Timing { heartbeat_ms, election_ms } = self.timing;
        // Replication serves as a heartbeat, if the longer gap stays below the election timeout.
        let skips_heartbeats = heartbeat_ms <= election_ms / 10;
        Config {
            cluster_name: format!("{:x}", self.cluster),
            heartbeat_interval: heartbeat_ms,
            heartbeat_min_interval: skips_heartbeats.then_some(heartbeat_ms * 4 / 5),
            // A follower waits for the leader lease, which equals the maximum, and then for a
            // random time between the minimum and the maximum.
            election_timeout_min: election_ms * 3 / 10,
            election_timeout_max: election_ms * 6 / 10,
            install_snapshot_timeout: 10 * 60 * 1000,
            max_payload_entries: 1024,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_count),
            max_in_snapshot_log_to_keep: CATCH_UP_ENTRIES.min(self.snapshot_count),
            purge_batch_size: PURGE_ENTRIES.min(self.snapshot_count),
            replication_lag_threshold: self.snapshot_count.saturating_mul(2),
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // A member whose disk was rolled back has lost entries that it had acknowledged. A
            // leader that did not send them again would keep counting them, until the next election.
            allow_log_reversion: Some(true),
            backoff: Some("20ms 40ms 80ms ..500ms".to_owned()),
            ..Config::default()
        }
        .validate()
    }
}

/// A failure to start a member.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The timing options are inconsistent.
    #[error("heartbeat interval and election timeout are incompatible: {0}")]
    Timing(String),
    /// A peer URL is invalid.
    #[error("peer URL {0:?} is not https://host:port or http://host:port")]
    PeerUrl(String),
    /// A directory or file could not be used.
    #[error("{path}: {source}")]
    File {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Binding a peer address failed.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The log could not be opened.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A peer reports that another cluster has replaced this one.
    #[error(
        "cluster {by:x} replaced this member's cluster: it was restored from a snapshot \
             or reset while this member was offline"
    )]
    Superseded {
        /// The ID of the new cluster.
        by: ClusterId,
    },
    /// The log, snapshot and state are inconsistent or unreadable.
    #[error("the data of this member cannot be used: {0}; replace this member")]
    Data(String),
}

impl StartError {
    /// Returns a `map_err` adapter that adds the path to an I/O error.
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
}

/// Extracts `host:port` from each peer URL.
pub(crate) fn peer_addresses(urls: &[String]) -> Result<Vec<String>, StartError> {
    urls.iter()
        .map(|url| {
            let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
            let address = rest.map(|rest| rest.trim_end_matches('/'));
            let valid = address.filter(|address| {
                address.rsplit_once(':').is_some_and(|(host, port)| {
                    !host.is_empty() && port.parse::<u16>().is_ok() && !port.is_empty()
                })
            });
            valid.map(str::to_owned).ok_or_else(|| StartError::PeerUrl(url.clone()))
        })
        .collect()
}
