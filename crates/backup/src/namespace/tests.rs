use k3sup_rs_kube::discovery::ObjectName;
use serde_json::{Value as Json, json};

use super::live::Collection;
use super::*;
use crate::testing::{contents, field, object, pair, protobuf_object};
use crate::{Contents, Keyring};

fn scope() -> Scope {
    Scope { namespace: "shop".to_owned(), ..Scope::default() }
}

fn namespace() -> Json {
    object("v1", "Namespace", "shop", json!({}))
}

fn owned_by(api_version: &str, kind: &str) -> Json {
    let owner = json!({ "apiVersion": api_version, "kind": kind, "name": "o", "controller": true });
    json!({ "metadata": { "ownerReferences": [owner] } })
}

/// Returns a cluster that serves the kinds of `stored` and has the objects `existing`.
fn cluster(stored: &[Json], existing: &[Json]) -> LiveState {
    let mut live = LiveState::default();
    for object in stored.iter().chain([&namespace()]).chain(existing) {
        let ObjectName { api_version, kind, name, .. } = ObjectName::of(object);
        let served = Collection { api_version: api_version.clone(), ..Collection::default() };
        let collection = live.collections.entry((api_version, kind)).or_insert(served);
        if existing.contains(object) {
            collection.objects.insert(name, object.clone());
        }
    }
    live
}

fn planned(stored: &[Json], live: &LiveState, scope: &Scope) -> Result<Plan, Vec<String>> {
    plan(select(&contents(&[stored, &[namespace()]].concat()), scope), live, scope)
}

fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().skip(1).map(|step| format!("{step:?}")).collect()
}

#[test]
fn what_controllers_recreate_is_left_out_and_dependents_precede_their_operator() {
    let finished =
        json!({ "status": { "conditions": [{ "type": "Complete", "status": "True" }] } });
    let stored = [
        object("example.com/v1", "Database", "o", json!({})),
        object("v1", "Secret", "password", owned_by("example.com/v1", "Database")),
        object("v1", "Pod", "instance", owned_by("example.com/v1", "Database")),
        object("apps/v1", "ReplicaSet", "web", owned_by("apps/v1", "Deployment")),
        object("v1", "PersistentVolumeClaim", "data", owned_by("apps/v1", "StatefulSet")),
        object("v1", "PersistentVolumeClaim", "scratch", owned_by("v1", "Pod")),
        object("batch/v1", "Job", "migration", finished),
        object(
            "v1",
            "ServiceAccount",
            "default",
            json!({ "secrets": [{ "name": "default-token-abcde" }] }),
        ),
        object("v1", "Event", "started", json!({})),
    ];
    let live = cluster(&stored, &[]);
    let plan = planned(&stored, &live, &scope()).unwrap();
    let expected = [
        "Create Secret shop/password",
        "Create PersistentVolumeClaim shop/data",
        "Create Database.example.com shop/o",
    ];
    assert_eq!(steps(&plan), expected);
    assert_eq!(plan.left_out.len(), 6);
    let named = Scope { only: vec!["job/migration".parse().unwrap()], ..scope() };
    assert_eq!(steps(&planned(&stored, &live, &named).unwrap()), ["Create Job shop/migration"]);
}

#[test]
fn a_claim_gets_its_volume_only_if_that_is_safe() {
    let claim =
        object("v1", "PersistentVolumeClaim", "data", json!({ "spec": { "volumeName": "pv" } }));
    let volume = |policy: &str, holder: &str| {
        let holder = json!({ "namespace": "shop", "name": holder, "uid": "old" });
        let spec = json!({ "persistentVolumeReclaimPolicy": policy, "claimRef": holder });
        object("v1", "PersistentVolume", "pv", json!({ "spec": spec }))
    };
    let outcome = |policy: &str, holder: Option<&str>, scope: &Scope, cluster_uid: Option<&str>| {
        let stored = [claim.clone(), volume(policy, "data")];
        let mut live = cluster(&stored, holder.map(|holder| volume(policy, holder)).as_slice());
        live.cluster_uid = cluster_uid.map(str::to_owned);
        let plan = planned(&stored, &live, scope).unwrap();
        let change =
            plan.steps.iter().find(|step| step.object.name == "pv").map(|step| step.action);
        let keeps_volume = plan.steps.last().unwrap().body["spec"]["volumeName"] == "pv";
        assert_eq!(keeps_volume, change.is_some());
        change
    };
    let copy = Scope { into: Some("copy".to_owned()), ..scope() };
    assert_eq!(outcome("Retain", Some("data"), &scope(), None), Some(Action::Rebind));
    assert_eq!(outcome("Retain", None, &scope(), None), Some(Action::Create));
    assert_eq!(outcome("Retain", None, &scope(), Some("other")), None);
    assert_eq!(outcome("Retain", Some("other"), &scope(), None), None);
    assert_eq!(outcome("Retain", Some("data"), &copy, None), None);
    assert_eq!(outcome("Delete", None, &scope(), None), None);
}

#[test]
fn a_field_without_a_schema_is_dropped_only_on_request() {
    let message = [field(1, &field(1, b"new")), field(77, b"x")].concat();
    let stored =
        ("/registry/configmaps/shop/new".into(), protobuf_object("ConfigMap", &message).into());
    let contents = Contents::new(vec![pair(&namespace()), stored], Keyring::default());
    let live = cluster(&[object("v1", "ConfigMap", "new", json!({}))], &[]);
    let problems = plan(select(&contents, &scope()), &live, &scope()).unwrap_err();
    assert!(problems[0].contains("(unknown field 77)"), "{problems:?}");
    let dropping = Scope { drop_unknown_fields: true, ..scope() };
    let step = plan(select(&contents, &dropping), &live, &dropping).unwrap().steps.remove(1);
    assert_eq!(step.body, object("v1", "ConfigMap", "new", json!({})));
    assert_eq!(step.notes, ["drops (unknown field 77)"]);
}

#[test]
fn a_removed_version_moves_to_its_successor_with_the_same_meaning() {
    let spec = json!({ "spec": { "minAvailable": 1, "selector": {} } });
    let stored = [object("policy/v1beta1", "PodDisruptionBudget", "none", spec)];
    let mut live = cluster(&stored, &[]);
    let key = ("policy/v1beta1".to_owned(), "PodDisruptionBudget".to_owned());
    live.collections.get_mut(&key).unwrap().api_version = "policy/v1".to_owned();
    let body = planned(&stored, &live, &scope()).unwrap().steps.remove(1).body;
    assert_eq!(
        (&body["apiVersion"], &body["spec"]),
        (&json!("policy/v1"), &json!({ "minAvailable": 1 }))
    );
}

#[test]
fn a_namespace_that_is_empty_or_in_transition_is_recognised() {
    let selected = |objects: &[Json]| select(&contents(objects), &scope());
    let generated = object("v1", "ConfigMap", "kube-root-ca.crt", json!({}));
    assert_eq!(selected(&[]).shortfall(), Some("has no namespace shop"));
    assert_eq!(
        selected(&[namespace(), generated]).shortfall(),
        Some("has nothing to restore in shop")
    );
    for metadata in
        [json!({ "deletionTimestamp": "now" }), json!({ "labels": { UNFINISHED: "true" } })]
    {
        assert!(
            selected(&[object("v1", "Namespace", "shop", json!({ "metadata": metadata }))])
                .is_partial()
        );
    }
}
