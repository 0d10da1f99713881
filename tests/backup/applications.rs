//! Restores namespaces that have Helm releases, volumes, policies, rollouts and custom resources.

use std::process::Command;

use serde_json::{Value as Json, json};

use super::shop::{Cluster as _, assert_has};
use crate::support::{Lab, prerequisites, shown, wait_for};

/// The namespaces of Helm's storage drivers are named after them.
const DRIVERS: [&str; 2] = ["secret", "configmap"];

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// Runs all scenarios from one snapshot, and reports each one that fails.
pub(super) fn restore_all(lab: &Lab) {
    populate(lab);
    lab.save("applications");
    lab.kubectl("delete namespace team canary --wait=false");
    crate::scenarios![
        helm_in_a_copy_leaves_the_original_alone(lab),
        a_release_keeps_one_deployed_revision(lab),
        a_copy_does_not_take_a_free_volume(lab),
        a_recreated_claim_gets_its_volume(lab),
        overwriting_is_advised_only_for_an_edit(lab),
        a_custom_resource_gets_its_status(lab),
        an_unserved_version_is_converted(lab),
        objects_older_than_a_policy_come_back(lab),
        unfinished_rollouts_keep_their_pods(lab),
    ];
}

fn populate(lab: &Lab) {
    for name in ["notes", "photos", "team", "canary", "media", "edge"] {
        lab.kubectl(&format!("create namespace {name}"));
    }
    lab.kubectl("-n notes create configmap settings --from-literal theme=light");
    define(lab, "Bucket", false);
    define(lab, "Route", true);
    for name in ["notes", "photos", "team"] {
        let spec = json!({
            "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "storageClassName": name,
            "persistentVolumeReclaimPolicy": "Retain", "hostPath": { "path": format!("/srv/{name}") },
        });
        apply(lab, "v1", "PersistentVolume", &format!("/{name}"), &spec);
        claim(lab, name);
    }
    for (namespace, name) in [("canary", "paused"), ("canary", "stuck"), ("team", "old")] {
        lab.kubectl(&format!("-n {namespace} create deployment {name} --image app:1"));
    }
    for driver in DRIVERS {
        helm(
            lab,
            driver,
            &format!("install blog chart -n {driver} --create-namespace --set theme=light"),
        );
    }
    wait_for_images(lab, "canary", &["app:1", "app:1"]);
    lab.kubectl("-n canary rollout pause deployment/paused");
    lab.kubectl("-n canary set image deployment --all app=app:2");

    apply(lab, "example.org/v1", "Bucket", "media/uploads", &json!({}));
    lab.kubectl(r#"-n media patch buckets.example.org uploads --subresource status --type merge -p '{"status":{"id":"b-17"}}'"#);
    apply(lab, "example.org/v1", "Route", "edge/main", &json!({}));
    let uid = &lab.get("-n edge routes.v1.example.org main")["metadata"]["uid"];
    let owner =
        json!({ "apiVersion": "example.org/v1beta1", "kind": "Route", "name": "main", "uid": uid });
    let metadata = json!({ "name": "owned", "namespace": "edge", "ownerReferences": [owner] });
    lab.apply(
        &json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata }).to_string(),
    );

    lab.kubectl("-n team run bare --image bare:1");
    wait_for_images(lab, "team", &["app:1", "bare:1"]);
    wait_for("the claims", || {
        ["notes", "photos", "team"].iter().all(|it| is_bound(lab, it)).then_some(())
    });
    let limits = json!([
        { "type": "PersistentVolumeClaim", "min": { "storage": "2Gi" } },
        { "type": "Container", "default": { "cpu": "1" } },
    ]);
    apply(lab, "v1", "LimitRange", "team/sizes", &json!({ "limits": limits }));
    lab.kubectl(&format!("label namespace team {ENFORCE}=restricted"));
    let context = json!({
        "allowPrivilegeEscalation": false, "runAsNonRoot": true,
        "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
    });
    let labels = json!({ "app": "new" });
    let pod =
        json!({ "containers": [{ "name": "new", "image": "new:1", "securityContext": context }] });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
    apply(lab, "apps/v1", "Deployment", "team/new", &spec);
    lab.kubectl("-n team create deployment forbidden --image forbidden:1");
    wait_for_images(lab, "team", &["app:1", "bare:1", "new:1"]);
    wait_for_images(lab, "canary", &["app:1", "app:1", "app:2"]);
}

