//! Scenarios in which objects leave the inventory, or only seem to.

use std::process::Command;

use serde_json::json;

use super::{
    assert_absent, assert_contains, claim, config_map, create, get, job, object, owned_by, send,
    set_status_of_pod, up, up_with, workload, write,
};
use crate::support::kubernetes::kubectl;
use crate::support::{Lab, prerequisites, shown};

pub(super) fn a_service_keeps_its_pods_until_their_successor_is_ready(lab: &Lab) {
    let application = |name: &str| {
        let spec = json!({ "selector": { "app": name }, "ports": [{ "port": 80 }] });
        [workload("Deployment", name), object("v1", "Service", "site", json!({ "spec": spec }))]
    };
    let ready =
        json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
    let selected = || get(lab, "service site")["spec"]["selector"]["app"].take();
    up_with(lab, &application("blue"), &[], 0);
    set_status_of_pod(lab, "app=blue", &ready);
    let output = up_with(lab, &application("green"), &["-e", "manifests_timeout=2"], 2);
    assert_contains(&output, "matches no ready pod: Deployment default/green has no ready pod");
    assert_eq!(selected(), "blue");
    get(lab, "deployment blue");

    set_status_of_pod(lab, "app=green", &ready);
    up_with(lab, &application("green"), &[], 0);
    assert_eq!(selected(), "green");
    assert_absent(lab, "deployment blue");
    kubectl(lab, "delete deployment/green service/site");
}

pub(super) fn deleted_objects_are_named(lab: &Lab) {
    up_with(lab, &[workload("Deployment", "billing")], &[], 0);
    kubectl(lab, "scale deployment billing --replicas 0");
    create(lab, &owned_by(&get(lab, "deployment billing"), config_map("invoices")));
    for (options, code, verb) in [
        (&["--check"][..], 7, "would be"),
        (&["--check", "--output", "json"], 7, "would be"),
        (&["--limit", "server1"], 0, "was"),
    ] {
        let expected = format!(
            "Deployment billing has left the inventory, and {verb} deleted with ConfigMap default/invoices"
        );
        let output = up(lab, "manifests: []", options, code);
        assert_contains(&output, &expected);
        assert!(code != 0 || !output.contains("would be deleted"), "{output}");
    }
    assert_absent(lab, "deployment billing");
}

pub(super) fn an_empty_source_deletes_nothing(lab: &Lab) {
    let text = config_map("storefront").to_string();
    let optional = format!("{{% if shop | default(false) %}}\n{text}\n{{% endif %}}\n");
    let file = write(lab, "apps/shop/app.yaml", &text);
    write(lab, "apps/other.yaml", config_map("other").to_string());
    write(lab, "apps/always-empty.yaml", "# Nothing yet.\n");
    up(lab, "manifests: [apps]", &[], 0);
    let is_spared = |problem: &str| {
        let output = up(lab, "manifests: [apps]", &[], 0);
        assert_contains(
            &output,
            &format!("ConfigMap storefront is not pruned: apps/shop{problem}"),
        );
    };
    for (index, content) in
        ["", "# Source: a\n---\n", "{kind: List, items: []}", &optional].iter().enumerate()
    {
        std::fs::write(&file, content).unwrap();
        // Another change makes the run write the ledger.
        write(lab, &format!("apps/{index}.yaml"), config_map(&format!("new-{index}")).to_string());
        is_spared("/app.yaml");
    }
    std::fs::remove_file(&file).unwrap();
    is_spared(" has no manifests");
    let directory = file.parent().unwrap();
    std::fs::remove_dir(directory).unwrap();
    std::os::unix::fs::symlink("absent", directory).unwrap();
    is_spared(" is a broken link");
    get(lab, "configmap storefront new-3");

    std::fs::remove_file(directory).unwrap();
    write(lab, "apps/shop/app.yaml", optional);
    up(lab, "manifests: [apps], shop: false", &[], 0);
    assert_absent(lab, "configmap storefront");
}

pub(super) fn an_undefined_variable_deletes_nothing(lab: &Lab) {
    // This is the state that a release without `emptySources` leaves.
    let entries =
        r#"[{"apiVersion":"v1","kind":"ConfigMap","namespace":"","name":"prices","created":true}]"#;
    let fields =
        json!({ "metadata": { "namespace": "kube-system" }, "data": { "objects": entries } });
    for map in [config_map("prices"), object("v1", "ConfigMap", "k3sup-rs-manifests", fields)] {
        send(lab, "apply --server-side --field-manager k3sup-rs", &map);
    }
    for variables in
        ["site: one", "manifests: null", "manifest: [a]", "manifests: [], manifest: [a]"]
    {
        // Accepting a misspelt name does not accept a deletion.
        let output = up(lab, variables, &["--accept-inventory"], 0);
        assert_contains(&output, "ConfigMap prices is not pruned: `manifest");
    }
    get(lab, "configmap prices");
    up(lab, "manifests: []", &[], 0);
    assert_absent(lab, "configmap prices");
}

