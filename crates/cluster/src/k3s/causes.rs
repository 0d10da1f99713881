//! Diagnoses why a K3s node does not start, by mapping its log to a cause and a remedy. Performs no
//! I/O.
//!
//! K3s logs every error somewhere, and retries most of them indefinitely. The patterns come from
//! the K3s sources, including older releases.

use super::log::{failure_message, is_store_full, names_cause, relevant_lines};

/// A cause of failure and its remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The cause, in one line.
    pub cause: &'static str,
    /// The recommended action.
    pub remedy: &'static str,
}

/// K3s's refusal to start with files that differ from the datastore (`pkg/cluster/bootstrap.go`).
const NEWER_THAN_DATASTORE: &str = "newer than datastore and could cause a cluster outage";

/// Defines each cause with the patterns that imply it, its description and its remedy.
macro_rules! causes {
    ($($name:ident [$($pattern:expr),* $(,)?] $cause:literal $remedy:literal;)*) => {
        /// A cause of failure that a node's log shows. All advice follows from this, and not from the text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum LogCause { $(#[doc = $cause] $name,)* }

        const PATTERNS: &[(LogCause, &[&str])] = &[$((LogCause::$name, &[$($pattern),*]),)*];

        impl LogCause {
            /// Returns its description and its remedy.
            pub fn diagnosis(self) -> Diagnosis {
                match self { $(Self::$name => Diagnosis { cause: $cause, remedy: $remedy },)* }
            }
        }
    };
}

