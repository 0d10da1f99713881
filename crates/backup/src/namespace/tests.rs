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
fn the_plan_says_which_settings_pods_would_lack_or_miss() {
    let pod = json!({ "containers": [{ "envFrom": [{ "configMapRef": { "name": "mode" } }] }] });
    let settings =
        |mode: &str| object("v1", "ConfigMap", "mode", json!({ "data": { "mode": mode } }));
    let web =
        object("apps/v1", "Deployment", "web", json!({ "spec": { "template": { "spec": pod } } }));
    let stored = [settings("old"), web];
    let notes = |existing: &[Json], scope: &Scope| {
        let plan = planned(&stored, &cluster(&stored, existing), scope).unwrap();
        plan.steps.iter().flat_map(|step| step.notes.clone()).collect::<String>()
    };
    let only = Scope { only: vec!["deployment/web".parse().unwrap()], ..scope() };
    assert!(notes(&[], &only).contains("without ConfigMap/mode"));
    assert_eq!(notes(&[settings("new")], &only), "");
    assert_eq!(notes(&[], &scope()), "");
    assert!(
        notes(&[settings("new")], &Scope { overwrite: true, ..scope() })
            .contains("rollout restart deployment/web`")
    );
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
fn the_service_of_the_api_server_is_left_out() {
    let mut service = object("v1", "Service", "kubernetes", json!({}));
    service["metadata"]["namespace"] = json!("default");
    let stored = contents(&[object("v1", "Namespace", "default", json!({})), service]);
    let scope = Scope { namespace: "default".to_owned(), ..Scope::default() };
    assert_eq!(select(&stored, &scope).shortfall(), Some("has nothing to restore in default"));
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

fn copy() -> Scope {
    Scope { into: Some("copy".to_owned()), ..scope() }
}

/// Returns the steps and all notes of a plan, one per line.
fn outline(stored: &[Json], existing: &[Json], scope: &Scope) -> String {
    let plan = planned(stored, &cluster(stored, existing), scope).unwrap();
    let steps = plan.steps.iter().map(|it| format!("{it:?}: {}", it.notes.join("; ")));
    steps.chain(plan.notes.clone()).collect::<Vec<_>>().join("\n")
}

fn claim(volume: &str, size: &str) -> Json {
    let spec = json!({ "volumeName": volume, "resources": { "requests": { "storage": size } } });
    object("v1", "PersistentVolumeClaim", "data", json!({ "spec": spec }))
}

fn retained_volume(name: &str, namespace: Option<&str>) -> Json {
    let mut spec =
        json!({ "persistentVolumeReclaimPolicy": "Retain", "capacity": { "storage": "1Gi" } });
    if let Some(namespace) = namespace {
        spec["claimRef"] = json!({ "namespace": namespace, "name": "data", "uid": "old" });
    }
    object("v1", "PersistentVolume", name, json!({ "spec": spec }))
}

#[test]
fn a_copy_is_inert_unless_it_is_to_be_live() {
    let stored = [
        object("apps/v1", "Deployment", "web", json!({ "spec": { "replicas": 2 } })),
        object("batch/v1", "CronJob", "billing", json!({ "spec": { "suspend": false } })),
        object("apps/v1", "DaemonSet", "agent", json!({ "spec": { "minReadySeconds": 1 } })),
        object("networking.k8s.io/v1", "Ingress", "shop", json!({ "spec": { "rules": [] } })),
    ];
    let specs = |scope: &Scope| -> Json {
        let plan = planned(&stored, &cluster(&stored, &[]), scope).unwrap();
        let steps = plan.steps.iter().filter(|step| step.body["spec"].is_object());
        steps.map(|step| (step.object.name.clone(), step.body["spec"].clone())).collect()
    };
    assert_eq!(specs(&copy()), json!({ "web": { "replicas": 0 }, "billing": { "suspend": true } }));
    assert_eq!(specs(&Scope { live: true, ..copy() }), specs(&scope()));
}

#[test]
fn a_copy_has_no_installers_and_names_what_it_shares() {
    let settings = json!({
        "metadata": { "labels": { "objectset.rio.cattle.io/hash": "1", "app": "web" } },
        // `db.shop:5432` and `www.shop.com`.
        "data": { "database": "ZGIuc2hvcDo1NDMy", "site": "d3d3LnNob3AuY29t" },
    });
    let stored = [
        object("helm.cattle.io/v1", "HelmChart", "o", json!({})),
        object("batch/v1", "Job", "helm-install-o", owned_by("helm.cattle.io/v1", "HelmChart")),
        object("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "all", json!({})),
        object("argoproj.io/v1alpha1", "Application", "all", json!({})),
        object("example.com/v1", "Sync", "all", json!({ "spec": { "targetNamespace": "shop" } })),
        object("v1", "Secret", "settings", settings),
    ];
    let live = cluster(&stored, &[]);
    assert!(planned(&stored, &live, &scope()).unwrap().left_out.is_empty());
    let inert = planned(&stored, &live, &copy()).unwrap();
    assert_eq!(steps(&inert), ["Create Secret copy/settings"]);
    let plan = planned(&stored, &live, &Scope { live: true, ..copy() }).unwrap();
    assert_eq!(steps(&plan), ["Create Secret copy/settings", "Create Sync.example.com copy/all"]);
    assert_eq!(plan.steps[1].body["metadata"]["labels"], json!({ "app": "web" }));
    assert_eq!(plan.steps[1].notes, ["still names the original namespace in data.database"]);
    assert_eq!(plan.steps[2].notes, ["still names the original namespace in spec.targetNamespace"]);
}

#[test]
fn a_generated_claim_does_not_take_the_data_of_another() {
    let spec = json!({ "spec": { "volumeClaimTemplates": [claim("", "1Gi")] } });
    let stored = [
        object("apps/v1", "StatefulSet", "db", spec),
        retained_volume("ours", Some("shop")),
        retained_volume("theirs", Some("blog")),
    ];
    let free = ["ours", "theirs", "spare"].map(|name| retained_volume(name, None));
    let text = outline(&stored, &free, &copy());
    assert!(
        text.contains("Rebind PersistentVolume ours: is reserved for the claim shop/data"),
        "{text}"
    );
    assert!(
        text.contains("Rebind PersistentVolume theirs: is reserved for the claim blog/data"),
        "{text}"
    );
    assert!(text.ends_with("with any data on it: spare"), "{text}");
}

#[test]
fn a_recreated_claim_that_cannot_get_its_volume_names_it() {
    let volume = retained_volume("pv", Some("shop"));
    let stored = [claim("pv", "1Gi"), volume.clone()];
    for (existing, note) in [
        (claim("new", "1Gi"), "uses new, but its former data is on pv"),
        (claim("", "2Gi"), "that its former volume pv lacks"),
    ] {
        let text = outline(&stored, &[existing, volume.clone()], &scope());
        assert!(text.contains(note) && !text.contains("Rebind"), "{text}");
    }
}

#[test]
fn the_history_of_a_reinstalled_release_is_kept_or_replaced_whole() {
    let record = |revision: u8, content: &str| {
        let fields = json!({ "metadata": { "uid": content }, "data": { "release": content } });
        object("v1", "Secret", &format!("sh.helm.release.v1.blog.v{revision}"), fields)
    };
    let (stored, reinstalled) = ([record(1, "a"), record(2, "b")], [record(1, "c")]);
    let text = outline(&stored, &reinstalled, &scope());
    assert!(text.contains("blog has another history") && !text.contains("Secret"), "{text}");
    let text = outline(&stored, &reinstalled, &Scope { overwrite: true, ..scope() });
    assert!(text.contains("Overwrite Secret") && text.contains("Create Secret"), "{text}");
    assert!(outline(&stored, &stored[..1], &scope()).contains("Create Secret"));
}

#[test]
fn a_pod_is_restored_if_a_policy_would_keep_its_controller_from_creating_it() {
    let mut pod = object("v1", "Pod", "o-0", owned_by("apps/v1", "StatefulSet"));
    pod["spec"]["containers"] = json!([{ "resources": { "limits": { "cpu": "2" } } }]);
    let set = object("apps/v1", "StatefulSet", "o", json!({}));
    let max = |cpu: &str| json!({ "limits": [{ "type": "Container", "max": { "cpu": cpu } }] });
    for (kind, spec, is_restored) in [
        ("LimitRange", max("1500m"), true),
        ("LimitRange", max("2"), false),
        ("ResourceQuota", json!({ "hard": { "limits.memory": "1Gi" } }), true),
        ("ResourceQuota", json!({ "hard": { "limits.cpu": "4" } }), false),
    ] {
        let stored =
            [pod.clone(), set.clone(), object("v1", kind, "policy", json!({ "spec": spec }))];
        let plan = planned(&stored, &cluster(&stored, &[]), &scope()).unwrap();
        assert_eq!(steps(&plan)[0] == "Create Pod shop/o-0", is_restored, "{spec}");
        assert!(!outline(&stored, &stored[1..2], &scope()).contains("Create Pod"));
        assert_eq!(outline(&stored, &stored[2..], &scope()).contains("is in force"), is_restored);
    }
}

#[test]
fn what_an_owner_would_not_recreate_is_restored() {
    for (owner_version, owner_kind, fields, version, kind) in [
        ("batch/v1", "CronJob", json!({ "spec": { "suspend": true } }), "batch/v1", "Job"),
        ("apps/v1", "StatefulSet", json!({ "status": { "updateRevision": "new" } }), "v1", "Pod"),
        ("v1", "ConfigMap", json!({}), "v1", "Pod"),
        ("v1", "Pod", json!({}), "v1", "ConfigMap"),
    ] {
        let mut dependent = object(version, kind, "owned", owned_by(owner_version, owner_kind));
        dependent["metadata"]["labels"]["controller-revision-hash"] = json!("old");
        let text =
            outline(&[dependent, object(owner_version, owner_kind, "o", fields)], &[], &scope());
        assert!(text.contains(&format!("Create {kind} shop/owned")), "{text}");
    }
}

#[test]
fn only_a_new_namespace_is_relaxed_for_its_older_pods() {
    let at_level = |level: &str| {
        object(
            "v1",
            "Namespace",
            "shop",
            json!({ "metadata": { "labels": { admission::ENFORCE: level } } }),
        )
    };
    let pod = object("v1", "Pod", "old", json!({ "spec": { "containers": [{}] } }));
    let (stored, scope) = ([at_level("restricted"), pod], Scope { overwrite: true, ..scope() });
    for (existing, first_level, count) in [
        (None, Some("privileged"), 3),
        (Some(namespace()), None, 3),
        (Some(at_level("baseline")), Some("baseline"), 3),
        (Some(at_level("restricted")), Some("restricted"), 2),
    ] {
        let live = cluster(&stored, existing.as_slice());
        let steps = plan(select(&contents(&stored), &scope), &live, &scope).unwrap().steps;
        assert_eq!((admission::security_level(&steps[0].body), steps.len()), (first_level, count));
    }
}
