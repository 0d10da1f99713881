//! The flags of `k3s server` and `k3s agent` (k3s `pkg/cli/cmds/server.go` and `agent.go`).

use self::K3sFlagType::{
    Address, Addresses, Duration, Integer, List, Networks, Port, Switch, Text, Words,
};
use crate::layout::{Distribution, Role};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum K3sFlagType {
    /// A boolean, which takes no separate value on a command line.
    Switch,
    /// A whole number.
    Integer,
    /// A port number.
    Port,
    /// A Go duration.
    Duration,
    /// A single text.
    Text,
    /// An IP address of the node, or a wildcard.
    Address,
    /// A list whose items may contain commas.
    List,
    /// A list of words, which commas may separate.
    Words,
    /// A list of IP addresses, which commas may separate.
    Addresses,
    /// A list of networks, which commas may separate.
    Networks,
}

impl K3sFlagType {
    /// Returns whether the flag may be repeated, so that its values accumulate.
    pub(crate) fn is_list(self) -> bool {
        self == List || self.is_comma_separated()
    }

    pub(crate) fn is_comma_separated(self) -> bool {
        matches!(self, Words | Addresses | Networks)
    }
}

/// Whether an inventory may put a flag in `config`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlagStatus {
    /// It may.
    Setting,
    /// k3sup-rs manages the flag. The text says what to do instead.
    Managed(&'static str),
    /// Current releases of K3s lack the flag.
    Removed,
}

/// A setting of the servers that an agent fetches when it starts, and then keeps (k3s
/// `pkg/agent/config/config.go`, `get`).
#[derive(Clone, Copy, Debug)]
pub struct AgentSetting {
    /// The only distribution whose agents depend on it, or `None` for both.
    pub distribution: Option<Distribution>,
    /// The value that applies while it is not set.
    pub default: &'static str,
    /// The value with which the user's own software takes over, so that the user decides when agents restart.
    pub external: Option<&'static str>,
    /// What fails until the agents have restarted too.
    pub interruption: Option<&'static str>,
}

const FETCHED: AgentSetting =
    AgentSetting { distribution: None, default: "", external: None, interruption: None };
const FETCHED_BY_K3S: AgentSetting =
    AgentSetting { distribution: Some(Distribution::K3s), ..FETCHED };
const SWITCH_OF_K3S: AgentSetting = AgentSetting { default: "false", ..FETCHED_BY_K3S };

/// K3s's agents learn a new port from the endpoints of the API servers.
const SERVER_PORT: AgentSetting = AgentSetting {
    distribution: Some(Distribution::Embedded),
    default: "6443",
    interruption: Some(
        "they reach no server. They may turn NotReady, and their pods then get no requests",
    ),
    ..FETCHED
};

const FLANNEL_BACKEND: AgentSetting = AgentSetting {
    default: "vxlan",
    external: Some("none"),
    interruption: Some("their pods may not reach the pods on the servers"),
    ..FETCHED_BY_K3S
};