// Root causes come before symptoms. `classify` has rules of its own for those without a pattern.
causes! {
    // K3s's own advice to remove the file can lose data.
    NewerEncryptionKeys []
        "this server has other encryption keys for Secrets than the datastore: a key rotation was \
         interrupted, an older snapshot was restored, or the file is damaged"
        "do NOT remove encryption-config.json, whatever the log says: it may hold the only copy \
         of a key in use. Copy server/cred of every server to a safe place and restart no other \
         server. The file is no longer needed if `k3sup-rs doctor` calls it damaged, or if \
         `kubectl get secrets -A` succeeds through another server; otherwise restore a snapshot \
         from before the rotation";
    StoreFull []
        "the datastore is full: it has reached its quota and refuses all writes"
        "run `k3sup-rs defrag`, which also works while K3s keeps crashing";
    InvalidYaml ["level=fatal msg=\"yaml: ", "server is not ready: yaml: "]
        "K3s cannot parse one of its YAML files, such as registries.yaml"
        "correct the line that the log names";
    Snapshotter ["snapshotter cannot be enabled"]
        "the file system of the data directory does not support containerd's snapshotter"
        "set `snapshotter` in `config` to one that the log suggests";
    FlannelInterface ["unable to find interface"]
        "the host has no interface of the name in `flannel-iface`"
        "set `flannel-iface` in `config` to an interface that `ip address` lists on this host";
    KubeletCheckpoint ["please drain node and remove policy state file"]
        "the kubelet's checkpoint is of another `cpu-manager-policy` or `memory-manager-policy`"
        "to change the policy, drain the node and delete that manager's state file in \
         /var/lib/kubelet first";
    ForeignToken ["token CA hash does not match the Cluster CA certificate hash"]
        "the token belongs to another cluster: its CA hash does not match the CA that the server \
         presents"
        "use the token from server/node-token in the data directory of one of this cluster's \
         servers, and check that the address does not point to another cluster";
    RestoreWithoutToken ["please pass --token to complete the restoration"]
        "K3s restores a snapshot only with `--token` or an existing server/token; `token-file` \
         does not count"
        "write the token that the snapshot was taken with to server/token in the data directory, \
         and run again";
    ResetWithServer ["cannot perform cluster-reset while server URL is set"]
        "K3s refuses to reset a server that has a `server` setting"
        "remove `server` from the server's configuration, and K3S_URL from its environment, for \
         the reset";
    MissingSnapshot ["etcd: snapshot path does not exist"]
        "the snapshot to restore is not on this server"
        "`k3sup-rs snapshot ls` lists the snapshots and their locations, and `k3sup-rs snapshot \
         push` uploads one";
    CgroupV1 ["kubelet is configured to not run on a host using cgroup v1"]
        "the host uses cgroup v1, which the kubelet refuses since Kubernetes 1.35"
        "boot the host with `systemd.unified_cgroup_hierarchy=1`, or set `failCgroupV1: false` in \
         `kubelet_config`";
    DatastoreToken ["bootstrap data already found and encrypted with different token"]
        "the token is not the cluster's, or K3s opened other data than intended: the datastore \
         was encrypted with another token"
        "use the token that the data was written with (server/token on a running server; for a \
         snapshot, the token of that time), and check that `data-dir` is the service's";
    WrongToken [
        "no bootstrap data found in datastore - check server token value",
        "failed to normalize server token",
        "invalid token format",
        "invalid token CA hash length",
        "token is required to join a cluster",
        "--token is required",
        "not authorized",
        "401 Unauthorized",
    ]
        "the token is not the cluster's"
        "set `token` to the content of server/token in the data directory of a running server; a \
         server token joins servers and agents, an agent token only agents";
    SharedSetting ["critical configuration value mismatch", "critical configuration mismatched"]
        "a setting that all servers must share differs from the running servers'"
        "the log names the setting (`critical configuration mismatched: …`); set it in `config` \
         for the server group, not for a single host";
    NodePassword ["Node password rejected"]
        "the node's password does not match the one that the cluster stores for its name: the \
         host was reinstalled, or another host has the same name"
        "unless another host has that name, delete the Secret in kube-system that has the node's name \
         with the suffix `.node-password.k3s`; K3s then accepts the new password, and the pods keep \
         running";
    // A server logs this about any node.
    UnverifiedNode ["unable to verify password for node"]
        "the password of the node that the log names does not match the one that the cluster \
         stores: its host was reinstalled, or another host has the same name"
        "unless another host has that name, delete the Secret in kube-system that has that node's name \
         with the suffix `.node-password.k3s`";
    DuplicateName ["duplicate node name found"]
        "the cluster already has another node of this name, or this node from before it was \
         reinstalled"
        "run again with a reachable server in the inventory: the old node and its password are \
         removed first";
    NewerFiles [NEWER_THAN_DATASTORE]
        "files of this server are newer than the cluster's: an older snapshot was restored, they \
         were edited, or the clocks of the servers differ"
        "check the clocks (NTP), move the files that the log names to a safe place and start \
         again: K3s recreates them from the datastore. If it names only cred/passwd, the agent \
         token has changed: `k3sup-rs up` repairs that";
    Clock ["server time isn't set properly", "certificate has expired or is not yet valid"]
        "the clock of this host, or of the server, is wrong, or a certificate has expired"
        "correct the clock (NTP); `k3s certificate check` on the host lists the certificates";
    RemovedMember [
        "tombstone file has been detected",
        "This node has been removed from the cluster",
    ]
        "this server's member was removed from the cluster"
        "run `k3sup-rs up`: the server's data is moved aside and it joins as a new member";
    UnknownMember [
        "this server is not a member of the etcd cluster",
        "this server is a not a member of the etcd cluster",
    ]
        "the data on this server's disk belongs to a member that the cluster does not have (its \
         address may have changed)"
        "run `k3sup-rs up`, which joins it as a new member if the others have quorum";
    NoEtcd ["etcd disabled"]
        "the server to join through has no embedded etcd"
        "join through a server with embedded etcd, or set `datastore_endpoint` on all servers";
    DiskFull ["no space left on device"]
        "the disk is full"
        "free up space under /var/lib/rancher and run again";
    PortTaken ["bind: address already in use"]
        "another process is using a port that K3s needs"
        "the log names the port; `ss -ltnp` on the host shows which process is using it";
    ExternalDatastore [
        "invalid datastore endpoint",
        "unknown driver",
        "failed to create kine",
        "building kine",
    ]
        "the external datastore cannot be used"
        "`datastore_endpoint` must be like postgres://…, mysql://… or https://…:2379, reachable \
         from every server, with its TLS files";
    NotRoot ["requires additional privilege"]
        "K3s does not run as root"
        "set `ansible_become: true`";
    UnknownFlag ["flag provided but not defined"]
        "this version of K3s does not know a setting"
        "the log names the setting; remove it from `config`, or use a K3s version that supports \
         it";
    ComponentSetting [
        "to parse kubelet flag",
        "to validate kubelet ",
        "to load kubelet dropin file",
        "Error: unknown flag: --",
        "Error: invalid argument \"",
    ]
        "a Kubernetes component rejects one of its settings"
        "the log names the setting; correct it in the inventory (`kubelet-arg`, \
         `kube-apiserver-arg` and the like), or in your own file in config.yaml.d";
    Containerd ["containerd: exit status"]
        "containerd does not start"
        "read agent/containerd/containerd.log in the data directory. A template for its \
         configuration must begin with K3s's `base` template";
    Panic ["panic: "]
        "K3s itself crashed"
        "the log contains the stack trace; another version may not crash";
    OtherLearner [
        "too many learner members",
        "Waiting for other members to finish joining etcd cluster",
        "unhealthy cluster",
    ]
        "another member is still joining, or the cluster is not healthy: etcd adds members one at \
         a time"
        "`k3sup-rs status` shows the members; start or remove the unhealthy one, then run again";
    Learner ["has not yet been promoted from learner to voting member"]
        "the member has not caught up with the cluster's data yet"
        "wait and run again; if there is no progress, check the disks and port 2380 between the \
         servers";
    NoLeader ["etcdserver: no leader", "Waiting to retrieve etcd cluster member list"]
        "the cluster has no leader: too few servers are running for a quorum"
        "start the other servers; `k3sup-rs up` starts all servers that have data concurrently";
    UnreachableServer []
        "the server to join through cannot be reached"
        "port 6443 must be open from every node to every server, and 2379 and 2380 between \
         servers, including at each server's own address";
}

