//! Finds Kubernetes' reason that a pod is not ready, and whose fault that is.

use std::time::Duration;

use k3sup_rs_protocol::health::NodeState;
use k3sup_rs_protocol::health::WorkloadCause::{self, Application, Cluster, Starting};

use crate::objects::{Event, Pod, age};

/// A kubelet also forgets a container's crashes once it has run for ten minutes.
const CRASH_MEMORY: Duration = Duration::from_secs(600);

/// A pod's first attempts to get its volumes and its network often fail.
const SETUP_TIME: Duration = Duration::from_secs(30);

const SETUP_FAILURES: [&str; 5] = [
    "FailedMount",
    "FailedAttachVolume",
    "FailedMapVolume",
    "FailedCreatePodSandBox",
    "FailedCreatePodContainer",
];

/// The reasons for which a kubelet fails a pod because of its own settings, besides `OutOfcpu` and the like.
const REJECTIONS: [&str; 6] = [
    "Evicted",
    "Preempting",
    "SMTAlignmentError",
    "SysctlForbidden",
    "TopologyAffinityError",
    "UnexpectedAdmissionError",
];

/// Describes the `reason` of a pod's status or event, if a kubelet has rejected or evicted the pod.
pub(crate) fn rejection(reason: &str, message: &str) -> Option<String> {
    (REJECTIONS.contains(&reason) || reason.starts_with("OutOf")).then(|| describe(reason, message))
}

/// Returns whether a container has ended recently, other than through a reboot.
pub(crate) fn has_crashed(pod: &Pod) -> bool {
    let mut exits = pod.containers().filter_map(|container| container.last_state.stopped());
    exits.any(|exit| {
        exit.reason != "Unknown"
            && exit.finished_at.as_ref().is_some_and(|it| age(Some(it)) < CRASH_MEMORY)
    })
}

pub(crate) fn explain(pod: &Pod, nodes: &[NodeState], events: &[Event]) -> (WorkloadCause, String) {
    let node = &pod.spec.node_name;
    if let Some(message) = pod.scheduling_problem() {
        let reason = message.split(" preemption: ").next().unwrap_or(message);
        let reason = reason.trim_end_matches(" no new claims to deallocate,");
        return (Cluster, describe("Unschedulable", reason));
    }
    if nodes.iter().any(|it| it.name == *node && it.problem.is_some()) {
        return (Cluster, format!("its node {node} is not Ready"));
    }
    if pod.metadata.deletion_timestamp.is_some() {
        return (Starting, "a pod is terminating".to_owned());
    }
    if let Some(state) = pod.failure() {
        let place = pod.failed_container().map(|it| format!(" in the container {it}"));
        let reason = format!("{}{}", state.reason, place.unwrap_or_default());
        // That message has only the pause, which keeps changing, and the pod's UID.
        let says_why = state.reason != "CrashLoopBackOff" && !state.message.is_empty();
        let message = if says_why { Some(state.message.clone()) } else { describe_exit(pod) };
        return (Application, describe(&reason, &message.unwrap_or_default()));
    }
    if let Some(gates) = pod.unmet_gates() {
        return (Starting, describe("a pod has not passed its readiness gates", gates));
    }
    if pod.status.phase != "Pending" {
        let message = latest_event(pod, events, &["Unhealthy"]).map_or("", |it| &it.message);
        return (Starting, describe("a pod has not passed its readiness probe", message));
    }
    if let Some(name) = pod.unfinished_init_container() {
        return (Starting, format!("a pod is waiting for its init container {name}"));
    }
    setup_failure(pod, events).unwrap_or_else(|| (Starting, "a pod is starting".to_owned()))
}

/// A container that is killed for its memory leaves no other trace.
fn describe_exit(pod: &Pod) -> Option<String> {
    let exit = pod.failed_exit()?;
    let cause = if exit.reason == "OOMKilled" { ", out of memory" } else { "" };
    Some(format!("exit code {}{cause}", exit.exit_code?))
}

fn setup_failure(pod: &Pod, events: &[Event]) -> Option<(WorkloadCause, String)> {
    let is_overdue = pod.metadata.age() > SETUP_TIME;
    let latest = latest_event(pod, events, &SETUP_FAILURES);
    let latest = latest.filter(|_| is_overdue && !pod.has_sandbox())?;
    let message = &latest.message;
    let lacks_own_object = [": configmap ", ": secret "].iter().any(|it| message.contains(it));
    let cause = if lacks_own_object { Application } else { Cluster };
    Some((cause, describe(&latest.reason, message)))
}

fn latest_event<'a>(pod: &Pod, events: &'a [Event], reasons: &[&str]) -> Option<&'a Event> {
    let matching = events.iter().filter(|event| {
        event.involved_object.uid == pod.metadata.uid && reasons.contains(&event.reason.as_str())
    });
    matching.max_by_key(|event| &event.last_timestamp)
}

fn describe(reason: &str, message: &str) -> String {
    let message = message.lines().next().unwrap_or_default();
    format!("{reason}: {message}").trim_end_matches([':', ' ', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn an_init_container_that_keeps_running_is_named() {
        let containers = json!([
            { "name": "proxy", "state": { "running": {} } },
            { "name": "wait-db", "state": { "running": {} } },
            { "name": "migrate", "state": { "waiting": { "reason": "PodInitializing" } } },
        ]);
        let conditions = json!([{ "type": "Initialized", "status": "False" }]);
        let status = json!({ "phase": "Pending", "conditions": conditions, "initContainerStatuses": containers });
        assert!(explain(&parse(json!({ "status": status })), &[], &[]).1.ends_with("wait-db"));
    }

    #[test]
    fn the_failed_one_of_several_containers_is_named() {
        let status = json!({
            "initContainerStatuses": [{ "name": "migrate", "state": { "terminated": { "reason": "Error" } } }],
            "containerStatuses": [{ "name": "web", "state": { "waiting": { "reason": "PodInitializing" } } }],
        });
        let (_, text) = explain(&parse(json!({ "status": status })), &[], &[]);
        assert_eq!(text, "Error in the container migrate");
    }

    #[test]
    fn a_crash_names_its_exit_code_and_a_lack_of_memory() {
        let status = json!({ "containerStatuses": [{
            "state": { "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 10s" } },
            "lastState": { "terminated": { "reason": "OOMKilled", "exitCode": 137 } },
        }] });
        let (_, text) = explain(&parse(json!({ "status": status })), &[], &[]);
        assert_eq!(text, "CrashLoopBackOff: exit code 137, out of memory");
    }

    #[test]
    fn a_lost_volume_is_the_clusters_fault_and_a_crash_is_not() {
        for (state, message, expected) in [
            ("CrashLoopBackOff", "", Application),
            ("ContainerCreating", "volume \"a\" : path \"/a\" does not exist", Cluster),
            ("ContainerCreating", "volume \"a\" : secret \"a\" not found", Application),
        ] {
            let containers = json!([{ "state": { "waiting": { "reason": state } } }]);
            let mut pod: Pod = parse(json!({
                "metadata": { "uid": "1", "creationTimestamp": "2020-01-01T00:00:00Z" },
                "status": { "phase": "Pending", "containerStatuses": containers },
            }));
            let events = [parse(
                json!({ "involvedObject": { "uid": "1" }, "reason": "FailedMount", "message": message }),
            )];
            assert_eq!(explain(&pod, &[], &events).0, expected, "{state} {message}");
            "10.42.0.2".clone_into(&mut pod.status.pod_ip);
            assert_ne!(explain(&pod, &[], &events).0, Cluster, "the event is outdated");
        }
    }
}
