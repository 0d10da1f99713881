//! Refuses the settings of Kubernetes components that would do their harm before a verification could
//! notice it. It compares the inventory with the nodes' files, so it needs no record of an earlier run.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use k3sup_rs_cluster::k3s::ComponentSettings;
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_cluster::protocol::{Read, ReadResult};
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::duration;
use k3sup_rs_core::error::Failure;
use serde_json::{Map, Value as Json, json};

use super::super::forecast::{overrides_path, settings};
use super::kubelet;
use crate::node::settings_of;
use crate::phases::repair::gets_release;
use crate::survey::components::{KUBELET, file_destinations, inventory_settings};
use crate::{NodeLocation, Run};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;

const PROXY: &str = "kube-proxy-arg";
const CONTROLLERS: &str = "kube-controller-manager-arg";

const ROOT_DIR: &str = "root-dir";
const ADDRESS: &str = "address";
const PROXY_MODE: &str = "proxy-mode";
const NODE_PORT_ADDRESSES: &str = "nodeport-addresses";
const GRACE_PERIOD: &str = "node-monitor-grace-period";
const LEASE_DURATION: &str = "node-lease-duration-seconds";
const REPORT_FREQUENCY: &str = "node-status-report-frequency";
const UPDATE_FREQUENCY: &str = "node-status-update-frequency";

const DEFAULT_ROOT_DIR: &str = "/var/lib/kubelet";
const DEFAULT_LEASE_SECONDS: u64 = 40;

/// The longer of the defaults that releases of Kubernetes have.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(50);

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The harm that a new value of a setting may do.
#[derive(Clone, Copy)]
enum Hazard {
    /// Running pods keep their volumes in the kubelet's former directory, which it no longer updates.
    KubeletDirectory,
    /// The API server of the built-in node cannot reach a kubelet on a loopback address. K3s has a tunnel.
    KubeletAddress,
    /// kube-proxy deletes the rules of its former mode before it finds that it cannot run in the new one.
    ProxyMode,
    /// A node whose heartbeat comes after the grace period keeps leaving all Services.
    LateHeartbeats,
    /// kube-proxy closes the node ports at once on a node that has no address in the networks.
    NodePortAddresses,
    /// A kubelet does not start with this state file of another policy, and so could not be rolled back either.
    StateFile(&'static str),
}

/// The key of each component's arguments in `config`, one of its settings, and the hazard of that. The
/// limits with which a kubelet would end its pods are in [`kubelet`].
const HAZARDS: [(&str, &str, Hazard); 10] = [
    (KUBELET, ROOT_DIR, Hazard::KubeletDirectory),
    (KUBELET, ADDRESS, Hazard::KubeletAddress),
    (KUBELET, "cpu-manager-policy", Hazard::StateFile("cpu_manager_state")),
    (KUBELET, "memory-manager-policy", Hazard::StateFile("memory_manager_state")),
    (PROXY, PROXY_MODE, Hazard::ProxyMode),
    (PROXY, NODE_PORT_ADDRESSES, Hazard::NodePortAddresses),
    (CONTROLLERS, GRACE_PERIOD, Hazard::LateHeartbeats),
    (KUBELET, LEASE_DURATION, Hazard::LateHeartbeats),
    (KUBELET, REPORT_FREQUENCY, Hazard::LateHeartbeats),
    (KUBELET, UPDATE_FREQUENCY, Hazard::LateHeartbeats),
];

/// A mode of kube-proxy, with the program that it runs and the package of that.
struct ProxyMode {
    name: &'static str,
    program: &'static str,
    package: &'static str,
}

const PROXY_MODES: [ProxyMode; 2] = [
    ProxyMode { name: "nftables", program: "nft", package: "nftables" },
    ProxyMode { name: "ipvs", program: "ipset", package: "ipset" },
];

/// A node's configuration file, and the fields that the inventory gives its kubelet.
#[derive(Clone)]
struct Files {
    config: Json,
    kubelet: Json,
}

/// The settings of one node before and after the run. They are equal unless the run restarts it.
struct NodeChange {
    /// The index of its host.
    index: usize,
    name: String,
    is_server: bool,
    has_kubelet: bool,
    before: Files,
    after: Files,
    /// The settings with the user's own drop-ins, which may append arguments to those of `before`.
    installed: Json,
}

impl NodeChange {
    /// Returns the settings of the component whose arguments have `key`, before and after.
    fn component(&self, key: &str) -> [ComponentSettings; 2] {
        let is_present = if key == CONTROLLERS { self.is_server } else { self.has_kubelet };
        if !is_present {
            return Default::default();
        }
        let [base, installed] =
            [&self.before.config, &self.installed].map(|it| ComponentSettings::new(it, key));
        [&self.before, &self.after].map(|files| {
            let own = ComponentSettings::new(&files.config, key).with_extension(&base, &installed);
            if key == KUBELET { own.with_file(files.kubelet.clone()) } else { own }
        })
    }

