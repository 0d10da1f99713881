//! Connects the pods: a bridge on each node, and a route to each other node's pod network.
//!
//! With `cni: none`, the user's own plugin does this, and the node only watches its registration.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::objects::Node;
use serde::Deserialize;
use serde_json::json;

use super::credentials::ComponentFiles;
use super::health::Health;
use super::process::output;
use super::worker::KUBELET;
use crate::node::config::{ClusterNetwork, KubernetesConfig, NodeConfig};

pub(super) const NAME: &str = "the pod network";

/// The directory in which CNI plugins that run as pods install themselves.
const SHARED_PLUGIN_DIR: &str = "/opt/cni/bin";

/// The directories of the plugins in the packages of Debian, of Fedora and Alpine, and of upstream.
const PLUGIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/usr/libexec/cni", SHARED_PLUGIN_DIR];

const BRIDGE_FILTER: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

/// The length of one watch in seconds, and thus the longest delay before a new node gets its route.
const WATCH_SECONDS: u32 = 2;

/// The interval at which routes and rules that something else has removed are restored.
const REPAIR_INTERVAL: Duration = Duration::from_secs(30);

/// The time for which a healthy kubelet's Node may be missing. A kubelet registers only when it starts.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(45);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The pod network and the address of each node, as far as they are known.
type Topology = BTreeMap<String, (Option<Ipv4Net>, Option<Ipv4Addr>)>;

pub(super) struct PodNetwork {
    pub(super) plugin_dir: PathBuf,
    pub(super) config_dir: PathBuf,
    has_bridge: bool,
    name: String,
    address: IpAddr,
    cluster_cidr: String,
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
        if !Path::new(BRIDGE_FILTER).exists() {
            output(Path::new("modprobe"), &["br_netfilter"]).await?;
        }
        for setting in [BRIDGE_FILTER, "/proc/sys/net/ipv4/ip_forward"] {
            if !std::fs::read_to_string(setting).is_ok_and(|value| value.trim() == "1") {
                std::fs::write(setting, "1")
                    .map_err(|error| format!("cannot set {setting}: {error}"))?;
            }
        }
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
        })
    }

    /// Keeps the network in step with the cluster's nodes. Returns only if the worker must start over.
    pub(super) async fn maintain(&self, client: &Client, health: &Health) -> String {
        let mut watch = NodeWatch::default();
        let (mut applied, mut last_seen) = (None, Instant::now());
        loop {
            let is_registered = watch.topology.contains_key(&self.name);
            if let Err(error) =
                watch.advance(client, if is_registered { WATCH_SECONDS } else { 1 }).await
            {
                // Routes that are in place keep working without the API.
                if applied.is_none() {
                    health.set(NAME, Err(format!("cannot list the nodes: {error}")));
                }
                last_seen = Instant::now();
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            if watch.topology.contains_key(&self.name) || !health.is_healthy(KUBELET) {
                last_seen = Instant::now();
            } else if last_seen.elapsed() > REGISTRATION_TIMEOUT {
                return format!(
                    "the cluster has no Node {}; the kubelet is restarted to register it",
                    self.name
                );
            }
            let is_current = |(topology, time): &(Topology, Instant)| {
                *topology == watch.topology && time.elapsed() < REPAIR_INTERVAL
            };
            if !applied.as_ref().is_some_and(is_current) {
                let result = self.apply(&watch.topology).await;
                applied = result.is_ok().then(|| (watch.topology.clone(), Instant::now()));
                health.set(NAME, result);
            }
        }
    }

    async fn apply(&self, topology: &Topology) -> Result<(), String> {
        let (own_network, _) =
            topology.get(&self.name).ok_or("the kubelet has not registered the node yet")?;
        if !self.has_bridge {
            return Ok(());
        }
        let own_network =
            own_network.ok_or("the controller manager has not assigned it a network yet")?;
        self.ensure_rules().await?;
        let routed = self.ensure_routes(topology).await;
        // This comes last, because it makes the node Ready.
        let (path, text) = (
            self.config_dir.join("10-k3sup.conflist"),
            bridge_config(own_network, mtu(self.address)),
        );
        if !std::fs::read_to_string(&path).is_ok_and(|current| current == text) {
            k3sup_rs_core::fs::write_atomic(&path, text.as_bytes())
                .map_err(|error| error.to_string())?;
        }
        routed
    }

    /// Admits the pods' traffic where Docker or a firewall drops forwarded packets, and gives traffic
    /// that leaves the pod network the node's address.
    async fn ensure_rules(&self) -> Result<(), String> {
        let pods = self.cluster_cidr.as_str();
        let rules: [(&str, &str, &[&str]); 3] = [
            ("filter", "FORWARD", &["-s", pods, "-j", "ACCEPT"]),
            ("filter", "FORWARD", &["-d", pods, "-j", "ACCEPT"]),
            ("nat", "POSTROUTING", &["-s", pods, "!", "-d", pods, "-j", "MASQUERADE"]),
        ];
        for (table, chain, rule) in rules {
            let command = |verb| {
                [
                    &["-w", "-t", table, verb, chain, "-m", "comment", "--comment", "k3sup-pods"],
                    rule,
                ]
                .concat()
            };
            if output(Path::new("iptables"), &command("-C")).await.is_err() {
                output(Path::new("iptables"), &command("-A")).await?;
            }
        }
        Ok(())
    }

    async fn ensure_routes(&self, topology: &Topology) -> Result<(), String> {
        let ip = Path::new("ip");
        let mut stale =
            parse_routes(&output(ip, &["-4", "route", "show", "root", &self.cluster_cidr]).await?);
        let mut result = Ok(());
        for (name, (network, address)) in topology.iter().filter(|(name, _)| **name != self.name) {
            let Some((network, address)) = network.zip(*address) else { continue };
            if stale.remove(&network) != Some(address) {
                let added = output(
                    ip,
                    &["route", "replace", &network.to_string(), "via", &address.to_string()],
                )
                .await;
                let explain = |reason| {
                    format!(
                        "no route to the pods of {name}; nodes must share a subnet, or use another CNI plugin: {reason}"
                    )
                };
                result = result.and(added.map(drop).map_err(explain));
            }
        }
        for (network, address) in stale {
            output(ip, &["route", "del", &network.to_string(), "via", &address.to_string()])
                .await?;
        }
        result
    }
}

