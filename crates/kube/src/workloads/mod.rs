//! Summarizes the applications: how many pods each wants, where they are ready, and why not.

pub(crate) mod deleted_claims;
pub(crate) mod placement;
pub(crate) mod problems;
pub(crate) mod readmission;
pub(crate) mod replacements;
pub(crate) mod stale_addresses;
pub(crate) mod taken_volumes;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::health::{NodeState, WorkloadCause, WorkloadState};
pub use readmission::part_of;

use crate::ClusterObjects;
use crate::objects::{Controller, Event, Metadata, Pod, Service};

/// The kinds whose objects are listed. Other controllers, such as a database's operator, are known only
/// from their pods.
pub(crate) const CONTROLLERS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

/// The age up to which a rejected pod shows that the next one would be rejected too.
const REJECTION_MEMORY: Duration = Duration::from_secs(20);

/// Returns the workload of `pod`, if a controller keeps it running. A static
/// pod, whose controller is its Node, is a workload of its own.
pub(crate) fn name_of(pod: &Pod) -> Option<ObjectRef> {
    let runs_to_completion = matches!(pod.spec.restart_policy.as_str(), "Never" | "OnFailure");
    let owner = pod.metadata.controller().filter(|_| !runs_to_completion)?;
    let hash = pod.metadata.labels.get("pod-template-hash").filter(|_| owner.kind == "ReplicaSet");
    let deployment = hash.and_then(|hash| owner.name.strip_suffix(&format!("-{hash}")));
    let (kind, name) = match (&*owner.kind, deployment) {
        (_, Some(name)) => ("Deployment", name),
        ("Node", None) => ("Pod", &*pod.metadata.name),
        (kind, None) => (kind, &*owner.name),
    };
    Some(ObjectRef::new(kind, &pod.metadata.namespace, name))
}

/// Reads the state of all workloads.
pub(crate) async fn read(objects: &ClusterObjects<'_>) -> Result<Vec<WorkloadState>, ReadError> {
    let (nodes, pods, services, controllers) = futures::try_join!(
        objects.node_states(),
        objects.pods(),
        objects.services(),
        objects.controllers()
    )?;
    let controllers =
        controllers.iter().map(|(kind, controller)| without_pods(kind, controller)).collect();
    let needs_events = pods.iter().any(|pod| !pod.is_ready() && !pod.has_finished());
    let events = if needs_events { objects.warnings().await? } else { &[] };
    let mut all = with_pods(controllers, pods, &nodes, events);
    all.extend(services.iter().filter_map(|service| service_state(service, pods)));
    all.retain(|workload| !crate::controller_probe::is_probe(&workload.name));
    Ok(all)
}

/// Returns a state that only says which object it is about.
fn identified(kind: &str, metadata: &Metadata) -> WorkloadState {
    WorkloadState {
        name: metadata.identity(kind).into(),
        uid: metadata.uid.clone(),
        generation: metadata.generation,
        ..WorkloadState::default()
    }
}

/// Returns the state that `controller` is in if it has no pods.
fn without_pods(kind: &str, controller: &Controller) -> WorkloadState {
    let mut state = identified(kind, &controller.metadata);
    state.desired = controller.desired();
    let reason = controller.replica_failure();
    let reason = reason.or((kind == "DaemonSet" && state.desired == 0).then_some("no node fits"));
    state.problem = reason.map(|reason| (WorkloadCause::Cluster, reason.to_owned()));
    state
}

fn with_pods(
    controllers: Vec<WorkloadState>,
    pods: &[Pod],
    nodes: &[NodeState],
    events: &[Event],
) -> Vec<WorkloadState> {
    let mut all: BTreeMap<_, _> = controllers.into_iter().map(|it| (it.name.clone(), it)).collect();
    let (terminating, others): (Vec<_>, Vec<_>) = pods
        .iter()
        .filter(|pod| !pod.has_finished())
        .partition(|pod| pod.metadata.deletion_timestamp.is_some());
    for pod in others.into_iter().chain(terminating) {
        let Some((name, owner)) = name_of(pod).map(String::from).zip(pod.metadata.controller())
        else {
            continue;
        };
        let state = all.entry(name.clone()).or_default();
        if state.generation == 0 {
            (state.name, state.uid) = (name, owner.uid.clone());
            state.desired += 1;
        }
        state.has_crashed |= problems::has_crashed(pod);
        if !pod.spec.host_network && !pod.status.pod_ip.is_empty() {
            let place = (pod.spec.node_name.clone(), pod.status.pod_ip.clone());
            state.addresses.insert(pod.metadata.uid.clone(), place);
        }
        if pod.is_ready() {
            state.ready_on.push(pod.spec.node_name.clone());
        } else if state.problem.is_none() || pod.metadata.deletion_timestamp.is_none() {
            // A terminating pod, which stays on a lost node, must not hide the state of its replacement.
            state.problem = state.problem.take().max(Some(problems::explain(pod, nodes, events)));
        }
    }
    add_rejections(&mut all, pods, events);
    all.into_values().collect()
}

