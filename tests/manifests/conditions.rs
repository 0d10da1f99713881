//! The conditions that must hold before a node is disrupted. The test acts as Longhorn and as Rook.

use std::fs;

use serde_json::{Value as Json, json};

use super::{assert_contains, config_map, create, object, write};
use crate::support::kubernetes::{self, VERSION, kubectl};
use crate::support::{Lab, prerequisites, shown};

const LONGHORN: &str = "longhorn.io/v1beta2";
const ROOK: &str = "ceph.rook.io/v1";

#[test]
#[ignore = "needs the definitions of Longhorn and Rook: see docs/internals/testing.md"]
fn manual_the_definitions_of_longhorn_and_rook_have_the_fields_that_are_read() {
    let dir = prerequisites::variable(
        "K3SUP_TEST_CRDS",
        "a directory with Longhorn's and Rook's CRDs as plain YAML",
    );
    let lab = Lab::new(1, 0);
    lab.add_vars(&kubernetes::variables(VERSION));
    lab.up(&[]);
    kubectl(&lab, &format!("create -f '{dir}'"));
    check_restarts(&lab);
}

/// Runs the scenario with definitions that accept any fields.
pub(super) fn a_restart_waits_for_storage(lab: &Lab) {
    for (api_version, kind) in
        [(LONGHORN, "Volume"), (LONGHORN, "Replica"), (LONGHORN, "Node"), (ROOK, "CephCluster")]
    {
        let (group, version) = api_version.split_once('/').unwrap();
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let version = json!({
            "name": version, "served": true, "storage": true,
            "schema": { "openAPIV3Schema": schema }, "subresources": { "status": {} },
        });
        let names = json!({ "kind": kind, "plural": plural });
        let spec =
            json!({ "group": group, "scope": "Namespaced", "names": names, "versions": [version] });
        let (name, fields) = (format!("{plural}.{group}"), json!({ "spec": spec }));
        create(lab, &object("apiextensions.k8s.io/v1", "CustomResourceDefinition", &name, fields));
    }
    check_restarts(lab);
}

fn set_status(lab: &Lab, object: &str, status: &Json) {
    let patch = json!({ "status": status });
    kubectl(lab, &format!("patch {object} --subresource status --type merge -p '{patch}'"));
}

fn set_ceph_warning(lab: &Lab, code: &str) {
    let mut details = json!({ "PG_DEGRADED": null });
    details[code] = json!({ "severity": "HEALTH_WARN", "message": "a message" });
    let status = json!({ "ceph": { "health": "HEALTH_WARN", "details": details } });
    set_status(lab, "cephcluster.ceph.rook.io/main", &status);
}

fn check_restarts(lab: &Lab) {
    kubernetes::wait_for_definitions(lab);
    let add = |version: &str, kind: &str, name: &str, spec: Json| {
        create(lab, &object(version, kind, name, json!({ "spec": spec })));
    };
    let time = "2026-01-01T00:00:00Z";
    add(LONGHORN, "Volume", "data", json!({ "numberOfReplicas": 2 }));
    for (node, failed_at) in [("server1", ""), ("other", time)] {
        let disks = json!({ "main": { "allowScheduling": true } });
        add(LONGHORN, "Node", node, json!({ "allowScheduling": true, "disks": disks }));
        let spec = json!({ "volumeName": "data", "nodeID": node, "healthyAt": time, "failedAt": failed_at });
        add(LONGHORN, "Replica", node, spec);
    }
    let claim = json!({ "namespace": "shop", "pvcName": "db" });
    let status =
        json!({ "state": "attached", "robustness": "degraded", "kubernetesStatus": claim });
    set_status(lab, "volume.longhorn.io/data", &status);
    add(ROOK, "CephCluster", "main", json!({}));
    set_ceph_warning(lab, "PG_DEGRADED");
    create(lab, &config_map("gate"));
    let path = "group_vars/servers/conditions.yaml";
    let list = |keys: &str| {
        let entry = format!("{{api_version: v1, namespace: default, {keys}}}");
        write(lab, path, format!("maintenance_conditions: [{entry}]\n"))
    };

    let file = list("kind: ConfigMap, name: gate, condition: .data.colour=green");
    let problems = [
        "the Longhorn volume data of the claim shop/db is degraded: 1 of 2 replicas work",
        "CephCluster default/main has HEALTH_WARN: PG_DEGRADED (a message)",
        "ConfigMap default/gate has `.data.colour=blue`, and needs `green`",
    ];
    let preview = lab.refused("restart", &["--check"], 7);
    let diagnosis = shown(&lab.run(["doctor", "-i", lab.inventory_path(), "--output", "json"]));
    let refusal = lab.refused("restart", &["-e", "maintenance_timeout=0"], 6);
    for problem in problems {
        assert_contains(&preview, &format!("server1 would wait, because {problem}"));
        assert_contains(&diagnosis, problem);
        assert_contains(&refusal, problem);
    }
    let option = refusal.split("add `-e ").nth(1).and_then(|it| it.split('`').next()).unwrap();
    assert_contains(option, "default/gate");
    assert_contains(&lab.refused("restart", &["-e", option], 0), "`maintenance_ignore` accepts");

    for (keys, expected) in [
        ("kind: ConfigMaps", "did you mean `ConfigMap`?"),
        ("kind: ConfigMap, selector: a=b", "there is no ConfigMap with the labels a=b in default"),
        ("kind: ConfigMap, selector: a===", "cannot check that each ConfigMap"),
    ] {
        list(&format!("{keys}, condition: Ready"));
        assert_contains(&lab.refused("restart", &["--check"], 6), expected);
    }

    // Only the API's schema tells an omitted count from a misspelt field.
    let mut idle = super::workload("Deployment", "idle");
    idle["spec"]["replicas"] = 0.into();
    create(lab, &idle);
    for (field, is_known) in [("readyReplicas", true), ("redyReplicas", false)] {
        let keys =
            format!("kind: Deployment, name: idle, condition: .status.{field}=.spec.replicas");
        write(lab, path, format!("maintenance_conditions: [{{api_version: apps/v1, {keys}}}]\n"));
        let preview = lab.refused("restart", &["--check"], 7);
        assert_eq!(preview.contains("has no field"), !is_known, "{preview}");
    }
    kubectl(lab, "delete deployment idle");

    // Longhorn has yet to notice that the pod of a replica is gone.
    list("kind: ConfigMap, name: gate, condition: .data.colour=blue");
    set_ceph_warning(lab, "RECENT_CRASH");
    set_status(lab, "volume.longhorn.io/data", &json!({ "robustness": "healthy" }));
    let patch = json!({ "spec": { "failedAt": "" } });
    kubectl(lab, &format!("patch replica.longhorn.io/other --type merge -p '{patch}'"));
    set_status(lab, "replica.longhorn.io/other", &json!({ "instanceManagerName": "gone" }));
    assert_contains(&lab.refused("restart", &["--check"], 7), "1 of 2 replicas work");
    set_status(lab, "replica.longhorn.io/other", &json!({ "instanceManagerName": "" }));
    let preview = lab.refused("restart", &["--check"], 7);
    assert_contains(&preview, "until Ceph is healthy, which holds now");
    assert!(!preview.contains("would wait"), "{preview}");
    fs::remove_file(file).unwrap();
}
