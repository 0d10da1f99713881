//! Connects the pods: a bridge on each node, and a route to each other node's pod network.
//!
//! With `cni: none`, the user's own plugin does this, and the node only watches its registration.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use k3sup_rs_addons::nodes::{NODES, Node};
use k3sup_rs_addons::policy::BRIDGE;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::Mirror;
use serde_json::json;
use tokio::sync::watch;

use super::credentials::ComponentFiles;
use super::health::Health;
use super::packet_filter::{self, REPAIR_INTERVAL};
use super::process::output;
use super::routes::{self, Topology};
use super::worker::{KUBELET, runtime_socket};
use super::{containerd, pod_addresses};
use crate::node::config::{ClusterNetwork, KubernetesConfig, NodeConfig};

pub(super) const NAME: &str = "the pod network";

/// The condition that the API responds, and has this node.
pub(super) const REGISTERED: &str = "the registration";

/// The directory in which CNI plugins that run as pods install themselves.
const SHARED_PLUGIN_DIR: &str = "/opt/cni/bin";

/// The directories of the plugins in the packages of Debian, of Fedora and Alpine, and of upstream.
const PLUGIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/usr/libexec/cni", SHARED_PLUGIN_DIR];

const BRIDGE_FILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

/// The interval at which a missing registration is checked.
const REGISTRATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which a healthy kubelet's Node may be missing. A kubelet registers only when it starts.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(45);

const NOT_REGISTERED: &str = "the kubelet has not registered the node yet";

const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct PodNetwork {
    pub(super) plugin_dir: PathBuf,
    pub(super) config_dir: PathBuf,
    has_bridge: bool,
    name: String,
    address: IpAddr,
    cluster_cidr: String,
    runtime_socket: PathBuf,
}

impl PodNetwork {
    /// Finds the plugins, and lets the kernel forward and filter the pods' traffic.
    pub(super) async fn prepare(
        config: &KubernetesConfig,
        node: &NodeConfig,
        network: &ClusterNetwork,
        files: &ComponentFiles,
    ) -> Result<Self, String> {
        let has_plugins = |directory: &&Path| directory.join("bridge").exists();
        let packaged = PLUGIN_DIRS.into_iter().map(Path::new).find(has_plugins);
        let packaged = packaged.ok_or_else(|| {
            format!("the CNI plugins are not installed in any of {}", PLUGIN_DIRS.join(", "))
        })?;
        enable_forwarding().await?;
        // Another runtime reads only the usual directories.
        let is_private = config.has_bridge && config.runtime_endpoint.is_none();
        if !config.has_bridge {
            share_plugins(packaged).map_err(|error| {
                format!("cannot copy the CNI plugins to {SHARED_PLUGIN_DIR}: {error}")
            })?;
        }
        let config_dir = if is_private { files.path("cni") } else { "/etc/cni/net.d".into() };
        std::fs::create_dir_all(&config_dir)
            .map_err(|error| format!("{}: {error}", config_dir.display()))?;
        Ok(Self {
            plugin_dir: if config.has_bridge {
                packaged.to_owned()
            } else {
                SHARED_PLUGIN_DIR.into()
            },
            config_dir,
            has_bridge: config.has_bridge,
            name: node.name.clone(),
            address: node.ip(),
            cluster_cidr: network.cluster_cidr.clone(),
            runtime_socket: runtime_socket(config).into(),
        })
    }

    /// Keeps the network in step with the cluster's nodes. Returns only if the worker must start over.
    pub(super) async fn maintain(&self, client: &Client, health: &Health) -> String {
        let (sender, mut topology) = watch::channel(Topology::new());
        // Repairs use the last known nodes, and so go on without the API.
        let repair = async {
            health.wait_until(REGISTERED, true).await;
            loop {
                let current = topology.borrow_and_update().clone();
                let result = self.apply(&current, health).await;
                let delay = if result.is_ok() { REPAIR_INTERVAL } else { RETRY_DELAY };
                health.set(NAME, result);
                let _ = tokio::time::timeout(delay, topology.changed()).await;
            }
        };
        tokio::select! {
            reason = self.watch_nodes(client, health, &sender) => reason,
            reason = repair => reason,
            reason = self.restart_unreachable_pods(health, &sender) => reason,
        }
    }

    /// Never returns. It runs beside the repairs, because a pod may take its whole grace period to stop.
    async fn restart_unreachable_pods(
        &self,
        health: &Health,
        topology: &watch::Sender<Topology>,
    ) -> String {
        loop {
            tokio::time::sleep(REPAIR_INTERVAL).await;
            let network = topology.borrow().get(&self.name).and_then(|(network, _)| *network);
            if let Some(network) = network.filter(|_| self.has_bridge && health.is_healthy(NAME))
                && let Err(error) =
                    pod_addresses::restart_pods_outside(&self.runtime_socket, network).await
            {
                // The runtime has its own health check, and the first pod creates the directory.
                tracing::debug!("cannot compare the addresses of the pods: {error}");
            }
        }
    }