/// Adds the pods that kubelets have rejected or evicted.
fn add_rejections(all: &mut BTreeMap<String, WorkloadState>, pods: &[Pod], events: &[Event]) {
    for pod in pods.iter().filter(|pod| pod.status.phase == "Failed") {
        let Some(reason) = problems::rejection(&pod.status.reason, &pod.status.message) else {
            continue;
        };
        let Some(state) = name_of(pod).and_then(|name| all.get_mut(&name.to_string())) else {
            continue;
        };
        if pod.metadata.age() < REJECTION_MEMORY && state.ready_on.len() < state.desired {
            let problem = (WorkloadCause::Cluster, reason.clone());
            state.problem = state.problem.take().max(Some(problem));
        }
        state.rejected.insert(pod.metadata.uid.clone(), reason);
    }
    // These controllers delete a failed pod at once, so that only its event remains.
    for event in events {
        let Some(reason) = problems::rejection(&event.reason, &event.message) else { continue };
        let pod = &event.involved_object;
        let Some((owner, _)) = pod.name.rsplit_once('-') else { continue };
        for kind in ["StatefulSet", "DaemonSet"] {
            if let Some(state) =
                all.get_mut(&ObjectRef::new(kind, &pod.namespace, owner).to_string())
            {
                state.rejected.insert(pod.uid.clone(), reason.clone());
            }
        }
    }
}

fn service_state(service: &Service, pods: &[Pod]) -> Option<WorkloadState> {
    let mut pods = service.pods(pods)?;
    pods.retain(|pod| pod.is_live());
    let mut state = identified("Service", &service.metadata);
    state.desired = pods.len();
    state
        .ready_on
        .extend(pods.iter().filter(|it| it.is_ready()).map(|it| it.spec.node_name.clone()));
    for port in service.spec.ports.iter().filter(|it| it.protocol == "TCP") {
        let target = port.target_port.as_ref().map_or_default(ToString::to_string);
        let on_nodes = port.node_port.map(|port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
        for (address, policy) in [
            (service.address(port.port), &service.spec.internal_traffic_policy),
            (on_nodes, &service.spec.external_traffic_policy),
        ] {
            if policy == "Local" {
                state.local_ports.extend(address);
            } else {
                state.ports.extend(address.map(|it| (it, target.clone())));
            }
        }
    }
    Some(state)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{parse, pod};

    #[test]
    fn the_pods_of_all_revisions_count_for_their_deployment() {
        let mut pods = ["a", "b"]
            .map(|hash| {
                let mut pod = pod("web-1", hash, Some("ReplicaSet"));
                pod.metadata.owner_references[0].name = format!("web-{hash}");
                pod.metadata.labels.insert("pod-template-hash".to_owned(), hash.to_owned());
                pod
            })
            .to_vec();
        pods.extend([pod("db-1", "a", Some("Cluster")), pod("lone", "a", None)]);
        let web = json!({
            "metadata": { "namespace": "shop", "name": "web", "generation": 1 },
            "spec": { "replicas": 3 },
        });
        let all = with_pods(vec![without_pods("Deployment", &parse(web))], &pods, &[], &[]);
        assert_eq!(
            all.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["Cluster shop/db has 1 of 1 pods ready", "Deployment shop/web has 2 of 3 pods ready"]
        );
    }

    #[test]
    fn a_static_pod_is_not_named_after_its_node() {
        assert_eq!(
            name_of(&pod("edge-a", "a", Some("Node"))).unwrap().to_string(),
            "Pod shop/edge-a"
        );
    }

    #[test]
    fn a_terminating_pod_on_a_lost_node_does_not_hide_its_replacement() {
        let mut pods = ["lost", "a"].map(|node| pod("db-1", node, Some("Cluster")));
        pods[0].metadata.deletion_timestamp = parse(json!("2026-01-01T00:00:00Z"));
        for pod in &mut pods {
            pod.status = parse(json!({ "phase": "Pending" }));
        }
        let mut lost = NodeState::default();
        (lost.name, lost.problem) = ("lost".to_owned(), Some(String::new()));
        let cause = |pods| with_pods(Vec::new(), pods, std::slice::from_ref(&lost), &[])[0].cause();
        assert_eq!(cause(&pods), WorkloadCause::Starting);
        assert_eq!(cause(&pods[..1]), WorkloadCause::Cluster);
    }

    #[test]
    fn a_rejected_pod_is_known_from_its_status_or_its_event() {
        let failed = |name: &str, reason: &str| {
            let mut pod = pod(name, "a", Some("StatefulSet"));
            pod.status = parse(json!({ "phase": "Failed", "reason": reason, "message": "why" }));
            pod
        };
        let pods = [failed("db-0", "SysctlForbidden"), failed("db-1", "")];
        let events: [Event; 2] =
            [("db-2", "OutOfcpu"), ("db-3", "Unhealthy")].map(|(name, reason)| {
                let pod = json!({ "namespace": "shop", "name": name, "uid": name });
                parse(json!({ "involvedObject": pod, "reason": reason }))
            });
        let db = json!({
            "metadata": { "namespace": "shop", "name": "db", "generation": 1 },
            "spec": { "replicas": 1 },
        });
        let all = with_pods(vec![without_pods("StatefulSet", &parse(db))], &pods, &[], &events);
        assert_eq!(all[0].rejected.keys().collect::<Vec<_>>(), ["db-0", "db-2"]);
        assert_eq!(
            all[0].to_string(),
            "StatefulSet shop/db has no ready pod (SysctlForbidden: why)"
        );
    }
}
