//! The list of RPCs and their metrics: calls started, result codes, latency, message counts and
//! client API versions.

use std::collections::HashMap;
use std::sync::LazyLock;

use prometheus::{
    Histogram, HistogramOpts, HistogramTimer, HistogramVec, IntCounter, IntCounterVec, Registry,
};
use tonic::Code;

use super::super::gateway;
use super::{counters, registered};

/// The label for a client that does not report its version (etcd
/// `server/etcdserver/api/v3rpc/interceptor.go`).
const UNKNOWN_VERSION: &str = "unknown";

/// The maximum length of a version in bytes. Invalid versions get no label of their own, because
/// label values are never freed.
const VERSION_BYTES_MAX: usize = 8;

macro_rules! rpcs {
    ($($name:ident = $kind:literal $service:literal $method:literal $json:literal;)*) => {
        /// Identifies an RPC in the metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Rpc { $($name,)* }

        /// All RPCs, in the order of [`Rpc`].
        const RPCS: &[Procedure] = &[$(Procedure {
            rpc: Rpc::$name,
            labels: [$kind, $service, $method],
            path: concat!("/", $service, "/", $method),
            json: $json,
        },)*];
    };
}

/// The labels and paths of an RPC.
struct Procedure {
    rpc: Rpc,
    /// Kind, service and method, as go-grpc-prometheus labels them.
    labels: [&'static str; 3],
    /// The gRPC path.
    path: &'static str,
    /// The gateway path, relative to `/v3/`.
    json: &'static str,
}

impl Procedure {
    /// Returns whether the RPC has one request and one response.
    fn is_unary(&self) -> bool {
        self.labels.first() == Some(&"unary")
    }

