//! The table of etcd's flags: their syntax, support level and purpose.
//!
//! Each row gives the name, syntax, support level, default and help text. A flag is `Served`
//! (implemented), `Idle` (ignored with a warning) or `Refused` (a non-default value prevents
//! startup).
//!
//! The names, defaults and meanings are etcd's (`server/etcdmain/help.go`,
//! `server/embed/config.go`).

use super::flags::EtcdFlagKind::{Bool, List, Text};
use super::flags::EtcdFlagSupport::{Idle, Refused, Served};

/// The syntax of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdFlagKind {
    /// The flag takes a value.
    Text,
    /// The flag takes a value, which a configuration file may give as a list.
    List,
    /// `--flag`, `--flag=true` or `--flag=false`.
    Bool,
}

/// The support level of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdFlagSupport {
    /// The flag is implemented.
    Served,
    /// The flag is ignored with a warning, because it tunes a feature that this store lacks or
    /// always enables.
    Idle,
    /// A non-default value prevents startup, because ignoring it would not do what the user asked
    /// for.
    Refused,
}

/// A flag.
#[derive(Clone, Copy, Debug)]
pub struct EtcdFlag {
    /// Name without dashes.
    pub name: &'static str,
    /// The flag's syntax.
    pub kind: EtcdFlagKind,
    /// The support level.
    pub used: EtcdFlagSupport,
    /// etcd's default.
    pub default: &'static str,
    /// The heading under which the flag is listed.
    pub group: &'static str,
    /// One line for `--help`. For an ignored or refused flag, the reason.
    pub help: &'static str,
}

macro_rules! flags {
    ($($group:literal { $($name:literal $kind:ident $used:ident $default:literal $help:literal;)* })*) => {
        /// All flags, as `--help` shows them.
        pub const FLAGS: &[EtcdFlag] = &[$($(EtcdFlag {
            name: $name,
            kind: $kind,
            used: $used,
            default: $default,
            group: $group,
            help: $help,
        },)*)*];
    };
}

