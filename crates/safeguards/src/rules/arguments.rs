//! Refuses the settings of Kubernetes components that would do their harm before a verification could
//! notice it.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use k3sup_rs_cluster::k3s::ComponentSettings;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::duration;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use serde_json::Value as Json;

use super::node_changes::{self, CONTROLLERS, NodeChange};
use super::{Intent, Observation, Verdict, all};
use crate::node::settings_of;
use crate::survey::components::KUBELET;

const PROXY: &str = "kube-proxy-arg";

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
/// limits with which a kubelet would end its pods are in [`super::kubelet`].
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

/// Fails if the new settings of the restarting nodes would harm the cluster.
pub(super) fn are_harmless(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let (nodes, mut problems) = (node_changes::of(intent, observation)?, Vec::new());
    for (key, setting, hazard) in HAZARDS {
        let is_changed = |node: &&NodeChange<'_>| {
            let [before, after] = node.values(key, setting);
            before != after
        };
        let changed: Vec<&NodeChange<'_>> = nodes.iter().filter(is_changed).collect();
        let mut each = changed.iter().copied();
        let problem = match hazard {
            _ if changed.is_empty() => None,
            Hazard::KubeletDirectory => first(each.map(|node| root_dir(observation, node)))?,
            Hazard::StateFile(file) => {
                first(each.map(|node| state_file(observation, node, setting, file)))?
            }
            Hazard::ProxyMode => proxy_mode(observation, &changed)?,
            Hazard::LateHeartbeats => late_heartbeats(&nodes),
            Hazard::NodePortAddresses => match each.find_map(closed_node_ports) {
                Some(problem) => has_node_ports(observation)?.then_some(problem),
                None => None,
            },
            Hazard::KubeletAddress => {
                each.find_map(loopback_address).filter(|_| !observation.is_k3s())
            }
        };
        problems.extend(
            problem.map(Problem::nothing_changed).filter(|problem| !problems.contains(problem)),
        );
    }
    Ok(problems)
}

fn first(
    results: impl Iterator<Item = Result<Option<Problem>, ReadError>>,
) -> Result<Option<Problem>, ReadError> {
    Ok(all(results)?.into_iter().flatten().next())
}

fn has_node_ports(observation: &Observation<'_, '_>) -> Result<bool, ReadError> {
    let workloads = &observation.applications()?.workloads;
    let mut ports =
        workloads.iter().flat_map(|service| service.ports.keys().chain(&service.local_ports));
    Ok(ports.any(|address| address.ip().is_unspecified()))
}

/// Returns the longest time between two signs of life of a kubelet. It renews its Lease after a quarter
/// of its duration (Kubernetes `pkg/kubelet/kubelet.go`), and a report of its status counts too.
fn heartbeat_interval(kubelet: &ComponentSettings) -> Duration {
    let lease: Option<u64> = kubelet.value(LEASE_DURATION).and_then(|it| it.parse().ok());
    let renewal = Duration::from_secs(lease.unwrap_or(DEFAULT_LEASE_SECONDS)) / 4;
    let report = kubelet.value(REPORT_FREQUENCY).or_else(|| kubelet.value(UPDATE_FREQUENCY));
    report.and_then(|it| duration::parse(&it).ok()).map_or(renewal, |it| it.min(renewal))
}

/// Objects if nodes would count as lost between two heartbeats.
fn late_heartbeats(nodes: &[NodeChange<'_>]) -> Option<Problem> {
    let grace_period = |node: &NodeChange<'_>| {
        let [_, after] = node.values(CONTROLLERS, GRACE_PERIOD);
        after.map_or(Some(DEFAULT_GRACE_PERIOD), |text| duration::parse(&text).ok())
    };
    let interval = |node: &NodeChange<'_>| {
        let [_, after] = node.component(KUBELET);
        heartbeat_interval(&after)
    };
    let period =
        nodes.iter().filter(|node| node.host.is_server()).filter_map(grace_period).min()?;
    let interval = nodes
        .iter()
        .filter(|node| node.has_kubelet)
        .map(interval)
        .max()
        .filter(|interval| period <= *interval)?;
    let message = format!(
        "with a `{GRACE_PERIOD}` of {period:?}, the nodes would keep becoming not Ready, because kubelets report only every {interval:?}"
    );
    let longer = format!("set `{GRACE_PERIOD}` to {}s or more", 2 * interval.as_secs().max(1));
    let faster = Remedy::manual(
        "lower `nodeLeaseDurationSeconds` in `kubelet_config` on all nodes in an earlier run",
    );
    Some(
        Problem::new(message, Remedy::manual(longer).then_again())
            .or(faster.to("fail over sooner")),
    )
}

/// Objects if the kubelet would listen only on a loopback address.
fn loopback_address(node: &NodeChange<'_>) -> Option<Problem> {
    let [_, after] = node.values(KUBELET, ADDRESS);
    let address = after?.parse().ok().filter(IpAddr::is_loopback)?;
    let message = format!(
        "the kubelet of {} would listen only on {address}, where the API server cannot reach it for logs and exec",
        node.host.name()
    );
    let step = format!("remove the kubelet's `{ADDRESS}`, or set it to the node's address");
    let accept = Remedy::again_with("--keep-changes").to("do without those");
    Some(Problem::new(message, Remedy::manual(step).then_again()).or(accept))
}