/// The harm that a new value does to a running cluster, and that no verification of a node would notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hazard {
    /// K3s keeps the old port in the kubeconfigs of its own components, so it does not start (k3s issue
    /// 8030). Pods may then not reach the API even after a rollback.
    ServerPort,
    /// Running pods keep the old DNS domain.
    PodDomain,
    /// Services keep their node ports outside the new range, but cannot be created again with them.
    NodePorts,
    /// The value lists packaged components, which are removed.
    DisablesListed,
    /// The switch removes the packaged component of this name.
    Disables(&'static str),
    /// K3s keeps the value in this annotation of the Node after the setting is removed (`pkg/agent/run.go`).
    Annotation(&'static str),
}

/// A flag of K3s, which is also a key of its configuration file.
#[derive(Debug)]
pub struct K3sFlag {
    /// The name, without leading dashes.
    pub name: &'static str,
    /// The type of the value.
    pub value_type: K3sFlagType,
    /// Whether the value belongs to an individual node rather than to its role.
    pub is_per_node: bool,
    /// Whether the value must be equal on all servers. K3s compares most of these flags on join
    /// (`CriticalControlArgs` in k3s `pkg/daemons/config/types.go`); the others break a cluster if
    /// they differ.
    pub(super) is_cluster_wide: bool,
    /// The only role that has the flag, or `None` if both have it.
    pub(super) role: Option<Role>,
    pub(super) status: FlagStatus,
    /// A short or an old name.
    pub alias: Option<&'static str>,
    /// The environment variable that K3s reads if the flag is not set.
    pub(crate) env: Option<&'static str>,
    pub(crate) is_on_by_default: bool,
    /// Whether agents must restart for a new value.
    pub for_agents: Option<AgentSetting>,
    /// What `up` must rule out before it applies a new value.
    pub hazard: Option<Hazard>,
}

const fn node(name: &'static str, value_type: K3sFlagType) -> K3sFlag {
    K3sFlag {
        name,
        value_type,
        is_per_node: false,
        is_cluster_wide: false,
        role: None,
        status: FlagStatus::Setting,
        alias: None,
        env: None,
        is_on_by_default: false,
        for_agents: None,
        hazard: None,
    }
}

const fn server(name: &'static str, value_type: K3sFlagType) -> K3sFlag {
    K3sFlag { role: Some(Role::Server), ..node(name, value_type) }
}

const fn agent(name: &'static str, value_type: K3sFlagType) -> K3sFlag {
    K3sFlag { role: Some(Role::Agent), ..node(name, value_type) }
}

impl K3sFlag {
    const fn per_node(self) -> Self {
        Self { is_per_node: true, ..self }
    }

    const fn cluster_wide(self) -> Self {
        Self { is_cluster_wide: true, ..self }
    }

    const fn for_agents(self, setting: AgentSetting) -> Self {
        Self { for_agents: Some(setting), ..self }
    }

    const fn hazard(self, hazard: Hazard) -> Self {
        Self { hazard: Some(hazard), ..self }
    }

    const fn managed(self, hint: &'static str) -> Self {
        Self { status: FlagStatus::Managed(hint), ..self }
    }

    const fn removed(self) -> Self {
        Self { status: FlagStatus::Removed, ..self }
    }

    const fn alias(self, name: &'static str) -> Self {
        Self { alias: Some(name), ..self }
    }

    const fn env(self, name: &'static str) -> Self {
        Self { env: Some(name), ..self }
    }

    const fn on_by_default(self) -> Self {
        Self { is_on_by_default: true, ..self }
    }
}

/// Every flag that this program knows.
pub(crate) static FLAGS: &[K3sFlag] = &[
    // Settings of servers and agents.
    node("debug", Switch).env("K3S_DEBUG"),
    node("v", Integer),
    node("vmodule", Text),
    node("alsologtostderr", Switch),
    node("bind-address", Address),
    node("node-label", List).per_node(),
    node("node-taint", List).per_node(),
    node("node-ip", Addresses).alias("i").per_node(),
    node("node-external-ip", Addresses).per_node().hazard(Hazard::Annotation("k3s.io/external-ip")),
    node("node-internal-dns", List).per_node(),
    node("node-external-dns", List).per_node(),
    node("resolv-conf", Text).env("K3S_RESOLV_CONF"),
    node("flannel-iface", Text),
    node("flannel-conf", Text),
    node("flannel-cni-conf", Text),
    node("kubelet-arg", List),
    node("kube-proxy-arg", List),
    node("protect-kernel-defaults", Switch),
    node("selinux", Switch).env("K3S_SELINUX"),
    node("lb-server-port", Port).env("K3S_LB_SERVER_PORT"),
    node("private-registry", Text),
    node("airgap-extra-registry", List),
    node("pause-image", Text),
    node("snapshotter", Text),
    node("container-runtime-endpoint", Text),
    node("docker", Switch),
    node("default-runtime", Text),
    node("image-service-endpoint", Text),
    node("disable-default-registry-endpoint", Switch),
    node("nonroot-devices", Switch),
    node("vpn-auth", Text).env("K3S_VPN_AUTH"),
    node("vpn-auth-file", Text).env("K3S_VPN_AUTH_FILE"),
    node("image-credential-provider-bin-dir", Text),
    node("image-credential-provider-config", Text),
    node("prefer-bundled-bin", Switch),
    node("rootless", Switch),
    node("enable-pprof", Switch),
    // Settings of servers.
    server("https-listen-port", Port)
        .cluster_wide()
        .for_agents(SERVER_PORT)
        .hazard(Hazard::ServerPort),
    server("supervisor-port", Port).env("K3S_SUPERVISOR_PORT"),
    server("apiserver-port", Port).env("K3S_APISERVER_PORT"),
    server("apiserver-bind-address", Address).env("K3S_APISERVER_BIND_ADDRESS"),
    server("advertise-address", Address),
    server("advertise-port", Port),
    server("tls-san", Words),
    server("tls-san-security", Switch).on_by_default(),
    server("cluster-cidr", Networks).cluster_wide(),
    server("service-cidr", Networks).cluster_wide(),
    server("service-node-port-range", Text).for_agents(FETCHED_BY_K3S).hazard(Hazard::NodePorts),
    server("cluster-dns", Addresses).cluster_wide().for_agents(FETCHED),
    server("cluster-domain", Text).cluster_wide().for_agents(FETCHED).hazard(Hazard::PodDomain),
    server("flannel-backend", Text).cluster_wide().for_agents(FLANNEL_BACKEND),
    server("flannel-ipv6-masq", Switch).cluster_wide().for_agents(SWITCH_OF_K3S),
    server("flannel-external-ip", Switch).cluster_wide().for_agents(SWITCH_OF_K3S),
    server("egress-selector-mode", Text).cluster_wide().for_agents(FETCHED_BY_K3S),
    server("servicelb-namespace", Text),
    server("write-kubeconfig-mode", Text).env("K3S_KUBECONFIG_MODE"),
    server("write-kubeconfig-group", Text).env("K3S_KUBECONFIG_GROUP"),
    server("helm-job-image", Text),
    server("kube-apiserver-arg", List),
    server("etcd-arg", List),
    server("kube-controller-manager-arg", List).alias("kube-controller-arg"),
    server("kube-controller-arg", List),
    server("kube-scheduler-arg", List),
    server("kube-cloud-controller-manager-arg", List).alias("kube-cloud-controller-arg"),
    server("kube-cloud-controller-arg", List),
    server("helm-controller-arg", List),
    server("kine-tls", Switch),
    server("etcd-expose-metrics", Switch),
    server("etcd-disable-snapshots", Switch),
    server("etcd-snapshot-name", Text),
    server("etcd-snapshot-schedule-cron", Text),
    server("etcd-snapshot-reconcile-interval", Duration),
    server("etcd-snapshot-restrictions", List),
    server("etcd-snapshot-retention", Integer),
    server("etcd-snapshot-dir", Text),
    server("etcd-snapshot-compress", Switch),
    server("etcd-s3", Switch),
    server("etcd-s3-endpoint", Text),
    server("etcd-s3-endpoint-ca", Text),
    server("etcd-s3-skip-ssl-verify", Switch),
    server("etcd-s3-insecure", Switch),
    server("etcd-s3-access-key", Text).env("AWS_ACCESS_KEY_ID"),
    server("etcd-s3-secret-key", Text).env("AWS_SECRET_ACCESS_KEY"),
    server("etcd-s3-session-token", Text).env("AWS_SESSION_TOKEN"),
    server("etcd-s3-bucket", Text),
    server("etcd-s3-bucket-lookup-type", Text),
    server("etcd-s3-region", Text),
    server("etcd-s3-folder", Text),
    server("etcd-s3-retention", Integer),
    server("etcd-s3-proxy", Text),
    server("etcd-s3-config-secret", Text),
    server("etcd-s3-timeout", Duration),
    server("default-local-storage-path", Text),
    server("disable", Words).hazard(Hazard::DisablesListed),
    server("disable-scheduler", Switch).per_node(),
    server("disable-cloud-controller", Switch).cluster_wide(),
    server("disable-kube-proxy", Switch)
        .cluster_wide()
        .for_agents(SWITCH_OF_K3S)
        .hazard(Hazard::Disables("kube-proxy")),
    server("disable-network-policy", Switch).cluster_wide().for_agents(SWITCH_OF_K3S),
    server("disable-helm-controller", Switch).cluster_wide(),
    server("disable-apiserver", Switch).per_node(),
    server("disable-controller-manager", Switch).per_node(),
    server("disable-etcd", Switch).per_node(),
    server("disable-agent", Switch),
    server("embedded-registry", Switch).cluster_wide().for_agents(SWITCH_OF_K3S),
    server("supervisor-metrics", Switch).cluster_wide().for_agents(SWITCH_OF_K3S),
    server("secrets-encryption", Switch).cluster_wide(),
    server("secrets-encryption-provider", Text).cluster_wide(),
    server("system-default-registry", Text)
        .env("K3S_SYSTEM_DEFAULT_REGISTRY")
        .for_agents(FETCHED_BY_K3S),
    // Settings of agents.
    agent("disable-apiserver-lb", Switch),
    // Flags that `config` must not contain.
    node("node-name", Text)
        .env("K3S_NODE_NAME")
        .managed("a node is named after its host in the inventory"),
    node("with-node-id", Switch)
        .managed("a node is named after its host in the inventory, where names are already unique"),
    node("token", Text).alias("t").env("K3S_TOKEN").managed("set the variable `token`"),
    node("token-file", Text).env("K3S_TOKEN_FILE").managed("set the variable `token`"),
    server("agent-token", Text).env("K3S_AGENT_TOKEN").managed("set the variable `agent_token`"),
    server("agent-token-file", Text)
        .env("K3S_AGENT_TOKEN_FILE")
        .managed("set the variable `agent_token`"),
    node("server", Text).alias("s").env("K3S_URL").managed(
        "it is derived from the state of the servers; `api_endpoint` names a load balancer",
    ),
    server("cluster-init", Switch).env("K3S_CLUSTER_INIT").managed(
        "it is derived from the state of the servers, so that no second cluster is created",
    ),
    server("cluster-reset", Switch)
        .env("K3S_CLUSTER_RESET")
        .managed("a cluster reset is a one-time operation, not a setting"),
    server("cluster-reset-restore-path", Text)
        .managed("a restore is a one-time operation, not a setting"),
    server("datastore-endpoint", Text)
        .env("K3S_DATASTORE_ENDPOINT")
        .managed("set the variable `datastore_endpoint`"),
    server("datastore-cafile", Text)
        .env("K3S_DATASTORE_CAFILE")
        .managed("set the variable `datastore_cafile` to a file on the control node"),
    server("datastore-certfile", Text)
        .env("K3S_DATASTORE_CERTFILE")
        .managed("set the variable `datastore_certfile` to a file on the control node"),
    server("datastore-keyfile", Text)
        .env("K3S_DATASTORE_KEYFILE")
        .managed("set the variable `datastore_keyfile` to a file on the control node"),
    node("data-dir", Text)
        .alias("d")
        .env("K3S_DATA_DIR")
        .managed("the data is in /var/lib/rancher/k3s; mount a file system there"),
    server("write-kubeconfig", Text).alias("o").env("K3S_KUBECONFIG_OUTPUT").managed(
        "the kubeconfig is in /etc/rancher/k3s/k3s.yaml; `k3sup-rs kubeconfig` fetches it",
    ),
    server("write-kubeconfig-name", Text)
        .env("K3S_KUBECONFIG_NAME")
        .managed("use `k3sup-rs kubeconfig --context` to name the context"),
    node("log", Text).alias("l").managed(
        "with a log file, K3s reports that it is ready at once, so a successful start proves \
         nothing",
    ),
    // `K3S_CONFIG_FILE` is not listed: unlike the other variables, it overrides its flag.
    node("config", Text).alias("c").managed("k3sup-rs writes the configuration file itself"),
    // Flags that only old installations have.
    node("disable-selinux", Switch).removed(),
    node("no-flannel", Switch).removed(),
    server("no-deploy", List).removed(),
];