flags! {
    "Member" {
        "name" Text Served "default" "Human-readable name for this member";
        "data-dir" Text Served "${name}.etcd" "Path to the data directory";
        "wal-dir" Text Refused "" "A separate WAL directory is not supported: the log and the state are both stored \
             in --data-dir";
        "snapshot-count" Text Served "10000" "Number of entries between two snapshots of the log";
        "heartbeat-interval" Text Served "100" "Time of a heartbeat interval, in milliseconds";
        "election-timeout" Text Served "1000" "Time for an election to time out, in milliseconds";
        "initial-election-tick-advance" Bool Idle "true" "Elections start immediately";
        "listen-peer-urls" List Served "http://localhost:2380" "URLs to listen on for peers";
        "listen-client-urls" List Served "http://localhost:2379" "URLs to listen on for clients, gRPC and HTTP on one port";
        "listen-client-http-urls" List Served "" "Further URLs to listen on for clients";
        "max-snapshots" Text Idle "5" "Only one Raft snapshot is ever kept";
        "max-wals" Text Idle "5" "Log segments are deleted when no longer needed";
        "memory-mlock" Bool Idle "false" "The state is always held in memory";
        "quota-backend-bytes" Text Served "0" "Bytes after which writes are refused; 0 for 2 GiB, -1 for none";
        "backend-bbolt-freelist-type" Text Idle "map" "This store does not use bbolt, etcd's storage backend";
        "backend-batch-interval" Text Idle "" "This store does not use bbolt, etcd's storage backend";
        "backend-batch-limit" Text Idle "0" "This store does not use bbolt, etcd's storage backend";
        "max-txn-ops" Text Served "128" "Maximum number of operations in each list of a transaction";
        "max-request-bytes" Text Served "1572864" "Maximum size of the change that one request may make, in bytes; at most 16 MiB";
        "max-concurrent-streams" Text Served "4294967295" "Maximum concurrent calls and streams per connection; 16384 if unset";
        "grpc-keepalive-min-time" Text Served "5s" "Minimum interval between client pings; faster clients are disconnected; 0 for 5m";
        "grpc-keepalive-interval" Text Served "2h" "Idle time after which the server pings a client";
        "grpc-keepalive-timeout" Text Served "20s" "Time to wait for a ping response before disconnecting the client";
        "socket-reuse-port" Bool Refused "false" "Port sharing is not supported: a second process on the same port would be a \
             different member";
        "socket-reuse-address" Bool Idle "false" "Address reuse (SO_REUSEADDR) is always enabled";
        "enable-grpc-gateway" Bool Idle "true" "The JSON gateway is always served on the client URLs";
        "enable-v2" Bool Refused "false" "The v2 API is not served";
        "raft-read-timeout" Text Idle "5s" "The peer protocol differs from etcd's";
        "raft-write-timeout" Text Idle "5s" "The peer protocol differs from etcd's";
        "feature-gates" Text Idle "" "There are no feature gates";
    }
    "Clustering" {
        "initial-advertise-peer-urls" List Served "http://localhost:2380" "URLs that peers reach this member at";
        "initial-cluster" Text Served "default=http://localhost:2380" "Members of a new cluster as name=URL, comma-separated";
        "initial-cluster-state" Text Served "new" "`new`, or `existing` to join a running cluster after `etcdctl member add`; \
             ignored once there is data";
        "initial-cluster-token" Text Served "etcd-cluster" "Distinguishes clusters with the same URLs";
        "advertise-client-urls" List Served "http://localhost:2379" "URLs to advertise to clients";
        "discovery" Text Refused "" "Discovery is not supported: list the members with --initial-cluster";
        "discovery-token" Text Refused "" "Discovery is not supported: list the members with --initial-cluster";
        "discovery-endpoints" Text Refused "" "Discovery is not supported: list the members with --initial-cluster";
        "discovery-srv" Text Refused "" "Discovery is not supported: list the members with --initial-cluster";
        "discovery-srv-name" Text Refused "" "Discovery is not supported: list the members with --initial-cluster";
        "discovery-fallback" Text Idle "exit" "Discovery is not supported";
        "discovery-proxy" Text Idle "" "Discovery is not supported";
        "proxy" Text Refused "off" "Proxy mode is not supported";
        "proxy-failure-wait" Text Idle "5000" "Proxy mode is not supported";
        "proxy-refresh-interval" Text Idle "30000" "Proxy mode is not supported";
        "proxy-dial-timeout" Text Idle "1000" "Proxy mode is not supported";
        "proxy-write-timeout" Text Idle "5000" "Proxy mode is not supported";
        "proxy-read-timeout" Text Idle "0" "Proxy mode is not supported";
        "strict-reconfig-check" Bool Idle "true" "Membership changes that would lose quorum are always refused";
        "pre-vote" Bool Idle "true" "Pre-vote is always enabled";
        "auto-compaction-retention" Text Served "0" "History to keep: a duration, or a number of revisions; 0 keeps all";
        "auto-compaction-mode" Text Served "periodic" "Unit of the retention: `periodic` or `revision`";
    }
    "Security" {
        "cert-file" Text Served "" "Server certificate for client connections";
        "key-file" Text Served "" "Private key for --cert-file";
        "client-cert-auth" Bool Served "false" "Require a certificate from clients";
        "client-cert-file" Text Idle "" "A member does not connect to itself as a client";
        "client-key-file" Text Idle "" "A member does not connect to itself as a client";
        "client-crl-file" Text Served "" "Revocation list for client certificates, in PEM or DER";
        "client-cert-allowed-hostname" List Served "" "Host names, for one of which a client certificate must be valid";
        "trusted-ca-file" Text Served "" "CA for verifying client certificates";
        "auto-tls" Bool Served "false" "Generate a certificate for client connections";
        "peer-cert-file" Text Served "" "Certificate for peer connections";
        "peer-key-file" Text Served "" "Private key for --peer-cert-file";
        "peer-client-cert-auth" Bool Served "false" "Require a certificate from peers";
        "peer-client-cert-file" Text Served "" "Separate client certificate to present to peers [default: --peer-cert-file]";
        "peer-client-key-file" Text Served "" "Private key for --peer-client-cert-file";
        "peer-trusted-ca-file" Text Served "" "CA for verifying peer certificates";
        "peer-cert-allowed-cn" Text Served "" "Allowed common names of peer certificates, comma-separated";
        "peer-cert-allowed-hostname" List Served "" "Host names, for one of which a peer certificate must be valid";
        "peer-auto-tls" Bool Served "false" "Generate a certificate for peer connections; peers are then not authenticated";
        "self-signed-cert-validity" Text Refused "1" "Certificates from --auto-tls and --peer-auto-tls are always valid for a year, \
             and are renewed if the member starts during their last month";
        "peer-crl-file" Text Served "" "Revocation list for peer certificates, in PEM or DER";
        "peer-skip-client-san-verification" Bool Idle "false" "The address of a peer is not compared with its certificate";
        "cipher-suites" List Served "" "Allowed cipher suites of TLS 1.2; those without ECDHE, or with CBC or RC4, are \
             never offered";
        "tls-min-version" Text Served "TLS1.2" "Minimum TLS version: TLS1.2 or TLS1.3";
        "tls-max-version" Text Served "" "Maximum TLS version: TLS1.2 or TLS1.3";
        "cors" Text Served "*" "Origins allowed for cross-origin requests, comma-separated";
        "host-whitelist" Text Served "*" "Host names that plain HTTP clients may use for this member, comma-separated";
    }
    "Auth" {
        "auth-token" Text Served "simple" "`simple`, or `jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=TIME`";
        "bcrypt-cost" Text Served "10" "Cost factor for password hashing: 4 to 31";
        "auth-token-ttl" Text Served "300" "Lifetime of a token after its last use, in seconds";
    }
    "Profiling and monitoring" {
        "enable-pprof" Bool Idle "false" "Go profiling (pprof) is not available: this program has no Go runtime";
        "metrics" Text Idle "basic" "The same metrics are always served";
        "listen-metrics-urls" List Served "" "Further URLs for /metrics, /health, /livez and /readyz";
    }
    "Logging" {
        "logger" Text Idle "zap" "Log lines always use zap's format";
        "log-outputs" List Served "default" "`default`, `stderr`, `stdout` or files, comma-separated";
        "log-level" Text Served "info" "Log level: debug, info, warn, error, panic or fatal";
        "log-format" Text Served "json" "Log format: `json` or `console`";
        "log-package-levels" Text Idle "" "Use --log-level";
        "debug" Bool Idle "false" "Use --log-level=debug";
        "enable-log-rotation" Bool Refused "false" "Log rotation is not built in: use logrotate, or the service manager's journal";
        "log-rotation-config-json" Text Idle "" "Log rotation is not built in: use logrotate, or the service manager's journal";
        "warning-unary-request-duration" Text Idle "300ms" "Slow requests are not logged";
    }
    "Features" {
        "initial-corrupt-check" Bool Idle "false" "Each member always verifies the data that it reads";
        "corrupt-check-time" Text Idle "0s" "Each member always verifies the data that it reads";
        "compact-hash-check-enabled" Bool Idle "false" "Each member always verifies the data that it reads";
        "compact-hash-check-time" Text Idle "1m" "Each member always verifies the data that it reads";
        "compaction-batch-limit" Text Idle "1000" "Compaction does not block requests";
        "compaction-sleep-interval" Text Idle "" "Compaction does not block requests";
        "watch-progress-notify-interval" Text Served "10m" "Interval of progress notifications for watchers that request them";
        "warning-apply-duration" Text Idle "100ms" "Slow requests are not logged";
        "bootstrap-defrag-threshold-megabytes" Text Idle "" "The database needs no defragmentation at startup: it is compact after each start";
        "enable-lease-checkpoint" Bool Idle "false" "Lease checkpoints are always enabled";
        "enable-lease-checkpoint-persist" Bool Idle "false" "Lease checkpoints are always persisted";
        "enable-distributed-tracing" Bool Idle "false" "Distributed tracing is not supported";
        "distributed-tracing-address" Text Idle "localhost:4317" "Distributed tracing is not supported";
        "distributed-tracing-service-name" Text Idle "etcd" "Distributed tracing is not supported";
        "distributed-tracing-instance-id" Text Idle "" "Distributed tracing is not supported";
        "distributed-tracing-sampling-rate" Text Idle "0" "Distributed tracing is not supported";
        "stop-grpc-service-on-defrag" Bool Idle "false" "Reads and writes continue during defragmentation";
        "txn-mode-write-with-shared-buffer" Bool Idle "true" "Reads never block";
        "enable-v2v3" Text Idle "" "The v2 API is not served";
        "v2-deprecation" Text Idle "not-yet" "The v2 API is not served";
        "max-learners" Text Idle "1" "Only one learner at a time is supported";
        "downgrade-check-time" Text Idle "" "etcd's cluster downgrade procedure does not apply to this store";
        "snapshot-catchup-entries" Text Idle "5000" "5000 entries are kept for slow members";
    }
    "Unsafe" {
        "force-new-cluster" Bool Served "false" "Become the only member of the cluster, keeping a backup of the previous data";
        "unsafe-no-fsync" Bool Idle "false" "Acknowledged writes are always on disk";
    }
    "File" {
        "config-file" Text Served "" "Configuration file with all flags; if given, the command line and environment \
             are ignored";
    }
}

/// Looks up a flag by name. etcd's `experimental-` prefix is ignored.
pub fn find(name: &str) -> Option<&'static EtcdFlag> {
    let plain = name.trim_prefix("experimental-");
    FLAGS.iter().find(|flag| flag.name == plain)
}

impl EtcdFlag {
    /// Returns the flag's environment variable: `ETCD_` followed by the name in upper case.
    pub fn variable(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}