/// The cluster's nodes, kept current with short watches.
#[derive(Default)]
struct NodeWatch {
    topology: Topology,
    /// The version from which to watch, or `None` if the nodes must be listed.
    version: Option<String>,
}

#[derive(Deserialize)]
struct NodeList {
    metadata: k3sup_rs_kube::objects::Metadata,
    items: Vec<Node>,
}

#[derive(Deserialize)]
struct NodeEvent {
    #[serde(rename = "type")]
    kind: String,
    object: Node,
}

impl NodeWatch {
    async fn advance(&mut self, client: &Client, seconds: u32) -> Result<(), String> {
        let Some(mut version) = self.version.take() else {
            let list: NodeList =
                client.get("/api/v1/nodes").await.map_err(|error| error.to_string())?;
            self.topology = list.items.iter().map(topology_entry).collect();
            self.version = Some(list.metadata.resource_version);
            return Ok(());
        };
        let path = format!(
            "/api/v1/nodes?watch=1&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={version}"
        );
        for line in client.text(&path).await.map_err(|error| error.to_string())?.lines() {
            // An error, such as an expired version, is not a Node. The next call then lists them.
            let NodeEvent { kind, object } =
                serde_json::from_str(line).map_err(|_| "the watch has ended".to_owned())?;
            match kind.as_str() {
                "ADDED" | "MODIFIED" => self.topology.extend([topology_entry(&object)]),
                "DELETED" => drop(self.topology.remove(&object.metadata.name)),
                _ => {}
            }
            version = object.metadata.resource_version;
        }
        self.version = Some(version);
        Ok(())
    }
}

fn topology_entry(node: &Node) -> (String, (Option<Ipv4Net>, Option<Ipv4Addr>)) {
    (
        node.metadata.name.clone(),
        (node.spec.pod_cidr.parse().ok(), node.internal_ip().and_then(|ip| ip.parse().ok())),
    )
}

/// Reads the routes through a gateway from the output of `ip route`.
fn parse_routes(text: &str) -> BTreeMap<Ipv4Net, Ipv4Addr> {
    let route = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [network, "via", gateway, ..] => Some((network.parse().ok()?, gateway.parse().ok()?)),
        _ => None,
    };
    text.lines().filter_map(route).collect()
}

fn bridge_config(network: Ipv4Net, mtu: u32) -> String {
    let bridge = json!({
        "type": "bridge",
        "bridge": "cni0",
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_route_of_the_own_bridge_is_never_considered() {
        let routes = parse_routes(
            "10.42.0.0/24 dev cni0 proto kernel scope link src 10.42.0.1\n10.42.1.0/24 via 10.0.0.2 dev eth0 \n",
        );
        assert_eq!(
            Vec::from_iter(routes),
            [("10.42.1.0/24".parse().unwrap(), Ipv4Addr::new(10, 0, 0, 2))]
        );
    }
}
