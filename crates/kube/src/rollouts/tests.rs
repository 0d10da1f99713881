//! Tests of the assessment of rollouts.

use std::assert_matches;
use std::collections::BTreeSet;

use serde_json::json;

use super::assessment::stuck_pod;
use super::*;
use crate::objects::samples::{node, parse, pod};
use crate::objects::{Pod, Service};

const CRASHING: &str = "CrashLoopBackOff";

/// Returns a pod of the `StatefulSet` `db`. `state` is `ready`, `unready`, `Unschedulable` or the
/// reason for which its container waits.
fn replica(ordinal: usize, revision: &str, state: &str) -> Pod {
    let mut pod = pod(&format!("db-{ordinal}"), "a", Some("StatefulSet"));
    pod.metadata.labels.insert("controller-revision-hash".to_owned(), revision.to_owned());
    pod.metadata.creation_timestamp = Some("2020-01-01T00:00:00Z".to_owned());
    pod.status = match state {
        "ready" => return pod,
        "unready" => parse(json!({ "phase": "Running" })),
        "Unschedulable" => {
            parse(json!({ "conditions": [{ "type": "PodScheduled", "reason": state }] }))
        }
        _ => {
            parse(json!({ "containerStatuses": [{ "state": { "waiting": { "reason": state } } }] }))
        }
    };
    pod
}

/// Returns `db` with two replicas and `spec`. Its status agrees with `pods`, and its revision is `new`.
fn set(mut spec: Json, pods: &[Pod]) -> Controller {
    spec.as_object_mut().unwrap().entry("replicas").or_insert(json!(2));
    let is_new = |pod: &&Pod| pod.metadata.labels["controller-revision-hash"] == "new";
    parse(json!({
        "metadata": { "name": "db", "namespace": "shop", "uid": "db", "generation": 2 },
        "spec": spec,
        "status": {
            "observedGeneration": 2, "updateRevision": "new", "replicas": pods.len(),
            "updatedReplicas": pods.iter().filter(is_new).count(),
            "readyReplicas": pods.iter().filter(|it| it.is_ready()).count(),
        },
    }))
}

fn pods(states: &[(&str, &str)]) -> Vec<Pod> {
    states.iter().enumerate().map(|(index, it)| replica(index, it.0, it.1)).collect()
}

#[test]
fn a_workload_serves_only_with_its_new_revision_unless_the_user_holds_it_back() {
    let manual = json!({ "updateStrategy": { "type": "OnDelete" } });
    let canary = json!({ "updateStrategy": { "rollingUpdate": { "partition": 1 } } });
    for (spec, states, expected) in [
        (json!({}), &[("new", "ready"), ("new", "ready")][..], "Complete"),
        (json!({ "replicas": 0 }), &[], "Complete"),
        (json!({ "paused": true }), &[], "Complete"),
        (manual.clone(), &[("old", "ready"), ("old", "ready")], "Complete"),
        (manual, &[("old", CRASHING)], "until you run `kubectl -n shop delete pod db-0`"),
        (canary.clone(), &[("old", "ready"), ("new", "ready")], "Complete"),
        (
            json!({}),
            &[("new", "ready"), ("new", "Unschedulable")],
            "Degraded(\"StatefulSet shop/db has 1 of 2",
        ),
        (
            json!({}),
            &[("new", "Unschedulable")],
            "Pending(\"StatefulSet shop/db has no ready pod (Unsch",
        ),
        (
            json!({}),
            &[("new", "unready")],
            "has no ready pod (a pod has not passed its readiness probe",
        ),
        (
            json!({}),
            &[("new", "ready"), ("new", CRASHING)],
            "Pending(\"StatefulSet shop/db has 1 of 2",
        ),
        (canary, &[("old", "ready"), ("new", CRASHING)], "Pending"),
        (
            json!({}),
            &[("old", "ready"), ("new", "Unschedulable")],
            "still runs its previous revision",
        ),
        (json!({}), &[("old", "ready"), ("old", "ready")], "still runs its previous revision"),
    ] {
        let (pods, nodes) = (pods(states), [node("a").state()]);
        let controllers = &[("StatefulSet", set(spec, &pods))];
        let situation =
            Situation { nodes: &nodes, pods: &pods, controllers, ..Situation::default() };
        let state = format!("{:?}", situation.object("StatefulSet", "shop", "db").unwrap().state);
        assert!(state.contains(expected), "{states:?}: {state}");
    }
}

