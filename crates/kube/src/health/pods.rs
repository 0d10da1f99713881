//! Tells the pods that their node keeps from starting from those with faults of their own.
//!
//! A kubelet passes the runtime's errors on as text, so only that text shows the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{HostPort, NodeState, ObjectFault, StartFailureCause};

use crate::Client;
use crate::objects::{ContainerStatus, Event, NetworkPolicy, Pod};

/// The number of pods per node whose addresses are probed.
const SAMPLE_SIZE: usize = 3;

/// The events in which a kubelet reports that it cannot create a pod's sandbox or cgroup.
const FAILURE_EVENTS: [&str; 2] = ["FailedCreatePodSandBox", "FailedCreatePodContainer"];

/// The events that show a working sandbox.
const PROGRESS_EVENTS: [&str; 2] = ["Pulling", "Pulled"];

/// The states of a container whose message comes from the runtime and not from the application.
const RUNTIME_REASONS: [&str; 4] =
    ["StartError", "RunContainerError", "CreateContainerError", "ContainerCannotRun"];

/// Parts of the errors that a pod's own limits, sysctls, host name or runtime class cause.
const OWN_FAULTS: [&str; 8] = [
    "OOM-killed",
    "unable to set memory limit",
    "/proc/sys/",
    "sysctl",
    "FQDN",
    "sethostname",
    "no runtime for",
    "seccomp profile",
];

/// Returns the addresses of a few ready pods per node that no network policy can isolate.
pub(super) fn sample_addresses<'a>(
    pods: impl IntoIterator<Item = &'a Pod>,
    policies: &[NetworkPolicy],
) -> BTreeMap<String, Vec<IpAddr>> {
    let isolated: BTreeSet<&str> =
        policies.iter().map(|policy| policy.metadata.namespace.as_str()).collect();
    let mut addresses: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for pod in pods.into_iter().filter(|pod| pod.is_ready() && !pod.spec.host_network) {
        // Another runtime may keep the network of its pods in a virtual machine.
        if pod.spec.runtime_class_name.is_none()
            && !isolated.contains(pod.metadata.namespace.as_str())
        {
            let sample = addresses.entry(pod.spec.node_name.clone()).or_default();
            sample.extend(pod.status.pod_ip.parse::<IpAddr>());
            sample.truncate(SAMPLE_SIZE);
        }
    }
    addresses
}

/// Returns the TCP ports that the CNI plugin forwards from a node to a ready pod.
pub(super) fn host_ports(pods: &[Pod], nodes: &[NodeState]) -> Vec<HostPort> {
    let mut found = Vec::new();
    for pod in pods.iter().filter(|pod| pod.is_ready() && !pod.spec.host_network) {
        let node = nodes.iter().find(|node| node.name == pod.spec.node_name);
        let ports = pod.spec.containers.iter().flat_map(|container| &container.ports);
        found.extend(ports.filter(|it| it.host_port > 0 && it.protocol == "TCP").filter_map(
            |port| {
                let given = port.host_ip.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified());
                Some(HostPort::new(
                    pod.metadata.qualified_name(),
                    pod.spec.node_name.clone(),
                    (given.or_else(|| node?.address.parse().ok())?, port.host_port).into(),
                    (pod.status.pod_ip.parse::<IpAddr>().ok()?, port.container_port).into(),
                ))
            },
        ));
    }
    found
}

pub(super) async fn start_failures(
    client: &Client,
    pods: &[Pod],
) -> Result<Vec<ObjectFault>, ApiError> {
    let mut events = Vec::new();
    if pods.iter().any(may_lack_sandbox) {
        for reason in FAILURE_EVENTS.into_iter().chain(PROGRESS_EVENTS) {
            let path = format!("/api/v1/events?fieldSelector=reason%3D{reason}");
            events.extend(client.list::<Event>(&path).await?);
        }
    }
    Ok(pods.iter().filter_map(|pod| start_failure(pod, &events)).collect())
}

fn may_lack_sandbox(pod: &Pod) -> bool {
    let shows_sandbox = |container: &ContainerStatus| {
        container.state.stopped().is_none_or(|state| state.reason.contains("Image"))
    };
    !pod.spec.node_name.is_empty() && !pod.is_ready() && !pod.containers().any(shows_sandbox)
}

fn start_failure(pod: &Pod, events: &[Event]) -> Option<ObjectFault> {
    // Such a pod asks for a runtime or a network that a healthy node need not have.
    if pod.spec.runtime_class_name.is_some()
        || pod.metadata.annotations.contains_key("k8s.v1.cni.cncf.io/networks")
    {
        return None;
    }
    let (cause, message) =
        sandbox_failure(pod, events).or_else(|| pod.containers().find_map(container_failure))?;
    (!OWN_FAULTS.iter().any(|part| message.contains(part))).then(|| ObjectFault::PodStart {
        node: pod.spec.node_name.clone(),
        pod: pod.metadata.qualified_name(),
        cause,
        message: message.split_whitespace().collect::<Vec<_>>().join(" "),
    })
}

