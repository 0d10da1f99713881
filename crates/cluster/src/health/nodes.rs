//! Judges each Node, its kubelet, and whether it can start pods.

use std::collections::BTreeMap;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::limits::KUBELET_PORT;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::health::{
    Aspect, ClusterObjects, HealthProbe, HealthProbeResult, NodeState, ObjectFault,
    StartFailureCause,
};
use k3sup_rs_protocol::layout::Distribution;

use super::{HealthFacts, HealthScope, HostHealthFacts, bad, good, unknown, warning};
use crate::checks::workloads::names;
use crate::rolling::skew::{Version, select_version};

/// The value of the finding about a Node that is not Ready.
pub(super) const NOT_READY: &str = "not ready";

pub(super) fn assess(facts: &HealthFacts, objects: &ClusterObjects) -> Vec<Problem<Aspect>> {
    let mut all = Vec::from_iter(versions(facts, objects));
    for host in &facts.hosts {
        let mut found = match objects.node(&host.node_name) {
            Some(node) => conditions(facts, objects, host, node),
            None => Vec::from_iter(missing_node(host)),
        };
        if facts.scope == HealthScope::Full && facts.is_working(host) {
            found.extend(kubelet(facts, host));
            found.extend(pods(facts, objects, host));
        } else if facts.scope == HealthScope::Full && objects.node(&host.node_name).is_some() {
            let reason = "its kubelet, pods, Services and DNS are checked once its node works";
            found.push(unknown(Aspect::Kubelet, reason));
        }
        all.extend(found.into_iter().map(|it| it.on(&host.name)));
    }
    let unlisted = objects.nodes.iter().filter(|node| facts.host_of(&node.name).is_none());
    all.extend(unlisted.filter_map(|node| unlisted_node(facts, node)));
    all
}

/// Returns whether the node of `host` is not Ready, or its kubelet does not answer.
pub fn lacks_kubelet(health: &super::ClusterHealth, host: &str) -> bool {
    health.faults_on(host).any(|it| super::is_loss_of_node(it) || it.check == Aspect::Kubelet)
}

fn missing_node(host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let fault = bad(Aspect::Node, format!("Kubernetes has no Node {}", host.node_name));
    // A kubelet registers only when it starts.
    let fault = if host.is_down() {
        fault.advise(Remedy::up())
    } else {
        fault.advise(Remedy::restart(&host.name))
    };
    host.has_kubelet.then_some(fault)
}

fn unlisted_node(facts: &HealthFacts, node: &NodeState) -> Option<Problem<Aspect>> {
    let (name, problem) = (&node.name, node.problem.as_ref()?);
    let message = format!("Kubernetes reports the node {name} as not Ready: {problem}");
    // An adopted Node may have another name than its host, which only the host can tell.
    if facts.hosts.iter().any(|host| host.contact != Some(Ok(()))) {
        return Some(warning(Aspect::Node, message).with_value(NOT_READY));
    }
    Some(bad(Aspect::Node, message).with_value(NOT_READY).advise(format!(
        "start that machine, which is not in the inventory, or run `kubectl delete node {name}`"
    )))
}

fn conditions(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
    node: &NodeState,
) -> Vec<Problem<Aspect>> {
    let mut all = Vec::new();
    match &node.problem {
        _ if host.is_down() => {}
        Some(problem) => {
            let message = format!("Kubernetes reports the node as not Ready: {problem}");
            let fault = bad(Aspect::Node, message).with_value(NOT_READY);
            let lacks_plugin = problem.contains("NetworkPluginNotReady");
            all.push(if lacks_plugin && facts.settings.has_custom_network {
                fault
                    .advise("add a CNI plugin to `manifests`, or repair its pod")
                    .advise(Remedy::up())
            } else {
                fault.advise(Remedy::restart(&host.name))
            });
        }
        None if objects.silent_nodes.contains(&node.name) => {
            let message =
                "its kubelet no longer reaches the API, so the node will soon be not Ready";
            let fault = bad(Aspect::Node, message).with_value(NOT_READY);
            all.push(fault.advise(Remedy::restart(&host.name)));
        }
        None if node.pressures.is_empty() => all.push(good(Aspect::Node)),
        None => all.extend(node.pressures.iter().map(|it| pressure(&host.name, it))),
    }
    if node.is_cordoned {
        let message = if node.is_cordoned_by_stop {
            "the node is still cordoned by `stop`; after a boot, the servers uncordon it within two minutes"
        } else {
            "the node is cordoned, so it cannot take over the pods of another"
        };
        let warning = warning(Aspect::Node, message).with_value("cordoned");
        all.push(warning.advise(uncordon(&[node])));
    }
    all
}