#[test]
fn an_invalid_image_fails_at_once_unless_it_has_been_corrected() {
    let (mut pods, nodes) = (pods(&[("new", "InvalidImageName")]), [node("a").state()]);
    pods[0].spec.containers = parse(json!([{ "image": "test/App:1" }]));
    for (image, expected) in [("test/App:1", "Failed"), ("test/app:1", "Pending")] {
        let spec = json!({ "template": { "spec": { "containers": [{ "image": image }] } } });
        let controllers = &[("StatefulSet", set(spec, &pods))];
        let situation =
            Situation { nodes: &nodes, pods: &pods, controllers, ..Situation::default() };
        let state = format!("{:?}", situation.object("StatefulSet", "shop", "db").unwrap().state);
        assert!(state.starts_with(expected) && state.contains("InvalidImageName"), "{state}");
    }
}

#[test]
fn the_cause_is_that_of_the_new_revision() {
    let mut pods = pods(&[("old", "InvalidImageName"), ("new", CRASHING)]);
    pods[1].metadata.creation_timestamp = Some("2021-01-01T00:00:00Z".to_owned());
    let (nodes, controllers) = ([node("a").state()], &[("StatefulSet", set(json!({}), &pods))]);
    let situation = Situation { nodes: &nodes, pods: &pods, controllers, ..Situation::default() };
    let state = format!("{:?}", situation.object("StatefulSet", "shop", "db").unwrap().state);
    assert!(state.contains(CRASHING) && !state.contains("InvalidImageName"), "{state}");
}

#[test]
fn a_claim_without_storage_fails_unless_the_new_revision_does_without_it() {
    let claim = parse(json!({
        "metadata": { "name": "data", "namespace": "shop" },
        "spec": { "storageClassName": "fast" },
    }));
    let nodes = [node("a").state()];
    for (revision, expected) in [("new", "Failed"), ("old", "Pending")] {
        let mut pods = pods(&[(revision, "Unschedulable")]);
        pods[0].spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
        let controllers = &[("StatefulSet", set(json!({}), &pods))];
        let situation = Situation {
            nodes: &nodes,
            pods: &pods,
            controllers,
            claims_without_storage: vec![&claim],
            ..Situation::default()
        };
        let state = format!("{:?}", situation.object("StatefulSet", "shop", "db").unwrap().state);
        assert!(state.starts_with(expected), "{state}");
        assert_eq!(state.contains("no StorageClass `fast`"), expected == "Failed", "{state}");
    }
}

#[test]
fn only_a_deployment_is_held_up_by_its_old_pods() {
    for (kind, port, ready, expected) in [
        ("Deployment", 80, 1, true),
        ("Deployment", 0, 1, false),
        ("Deployment", 0, 2, true),
        ("StatefulSet", 80, 1, false),
    ] {
        let states = [vec![("old", "ready"); ready], vec![("new", "Unschedulable")]].concat();
        let (mut pods, nodes) = (pods(&states), [node("a").state()]);
        for pod in &mut pods {
            kind.clone_into(&mut pod.metadata.owner_references[0].kind);
            pod.spec.containers = parse(json!([{ "ports": [{ "hostPort": port }] }]));
        }
        let controllers = &[(kind, set(json!({ "replicas": 1 }), &pods))];
        let situation =
            Situation { nodes: &nodes, pods: &pods, controllers, ..Situation::default() };
        let state = format!("{:?}", situation.object(kind, "shop", "db").unwrap().state);
        assert_eq!(state.contains("maxUnavailable: 1"), expected, "{state}");
    }
}

#[test]
fn a_ready_pod_that_fails_its_liveness_probe_does_not_serve() {
    let (pods, nodes) = (pods(&[("new", "ready"), ("new", "ready")]), [node("a").state()]);
    let controllers = &[("StatefulSet", set(json!({}), &pods))];
    let now = humantime::format_rfc3339(std::time::SystemTime::now()).to_string();
    for (time, is_complete) in [(now.as_str(), false), ("2020-01-01T00:00:00Z", true)] {
        let object = json!({ "uid": pods[0].metadata.uid });
        let events = &[parse(
            json!({ "involvedObject": object, "message": "Liveness probe failed: 404", "lastTimestamp": time }),
        )];
        let situation =
            Situation { nodes: &nodes, pods: &pods, controllers, events, ..Situation::default() };
        let state = situation.object("StatefulSet", "shop", "db").unwrap().state;
        assert_eq!(state == RolloutState::Complete, is_complete, "{state:?}");
    }
}

#[test]
fn a_status_from_before_the_edit_proves_nothing() {
    let mut controller = set(json!({}), &pods(&[("new", "ready"), ("new", "ready")]));
    controller.metadata.generation += 1;
    assert!(!controller.is_rolled_out());
}