    /// Returns whether the RPC has a single request, with any number of responses.
    fn has_one_request(&self) -> bool {
        self.labels.first() != Some(&"bidi_stream")
    }
}

rpcs! {
    Range = "unary" "etcdserverpb.KV" "Range" "kv/range";
    RangeStream = "server_stream" "etcdserverpb.KV" "RangeStream" "";
    Put = "unary" "etcdserverpb.KV" "Put" "kv/put";
    DeleteRange = "unary" "etcdserverpb.KV" "DeleteRange" "kv/deleterange";
    Txn = "unary" "etcdserverpb.KV" "Txn" "kv/txn";
    Compact = "unary" "etcdserverpb.KV" "Compact" "kv/compaction";
    Watch = "bidi_stream" "etcdserverpb.Watch" "Watch" "watch";
    LeaseGrant = "unary" "etcdserverpb.Lease" "LeaseGrant" "lease/grant";
    LeaseRevoke = "unary" "etcdserverpb.Lease" "LeaseRevoke" "lease/revoke";
    LeaseKeepAlive = "bidi_stream" "etcdserverpb.Lease" "LeaseKeepAlive" "lease/keepalive";
    LeaseTimeToLive = "unary" "etcdserverpb.Lease" "LeaseTimeToLive" "lease/timetolive";
    LeaseLeases = "unary" "etcdserverpb.Lease" "LeaseLeases" "lease/leases";
    MemberAdd = "unary" "etcdserverpb.Cluster" "MemberAdd" "cluster/member/add";
    MemberRemove = "unary" "etcdserverpb.Cluster" "MemberRemove" "cluster/member/remove";
    MemberUpdate = "unary" "etcdserverpb.Cluster" "MemberUpdate" "cluster/member/update";
    MemberList = "unary" "etcdserverpb.Cluster" "MemberList" "cluster/member/list";
    MemberPromote = "unary" "etcdserverpb.Cluster" "MemberPromote" "cluster/member/promote";
    Alarm = "unary" "etcdserverpb.Maintenance" "Alarm" "maintenance/alarm";
    Status = "unary" "etcdserverpb.Maintenance" "Status" "maintenance/status";
    Defragment = "unary" "etcdserverpb.Maintenance" "Defragment" "maintenance/defragment";
    Hash = "unary" "etcdserverpb.Maintenance" "Hash" "maintenance/hash";
    HashKv = "unary" "etcdserverpb.Maintenance" "HashKV" "maintenance/hashkv";
    Snapshot = "server_stream" "etcdserverpb.Maintenance" "Snapshot" "maintenance/snapshot";
    MoveLeader = "unary" "etcdserverpb.Maintenance" "MoveLeader" "maintenance/transfer-leadership";
    Downgrade = "unary" "etcdserverpb.Maintenance" "Downgrade" "maintenance/downgrade";
    AuthEnable = "unary" "etcdserverpb.Auth" "AuthEnable" "auth/enable";
    AuthDisable = "unary" "etcdserverpb.Auth" "AuthDisable" "auth/disable";
    AuthStatus = "unary" "etcdserverpb.Auth" "AuthStatus" "auth/status";
    Authenticate = "unary" "etcdserverpb.Auth" "Authenticate" "auth/authenticate";
    UserAdd = "unary" "etcdserverpb.Auth" "UserAdd" "auth/user/add";
    UserGet = "unary" "etcdserverpb.Auth" "UserGet" "auth/user/get";
    UserList = "unary" "etcdserverpb.Auth" "UserList" "auth/user/list";
    UserDelete = "unary" "etcdserverpb.Auth" "UserDelete" "auth/user/delete";
    UserChangePassword = "unary" "etcdserverpb.Auth" "UserChangePassword" "auth/user/changepw";
    UserGrantRole = "unary" "etcdserverpb.Auth" "UserGrantRole" "auth/user/grant";
    UserRevokeRole = "unary" "etcdserverpb.Auth" "UserRevokeRole" "auth/user/revoke";
    RoleAdd = "unary" "etcdserverpb.Auth" "RoleAdd" "auth/role/add";
    RoleGet = "unary" "etcdserverpb.Auth" "RoleGet" "auth/role/get";
    RoleList = "unary" "etcdserverpb.Auth" "RoleList" "auth/role/list";
    RoleDelete = "unary" "etcdserverpb.Auth" "RoleDelete" "auth/role/delete";
    RoleGrantPermission = "unary" "etcdserverpb.Auth" "RoleGrantPermission" "auth/role/grant";
    RoleRevokePermission = "unary" "etcdserverpb.Auth" "RoleRevokePermission" "auth/role/revoke";
    Lock = "unary" "v3lockpb.Lock" "Lock" "lock/lock";
    Unlock = "unary" "v3lockpb.Lock" "Unlock" "lock/unlock";
    Campaign = "unary" "v3electionpb.Election" "Campaign" "election/campaign";
    Proclaim = "unary" "v3electionpb.Election" "Proclaim" "election/proclaim";
    Leader = "unary" "v3electionpb.Election" "Leader" "election/leader";
    Observe = "server_stream" "v3electionpb.Election" "Observe" "election/observe";
    Resign = "unary" "v3electionpb.Election" "Resign" "election/resign";
}

/// The Prometheus label values of the gRPC codes, indexed by code.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

impl Rpc {
    /// Looks up the RPC for a gRPC or gateway path.
    fn from_path(path: &str) -> Option<Self> {
        static PATHS: LazyLock<HashMap<&str, Rpc>> = LazyLock::new(|| {
            // An RPC that the gateway does not offer has an empty JSON path, which no valid request
            // uses.
            RPCS.iter().flat_map(|p| [(p.path, p.rpc), (p.json, p.rpc)]).collect()
        });
        let path = gateway::procedure(path).map_or(path, |json| {
            // The lease paths used before etcd 3.4.
            if json.starts_with("kv/lease/") { json.trim_start_matches("kv/") } else { json }
        });
        PATHS.get(path).copied()
    }
}

/// The per-RPC metrics, created in advance so that a call only updates atomics.
pub(super) struct RpcMetrics {
    /// Started calls, per RPC.
    started: Vec<IntCounter>,
    /// Latency, per unary RPC.
    seconds: Vec<Option<Histogram>>,
    /// Completed calls, per RPC and code.
    handled: Vec<Vec<IntCounter>>,
    /// Received messages, per RPC.
    received: Vec<IntCounter>,
    /// Sent messages, per RPC.
    sent: Vec<IntCounter>,
    /// Requests, by call type and client API version.
    requests: IntCounterVec,
}

/// Creates one counter for each RPC.
fn per_procedure(
    registry: &Registry,
    name: &str,
    help: &str,
) -> prometheus::Result<Vec<IntCounter>> {
    let labels = ["grpc_type", "grpc_service", "grpc_method"];
    let counters = counters(registry, name, help, &labels)?;
    RPCS.iter().map(|procedure| counters.get_metric_with_label_values(&procedure.labels)).collect()
}

/// Returns the version reported by an etcd client (`3.5`), or `unknown` if it is missing or
/// invalid.
fn version_label(reported: Option<&str>) -> &str {
    let is_version = |text: &&str| {
        let is_version_byte = |byte: u8| byte.is_ascii_digit() || byte == b'.';
        (1..=VERSION_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_version_byte)
    };
    reported.filter(is_version).unwrap_or(UNKNOWN_VERSION)
}

impl RpcMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let requests = counters(
            registry,
            "etcd_server_client_requests_total",
            "The total number of client requests per client version.",
            &["type", "client_api_version"],
        )?;
        for kind in ["unary", "stream"] {
            requests.get_metric_with_label_values(&[kind, UNKNOWN_VERSION])?;
        }
        let seconds = HistogramVec::new(
            HistogramOpts::new(
                "grpc_server_handling_seconds",
                "Histogram of response latency (seconds) of gRPC that had been application-level \
                 handled by the server.",
            ),
            &["grpc_type", "grpc_service", "grpc_method"],
        );
        let seconds = registered(registry, seconds)?;
        let handled = counters(
            registry,
            "grpc_server_handled_total",
            "Total number of RPCs completed on the server, regardless of success or failure.",
            &["grpc_type", "grpc_service", "grpc_method", "grpc_code"],
        )?;
        let codes = |procedure: &Procedure| {
            let [kind, service, method] = procedure.labels;
            let labels = CODES.iter().map(|code| [kind, service, method, code]);
            labels.map(|labels| handled.get_metric_with_label_values(&labels)).collect()
        };
        let latency = |procedure: &Procedure| {
            procedure
                .is_unary()
                .then(|| seconds.get_metric_with_label_values(&procedure.labels))
                .transpose()
        };
        Ok(Self {
            started: per_procedure(
                registry,
                "grpc_server_started_total",
                "Total number of RPCs started on the server.",
            )?,
            received: per_procedure(
                registry,
                "grpc_server_msg_received_total",
                "Total number of RPC stream messages received on the server.",
            )?,
            sent: per_procedure(
                registry,
                "grpc_server_msg_sent_total",
                "Total number of gRPC stream messages sent by the server.",
            )?,
            requests,
            seconds: RPCS.iter().map(latency).collect::<Result<_, _>>()?,
            handled: RPCS.iter().map(codes).collect::<Result<_, _>>()?,
        })
    }

    /// Records the start of a call from a client with the given version. The returned timer records
    /// the latency when dropped.
    pub(super) fn call_started(&self, path: &str, version: Option<&str>) -> Option<HistogramTimer> {
        let rpc = Rpc::from_path(path)?;
        self.started.get(rpc as usize)?.inc();
        let procedure = RPCS.get(rpc as usize)?;
        let kind = if procedure.is_unary() { "unary" } else { "stream" };
        self.requests.with_label_values(&[kind, version_label(version)]).inc();
        if procedure.has_one_request() {
            self.message_received(rpc);
        }
        Some(self.seconds.get(rpc as usize)?.as_ref()?.start_timer())
    }

    /// Counts a call that ended.
    pub(super) fn handled(&self, rpc: Rpc, code: Code) {
        let counters = self.handled.get(rpc as usize);
        if let Some(counter) = counters.and_then(|codes| codes.get(code as usize)) {
            counter.inc();
        }
        if code == Code::Ok && RPCS.get(rpc as usize).is_some_and(Procedure::is_unary) {
            self.message_sent(rpc);
        }
    }

    /// Counts a received stream message.
    pub(super) fn message_received(&self, rpc: Rpc) {
        if let Some(counter) = self.received.get(rpc as usize) {
            counter.inc();
        }
    }

    /// Counts a sent stream message.
    pub(super) fn message_sent(&self, rpc: Rpc) {
        if let Some(counter) = self.sent.get(rpc as usize) {
            counter.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_version_is_reported_as_unknown() {
        assert_eq!(version_label(Some("3.5")), "3.5");
        assert_eq!(version_label(None), UNKNOWN_VERSION);
        for text in ["", "3.5-mine", "1.2.3.4.5"] {
            assert_eq!(version_label(Some(text)), UNKNOWN_VERSION, "{text}");
        }
    }

    #[test]
    fn stream_messages_are_counted_individually() {
        let calls = RpcMetrics::new(&Registry::new()).unwrap();
        let counts =
            |rpc: Rpc| (calls.received[rpc as usize].get(), calls.sent[rpc as usize].get());
        calls.call_started("/etcdserverpb.KV/Put", Some("3.5"));
        calls.call_started("/v3/kv/put", None);
        calls.handled(Rpc::Put, Code::Ok);
        calls.handled(Rpc::Put, Code::Unavailable);
        assert_eq!(counts(Rpc::Put), (2, 1));
        calls.call_started("/etcdserverpb.Watch/Watch", Some("3.5"));
        calls.handled(Rpc::Watch, Code::Ok);
        assert_eq!(counts(Rpc::Watch), (0, 0));
        calls.message_received(Rpc::Watch);
        calls.message_sent(Rpc::Watch);
        assert_eq!(counts(Rpc::Watch), (1, 1));
        let of = |kind, version| calls.requests.with_label_values(&[kind, version]).get();
        assert_eq!((of("unary", "3.5"), of("unary", "unknown"), of("stream", "3.5")), (1, 1, 1));
    }

    #[test]
    fn a_procedure_is_found_by_each_of_its_paths() {
        for procedure in RPCS {
            assert_eq!(Rpc::from_path(procedure.path), Some(procedure.rpc));
            for below in ["/v3/", "/v3beta/"] {
                assert_eq!(
                    Rpc::from_path(&format!("{below}{}", procedure.json)),
                    Some(procedure.rpc)
                );
            }
        }
        assert_eq!(Rpc::from_path("/v3/kv/lease/revoke"), Some(Rpc::LeaseRevoke));
        assert_eq!(Rpc::from_path("/v3/kv/nothing"), None);
        assert_eq!(Rpc::from_path("/metrics"), None);
    }
}
