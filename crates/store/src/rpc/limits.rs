//! The configurable limits on client requests, matching etcd's options.

use std::time::Duration;

use k3sup_rs_core::limits::{GRPC_OVERHEAD_BYTES, REQUEST_BYTES_MAX, TXN_OPS_MAX};

/// The largest supported `--max-request-bytes`: a quarter of the maximum log record and of the
/// maximum peer frame ([`crate::store::wal::PAYLOAD_BYTES_MAX`]).
pub const REQUEST_BYTES_CEILING: usize = 16 * 1024 * 1024;

/// The default limit on streams per connection. A Kubernetes API server keeps hundreds of watches
/// on one connection.
const STREAMS_DEFAULT: u32 = 16 * 1024;

/// The minimum interval between pings to a client, as in gRPC's Go server.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The default minimum interval between a client's pings.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum interval between a client's pings if the option is 0, as in gRPC's Go server
/// (`defaultServerKeepalivePolicyMinTime`).
const PING_INTERVAL_IF_ZERO: Duration = Duration::from_mins(5);

/// The configurable limits on clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of operations in one list of a transaction (`--max-txn-ops`).
    pub txn_ops: usize,
    /// The maximum size of a write request in bytes (`--max-request-bytes`).
    pub request_bytes: usize,
    /// The maximum number of concurrent calls and streams per connection; further calls wait
    /// (`--max-concurrent-streams`).
    pub streams: u32,
    /// The idle time after which a client is pinged (`--grpc-keepalive-interval`).
    pub keepalive_interval: Duration,
    /// The time to wait for a ping response before disconnecting the client
    /// (`--grpc-keepalive-timeout`).
    pub keepalive_timeout: Duration,
    /// A client with an active call is disconnected if it pings more often than this
    /// (`--grpc-keepalive-min-time`).
    pub ping_interval: Duration,
}

impl Default for Limits {
    /// Returns etcd's defaults, except for streams, which etcd does not limit.
    fn default() -> Self {
        Self {
            txn_ops: TXN_OPS_MAX,
            request_bytes: REQUEST_BYTES_MAX,
            streams: STREAMS_DEFAULT,
            keepalive_interval: Duration::from_hours(2),
            keepalive_timeout: Duration::from_secs(20),
            ping_interval: PING_INTERVAL,
        }
    }
}

impl Limits {
    /// Sets the maximum number of operations in a transaction.
    pub fn set_txn_ops(&mut self, number: u64) -> Result<(), String> {
        let number = u32::try_from(number)
            .map_err(|_| format!("{number} is above 4294967295, the maximum"))?;
        self.txn_ops = usize::try_from(number).unwrap_or(usize::MAX);
        Ok(())
    }

    /// Sets the maximum request size.
    pub fn set_request_bytes(&mut self, bytes: u64) -> Result<(), String> {
        let accepted = usize::try_from(bytes).ok().filter(|bytes| *bytes <= REQUEST_BYTES_CEILING);
        self.request_bytes = accepted.ok_or_else(|| {
            format!(
                "{bytes} is above {REQUEST_BYTES_CEILING}, the largest request that the \
                     log and the peer protocol support; split the request"
            )
        })?;
        Ok(())
    }

    /// Sets the maximum number of streams. As in gRPC's Go server, 0 selects the default.
    pub fn set_streams(&mut self, number: u64) -> Result<(), String> {
        let number = u32::try_from(number)
            .map_err(|_| format!("{number} is above 4294967295, the maximum"))?;
        self.streams = if number == 0 { STREAMS_DEFAULT } else { number };
        Ok(())
    }

    /// Sets the keep-alive interval and timeout. As in etcd, both are ignored if either is 0.
    pub fn set_keepalive(&mut self, interval: Duration, timeout: Duration) {
        if !interval.is_zero() && !timeout.is_zero() {
            self.keepalive_interval = interval.max(KEEPALIVE_INTERVAL_MIN);
            self.keepalive_timeout = timeout;
        }
    }

    /// Sets the minimum interval between a client's pings.
    pub fn set_ping_interval(&mut self, interval: Duration) {
        self.ping_interval = if interval.is_zero() { PING_INTERVAL_IF_ZERO } else { interval };
    }

    /// Returns the maximum size of a client message in bytes.
    pub(crate) fn message_bytes(&self) -> usize {
        self.request_bytes + GRPC_OVERHEAD_BYTES
    }

    /// Returns the maximum size of a JSON body in bytes, allowing for base64, field names and
    /// whitespace.
    pub(crate) fn body_bytes(&self) -> usize {
        2 * self.message_bytes()
    }
}