    fn values(&self, key: &str, setting: &str) -> [Option<String>; 2] {
        self.component(key).map(|it| it.value(setting))
    }
}

/// Fails if the new settings of the `restarting` nodes would harm the cluster.
pub(super) async fn check(
    run: &mut Run<'_>,
    restarting: &[String],
    has_node_ports: bool,
) -> Result<(), Failure> {
    kubelet::refuse_stranded_pods(run, restarting).await?;
    let nodes = node_changes(run, restarting).await;
    for (key, setting, hazard) in HAZARDS {
        let is_changed = |node: &&NodeChange| {
            let [before, after] = node.values(key, setting);
            before != after
        };
        let changed: Vec<&NodeChange> = nodes.iter().filter(is_changed).collect();
        match hazard {
            _ if changed.is_empty() => {}
            Hazard::KubeletDirectory => check_root_dir(run, &changed).await?,
            Hazard::StateFile(file) => check_state_file(run, &changed, setting, file).await?,
            Hazard::ProxyMode => check_proxy_mode(run, &changed).await?,
            Hazard::LateHeartbeats => check_heartbeats(&nodes)?,
            Hazard::NodePortAddresses if has_node_ports => check_node_ports(run, &changed)?,
            Hazard::KubeletAddress if run.fleet.distribution != Distribution::K3s => {
                check_address(&changed)?;
            }
            Hazard::NodePortAddresses | Hazard::KubeletAddress => {}
        }
    }
    let mut restarts = Vec::new();
    for node in nodes.iter().filter(|it| it.has_kubelet && restarting.contains(&it.name)) {
        // A new release comes with a drain.
        let Some(host) = run.hosts.get(node.index).filter(|it| !gets_release(run, it)) else {
            continue;
        };
        let [before, after] = node.component(KUBELET);
        for flag in after.overriding_flags() {
            run.context.warn(format!(
                "{}: `{flag}` in `{KUBELET}` overrides the same setting in `kubelet_config`; remove one of them",
                node.name
            ));
        }
        let files = file_destinations(host);
        let defaults = kubelet::Defaults {
            is_k3s: run.fleet.distribution == Distribution::K3s,
            are_certain: !["kubelet.conf.d", "config.yaml.d"].iter().any(|it| files.contains(it))
                && ["config", "config-dir"].iter().all(|it| after.value(it).is_none()),
        };
        let name = run.cluster.node_name(&node.name);
        restarts.push(kubelet::restart(name, &before, &after, defaults));
    }
    kubelet::refuse_rejections(run, restarts).await
}

/// Returns the reads of a node's configuration, of the overrides of an adopted one, and of its kubelet's file.
fn file_reads(location: &NodeLocation) -> [Read; 3] {
    let kubelet = format!("{}/agent/etc/kubelet.conf.d/50-k3sup.conf", location.layout.data_dir);
    let read = |path| Read::File { path, bytes_max: FILE_BYTES_MAX };
    [location.config_read(), read(overrides_path(location)), read(kubelet)]
}

/// Returns the nodes whose settings are known.
async fn node_changes(run: &mut Run<'_>, restarting: &[String]) -> Vec<NodeChange> {
    let reads = |host: &HostRun| -> Option<Vec<Read>> {
        let restarts = restarting.iter().any(|it| it == host.name());
        Some(file_reads(run.cluster.locations.get(host.name()).filter(|_| restarts)?).into())
    };
    let reads: Vec<Vec<Read>> = run.hosts.iter().map(|it| reads(it).unwrap_or_default()).collect();
    run.read_all(reads).await;
    let change = |(index, host): (usize, &HostRun)| {
        let location = run.cluster.locations.get(host.name())?;
        let (config, kubelet) = inventory_settings(&run.context, host)?;
        let installation = host.facts().and_then(|facts| facts.k3s.first());
        let installed = installation.map_or(Json::Null, |it| json!(it.settings));
        // An adopted node keeps the settings that the inventory lacks.
        let is_adopted = installation.is_some_and(|it| !it.is_own);
        let kept = installed.as_object().filter(|_| is_adopted).cloned().unwrap_or_default();
        let files = |config: Map<String, Json>, kubelet: Json| Files {
            config: Json::Object(kept.clone().into_iter().chain(config).collect()),
            kubelet,
        };
        let after = files(config, kubelet);
        let mut before = after.clone();
        if restarting.iter().any(|it| it == host.name()) {
            let [own, overrides, kubelet] =
                file_reads(location).map(|read| match host.host_state.peek(&read)? {
                    ReadResult::File(Some(text)) => Some(settings(text)),
                    ReadResult::File(None) => Some(Map::new()),
                    _ => None,
                });
            before = files(if is_adopted { overrides? } else { own? }, Json::Object(kubelet?));
        }
        Some(NodeChange {
            index,
            name: host.name().to_owned(),
            is_server: host.is_server(),
            has_kubelet: run.cluster.has_kubelet(host.name()),
            before,
            after,
            installed: if is_adopted { Json::Null } else { installed },
        })
    };
    run.hosts.iter().enumerate().filter_map(change).collect()
}

/// Returns the longest time between two signs of life of a kubelet. It renews its Lease after a quarter
/// of its duration (Kubernetes `pkg/kubelet/kubelet.go`), and a report of its status counts too.
fn heartbeat_interval(kubelet: &ComponentSettings) -> Duration {
    let lease: Option<u64> = kubelet.value(LEASE_DURATION).and_then(|it| it.parse().ok());
    let renewal = Duration::from_secs(lease.unwrap_or(DEFAULT_LEASE_SECONDS)) / 4;
    let report = kubelet.value(REPORT_FREQUENCY).or_else(|| kubelet.value(UPDATE_FREQUENCY));
    report.and_then(|it| duration::parse(&it).ok()).map_or(renewal, |it| it.min(renewal))
}

/// Fails if nodes would count as lost between two heartbeats.
fn check_heartbeats(nodes: &[NodeChange]) -> Result<(), Failure> {
    let grace_period = |node: &NodeChange| {
        let [_, after] = node.values(CONTROLLERS, GRACE_PERIOD);
        after.map_or(Some(DEFAULT_GRACE_PERIOD), |it| duration::parse(&it).ok())
    };
    let interval = |node: &NodeChange| {
        let [_, after] = node.component(KUBELET);
        heartbeat_interval(&after)
    };
    let period = nodes.iter().filter(|it| it.is_server).filter_map(grace_period).min();
    let interval = nodes.iter().filter(|it| it.has_kubelet).map(interval).max();
    let late = period.zip(interval).filter(|(period, interval)| period <= interval);
    let Some((period, interval)) = late else { return Ok(()) };
    let message = format!(
        "with a `{GRACE_PERIOD}` of {period:?}, the nodes would keep becoming not Ready, because kubelets report only every {interval:?}"
    );
    let longer = format!("set `{GRACE_PERIOD}` to {}s or more", 2 * interval.as_secs().max(1));
    let faster = Remedy::manual(
        "lower `nodeLeaseDurationSeconds` in `kubelet_config` on all nodes in an earlier run",
    );
    Err(Refusal::new(message, Remedy::manual(longer).then_again())
        .or(faster.to("fail over sooner"))
        .nothing_changed()
        .into())
}

/// Fails if the kubelet of one of `nodes` would listen only on a loopback address.
fn check_address(nodes: &[&NodeChange]) -> Result<(), Failure> {
    for node in nodes {
        let [_, after] = node.values(KUBELET, ADDRESS);
        let Some(address) = after.and_then(|it| it.parse().ok()).filter(IpAddr::is_loopback) else {
            continue;
        };
        let message = format!(
            "the kubelet of {} would listen only on {address}, where the API server cannot reach it for logs and exec",
            node.name
        );
        let step = format!("remove the kubelet's `{ADDRESS}`, or set it to the node's address");
        return Err(Refusal::new(message, Remedy::manual(step).then_again())
            .or(Remedy::again_with("--keep-changes").to("do without those"))
            .nothing_changed()
            .into());
    }
    Ok(())
}

/// Fails if one of `nodes` would serve its node ports at none of its addresses.
fn check_node_ports(run: &Run<'_>, nodes: &[&NodeChange]) -> Result<(), Failure> {
    for node in nodes {
        let Some(facts) = run.hosts.get(node.index).and_then(HostRun::facts) else { continue };
        let addresses = facts.machine.nics.iter().flat_map(|it| &it.addresses).map(|it| it.address);
        let [_, after] = node.component(PROXY);
        let networks = after.items(NODE_PORT_ADDRESSES).unwrap_or_default();
        if excludes_all(&networks, &addresses.collect::<Vec<_>>()) {
            let message = format!(
                "with `{NODE_PORT_ADDRESSES}`, the node ports of {} would close, because it has no address in {}",
                node.name,
                networks.join(", ")
            );
            let step = format!("add a network of {} to `{NODE_PORT_ADDRESSES}`", node.name);
            let message = run.context.masker.mask(&message);
            return Err(Refusal::new(message, Remedy::manual(step).then_again())
                .or(Remedy::again_with("--keep-changes").to("close those ports"))
                .nothing_changed()
                .into());
        }
    }
    Ok(())
}

/// Returns whether `networks` are all prefixes, unlike `primary`, and contain none of the `addresses`.
fn excludes_all(networks: &[String], addresses: &[IpAddr]) -> bool {
    let excludes = |network: &String| {
        network.parse::<IpNet>().is_ok_and(|it| !addresses.iter().any(|own| it.contains(own)))
    };
    !networks.is_empty() && !addresses.is_empty() && networks.iter().all(excludes)
}

/// Fails if one of `nodes` lacks the program of its new mode of kube-proxy.
async fn check_proxy_mode(run: &mut Run<'_>, nodes: &[&NodeChange]) -> Result<(), Failure> {
    let mut refusal = None;
    for node in nodes {
        let Some(host) = run.hosts.get_mut(node.index) else { continue };
        let packages = settings_of(host).node_packages();
        let [_, after] = node.values(PROXY, PROXY_MODE);
        let mode = PROXY_MODES.iter().find(|it| after.as_deref() == Some(it.name));
        let mode = mode.filter(|mode| !packages.iter().any(|name| name == mode.package));
        let (Some(mode), Some(location)) = (mode, run.cluster.locations.get(&node.name)) else {
            continue;
        };
        let bundled =
            ["bin", "bin/aux"].map(|it| format!("{}/data/current/{it}", location.layout.data_dir));
        let system = ["/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin"];
        let mut is_missing = true;
        for directory in system.map(str::to_owned).into_iter().chain(bundled) {
            let path = format!("{directory}/{}", mode.program);
            is_missing = is_missing && lacks(&run.context, host, path).await;
        }
        if is_missing {
            refusal.get_or_insert((mode, Vec::new())).1.push(node.name.clone());
        }
    }
    let Some((ProxyMode { name, program, package }, hosts)) = refusal else { return Ok(()) };
    let message = format!(
        "with `{PROXY_MODE}={name}`, no Service would work on {}: kube-proxy needs the program {program}",
        hosts.join(", ")
    );
    let remedy = Remedy::manual(format!("add {package} to `node_packages`")).then_again();
    Err(Refusal::new(message, remedy).nothing_changed().into())
}

/// Fails if the kubelet of one of `nodes` gets another directory.
async fn check_root_dir(run: &mut Run<'_>, nodes: &[&NodeChange]) -> Result<(), Failure> {
    for node in nodes {
        let [before, after] = node.values(KUBELET, ROOT_DIR);
        let [old, new] = [&before, &after]
            .map(|it| it.as_deref().unwrap_or(DEFAULT_ROOT_DIR).trim_end_matches('/'));
        let Some(host) = run.hosts.get_mut(node.index).filter(|_| old != new) else { continue };
        // The argument may have come from one of the user's own files so far.
        if before.is_some() || lacks(&run.context, host, format!("{new}/pods")).await {
            let message = format!(
                "with the kubelet's `{ROOT_DIR}` at {new}, the running pods of {} would keep their volumes in {old}: their tokens and ConfigMaps would go stale, and their emptyDir files be lost",
                node.name
            );
            let mount = Remedy::manual(format!("mount it at {old}")).to("use another disk");
            let change = Remedy::again_with("--keep-changes")
                .then(Remedy::run("reboot --all"))
                .to("change the directory");
            let message = run.context.masker.mask(&message);
            return Err(Refusal::new(message, mount).or(change).nothing_changed().into());
        }
    }
    Ok(())
}

/// Fails if the state `file` of one of `nodes` has another policy than the kubelet's `setting` is to have.
async fn check_state_file(
    run: &mut Run<'_>,
    nodes: &[&NodeChange],
    setting: &str,
    file: &str,
) -> Result<(), Failure> {
    for node in nodes {
        let Some(host) = run.hosts.get_mut(node.index) else { continue };
        let ([_, directory], [_, policy]) =
            (node.values(KUBELET, ROOT_DIR), node.values(KUBELET, setting));
        let path = format!("{}/{file}", directory.as_deref().unwrap_or(DEFAULT_ROOT_DIR));
        let (user, read) =
            (host.observing_user(), Read::File { path: path.clone(), bytes_max: FILE_BYTES_MAX });
        let Ok(Ok(ReadResult::File(Some(text)))) =
            host.read_uncached(&run.context, user.as_deref(), read).await
        else {
            continue;
        };
        let state: Json = serde_json::from_slice(&text).unwrap_or_default();
        let stored = state.get("policyName").and_then(Json::as_str);
        if stored.is_some_and(|it| !it.eq_ignore_ascii_case(policy.as_deref().unwrap_or("none"))) {
            let (name, node) = (&node.name, run.cluster.node_name(&node.name));
            let message = format!(
                "with another `{setting}`, the kubelet of {name} would not start while {path} exists"
            );
            let remedy = Remedy::manual(format!("run `kubectl drain {node} --ignore-daemonsets`"))
                .then(Remedy::manual(format!("delete {path} on {name}")))
                .then(Remedy::run(&format!("up --limit {name}")))
                .then(Remedy::manual(format!("run `kubectl uncordon {node}`")))
                .to("change the policy on one node at a time");
            return Err(Refusal::new(message, remedy).nothing_changed().into());
        }
    }
    Ok(())
}

/// Returns whether `host` is known to have nothing at `path`.
async fn lacks(context: &RunContext<'_>, host: &mut HostRun, path: String) -> bool {
    let (user, read) = (host.observing_user(), Read::Path { path, follow: true, hash: false });
    matches!(
        host.read_uncached(context, user.as_deref(), read).await,
        Ok(Ok(ReadResult::Path(None)))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ports_close_only_if_no_network_has_an_address_of_the_node() {
        for (networks, expected) in
            [("198.51.100.0/24", true), ("198.51.100.0/24,192.0.2.0/24", false), ("primary", false)]
        {
            let list: Vec<String> = networks.split(',').map(str::to_owned).collect();
            assert_eq!(excludes_all(&list, &[[192, 0, 2, 1].into()]), expected, "{networks}");
        }
    }
}