fn helm_in_a_copy_leaves_the_original_alone(lab: &Lab) {
    for driver in DRIVERS {
        let output = restore(lab, &format!("{driver} --into {driver}-copy"));
        helm(lab, driver, &format!("uninstall blog -n {driver}-copy --ignore-not-found"));
        helm(lab, driver, &format!("install blog chart -n {driver}-copy --set theme=other"));
        assert_eq!(theme(lab, &format!("{driver}-copy")), "other");
        assert_eq!(theme(lab, driver), "light");
        assert_has(&output, &["Helm's release record"]);
    }
}

fn a_release_keeps_one_deployed_revision(lab: &Lab) {
    for driver in DRIVERS {
        let upgrade = format!("upgrade blog chart -n {driver} --set theme=dark");
        helm(lab, driver, &upgrade);
        let output = restore(lab, &format!("{driver} --overwrite"));
        let history = helm(lab, driver, &format!("history blog -n {driver}"));
        assert_eq!(history.matches("deployed").count(), 1, "{history}");
        assert_eq!(theme(lab, driver), "light");
        let rollback = format!("rollback blog 1 -n {driver}");
        assert_has(&output, &["has newer revisions", &rollback]);
        helm(lab, driver, &rollback);
        helm(lab, driver, &upgrade);
        assert_eq!(theme(lab, driver), "dark");
    }
}

