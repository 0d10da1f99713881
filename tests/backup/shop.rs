//! The namespace `shop`, and the checks on it that the built-in node and a real K3s share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Output;

use k3sup_rs_backup::{Contents, Keyring};
use k3sup_rs_node::node::database::HashCheck;
use k3sup_rs_node::node::snapshots::load::load;
use k3sup_rs_store::store::types::{KeyRange, RangeQuery};
use serde_json::{Value as Json, json};

use crate::support::{shown, wait_for};

/// The value of the Secret `db`, in base64.
pub(crate) const PASSWORD: &str = "aHVudGVyMg==";

/// The kinds in `shop.yaml`, apart from the pod.
const KINDS: &str =
    "deploy,sts,svc,cm,secret,pvc,sa,role,rolebinding,job,cronjob,ing,netpol,pdb,hpa,widget";

/// A running cluster whose Secrets are encrypted.
pub(crate) trait Cluster {
    /// Runs k3sup-rs on the cluster's inventory.
    fn k3sup(&self, line: &str) -> Output;

    /// Runs kubectl, asserts that it succeeds, and returns its output.
    fn kubectl(&self, line: &str) -> String;

    /// Applies a manifest on the server side, as the field manager `kubectl`.
    fn apply(&self, manifest: &str);

    /// Runs k3sup-rs, asserts that it exits with `code`, and returns all its output.
    #[track_caller]
    fn exits(&self, code: i32, line: &str) -> String {
        let output = self.k3sup(line);
        assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
        shown(&output)
    }

    #[track_caller]
    fn json(&self, line: &str) -> Json {
        let output = self.k3sup(&format!("{line} --output json"));
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", shown(&output)))
    }

    fn get(&self, line: &str) -> Json {
        serde_json::from_str(&self.kubectl(&format!("get {line} -o json"))).expect("JSON")
    }

    /// Takes a snapshot, and returns its name.
    fn save(&self, prefix: &str) -> String {
        let saved = self.json(&format!("snapshot save --name {prefix}"));
        saved["snapshots"][0]["name"].as_str().expect("a name").to_owned()
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in:\n{text}");
    }
}

pub(crate) fn install_widgets(cluster: &impl Cluster) {
    cluster.apply(include_str!("widgets.yaml"));
    wait_for("widgets to be served", || {
        cluster.kubectl("get --raw /apis").contains("example.com/v1").then_some(())
    });
}

/// Creates the namespace, and waits until the controllers have added their objects.
pub(crate) fn populate(cluster: &impl Cluster) {
    install_widgets(cluster);
    cluster.apply(include_str!("shop.yaml"));
    let uid = &cluster.get("-n shop widget big")["metadata"]["uid"];
    let owner = json!({ "apiVersion": "example.com/v1", "kind": "Widget", "name": "big", "uid": uid, "controller": true });
    let metadata = json!({ "name": "generated", "namespace": "shop", "ownerReferences": [owner] });
    cluster.apply(&json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "key": "eA==" } }).to_string());
    wait_until_settled(cluster);
}

fn wait_until_settled(cluster: &impl Cluster) {
    wait_for("the pods, the token and the volume", || {
        let is_settled = cluster.kubectl("get -n shop pods -o name").lines().count() == 5
            && cluster.get("-n shop secret robot-login")["data"]["token"].is_string()
            && cluster.get("-n shop pvc data")["status"]["phase"] == "Bound";
        is_settled.then_some(())
    });
}

fn remove_deep(value: &mut Json, is_removed: &impl Fn(&str, &Json) -> bool) {
    match value {
        Json::Object(map) => {
            map.retain(|key, value| !is_removed(key, value));
            map.values_mut().for_each(|value| remove_deep(value, is_removed));
        }
        Json::Array(items) => items.iter_mut().for_each(|item| remove_deep(item, is_removed)),
        _ => {}
    }
}

/// Returns the fields that differ, with both values.
fn difference(path: &str, expected: &Json, actual: &Json) -> Vec<String> {
    match (expected, actual) {
        _ if expected == actual => Vec::new(),
        (Json::Object(one), Json::Object(other)) => {
            let keys: BTreeSet<_> = one.keys().chain(other.keys()).collect();
            keys.iter()
                .flat_map(|key| difference(&format!("{path}.{key}"), &expected[key], &actual[key]))
                .collect()
        }
        _ => vec![format!("{path}: {expected} != {actual}")],
    }
}

/// Returns the objects of `shop` by kind and name, without the fields that the cluster sets.
fn objects(cluster: &impl Cluster) -> BTreeMap<String, Json> {
    let mut items = cluster.get(&format!("-n shop {KINDS}"))["items"].as_array().unwrap().clone();
    items.extend(["-n shop pod debug", "namespace shop"].map(|line| cluster.get(line)));
    let server_set =
        ["status", "uid", "resourceVersion", "creationTimestamp", "generation", "token", "secrets"];
    let is_server_set = |key: &str, _: &Json| {
        server_set.contains(&key)
            || key.ends_with("controller-uid")
            || key.ends_with("service-account.uid")
            || key.ends_with("bound-by-controller")
            || key == "autoscaling.alpha.kubernetes.io/conditions"
    };
    let mut objects = BTreeMap::new();
    for mut item in items {
        remove_deep(&mut item, &is_server_set);
        remove_deep(&mut item, &|key, value| key == "annotations" && *value == json!({}));
        objects.insert(format!("{}/{}", item["kind"], item["metadata"]["name"]), item);
    }
    // Before 1.24, each account gets a token with a random name.
    objects.retain(|name, _| !name.contains("-token-"));
    objects
}