    async fn watch_nodes(
        &self,
        client: &Client,
        health: &Health,
        topology: &watch::Sender<Topology>,
    ) -> String {
        let (mut nodes, mut last_seen) = (Mirror::<Node>::new(client, NODES), Instant::now());
        loop {
            let _ = tokio::time::timeout(REGISTRATION_CHECK_INTERVAL, nodes.changed()).await;
            let known = nodes.objects().into_iter().flatten();
            let current: Topology = known
                .map(|(key, node)| (key.name.clone(), (node.pod_network(), node.address())))
                .collect();
            let (is_registered, error) = (current.contains_key(&self.name), nodes.error());
            if *topology.borrow() != current {
                topology.send_replace(current);
            }
            health.set_condition(REGISTERED, is_registered && error.is_none());
            if !is_registered {
                let reason = error.map(|error| format!("cannot list the nodes: {error}"));
                health.set(NAME, Err(reason.unwrap_or_else(|| NOT_REGISTERED.to_owned())));
            }
            if is_registered || error.is_some() || !health.is_healthy(KUBELET) {
                last_seen = Instant::now();
            } else if last_seen.elapsed() > REGISTRATION_TIMEOUT {
                return format!(
                    "the cluster has no Node {}; the kubelet is restarted to register it",
                    self.name
                );
            }
        }
    }

    async fn apply(&self, topology: &Topology, health: &Health) -> Result<(), String> {
        let (own_network, _) = topology.get(&self.name).ok_or(NOT_REGISTERED)?;
        enable_forwarding().await?;
        if !self.config_dir.exists() {
            std::fs::create_dir_all(&self.config_dir)
                .map_err(|error| format!("{}: {error}", self.config_dir.display()))?;
            health
                .request_restart(containerd::NAME, "the CNI directory that it watched was deleted");
        }
        if !self.has_bridge {
            return Ok(());
        }
        let own_network =
            own_network.ok_or("the controller manager has not assigned it a network yet")?;
        packet_filter::ensure_pod_rules(&self.cluster_cidr).await?;
        let warnings = routes::ensure(&self.cluster_cidr, &self.name, topology).await?;
        health.set_warnings("pod-network", warnings);
        // This comes last, because it makes the node Ready.
        let (path, text) = (
            self.config_dir.join("10-k3sup.conflist"),
            bridge_config(own_network, mtu(self.address)),
        );
        if !std::fs::read_to_string(&path).is_ok_and(|current| current == text) {
            k3sup_rs_core::fs::write_atomic(&path, text.as_bytes())
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

async fn enable_forwarding() -> Result<(), String> {
    if !Path::new(BRIDGE_FILTER).exists() {
        output(Path::new("modprobe"), &["br_netfilter"]).await?;
    }
    for setting in [BRIDGE_FILTER, "/proc/sys/net/ipv4/ip_forward"] {
        if !std::fs::read_to_string(setting).is_ok_and(|value| value.trim() == "1") {
            std::fs::write(setting, "1")
                .map_err(|error| format!("cannot set {setting}: {error}"))?;
        }
    }
    Ok(())
}

fn bridge_config(network: Ipv4Net, mtu: u32) -> String {
    let bridge = json!({
        "type": "bridge",
        "bridge": BRIDGE,
        "isDefaultGateway": true,
        "forceAddress": true,
        "hairpinMode": true,
        "mtu": mtu,
        "ipam": { "type": "host-local", "ranges": [[{ "subnet": network.to_string() }]] },
    });
    let port_map = json!({ "type": "portmap", "capabilities": { "portMappings": true } });
    format!(
        "{:#}\n",
        json!({ "cniVersion": "0.4.0", "name": "k3sup", "plugins": [bridge, port_map] })
    )
}

/// Returns the MTU of the interface with `address`.
fn mtu(address: IpAddr) -> u32 {
    let interface = if_addrs::get_if_addrs()
        .unwrap_or_default()
        .into_iter()
        .find(|interface| interface.ip() == address);
    let text = interface.and_then(|interface| {
        std::fs::read_to_string(format!("/sys/class/net/{}/mtu", interface.name)).ok()
    });
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(1500)
}

/// Copies the basic plugins to where other plugins and containerd expect them. A link would let an
/// installer overwrite the package's file.
fn share_plugins(packaged: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(SHARED_PLUGIN_DIR)?;
    for plugin in ["bandwidth", "bridge", "host-local", "loopback", "portmap"] {
        let target = Path::new(SHARED_PLUGIN_DIR).join(plugin);
        if !target.exists() {
            let partial = target.with_extension("part");
            std::fs::copy(packaged.join(plugin), &partial)?;
            std::fs::rename(partial, target)?;
        }
    }
    Ok(())
}