fn a_copy_does_not_take_a_free_volume(lab: &Lab) {
    lab.kubectl("-n notes delete pvc data");
    lab.kubectl(r#"patch pv notes -p '{"spec":{"claimRef":null}}'"#);
    restore(lab, "notes --into notes-copy");
    assert_eq!(lab.get("pv notes")["spec"]["claimRef"]["namespace"], "notes");
    restore(lab, "notes");
    assert!(is_bound(lab, "notes") && !is_bound(lab, "notes-copy"));
}

fn a_recreated_claim_gets_its_volume(lab: &Lab) {
    lab.kubectl("-n photos delete pvc data");
    claim(lab, "photos");
    restore(lab, "photos");
    assert!(is_bound(lab, "photos"));
    assert_has(&restore(lab, "photos"), &["nothing to do"]);

    lab.kubectl("delete pv photos --wait=false");
    lab.kubectl(r#"patch pv photos -p '{"metadata":{"finalizers":null}}'"#);
    lab.kubectl("-n photos wait pvc/data --for=jsonpath={.status.phase}=Lost");
    restore(lab, "photos");
    assert!(is_bound(lab, "photos"));
}

fn overwriting_is_advised_only_for_an_edit(lab: &Lab) {
    let only = "notes --only configmap/settings";
    assert_has(&restore(lab, only), &["nothing to do", "name an older snapshot"]);
    lab.kubectl(r#"-n notes patch configmap settings -p '{"data":{"theme":"dark"}}'"#);
    assert_has(&restore(lab, only), &["nothing to do", "add --overwrite"]);
    restore(lab, &format!("{only} --overwrite"));
    assert_eq!(lab.get("-n notes configmap settings")["data"]["theme"], "light");
}

fn a_custom_resource_gets_its_status(lab: &Lab) {
    lab.kubectl("-n media delete buckets.example.org uploads");
    restore(lab, "media");
    assert_eq!(lab.get("-n media buckets.example.org uploads")["status"]["id"], "b-17");
    assert_has(&restore(lab, "media --into media-copy --live"), &["drops its status"]);
    assert!(lab.get("-n media-copy buckets.example.org uploads")["status"].is_null());
}

fn an_unserved_version_is_converted(lab: &Lab) {
    lab.kubectl("-n edge delete configmap/owned routes.v1.example.org/main");
    // Not earlier: the garbage collector may delete an object whose owner's version is not served.
    define(lab, "Route", false);
    wait_for("the old version to be gone", || {
        (!lab.kubectl("get --raw /apis").contains("example.org/v1beta1")).then_some(())
    });
    assert_has(&restore(lab, "edge"), &["moves from example.org/v1beta1 to example.org/v1"]);
    let owner = &lab.get("-n edge configmap owned")["metadata"]["ownerReferences"][0];
    assert_eq!(owner["uid"], lab.get("-n edge routes.v1.example.org main")["metadata"]["uid"]);
}

fn objects_older_than_a_policy_come_back(lab: &Lab) {
    lab.kubectl("delete namespace team --ignore-not-found");
    let line = "restore --yes --snapshot latest --namespace team -i";
    lab.killed_at_step(&line.split(' ').chain([lab.inventory_path()]).collect::<Vec<_>>(), 4);
    restore(lab, "team");
    assert!(is_bound(lab, "team"));
    assert_eq!(lab.get("namespace team")["metadata"]["labels"][ENFORCE], "restricted");
    assert_eq!(lab.get("-n team limitrange sizes")["spec"]["limits"][0]["min"]["storage"], "2Gi");
    lab.kubectl("-n team wait deployment/forbidden --for=condition=ReplicaFailure");
    wait_for_images(lab, "team", &["app:1", "bare:1", "new:1"]);
    let pod = &lab.get("-n team pods -l app=new")["items"][0];
    assert_eq!(pod["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");
    assert_has(&restore(lab, "team --overwrite"), &["nothing to do", "name an older snapshot"]);
}

fn unfinished_rollouts_keep_their_pods(lab: &Lab) {
    lab.kubectl("delete namespace canary --ignore-not-found");
    restore(lab, "canary --only deployments");
    wait_for_images(lab, "canary", &["app:1", "app:1", "app:2"]);
    assert_eq!(lab.get("-n canary deployment paused")["spec"]["paused"], true);
    assert_has(&restore(lab, "canary --overwrite"), &["nothing to do"]);
}

#[track_caller]
fn restore(lab: &Lab, arguments: &str) -> String {
    lab.exits(0, &format!("restore --yes --snapshot latest --namespace {arguments}"))
}

/// Applies an object whose `name` has the form `NAMESPACE/NAME`.
fn apply(lab: &Lab, api_version: &str, kind: &str, name: &str, spec: &Json) {
    let (namespace, name) = name.split_once('/').unwrap();
    let metadata = json!({ "namespace": namespace, "name": name });
    lab.apply(
        &json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec })
            .to_string(),
    );
}

fn define(lab: &Lab, kind: &str, is_beta: bool) {
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let versions = json!([
        { "name": "v1beta1", "served": is_beta, "storage": is_beta, "schema": schema },
        { "name": "v1", "served": true, "storage": !is_beta, "schema": schema, "subresources": { "status": {} } },
    ]);
    let plural = kind.to_lowercase() + "s";
    let names = json!({ "kind": kind, "plural": plural });
    let spec = json!({ "group": "example.org", "scope": "Namespaced", "names": names, "versions": versions });
    apply(
        lab,
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &format!("/{plural}.example.org"),
        &spec,
    );
}

fn claim(lab: &Lab, namespace: &str) {
    let resources = json!({ "requests": { "storage": "1Gi" } });
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": namespace, "resources": resources });
    apply(lab, "v1", "PersistentVolumeClaim", &format!("{namespace}/data"), &spec);
}

fn is_bound(lab: &Lab, namespace: &str) -> bool {
    lab.get(&format!("-n {namespace} pvc data"))["status"]["phase"] == "Bound"
}

fn wait_for_images(lab: &Lab, namespace: &str, expected: &[&str]) {
    wait_for(&format!("pods of {expected:?} in {namespace}"), || {
        let listed = lab.kubectl(&format!("-n {namespace} get pods -o jsonpath={{..image}}"));
        let mut images: Vec<_> = listed.split(' ').collect();
        images.sort_unstable();
        (images == expected).then_some(())
    });
}

fn theme(lab: &Lab, namespace: &str) -> String {
    lab.kubectl(&format!("-n {namespace} get configmap blog -o jsonpath={{.data.theme}}"))
}

#[track_caller]
fn helm(lab: &Lab, driver: &str, line: &str) -> String {
    let output = Command::new(prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm"))
        .args(line.split(' '))
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backup"))
        .env_clear()
        .env("HOME", lab.dir.path())
        .env("HELM_DRIVER", driver)
        .env("KUBECONFIG", lab.bundle().join("kubeconfig"))
        .output()
        .unwrap();
    assert!(output.status.success(), "helm {line}: {}", shown(&output));
    shown(&output)
}
