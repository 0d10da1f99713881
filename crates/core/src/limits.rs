//! Limits and ports that several modules must agree on, each with its unit and source.

use std::time::Duration;

/// Largest request a client may send, in bytes: etcd's `--max-request-bytes` default
/// (etcd `server/embed/config.go`).
pub const REQUEST_BYTES_MAX: usize = 3 * 512 * 1024;

/// The overhead that gRPC framing may add to [`REQUEST_BYTES_MAX`], in bytes (etcd
/// `server/etcdserver/api/v3rpc/grpc.go`, `grpcOverheadBytes`).
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// The maximum number of operations in one list of a transaction: etcd's `--max-txn-ops` default.
pub const TXN_OPS_MAX: usize = 128;

/// Longest lease, in seconds (etcd `server/lease/lessor.go`, `MaxLeaseTTL`).
pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Backend quota in bytes: etcd's default of 2 GiB (`server/storage/quota.go`).
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

/// Supervisor and join API over HTTPS: K3s's `--https-listen-port`.
pub const SUPERVISOR_PORT: u16 = 6443;

/// The etcd v3 client API.
pub const CLIENT_PORT: u16 = 2379;

/// Raft traffic between members.
pub const PEER_PORT: u16 = 2380;

/// The agent's local load balancer: K3s's `--lb-server-port`.
pub const AGENT_LB_PORT: u16 = 6444;

/// The port of kube-apiserver itself, behind a built-in server's supervisor.
pub const API_SERVER_PORT: u16 = 6444;

/// The kubelet on a K3s node.
pub const KUBELET_PORT: u16 = 10250;

/// Flannel's VXLAN between K3s nodes, over UDP.
pub const VXLAN_PORT: u16 = 8472;

/// The metrics of K3s's etcd: plain HTTP, on loopback only (K3s's `--listen-metrics-urls`).
pub const K3S_METRICS_PORT: u16 = 2381;

/// The agent's health endpoint: plain HTTP, on loopback only.
pub const AGENT_HEALTH_PORT: u16 = 6445;

/// Largest user-supplied YAML document, in bytes. An inventory of 100,000 hosts fits.
pub const YAML_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum amount of command output that a host returns, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The timeout for installing packages, in milliseconds. It allows for a slow mirror or a
/// concurrent installation.
pub const PACKAGES_TIMEOUT_MS: u64 = 600_000;

/// Largest frame between the control node and a host's executor, in bytes.
pub const HOST_FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Largest raw file part that follows a message, in bytes. If a host runs out of space, up to this
/// much times [`PARTS_IN_FLIGHT_MAX`] is sent in vain.
pub const PART_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of unacknowledged parts. Together they are enough to saturate any link.
pub const PARTS_IN_FLIGHT_MAX: usize = 4;

/// The time that the TCP and SSH handshakes may take before the host counts as unreachable.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