/// The errors of a connection. Every start logs some while K3s waits for its own components.
const CONNECTION_ERRORS: [&str; 5] = [
    "connection refused",
    "no route to host",
    "i/o timeout",
    "context deadline exceeded",
    "all servers failed",
];

/// The ends of such connections. An agent reaches the servers through a proxy on its own host, so its
/// request for their certificates counts all the same.
const LOCAL_ADDRESSES: [&str; 4] = ["127.0.0.1", "[::1]", "localhost", "unix"];

/// Describes the known cause that a node's log indicates, if any.
pub fn diagnose(log: &str) -> Option<Diagnosis> {
    classify(log).map(LogCause::diagnosis)
}

/// Returns that cause. If several match, the order of the table decides, not the order in the log.
pub fn classify(log: &str) -> Option<LogCause> {
    let lines = relevant_lines(log);
    let has_newer_keys =
        |line: &&str| line.contains(NEWER_THAN_DATASTORE) && line.contains("/encryption-");
    if lines.iter().any(has_newer_keys) {
        return Some(LogCause::NewerEncryptionKeys);
    }
    if is_store_full(log) {
        return Some(LogCause::StoreFull);
    }
    // Every start logs this for a moment.
    let awaits_containerd = |line: &&&str| line.contains("Waiting for containerd startup");
    if lines.iter().rev().take(10).filter(awaits_containerd).count() > 5 {
        return Some(LogCause::Containerd);
    }
    let log_contains = |text: &&str| lines.iter().any(|line| line.contains(*text));
    let known = PATTERNS.iter().find(|(_, texts)| texts.iter().any(log_contains));
    let is_unreachable = match failure_message(log) {
        Some(message) => CONNECTION_ERRORS.iter().any(|text| message.contains(text)),
        None => lines.iter().any(|line| reports_unreachable_server(line)),
    };
    known.map(|(cause, _)| *cause).or(is_unreachable.then_some(LogCause::UnreachableServer))
}

fn reports_unreachable_server(line: &str) -> bool {
    let has_any = |texts: &[&str]| texts.iter().any(|text| line.contains(text));
    has_any(&CONNECTION_ERRORS)
        && (has_any(&["CA certs", "all servers failed"]) || !has_any(&LOCAL_ADDRESSES))
}