pub(super) fn marked_and_shared_objects_are_kept(lab: &Lab) {
    let mut maps = ["signing-key", "annotated", "mailer", "synced"].map(config_map);
    maps[0]["metadata"]["annotations"] = json!({ "helm.sh/resource-policy": "keep" });
    up_with(lab, &maps, &[], 0);
    kubectl(lab, "annotate configmap annotated k3sup-rs/keep=true");
    send(lab, "apply --server-side --field-manager kustomize-controller", &maps[3]);
    write(lab, "chart/Chart.yaml", "apiVersion: v2\nname: mailer\nversion: 1.0.0\n");
    write(lab, "chart/templates/app.yaml", maps[2].to_string());
    let mut helm = Command::new(prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm"));
    helm.env("HOME", lab.dir.path()).env("KUBECONFIG", lab.bundle().join("kubeconfig"));
    helm.args(["install", "--take-ownership", "mailer"]).arg(lab.dir.path().join("chart"));
    let output = helm.output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    let output = up(lab, "manifests: []", &[], 0);
    get(lab, "configmap signing-key annotated mailer synced");
    assert_contains(&output, "mailer has left the inventory, but is kept: another tool manages it");
}

pub(super) fn the_owners_of_claims_are_kept(lab: &Lab) {
    let mut database = workload("StatefulSet", "accounts");
    database["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({ "whenDeleted": "Delete" });
    database["spec"]["volumeClaimTemplates"] = json!([claim("data")]);
    let tenant = object("example.test/v1", "Tenant", "acme", json!({ "spec": {} }));
    let objects = [database, tenant, object("v1", "Namespace", "acme", json!({}))];
    up_with(lab, &objects, &[], 0);
    let widget = object("example.test/v1", "Widget", "store", json!({}));
    let widget = create(lab, &owned_by(&get(lab, "tenant acme"), widget));
    create(lab, &owned_by(&widget, claim("uploads")));
    kubectl(lab, "wait --for create pod/accounts-0 --timeout 2m");
    kubectl(lab, "wait --for jsonpath={.metadata.ownerReferences[0].uid} pvc/data-accounts-0");
    up_with(lab, &objects, &["--check", "--diff"], 0);
    let output = up(lab, "manifests: []", &[], 0);
    get(lab, "statefulset/accounts tenant/acme namespace/acme");
    for name in ["data-accounts-0", "uploads"] {
        assert_contains(&output, &format!("would delete PersistentVolumeClaim default/{name} too"));
    }
}

pub(super) fn a_placeholder_secret_is_kept_once_it_is_filled(lab: &Lab) {
    let secrets = ["empty", "filled"].map(|name| object("v1", "Secret", name, json!({})));
    up_with(lab, &secrets, &[], 0);
    kubectl(lab, r#"patch secret filled -p '{"stringData":{"key":"value"}}'"#);
    let output = up_with(lab, &[config_map("other")], &[], 0);
    assert_contains(&output, "it holds data that");
    assert_absent(lab, "secret empty");
    assert_eq!(get(lab, "secret filled")["data"]["key"], "dmFsdWU=");
}

pub(super) fn the_configuration_of_a_pod_is_deleted_after_the_pod(lab: &Lab) {
    let mut spec = workload("Pod", "reader")["spec"]["template"]["spec"].take();
    spec["containers"][0]["envFrom"] = json!([{ "configMapRef": { "name": "generated" } }]);
    let pod = object("v1", "Pod", "reader", json!({ "spec": spec }));
    up_with(lab, &[config_map("generated"), pod.clone()], &[], 0);
    assert_contains(&up_with(lab, &[pod], &[], 0), "is not pruned: the pod reader still uses it");
    get(lab, "configmap generated");
    let mut template = job("nightly");
    template["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{ "configMapRef": { "name": "generated" } }, { "secretRef": { "name": "typo" } }]);
    let spec = json!({ "schedule": "0 0 1 1 *", "jobTemplate": { "spec": template["spec"] } });
    let output =
        up_with(lab, &[object("batch/v1", "CronJob", "nightly", json!({ "spec": spec }))], &[], 0);
    assert_contains(&output, "is not pruned: the CronJob nightly still uses it");
    assert_contains(&output, "cannot work without the Secret typo");
    up(lab, "manifests: []", &[], 0);
    assert_absent(lab, "configmap generated");
}
