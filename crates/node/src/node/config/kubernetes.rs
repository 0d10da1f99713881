//! The settings of the Kubernetes components, under K3s's names where K3s has them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::parse::ConfigValueReader;
use super::schema::{KUBERNETES_DIR, kubernetes_flags};

/// The components that take extra arguments, each in the flag `NAME-arg`.
const COMPONENTS: [&str; 5] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"];

/// K3s's names of the add-ons that `--disable` turns off. The node lacks the last two anyway.
const ADDONS: [&str; 4] = ["local-storage", "servicelb", "traefik", "metrics-server"];

/// The longest prefix of the pod network, which leaves room for one node's `/24`.
const CLUSTER_PREFIX_MAX: u8 = 24;

/// The settings of a node that runs Kubernetes.
#[derive(Clone, Debug)]
pub struct KubernetesConfig {
    /// The directory with the programs of a release.
    pub(crate) dir: PathBuf,
    /// The cluster's networks. An agent gets them from a server instead.
    pub network: ClusterNetwork,
    pub(crate) node_port_range: String,
    /// Whether the node runs a kubelet.
    pub runs_pods: bool,
    pub(crate) runs_kube_proxy: bool,
    /// Whether the node sets up the pod network. Otherwise the user installs a CNI plugin.
    pub(crate) has_bridge: bool,
    pub(crate) enforces_policies: bool,
    pub(crate) provides_volumes: bool,
    pub(crate) provides_addresses: bool,
    /// The directory of new local volumes.
    pub(crate) storage_dir: PathBuf,
    /// The socket of the user's own container runtime. Without one, the node runs containerd.
    pub runtime_endpoint: Option<String>,
    pub(crate) pause_image: Option<String>,
    /// The path of `registries.yaml`.
    pub(crate) registries: Option<PathBuf>,
    pub(crate) snapshotter: Option<String>,
    pub(crate) resolv_conf: Option<String>,
    /// The user's `name=value` arguments of each component.
    pub(crate) arguments: BTreeMap<&'static str, Vec<String>>,
}

/// The networks and names that all nodes of a cluster share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNetwork {
    /// The network of the pods.
    pub cluster_cidr: String,
    /// The network of the Services.
    pub service_cidr: String,
    /// The address of the `kubernetes` Service.
    pub(crate) api_address: Ipv4Addr,
    /// The address of the DNS Service.
    pub dns_address: Ipv4Addr,
    /// The DNS domain of the Services.
    pub domain: String,
}

impl KubernetesConfig {
    /// Reads the settings, or returns `None` if the node runs no Kubernetes.
    pub(super) fn read(reader: &mut ConfigValueReader<'_>) -> Option<Self> {
        let Some(dir) = reader.path(KUBERNETES_DIR) else {
            for flag in kubernetes_flags() {
                reader.refuse(flag.name, "needs Kubernetes: set `kubernetes_version` in the inventory, or --kubernetes-dir");
            }
            return None;
        };
        let cni = reader.string("cni");
        if cni.as_deref().is_some_and(|cni| !matches!(cni, "bridge" | "none")) {
            reader.refuse("cni", "must be `bridge` or `none`");
        }
        let runtime_endpoint = reader.string("container-runtime-endpoint");
        if runtime_endpoint.is_some() {
            for flag in ["pause-image", "private-registry", "snapshotter"] {
                reader.refuse(
                    flag,
                    "has no effect with --container-runtime-endpoint: set it in that runtime",
                );
            }
        }
        let disabled = reader.list("disable");
        if let Some(name) = disabled.iter().find(|name| !ADDONS.contains(&name.as_str())) {
            let hint = if name == "coredns" { "; set `kubernetes_dns: false` instead" } else { "" };
            reader.refuse(
                "disable",
                &format!("takes local-storage or servicelb, not `{name}`{hint}"),
            );
        }
        let storage_dir = reader.path("default-local-storage-path");
        if storage_dir.as_ref().is_some_and(|path| path.is_relative()) {
            reader.refuse("default-local-storage-path", "must be an absolute path");
        }
        let arguments = |name: &'static str| (name, reader.list(&format!("{name}-arg")));
        Some(Self {
            dir,
            arguments: COMPONENTS.map(arguments).into(),
            network: ClusterNetwork::read(reader),
            node_port_range: reader
                .string("service-node-port-range")
                .unwrap_or_else(|| "30000-32767".to_owned()),
            runs_pods: !reader.switch("disable-agent"),
            runs_kube_proxy: !reader.switch("disable-kube-proxy"),
            has_bridge: cni.is_none_or(|cni| cni == "bridge"),
            enforces_policies: !reader.switch("disable-network-policy"),
            provides_volumes: disabled.iter().all(|name| name != "local-storage"),
            provides_addresses: disabled.iter().all(|name| name != "servicelb"),
            storage_dir: storage_dir.unwrap_or_else(|| reader.data_dir().join("storage")),
            runtime_endpoint,
            pause_image: reader.string("pause-image"),
            registries: reader.path("private-registry"),
            snapshotter: reader.string("snapshotter"),
            resolv_conf: reader.string("resolv-conf"),
        })
    }
}

impl ClusterNetwork {
    fn read(reader: &mut ConfigValueReader<'_>) -> Self {
        let mut network = |flag: &str, second_octet: u8| {
            let default = Ipv4Net::new_assert(Ipv4Addr::new(10, second_octet, 0, 0), 16);
            let Some(text) = reader.string(flag) else { return default };
            let parsed = text.parse::<Ipv4Net>().ok().filter(|_| reader.list(flag).len() == 1);
            parsed.as_ref().map_or_else(
                || {
                    reader.refuse(flag, "must be one IPv4 network, such as 10.42.0.0/16");
                    default
                },
                Ipv4Net::trunc,
            )
        };
        let (pods, services) = (network("cluster-cidr", 42), network("service-cidr", 43));
        if pods.prefix_len() > CLUSTER_PREFIX_MAX {
            reader.refuse("cluster-cidr", "is too small: each node takes a /24 of it");
        }
        if pods.contains(&services) || services.contains(&pods) {
            reader
                .add_error(format!("--cluster-cidr {pods} and --service-cidr {services} overlap"));
        }
        let service_address =
            |index: u32| Ipv4Addr::from(u32::from(services.network()).saturating_add(index));
        let dns_address = reader
            .string("cluster-dns")
            .map_or(Some(service_address(10)), |text| text.parse().ok());
        if !dns_address.is_some_and(|address| services.contains(&address)) {
            reader.add_error(format!(
                "--cluster-dns must be one address in the network of the Services, {services}"
            ));
        }
        Self {
            cluster_cidr: pods.to_string(),
            service_cidr: services.to_string(),
            api_address: service_address(1),
            dns_address: dns_address.unwrap_or(Ipv4Addr::UNSPECIFIED),
            domain: reader.string("cluster-domain").unwrap_or_else(|| "cluster.local".to_owned()),
        }
    }
}
