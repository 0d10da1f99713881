//! The tables of supported flags, and of the K3s flags that this node lacks.

/// The kind of value that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFlagKind {
    /// No value, or `true`/`false`.
    Switch,
    /// One value.
    Text,
    /// One value that YAML must not read as a number: `0600` or `0123` would change.
    Quoted,
    /// Multiple values, which may also be comma-separated.
    List,
    /// Multiple values, in which commas are literal.
    Repeated,
}

/// One flag of `server` or `agent`.
#[derive(Clone, Copy, Debug)]
pub struct NodeFlag {
    /// The long name, which is also the key in the configuration file.
    pub name: &'static str,
    /// The short name, which is also accepted as a key in the configuration file.
    pub short: Option<char>,
    /// The environment variable that sets the flag.
    pub env: Option<&'static str>,
    /// The kind of value.
    pub kind: NodeFlagKind,
    /// The commands that accept the flag.
    pub commands: FlagScope,
}

/// The commands that accept a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagScope {
    /// `server` and `agent`.
    Both,
    /// `server`.
    Server,
    /// `agent`.
    Agent,
}

/// A command that reads the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCommand {
    /// `server`
    Server,
    /// `agent`
    Agent,
}

impl NodeCommand {
    /// Returns whether the command accepts `flag`.
    pub fn has(self, flag: &NodeFlag) -> bool {
        match flag.commands {
            FlagScope::Both => true,
            FlagScope::Server => self == Self::Server,
            FlagScope::Agent => self == Self::Agent,
        }
    }

    /// Returns the command's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }

    /// Returns the flag for a key of the configuration file.
    pub fn flag(self, key: &str) -> Option<&'static NodeFlag> {
        FLAGS.iter().filter(|flag| self.has(flag)).find(|flag| {
            flag.name == key || flag.short.is_some_and(|short| key.chars().eq([short]))
        })
    }
}

const fn flag(
    name: &'static str,
    short: Option<char>,
    env: Option<&'static str>,
    kind: NodeFlagKind,
    commands: FlagScope,
) -> NodeFlag {
    NodeFlag { name, short, env, kind, commands }
}