#[test]
fn only_an_outdated_pod_that_blocks_the_rollout_is_stuck() {
    let canary = json!({ "updateStrategy": { "rollingUpdate": { "partition": 1 } } });
    for (spec, states, expected) in [
        (json!({}), [("old", "ready"), ("old", "ErrImagePull")], Some("db-1")),
        (json!({}), [("old", "unready"), ("old", "ready")], Some("db-0")),
        (json!({}), [("old", "ErrImagePull"), ("new", "unready")], Some("db-0")),
        (json!({}), [("old", "unready"), ("new", CRASHING)], None),
        (json!({}), [("old", "ready"), ("new", CRASHING)], None),
        (canary, [("old", CRASHING), ("new", "ready")], None),
        (json!({ "updateStrategy": { "type": "OnDelete" } }), [("old", CRASHING); 2], None),
    ] {
        let pods = pods(&states);
        let stuck = stuck_pod(&set(spec, &pods), &pods, &[node("a").state()]);
        assert_eq!(stuck.map(|it| it.metadata.name.as_str()), expected, "{states:?}");
    }
}

#[test]
fn a_service_needs_a_ready_pod_only_if_it_selects_any() {
    let ports = json!([{ "protocol": "TCP", "port": 80, "targetPort": "http" }]);
    let services: &[Service] = &[parse(json!({
        "metadata": { "name": "db", "namespace": "shop" },
        "spec": { "selector": { "app": "db" }, "clusterIP": "10.43.0.80", "ports": ports },
    }))];
    let rollout = |states: &[(&str, &str)]| {
        let (pods, nodes) = (&pods(states), &[node("a").state()]);
        Situation { nodes, pods, services, ..Situation::default() }
            .object("Service", "shop", "db")
            .unwrap()
    };
    assert_eq!(rollout(&[]).state, RolloutState::Complete);
    assert_matches!(rollout(&[("new", CRASHING)]).state, RolloutState::Pending(_));
    let is_untested = |state| only_port(rollout(&[("new", state)]), 80).is_untested;
    assert!(is_untested(CRASHING) && !is_untested("ready"));
    assert_eq!(rollout(&[("new", "ready")]).ports.into_values().collect::<Vec<_>>(), [true]);
    let (mut pods, nodes) = (pods(&[("new", "ready")]), &[node("a").state()]);
    pods[0].metadata.labels.insert("app".to_owned(), "bd".to_owned());
    let situation = Situation { nodes, pods: &pods, services, ..Situation::default() };
    let state = situation.object("Service", "shop", "db").unwrap().state;
    assert_matches!(state, RolloutState::Degraded(_));
}

#[test]
fn the_ports_of_a_charts_service_are_tested_but_fail_no_run() {
    let release =
        json!({ "meta.helm.sh/release-name": "db", "meta.helm.sh/release-namespace": "shop" });
    let ports = json!([{ "port": 80, "protocol": "TCP" }]);
    let services: &[Service] = &[parse(json!({
        "metadata": { "name": "db", "namespace": "shop", "annotations": release },
        "spec": { "clusterIP": "10.43.0.9", "selector": { "app": "db" }, "ports": ports },
    }))];
    let (pods, nodes) = (&pods(&[("new", "ready")]), &[node("a").state()]);
    let situation = Situation { nodes, pods, services, ..Situation::default() };
    let rollouts = situation.release("shop", "db");
    assert!(rollouts[0].is_optional && rollouts[0].ports.len() == 1, "{rollouts:?}");
    assert!(situation.release("shop", "other").is_empty());
}

#[test]
fn a_load_balancer_without_an_address_is_mentioned() {
    for (ingress, is_complete) in [(json!([]), false), (json!([{ "ip": "192.0.2.1" }]), true)] {
        let services: &[Service] = &[parse(json!({
            "metadata": { "name": "db", "namespace": "shop" },
            "spec": { "type": "LoadBalancer", "selector": { "app": "db" } },
            "status": { "loadBalancer": { "ingress": ingress } },
        }))];
        let (pods, nodes) = (&pods(&[("new", "ready")]), &[node("a").state()]);
        let situation = Situation { nodes, pods, services, ..Situation::default() };
        let state = situation.object("Service", "shop", "db").unwrap().state;
        assert_eq!(state == RolloutState::Complete, is_complete, "{state:?}");
    }
}