/// Returns the advice for the cordons of `nodes`. `start` also returns the pods of a stop to their nodes.
pub(super) fn uncordon(nodes: &[&NodeState]) -> Remedy {
    if nodes.iter().any(|it| it.is_cordoned_by_stop) {
        return Remedy::run("start").which("resumes the applications");
    }
    let names: Vec<&str> = nodes.iter().map(|it| it.name.as_str()).collect();
    Remedy::manual(format!(
        "once the maintenance is over, run `kubectl uncordon {}`",
        names.join(" ")
    ))
}

fn pressure(host: &str, condition: &str) -> Problem<Aspect> {
    let step = match condition {
        "DiskPressure" => "free disk space",
        "MemoryPressure" => "free memory",
        "PIDPressure" => "end surplus processes",
        _ => "repair the CNI plugin",
    };
    let message = format!(
        "the node has the condition {condition}, so it turns pods away; without a restart, its kubelet \
         keeps that for five minutes after the cause is gone"
    );
    bad(Aspect::Node, message).advise(format!("{step} on {host}")).advise(Remedy::restart(host))
}

fn versions(facts: &HealthFacts, objects: &ClusterObjects) -> Option<Problem<Aspect>> {
    let mut nodes: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in objects.nodes.iter().filter(|node| node.problem.is_none()) {
        nodes.entry(&node.version).or_default().push(node.name.clone());
    }
    let groups: Vec<String> =
        nodes.iter().map(|(version, nodes)| format!("{version} on {}", names(nodes))).collect();
    let message = format!("the kubelets have different versions: {}", groups.join("; "));
    let newest = nodes.keys().max_by_key(|it| Version::parse(it)).filter(|_| nodes.len() > 1)?;
    let remedy = select_version(facts.settings.distribution, newest).then(Remedy::run("upgrade"));
    Some(warning(Aspect::Node, message).advise(remedy))
}

fn kubelet(facts: &HealthFacts, host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let probe = HealthProbe::Kubelet(host.node_name.clone());
    let Some(reason) = facts.hosts.iter().find_map(|server| server.failure(&probe)) else {
        return Some(match facts.hosts.iter().find_map(|server| server.probes.get(&probe))? {
            HealthProbeResult::Inconclusive(reason) => {
                unknown(Aspect::Kubelet, format!("its kubelet was not checked: {reason}"))
            }
            _ => good(Aspect::Kubelet),
        });
    };
    let servers = facts.hosts.iter().filter(|server| server.failure(&probe).is_some());
    let servers = names(&servers.map(|server| server.name.clone()).collect::<Vec<_>>());
    let name = &host.name;
    let (tunnel, tunnel_port) = match facts.settings.distribution {
        Distribution::K3s => {
            (" through K3s's tunnel", ", and the API's port in the other direction")
        }
        Distribution::Embedded => ("", ""),
    };
    let message = format!(
        "the API server on {servers} cannot reach its kubelet on port {KUBELET_PORT}{tunnel}: {reason}"
    );
    let route = if servers == *name { "on".to_owned() } else { format!("from {servers} to") };
    let step = format!("in any firewall, open TCP port {KUBELET_PORT} {route} {name}{tunnel_port}");
    let listen = Remedy::manual("remove it")
        .then(Remedy::up())
        .when("the inventory gives the kubelet an `address`");
    let remedy = Remedy::manual(step).then(Remedy::restart(name)).or(listen);
    Some(bad(Aspect::Kubelet, message).advise(remedy))
}