/// Objects if the node would serve its node ports at none of its addresses.
fn closed_node_ports(node: &NodeChange<'_>) -> Option<Problem> {
    let (name, nics) = (node.host.name(), &node.host.facts()?.machine.nics);
    let addresses: Vec<IpAddr> =
        nics.iter().flat_map(|nic| &nic.addresses).map(|own| own.address).collect();
    let [_, after] = node.component(PROXY);
    let networks =
        after.items(NODE_PORT_ADDRESSES).filter(|networks| excludes_all(networks, &addresses))?;
    let message = format!(
        "with `{NODE_PORT_ADDRESSES}`, the node ports of {name} would close, because it has no address in {}",
        networks.join(", ")
    );
    let step = format!("add a network of {name} to `{NODE_PORT_ADDRESSES}`");
    let accept = Remedy::again_with("--keep-changes").to("close those ports");
    Some(Problem::new(message, Remedy::manual(step).then_again()).or(accept))
}

/// Returns whether `networks` are all prefixes, unlike `primary`, and contain none of the `addresses`.
fn excludes_all(networks: &[String], addresses: &[IpAddr]) -> bool {
    let excludes = |network: &String| {
        network.parse::<IpNet>().is_ok_and(|it| !addresses.iter().any(|own| it.contains(own)))
    };
    !networks.is_empty() && !addresses.is_empty() && networks.iter().all(excludes)
}

/// Objects if one of `nodes` lacks the program of its new mode of kube-proxy.
fn proxy_mode(
    observation: &Observation<'_, '_>,
    nodes: &[&NodeChange<'_>],
) -> Result<Option<Problem>, ReadError> {
    let mut lacking = None;
    for node in nodes {
        let [_, after] = node.values(PROXY, PROXY_MODE);
        let packages = settings_of(node.host).node_packages();
        let mode = PROXY_MODES.iter().find(|mode| after.as_deref() == Some(mode.name));
        let Some(mode) = mode.filter(|mode| !packages.iter().any(|name| name == mode.package))
        else {
            continue;
        };
        let bundled = ["bin", "bin/aux"]
            .map(|folder| format!("{}/data/current/{folder}", node.location.layout.data_dir));
        let system = ["/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin"];
        let directories = system.map(str::to_owned).into_iter().chain(bundled);
        let paths = directories.map(|directory| format!("{directory}/{}", mode.program));
        if !all(paths.map(|path| observation.exists(node.host, path)))?.contains(&true) {
            lacking.get_or_insert((mode, Vec::new())).1.push(node.host.name());
        }
    }
    let Some((ProxyMode { name, program, package }, hosts)) = lacking else { return Ok(None) };
    let message = format!(
        "with `{PROXY_MODE}={name}`, no Service would work on {}: kube-proxy needs the program {program}",
        hosts.join(", ")
    );
    let remedy = Remedy::manual(format!("add {package} to `node_packages`")).then_again();
    Ok(Some(Problem::new(message, remedy)))
}

/// Objects if the kubelet gets another directory.
fn root_dir(
    observation: &Observation<'_, '_>,
    node: &NodeChange<'_>,
) -> Result<Option<Problem>, ReadError> {
    let [before, after] = node.values(KUBELET, ROOT_DIR);
    let [old, new] = [&before, &after]
        .map(|path| path.as_deref().unwrap_or(DEFAULT_ROOT_DIR).trim_end_matches('/'));
    // The argument may have come from one of the user's own files so far.
    if old == new || (before.is_none() && observation.exists(node.host, format!("{new}/pods"))?) {
        return Ok(None);
    }
    let message = format!(
        "with the kubelet's `{ROOT_DIR}` at {new}, the running pods of {} would keep their volumes in {old}: their tokens and ConfigMaps would go stale, and their emptyDir files be lost",
        node.host.name()
    );
    let mount = Remedy::manual(format!("mount it at {old}")).to("use another disk");
    let change = Remedy::again_with("--keep-changes")
        .then(Remedy::run("reboot --all"))
        .to("change the directory");
    Ok(Some(Problem::new(message, mount).or(change)))
}

/// Objects if the state `file` has another policy than the kubelet's `setting` is to have.
fn state_file(
    observation: &Observation<'_, '_>,
    node: &NodeChange<'_>,
    setting: &str,
    file: &str,
) -> Result<Option<Problem>, ReadError> {
    let ([_, directory], [_, policy]) =
        (node.values(KUBELET, ROOT_DIR), node.values(KUBELET, setting));
    let path = format!("{}/{file}", directory.as_deref().unwrap_or(DEFAULT_ROOT_DIR));
    let text = observation.file(node.host, path.clone())?.unwrap_or_default();
    let state: Json = serde_json::from_slice(text).unwrap_or_default();
    let stored = state.get("policyName").and_then(Json::as_str);
    if stored.is_none_or(|stored| stored.eq_ignore_ascii_case(policy.as_deref().unwrap_or("none")))
    {
        return Ok(None);
    }
    let (name, node) = (node.host.name(), observation.cluster().node_name(node.host.name()));
    let message = format!(
        "with another `{setting}`, the kubelet of {name} would not start while {path} exists"
    );
    let remedy = Remedy::manual(format!("run `kubectl drain {node} --ignore-daemonsets`"))
        .then(Remedy::manual(format!("delete {path} on {name}")))
        .then(Remedy::run(&format!("up --limit {name}")))
        .then(Remedy::manual(format!("run `kubectl uncordon {node}`")))
        .to("change the policy on one node at a time");
    Ok(Some(Problem::new(message, remedy)))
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