#[test]
fn a_packaged_deployment_fails_a_run_only_if_no_later_step_would_make_it_serve() {
    let ready = [node("a").state()];
    // The last value says whether the run may succeed without it.
    for (state, nodes, expected, is_optional) in [
        ("ready", &ready[..], "Complete", false),
        ("ImagePullBackOff", &ready[..], "has no ready pod (ImagePullBackOff)", false),
        ("unready", &ready[..], "Pending", false),
        ("ContainerCreating", &ready[..], "Pending", true),
        ("Unschedulable", &ready[..], "Complete", true),
        ("ContainerCreating", &[][..], "Complete", true),
    ] {
        let mut pods = pods(&[("new", state)]);
        "Deployment".clone_into(&mut pods[0].metadata.owner_references[0].kind);
        if pods[0].status.phase.is_empty() {
            "Pending".clone_into(&mut pods[0].status.phase);
        }
        let controllers = &[("Deployment", set(json!({ "replicas": 1 }), &pods))];
        let situation = Situation { nodes, pods: &pods, controllers, ..Situation::default() };
        let rollout = situation.packaged("shop", "db");
        assert!(format!("{:?}", rollout.state).contains(expected), "{state}: {rollout:?}");
        assert_eq!(rollout.is_optional, is_optional, "{state}");
    }
    let missing = Situation { nodes: &ready, ..Situation::default() }.packaged("shop", "db");
    assert_matches!(missing.state, RolloutState::Degraded(_), "{missing:?}");
}

#[test]
fn a_missed_edit_is_reported_with_a_working_command_until_its_container_has_ended() {
    let entries = BTreeSet::from([outdated::entry("ConfigMap shop/level", "containerd://1")]);
    let manual = json!({ "updateStrategy": { "type": "OnDelete" } });
    let restart = Some("`kubectl -n shop rollout restart statefulset/db`");
    let deletion = Some(
        "`kubectl -n shop delete pod db-0`; then replace any other pods in the same way, one at a time",
    );
    for (spec, id, revision, ready, expected) in [
        (json!({ "replicas": 3 }), 1, "new", "True", restart),
        (manual, 1, "old", "True", deletion),
        (json!({}), 1, "old", "True", None),
        (json!({}), 1, "old", "False", restart),
        (json!({}), 2, "new", "True", None),
    ] {
        let mut pods = pods(&[(revision, "ready")]);
        pods[0].status = parse(json!({
            "conditions": [{ "type": "Ready", "status": ready }],
            "initContainerStatuses": [{ "containerID": format!("containerd://{id}") }],
        }));
        let controllers = [("StatefulSet", set(spec, &pods))];
        let warnings =
            outdated::describe(outdated::find(&entries, &pods), &controllers, &pods, &[]);
        let warning = warnings.get("StatefulSet shop/db");
        assert_eq!(warning.and_then(|it| it.get(it.find('`')?..)), expected, "{warning:?}");
    }
}

#[test]
fn the_advice_for_a_missed_edit_keeps_the_data_of_a_deleted_claim() {
    let entries = BTreeSet::from([outdated::entry("ConfigMap shop/level", "containerd://1")]);
    let mut pods = pods(&[("new", "ready")]);
    pods[0].status = parse(json!({ "containerStatuses": [{ "containerID": "containerd://1" }] }));
    pods[0].spec.volumes = parse(json!([{ "persistentVolumeClaim": { "claimName": "data" } }]));
    "a".clone_into(&mut pods[0].spec.node_name);
    let controllers = [("StatefulSet", set(json!({}), &pods))];
    let claims = crate::workloads::deleted_claims::sample(&pods[0]);
    let warnings =
        outdated::describe(outdated::find(&entries, &pods), &controllers, &pods, &claims);
    let warning = &warnings["StatefulSet shop/db"];
    assert!(warning.contains("patch pv disk") && !warning.contains("rollout restart"), "{warning}");
}

#[test]
fn a_missed_edit_is_reported_while_the_replacement_of_its_pod_finds_no_room() {
    let entries = BTreeSet::from([outdated::entry("ConfigMap shop/level", "containerd://1")]);
    let mut pods = pods(&[("old", "ready"), ("new", "Unschedulable")]);
    pods[0].status = parse(json!({
        "conditions": [{ "type": "Ready", "status": "True" }],
        "containerStatuses": [{ "containerID": "containerd://1" }],
    }));
    // A StatefulSet would replace the serving pod with the revision that may fit nowhere.
    for (kind, advises_deletion) in [("Deployment", true), ("StatefulSet", false)] {
        for pod in &mut pods {
            kind.clone_into(&mut pod.metadata.owner_references[0].kind);
        }
        let controllers = [(kind, set(json!({}), &pods))];
        let warnings =
            outdated::describe(outdated::find(&entries, &pods), &controllers, &pods, &[]);
        let is_deletion = |it: &String| it.contains("`kubectl -n shop delete pod db-0`");
        assert_eq!(warnings.values().any(is_deletion), advises_deletion, "{warnings:?}");
    }
}

#[test]
fn a_displayed_name_is_qualified_like_its_object() {
    for metadata in [json!({ "name": "web" }), json!({ "name": "web", "namespace": "shop" })] {
        let object = ObjectName::of(&json!({ "kind": "Deployment", "metadata": metadata }));
        assert_eq!(qualify(&object.to_string()), object.qualified().to_string());
    }
}