fn sandbox_failure<'a>(pod: &Pod, events: &'a [Event]) -> Option<(StartFailureCause, &'a str)> {
    if !may_lack_sandbox(pod) {
        return None;
    }
    let own = events.iter().filter(|event| event.involved_object.uid == pod.metadata.uid);
    let latest = own.max_by_key(|event| &event.last_timestamp)?;
    let message = latest.message.as_str();
    let is_failure = FAILURE_EVENTS.contains(&latest.reason.as_str());
    is_failure.then(|| (node_cause(message).unwrap_or(StartFailureCause::Runtime), message))
}

fn container_failure(container: &ContainerStatus) -> Option<(StartFailureCause, &str)> {
    let mut state = container.state.stopped()?;
    if state.reason == "CrashLoopBackOff" {
        state = container.last_state.stopped()?;
    }
    let is_from_runtime = RUNTIME_REASONS.contains(&state.reason.as_str());
    Some((node_cause(&state.message).filter(|_| is_from_runtime)?, &state.message))
}

fn node_cause(message: &str) -> Option<StartFailureCause> {
    let has = |part: &str| message.contains(part);
    let runtime_faults =
        ["failed to start shim", "unable to retrieve OCI runtime error", "input/output error"];
    if has("cgroup") && has("/memory.") && has("no such file") {
        Some(StartFailureCause::MemoryCgroup)
    } else if has("inotify")
        || has("too many open files")
        || (has("fork/exec") && has("temporarily unavailable"))
    {
        Some(StartFailureCause::KernelLimit)
    } else if has("no IP addresses available") {
        Some(StartFailureCause::Addresses)
    } else if has("already has an IP address different from") {
        Some(StartFailureCause::StaleBridge)
    } else if has("pod sandbox: open ") && has("resolv.conf: no such file") {
        Some(StartFailureCause::ResolverFile)
    } else if has("no space left on device") {
        Some(StartFailureCause::DiskSpace)
    } else if has("sandbox image") {
        Some(StartFailureCause::PauseImage)
    } else if has("network for sandbox") || has("network for pod") {
        Some(StartFailureCause::Network)
    } else {
        runtime_faults.into_iter().any(has).then_some(StartFailureCause::Runtime)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::objects::samples::{parse, pod};

    fn cause(container: &Json, events: &[(&str, &str)]) -> Option<StartFailureCause> {
        let pod = parse(json!({
            "metadata": { "uid": "1" },
            "spec": { "nodeName": "a" },
            "status": { "containerStatuses": [container] },
        }));
        let events = events.iter().enumerate().map(|(time, (reason, message))| {
            json!({ "involvedObject": { "uid": "1" }, "lastTimestamp": time.to_string(), "reason": reason, "message": message })
        });
        match start_failure(&pod, &events.map(parse).collect::<Vec<_>>())? {
            ObjectFault::PodStart { cause, .. } => Some(cause),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_sandbox_failure_counts_until_the_pod_gets_further() {
        let creating = json!({ "state": { "waiting": { "reason": "ContainerCreating" } } });
        let failure = ("FailedCreatePodSandBox", "failed to get sandbox image \"pause\"");
        assert_eq!(cause(&creating, &[failure]), Some(StartFailureCause::PauseImage));
        assert_eq!(cause(&creating, &[failure, ("Pulling", "")]), None);
        assert_eq!(cause(&json!({ "state": { "running": {} } }), &[failure]), None);
        assert_eq!(cause(&creating, &[(failure.0, "container init was OOM-killed")]), None);
    }

    #[test]
    fn the_state_of_a_host_is_not_blamed_on_its_programs() {
        use StartFailureCause::{Addresses, KernelLimit, ResolverFile, StaleBridge};
        for (message, expected) in [
            ("network for sandbox: no IP addresses available in range set", Addresses),
            ("network for sandbox: cni0 already has an IP address different from x", StaleBridge),
            ("failed to start shim: too many open files", KernelLimit),
            ("inotify_add_watch /sys/fs/cgroup: no space left on device", KernelLimit),
            ("Failed to create pod sandbox: open /etc/resolv.conf: no such file", ResolverFile),
        ] {
            assert_eq!(node_cause(message), Some(expected));
        }
    }

    #[test]
    fn an_application_that_crashes_is_no_fault_of_its_node() {
        let crash = |reason: &str, message: &str| {
            let last = json!({ "terminated": { "reason": reason, "message": message } });
            let state = json!({ "waiting": { "reason": "CrashLoopBackOff" } });
            cause(&json!({ "state": state, "lastState": last }), &[])
        };
        let cgroup = "openat2 /sys/fs/cgroup/kubepods/x/memory.max: no such file or directory";
        assert_eq!(crash("StartError", cgroup), Some(StartFailureCause::MemoryCgroup));
        assert_eq!(crash("Error", cgroup), None);
        assert_eq!(crash("StartError", "runc create failed: exec: \"/app\": no such file"), None);
    }

    #[test]
    fn pods_under_a_network_policy_are_not_probed() {
        let mut pods = [pod("web-1", "a", None)];
        "10.42.0.2".clone_into(&mut pods[0].status.pod_ip);
        assert_eq!(sample_addresses(&pods, &[])["a"], [IpAddr::from([10, 42, 0, 2])]);
        let policy = json!({ "metadata": { "namespace": "shop" } });
        assert!(sample_addresses(&pods, &[parse(policy)]).is_empty());
    }
}