/// Returns the log lines worth showing: those that name a cause, and the last `tail_lines` lines.
pub fn log_excerpt(log: &str, tail_lines: usize) -> String {
    let lines = relevant_lines(log);
    let tail = lines.len().saturating_sub(tail_lines);
    let is_cause = |line: &&str| names_cause(line);
    let mut excerpt: Vec<&str> = Vec::new();
    for line in
        lines.iter().take(tail).copied().filter(is_cause).chain(lines.iter().skip(tail).copied())
    {
        // A unit in a restart loop repeats the same line.
        if excerpt.last() != Some(&line) {
            excerpt.push(line);
        }
    }
    excerpt.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs of a K3s log line and a phrase that the resulting cause must contain.
    const CASES: &[(&str, &str)] = &[
        (r#"server is not ready: \"overlayfs\" snapshotter cannot be enabled for"#, "snapshotter"),
        ("please drain node and remove policy state file", "cpu-manager-policy"),
        (
            "level=fatal msg=\"starting kubernetes: preparing server: token CA hash does not match the Cluster \
             CA certificate hash: ab != cd\"",
            "another cluster",
        ),
        (
            "level=fatal msg=\"Error: preparing server: failed to bootstrap cluster data: bootstrap data already \
             found and encrypted with different token\"",
            "not the cluster's",
        ),
        ("connection refused\nlevel=fatal msg=\"yaml: unmarshal errors:", "cannot parse"),
        ("msg=\"failed to get CA certs: dial tcp: i/o timeout\"", "cannot be reached"),
        (
            "level=fatal msg=\"Error: failed to validate server configuration: critical configuration value \
             mismatch between servers\"",
            "must share",
        ),
        (
            "level=fatal msg=\"Error: etcd cluster join failed: duplicate node name found, please use a unique \
             name for this node\"",
            "another node of this name",
        ),
        (
            "msg=\"Waiting to retrieve agent configuration; server is not ready: Node password rejected, duplicate \
             hostname or contents of '/etc/rancher/node/password' may not match server node-passwd entry\"",
            "password",
        ),
        (
            "/d/server/token does not exist, please pass --token to complete the restoration",
            "`--token`",
        ),
        (
            "cannot perform cluster-reset while server URL is set - remove server",
            "`server` setting",
        ),
        ("kubelet is configured to not run on a host using cgroup v1.", "cgroup v1"),
        ("start managed database: etcd: snapshot path does not exist: /x", "snapshot to restore"),
        ("bootstrap data already found and encrypted with different token", "other data"),
        ("401 Unauthorized\npanic: etcdserver: mvcc: database space exceeded", "quota"),
        ("unable to verify password for node a1: hash does not match", "password"),
        (
            "msg=\"Waiting for other members to finish joining etcd cluster: etcdserver: too many learner members \
             in cluster\"",
            "one at a time",
        ),
        (
            "Failed to test etcd connection: this server has not yet been promoted from learner to voting member",
            "caught up",
        ),
        (
            "/var/lib/rancher/k3s/server/tls/x newer than datastore and could cause a cluster outage. Remove the \
             file(s) from disk",
            "clocks",
        ),
        ("x509: certificate has expired or is not yet valid: current time", "clock"),
        ("level=fatal msg=\"Error: containerd: exit status 1\"", "containerd does not start"),
        ("listen tcp 0.0.0.0:6443: bind: address already in use", "port"),
        ("dial tcp 10.0.0.1:6443: connect: connection refused", "cannot be reached"),
        (
            "Get \\\"https://10.0.0.1:6443/cacerts\\\": context deadline exceeded",
            "cannot be reached",
        ),
        ("tombstone file has been detected but --server is empty", "was removed"),
        ("failed to start: etcdserver: no leader", "no leader"),
        ("write /x: no space left on device", "disk is full"),
        ("connection refused\npanic: runtime error: invalid memory address", "crashed"),
        ("level=fatal msg=\"flag provided but not defined: -tls-san\"", "does not know a setting"),
        (
            "level=fatal msg=\"Error: server requires additional privilege when not run with\"",
            "root",
        ),
        (
            "this server is not a member of the etcd cluster. Found [a=b], expect: c=d",
            "does not have",
        ),
    ];

    #[test]
    fn every_known_text_leads_to_its_cause() {
        for (line, expected) in CASES {
            let found = diagnose(line).unwrap_or_else(|| panic!("{line}"));
            assert!(found.cause.contains(expected), "{line}\n{found:?}");
            assert!(!found.remedy.is_empty());
        }
        assert_eq!(diagnose("level=info msg=\"Starting k3s v1.36.3+k3s1\""), None);
        assert_eq!(diagnose(""), None);
    }

    #[test]
    fn a_server_is_not_blamed_for_the_password_of_another_node() {
        let line = "unable to verify password for node a1: hash does not match";
        assert_eq!(classify(line), Some(LogCause::UnverifiedNode));
        assert_eq!(classify("error: Node password rejected"), Some(LogCause::NodePassword));
    }

    #[test]
    fn harmless_lines_are_not_diagnosed() {
        assert_eq!(diagnose("msg=\"Unknown flag --x found in config.yaml, skipping\""), None);
        assert_eq!(diagnose("level=info msg=\"NOSPACE disarmed successfully\""), None);
    }

    #[test]
    fn encryption_keys_are_never_to_be_removed() {
        let log =
            format!("/d/server/cred/encryption-config.json, /d/x {NEWER_THAN_DATASTORE}. Remove");
        assert!(diagnose(&log).unwrap().remedy.starts_with("do NOT remove"));
    }

    #[test]
    fn a_crash_or_a_shutdown_shows_its_cause_and_not_its_trace() {
        let trace = "main.run(0x1)\n\t/go/src/io/io.go:35 +0x5b\n".repeat(20);
        let log = format!("a\npanic: boom\n\ngoroutine 1 [running]:\n{trace}b");
        assert_eq!(log_excerpt(&log, 1), "panic: boom\nb");
        let cause = "level=error msg=\"Shutdown request received: kubelet exited\"";
        assert_eq!(log_excerpt(&format!("{cause}\na\nb"), 1), format!("{cause}\nb"));
    }

    #[test]
    fn the_cause_wins_over_its_consequences() {
        let log = "dial tcp: connection refused\nduplicate node name found\netcdserver: no leader";
        assert!(diagnose(log).unwrap().cause.contains("this name"));
    }

    #[test]
    fn a_rejected_flag_is_not_blamed_on_the_network() {
        let log = "dial tcp: connection refused\nError: unknown flag: --x";
        assert!(diagnose(log).unwrap().cause.contains("rejects one of its settings"));
    }

    #[test]
    fn an_unknown_fatal_error_is_not_blamed_on_the_network() {
        assert_eq!(diagnose("dial tcp: connection refused\nlevel=fatal msg=\"bad key\""), None);
        assert_eq!(
            classify("level=fatal msg=\"no route to host\""),
            Some(LogCause::UnreachableServer)
        );
    }

    #[test]
    fn a_start_that_waits_for_its_own_components_is_not_blamed_on_the_network() {
        for peer in ["tcp 127.0.0.1:2379", "unix /run/k3s/containerd/containerd.sock"] {
            assert_eq!(diagnose(&format!("dial {peer}: connect: connection refused")), None);
        }
        let join = "failed to get CA certs: Get https://127.0.0.1:6444/cacerts: i/o timeout";
        assert_eq!(classify(join), Some(LogCause::UnreachableServer));
    }

    #[test]
    fn the_cause_of_a_kubelets_exit_is_not_displaced_by_its_pods() {
        let cause = r#"E0101 kubelet.go:1703] "Failed to start ContainerManager" err="invalid Node Allocatable""#;
        let pods =
            "k3s.service: Unit process 7 (containerd-shim) remains running after unit stopped.\n";
        assert_eq!(
            log_excerpt(&format!("{cause}\na\nb\n{}", pods.repeat(9)), 1),
            format!("{cause}\nb")
        );
    }

    #[test]
    fn excerpt_keeps_old_fatal_lines() {
        let log = "a\nlevel=fatal msg=x\nlevel=fatal msg=x\nb\nc\nd";
        assert_eq!(log_excerpt(log, 2), "level=fatal msg=x\nc\nd");
    }

    #[test]
    fn a_containerd_that_stays_down_is_not_taken_for_an_unreachable_server() {
        let line = "msg=\"Waiting for containerd startup: dial unix: connection refused\"\n";
        assert_eq!(classify(&line.repeat(20)), Some(LogCause::Containerd));
    }
}