/// Returns a command that deletes the reservations of the `host-local` plugin, except for those that start with the ID
/// of a running sandbox. The next pod would get the address of such a sandbox a second time.
fn release_command(distribution: Distribution) -> String {
    let (name, network) =
        if distribution == Distribution::K3s { ("k3s", "cbr0") } else { ("k3sup", "k3sup") };
    format!(
        "cd /run/{name}/containerd/io.containerd.runtime.v2.task/k8s.io && \
         for f in /var/lib/cni/networks/{network}/[0-9a-f]*; do test -d \"$(head -c 64 $f)\" || rm $f; done"
    )
}

fn pods(
    facts: &HealthFacts,
    objects: &ClusterObjects,
    host: &HostHealthFacts,
) -> Option<Problem<Aspect>> {
    let failures = objects.faults.iter().filter_map(|fault| match fault {
        ObjectFault::PodStart { node, pod, cause, message } if *node == host.node_name => {
            Some((pod.clone(), (*cause, message)))
        }
        _ => None,
    });
    let (pods, causes): (Vec<_>, Vec<_>) = failures.unzip();
    let Some((cause, message)) = causes.first() else {
        let is_read = !objects.unread.contains_key(&Aspect::Pods);
        return is_read.then(|| good(Aspect::Pods));
    };
    let name = &host.name;
    let fault = |cause: &str| {
        let pods = names(&pods);
        bad(Aspect::Pods, format!("{cause}, so it cannot start {pods}: {message}"))
    };
    let reboot = Remedy::run(&format!("reboot --all --limit {name}"));
    Some(match cause {
        StartFailureCause::MemoryCgroup => fault("its kernel has no memory cgroup")
            .advise(format!(
                "on the kernel command line of {name}, remove cgroup_disable=memory and add \
                 cgroup_enable=memory"
            ))
            .advise(reboot),
        StartFailureCause::DiskSpace => {
            fault("its disk is full").advise(format!("free disk space on {name}"))
        }
        StartFailureCause::PauseImage => {
            let supply = Remedy::manual(format!(
                "put the image in a registry that {name} reaches, or in the inventory's image archives"
            ));
            let supply = supply.then(Remedy::up()).then(Remedy::restart(name)).when("that does not help");
            let import = Remedy::restart(name).which("imports the node's image archives again");
            fault("it lacks the pause image").advise(import.or(supply))
        }
        StartFailureCause::Network => fault("its CNI plugin fails")
            .advise(format!("repair or reinstall the CNI plugins on {name}"))
            .advise(Remedy::restart(name)),
        StartFailureCause::Addresses => fault("all its pod addresses are reserved").advise(
            Remedy::manual(format!("as root on {name}, run `{}`", release_command(facts.settings.distribution)))
                .which("releases the addresses of pods that no longer exist")
                .or_if("it really runs that many pods, lower its kubelet's `maxPods` instead"),
        ),
        StartFailureCause::StaleBridge => fault("its bridge has the address of an earlier pod network").advise(reboot),
        StartFailureCause::KernelLimit => fault("it has reached a limit on files or processes").advise(format!(
            "on {name}, end the process that uses them up, or raise fs.inotify.max_user_instances, \
             fs.inotify.max_user_watches, fs.file-max or kernel.pid_max"
        )),
        StartFailureCause::ResolverFile => fault("its resolv.conf is missing")
            .advise(format!("make sure that /etc/resolv.conf on {name} exists and names a server"))
            .advise(Remedy::restart(name)),
        // Any subcommand of K3s unpacks its programs if their directory is missing (`cmd/k3s/main.go`, `extract`).
        StartFailureCause::Runtime if facts.settings.distribution == Distribution::K3s => {
            let step = format!(
                "in K3s's data directory on {name}, /var/lib/rancher/k3s by default, run `sha256sum -c .sha256sums` in \
                 data/current/bin. If that fails, rename the directory to which data/current points, and run \
                 `k3s kubectl version --client` as root, which unpacks the programs again"
            );
            fault("its container runtime fails").advise(step).advise(Remedy::restart(name))
        }
        StartFailureCause::Runtime => fault("its container runtime fails")
            .advise(format!("repair or reinstall the runtime (containerd and runc) on {name}"))
            .advise(Remedy::restart(name)),
    })
}