/// Checks that every object in the snapshot `file` decodes to the JSON that the API serves.
pub(crate) fn assert_decoded_as_served(cluster: &impl Cluster, file: &Path) {
    let state = load(file, HashCheck::IfThere).expect("a snapshot").state;
    let range = KeyRange { key: "/".into(), end: "0".into() };
    let stored = state.range(&RangeQuery { range, ..RangeQuery::default() }).unwrap();
    let pairs = stored.kvs.into_iter().map(|pair| (pair.key, pair.value));
    let contents = Contents::new(pairs.collect(), Keyring::default());
    // The API server converts definitions from a version that it no longer serves.
    let objects = contents.objects().iter().filter(|it| !it.kind.is("CustomResourceDefinition"));
    let (mut lists, mut compared, mut differences) = (BTreeMap::new(), 0, Vec::new());
    for object in objects {
        let (namespace, name) = (&object.namespace, &object.name);
        let mut decoded = if object.kind.is("Secret") {
            assert!(contents.decode(object).is_err(), "{object} is not encrypted");
            if namespace != "shop" {
                continue;
            }
            cluster.json(&format!(
                "snapshot show {} -n shop secret/{name} --show-secrets",
                file.display()
            ))
        } else {
            contents.decode(object).unwrap_or_else(|reason| panic!("{object}: {reason}")).json
        };
        let list = lists.entry(object.kind.clone()).or_insert_with(|| {
            let api_version = decoded["apiVersion"].as_str().unwrap().split_once('/');
            let suffix = api_version.map(|(group, version)| format!(".{version}.{group}"));
            cluster.get(&format!(
                "{}{} -A --show-managed-fields",
                object.kind.name,
                suffix.unwrap_or_default()
            ))
        });
        let unchanged = list["items"].as_array().unwrap().iter().find(|item| {
            let version = item["metadata"]["resourceVersion"].as_str().unwrap();
            item["metadata"]["uid"] == decoded["metadata"]["uid"]
                && version.parse::<i64>().unwrap() <= stored.revision
        });
        let Some(mut served) = unchanged.cloned() else { continue };
        served["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        for side in [&mut served, &mut decoded] {
            remove_deep(side, &|_, value| value.is_null());
        }
        // The API server applies this default only when it reads the object.
        if matches!(&*object.kind.name, "PersistentVolume" | "PersistentVolumeClaim")
            && decoded["status"]["phase"].is_null()
        {
            decoded["status"]["phase"] = json!("Pending");
        }
        differences.extend(difference(&object.to_string(), &served, &decoded));
        compared += 1;
    }
    assert!(differences.is_empty(), "{differences:#?}");
    assert!(compared > 200 && lists.len() > 25, "{compared} objects of {} kinds", lists.len());
}

/// Deletes the namespace, brings it back from `latest`, which must be `snapshot`, and compares it.
pub(crate) fn delete_and_restore(cluster: &impl Cluster, snapshot: &str) {
    let original = objects(cluster);
    let old_token = cluster.get("-n shop secret robot-login")["data"]["token"].clone();
    cluster.kubectl("delete namespace shop");
    cluster.kubectl("create configmap written-later --from-literal=a=b");
    let newer = cluster.save("after");

    let diff = cluster.exits(0, &format!("snapshot diff {snapshot}"));
    assert_has(
        &diff,
        &["removed  Deployment shop/web", "added    ConfigMap default/written-later"],
    );
    assert!(
        !diff.contains("Lease") && !diff.contains("Event") && !diff.contains("only its bytes"),
        "{diff}"
    );
    let loss = cluster.exits(7, &format!("restore --snapshot {snapshot} --check"));
    assert_has(&loss, &["would be lost: 1 (1 ConfigMap)", "would return"]);

    let restore = "restore --snapshot latest --namespace shop";
    let plan = cluster.exits(7, &format!("{restore} --check"));
    assert_has(
        &plan,
        &[
            &format!("skipped {newer}, which has no namespace shop"),
            &format!("{snapshot} is the newest snapshot that has the objects"),
            "the contents of volumes are not in it",
            "rebind     PersistentVolume kept",
            "Job shop/import: runs again",
        ],
    );
    assert!(!cluster.k3sup(restore).status.success(), "the restore needs a confirmation");
    let wrong_token = cluster.exits(6, &format!("{restore} --yes -e token=wrong"));
    assert_has(&wrong_token, &["Secret shop/db: it is encrypted, and the token is not the one"]);
    assert!(!cluster.kubectl("get namespaces").contains("shop"));

    let output = cluster.exits(0, &format!("{restore} --yes"));
    assert!(!(plan + &output).contains(PASSWORD));
    wait_until_settled(cluster);
    let restored = objects(cluster);
    assert_eq!(difference("shop", &json!(original), &json!(restored)), [""; 0]);
    let owner = &cluster.get("-n shop secret generated")["metadata"]["ownerReferences"][0];
    assert_eq!(owner["uid"], cluster.get("-n shop widget big")["metadata"]["uid"]);
    assert_ne!(cluster.get("-n shop secret robot-login")["data"]["token"], old_token);
    cluster.kubectl("get configmap written-later");
    assert_has(&cluster.exits(0, &format!("{restore} --check --overwrite")), &["nothing to do"]);

    // The original field manager still owns its fields, so it changes them without a conflict.
    cluster.apply(&include_str!("shop.yaml").replace("colour: blue", "colour: red"));
}