/// The supported flags. `config` is not listed, because it cannot appear in the file that it names.
pub const FLAGS: &[NodeFlag] = &[
    flag("token", Some('t'), Some("K3S_TOKEN"), NodeFlagKind::Quoted, FlagScope::Both),
    flag("token-file", None, Some("K3S_TOKEN_FILE"), NodeFlagKind::Text, FlagScope::Both),
    flag("agent-token", None, Some("K3S_AGENT_TOKEN"), NodeFlagKind::Quoted, FlagScope::Server),
    flag(
        "agent-token-file",
        None,
        Some("K3S_AGENT_TOKEN_FILE"),
        NodeFlagKind::Text,
        FlagScope::Server,
    ),
    flag("server", Some('s'), Some("K3S_URL"), NodeFlagKind::Text, FlagScope::Both),
    flag("cluster-init", None, Some("K3S_CLUSTER_INIT"), NodeFlagKind::Switch, FlagScope::Server),
    flag("cluster-reset", None, Some("K3S_CLUSTER_RESET"), NodeFlagKind::Switch, FlagScope::Server),
    flag("cluster-reset-restore-path", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("data-dir", Some('d'), Some("K3S_DATA_DIR"), NodeFlagKind::Text, FlagScope::Both),
    flag("bind-address", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("https-listen-port", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("advertise-address", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("tls-san", None, None, NodeFlagKind::List, FlagScope::Server),
    flag("node-name", None, Some("K3S_NODE_NAME"), NodeFlagKind::Text, FlagScope::Both),
    flag("node-ip", Some('i'), None, NodeFlagKind::List, FlagScope::Both),
    flag("node-label", None, None, NodeFlagKind::Repeated, FlagScope::Both),
    flag("node-taint", None, None, NodeFlagKind::Repeated, FlagScope::Both),
    flag(
        "write-kubeconfig",
        Some('o'),
        Some("K3S_KUBECONFIG_OUTPUT"),
        NodeFlagKind::Text,
        FlagScope::Server,
    ),
    flag(
        "write-kubeconfig-mode",
        None,
        Some("K3S_KUBECONFIG_MODE"),
        NodeFlagKind::Quoted,
        FlagScope::Server,
    ),
    flag("etcd-arg", None, None, NodeFlagKind::Repeated, FlagScope::Server),
    flag("etcd-disable-snapshots", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag("etcd-snapshot-schedule-cron", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-snapshot-retention", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-snapshot-dir", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-snapshot-name", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-snapshot-compress", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag("etcd-s3", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag("etcd-s3-endpoint", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-endpoint-ca", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-skip-ssl-verify", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag("etcd-s3-insecure", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag(
        "etcd-s3-access-key",
        None,
        Some("AWS_ACCESS_KEY_ID"),
        NodeFlagKind::Quoted,
        FlagScope::Server,
    ),
    flag(
        "etcd-s3-secret-key",
        None,
        Some("AWS_SECRET_ACCESS_KEY"),
        NodeFlagKind::Quoted,
        FlagScope::Server,
    ),
    flag(
        "etcd-s3-session-token",
        None,
        Some("AWS_SESSION_TOKEN"),
        NodeFlagKind::Quoted,
        FlagScope::Server,
    ),
    flag("etcd-s3-bucket", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-bucket-lookup-type", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-region", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-folder", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-retention", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-proxy", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("etcd-s3-timeout", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("lb-server-port", None, Some("K3S_LB_SERVER_PORT"), NodeFlagKind::Text, FlagScope::Agent),
    flag("debug", None, Some("K3S_DEBUG"), NodeFlagKind::Switch, FlagScope::Both),
    flag("log", Some('l'), None, NodeFlagKind::Text, FlagScope::Both),
    flag(KUBERNETES_DIR, None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("cluster-cidr", None, None, NodeFlagKind::List, FlagScope::Server),
    flag("service-cidr", None, None, NodeFlagKind::List, FlagScope::Server),
    flag("cluster-dns", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("cluster-domain", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("service-node-port-range", None, None, NodeFlagKind::Text, FlagScope::Server),
    flag("disable-agent", None, None, NodeFlagKind::Switch, FlagScope::Both),
    flag("disable-kube-proxy", None, None, NodeFlagKind::Switch, FlagScope::Both),
    flag("disable", None, None, NodeFlagKind::List, FlagScope::Server),
    flag("disable-network-policy", None, None, NodeFlagKind::Switch, FlagScope::Server),
    flag("default-local-storage-path", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("cni", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("container-runtime-endpoint", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("pause-image", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("private-registry", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("snapshotter", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("resolv-conf", None, None, NodeFlagKind::Text, FlagScope::Both),
    flag("kube-apiserver-arg", None, None, NodeFlagKind::Repeated, FlagScope::Server),
    flag("kube-controller-manager-arg", None, None, NodeFlagKind::Repeated, FlagScope::Server),
    flag("kube-scheduler-arg", None, None, NodeFlagKind::Repeated, FlagScope::Server),
    flag("kubelet-arg", None, None, NodeFlagKind::Repeated, FlagScope::Both),
    flag("kube-proxy-arg", None, None, NodeFlagKind::Repeated, FlagScope::Both),
];

/// The flag that turns Kubernetes on. The flags after it in [`FLAGS`] need it.
pub const KUBERNETES_DIR: &str = "kubernetes-dir";

/// Returns the flags of Kubernetes, starting with [`KUBERNETES_DIR`].
pub fn kubernetes_flags() -> impl Iterator<Item = &'static NodeFlag> {
    FLAGS.iter().skip_while(|flag| flag.name != KUBERNETES_DIR)
}

/// The flags of `k3s server` and `k3s agent` that this node lacks. They are rejected by name, so
/// that a configuration that relies on one is not silently accepted.
pub const K3S_ONLY: &[&str] = k3sup_rs_cluster::k3s::K3S_ONLY;

/// Returns the keys that are valid only in a server's file.
pub fn server_keys() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().filter(|flag| flag.commands == FlagScope::Server).map(|flag| flag.name)
}

/// Returns the error message for a `key` that the command does not accept.
pub fn unsupported_key_message(command: NodeCommand, key: &str) -> String {
    if K3S_ONLY.binary_search(&key).is_ok() {
        return format!("--{key} is a K3s flag that this node does not have");
    }
    if FLAGS.iter().any(|flag| flag.name == key) {
        return format!("--{key} is not a flag of `{}`", command.name());
    }
    format!("unknown key `{key}`")
}
