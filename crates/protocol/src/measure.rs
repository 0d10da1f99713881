//! Requests and results for measuring a host's disk, clock, network and node. Measurements leave no
//! lasting changes: each removes whatever it creates.

use serde::{Deserialize, Serialize};

use super::store::{StoreEndpoint, StoreStatus};
use crate::layout::K3sNode;
use crate::snapshots::ServerSnapshotStatus;
use crate::view::CertificateView;

/// A measurement request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MeasureRequest {
    /// Clock, load and memory now: [`MeasureResult::Vitals`].
    Vitals,
    /// The latency of a small write with fdatasync, as in etcd's log: [`MeasureResult::DiskSpeed`]. A
    /// temporary file is written in the directory and then removed.
    DiskSpeed {
        /// Absolute path. If it does not exist, its nearest existing parent is used.
        directory: String,
        /// The maximum number of writes.
        writes_max: u32,
        /// No further write after this many milliseconds.
        timeout_ms: u64,
    },
    /// Listen on ports briefly, so that probes from other hosts get a response. Returns
    /// [`MeasureResult::Listening`] immediately. Listeners from an earlier such request are closed.
    Listen {
        /// The endpoints to listen on, one for each port that other hosts will probe.
        doors: Vec<ProbeEndpoint>,
        /// The text sent to each client that connects.
        greeting: String,
        /// The time to listen, in milliseconds. [`MeasureRequest::StopListening`] or the end of the
        /// session closes the listeners earlier.
        for_ms: u64,
    },
    /// Close the listeners of [`MeasureRequest::Listen`]: [`MeasureResult::Stopped`].
    StopListening,
    /// Try to reach a port: [`MeasureResult::Probe`].
    Probe {
        /// The endpoint to probe.
        door: ProbeEndpoint,
        /// The greeting expected from our own listener. If `None`, any response is enough.
        greeting: Option<String>,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// The certificates under a node's data directory: [`MeasureResult::Certificates`].
    Certificates {
        /// The node's data directory.
        data_dir: String,
    },
    /// The node's metrics in the Prometheus text format: [`MeasureResult::Metrics`].
    Metrics(MetricsSource),
    /// The size, quota and alarms of the host's member of the store: [`MeasureResult::Store`].
    Store(StoreEndpoint),
    /// The newest snapshots of the host's K3s server, on its disk and in S3:
    /// [`MeasureResult::Snapshots`].
    K3sSnapshots(K3sNode),
    /// The lines of a node's log that can explain a failure: [`MeasureResult::Log`].
    NodeLog {
        /// The unit's name without `.service`.
        service: String,
        /// Whether the node is K3s, whose log is searched much further back.
        is_k3s: bool,
    },
}

/// An address and port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProbeEndpoint {
    /// IP address.
    pub address: String,
    /// Port.
    pub port: u16,
    /// Whether the port is UDP rather than TCP.
    pub udp: bool,
}

/// The location of a node's metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MetricsSource {
    /// On the client API, over TLS with the administrator's certificate.
    Embedded {
        /// The node's data directory, which has the certificate.
        data_dir: String,
        /// Address and port.
        authority: String,
    },
    /// Over plain HTTP on loopback, as K3s's etcd serves them.
    Plain {
        /// Address and port.
        authority: String,
    },
}

/// The result of a [`MeasureRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeasureResult {
    /// The result of [`MeasureRequest::Vitals`].
    Vitals(Vitals),
    /// The result of [`MeasureRequest::DiskSpeed`].
    DiskSpeed(DiskSpeed),
    /// The result of [`MeasureRequest::Listen`]: one entry per endpoint, in order.
    Listening(Vec<ListenOutcome>),
    /// The result of [`MeasureRequest::StopListening`].
    Stopped,
    /// The result of [`MeasureRequest::Probe`].
    Probe(ProbeOutcome),
    /// The result of [`MeasureRequest::Certificates`].
    Certificates(Vec<CertificateView>),
    /// The result of [`MeasureRequest::Metrics`]; `None` if nothing responds.
    Metrics(Option<String>),
    /// The result of [`MeasureRequest::Store`].
    Store(StoreStatus),
    /// The result of [`MeasureRequest::K3sSnapshots`]; `None` on a server without an etcd member.
    Snapshots(Option<Box<ServerSnapshotStatus>>),
    /// The result of [`MeasureRequest::NodeLog`].
    Log(String),
}

/// Clock, load and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// The host's time, in milliseconds since the Unix epoch.
    pub clock_unix_ms: u64,
    /// The one-minute load average, in thousandths.
    pub load_milli: u64,
    /// The memory available without swapping, in bytes.
    pub memory_available_bytes: u64,
    /// The uptime in seconds.
    pub uptime_s: u64,
}

/// The latency of writes, each including its fdatasync, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpeed {
    /// The number of writes.
    pub writes: u32,
    /// The median latency.
    pub p50_us: u64,
    /// The 99th percentile latency.
    pub p99_us: u64,
    /// The maximum latency.
    pub max_us: u64,
}

/// The result of opening a listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenOutcome {
    /// The listener is open.
    Open,
    /// Another process is already listening on the port.
    Taken,
    /// The listener could not be opened, for this reason.
    Failed(String),
}

/// The outcome of a port probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeOutcome {
    /// The endpoint responded.
    Yes {
        /// The shortest of several round trips, in microseconds.
        rtt_us: u64,
    },
    /// The connection was refused.
    Refused,
    /// Something other than our listener on that host responded.
    Stranger,
    /// There was no response.
    TimedOut,
    /// The probe could not be attempted, or failed for the given reason.
    Failed(String),
}

impl ProbeOutcome {
    /// Returns the outcome for a path that carries only small packets.
    pub fn large_packets_lost() -> Self {
        Self::Failed("small packets arrive, but full-sized ones are lost".to_owned())
    }
}
