//! The variables `manifests`, `charts` and `files`.
//!
//! The scenarios that need Kubernetes share one control plane, which takes long to start.

mod applying;
mod charts;
mod collection;
mod conditions;
mod costs;
mod example;
mod handover;
mod helm;
mod inputs;
mod pruning;
mod releases;

use std::path::PathBuf;

use serde_json::{Value as Json, json};

use crate::support::Lab;
use crate::support::kubernetes::{self, VERSION, advised_kubectl, kubectl};

/// Creates a control plane with the kinds that the scenarios use.
fn lab_with_definitions() -> Lab {
    let lab = Lab::new(1, 0);
    lab.add_vars(&kubernetes::variables(VERSION));
    lab.up(&[]);
    define(&lab, "example.test", "Widget", "Namespaced");
    define(&lab, "example.test", "Tenant", "Cluster");
    define(&lab, "helm.cattle.io", "HelmChart", "Namespaced");
    define(&lab, "helm.cattle.io", "HelmChartConfig", "Namespaced");
    define(&lab, "helm.toolkit.fluxcd.io", "HelmRelease", "Namespaced");
    kubernetes::wait_for_definitions(&lab);
    lab
}

/// Deletes the ledger, so that the next scenario leaves the objects of earlier ones alone.
fn without_ledger(lab: &Lab) -> &Lab {
    kubectl(lab, "-n kube-system delete configmap k3sup-rs-manifests --ignore-not-found");
    lab
}

#[test]
#[ignore = "needs Kubernetes, Helm and sops: run `cargo xtask test`"]
fn data_and_secrets_outlast_edits_of_the_inventory() {
    let lab = lab_with_definitions();
    let fresh = || without_ledger(&lab);
    crate::scenarios![
        applying::plain_files_arrive_as_with_kubectl(fresh()),
        applying::a_secret_stays_masked_once_the_inventory_has_lost_it(fresh()),
        pruning::a_service_keeps_its_pods_until_their_successor_is_ready(fresh()),
        pruning::an_empty_source_deletes_nothing(fresh()),
        pruning::an_undefined_variable_deletes_nothing(fresh()),
        pruning::marked_and_shared_objects_are_kept(fresh()),
        pruning::a_placeholder_secret_is_kept_once_it_is_filled(fresh()),
        pruning::the_configuration_of_a_pod_is_deleted_after_the_pod(fresh()),
        pruning::the_owners_of_claims_are_kept(fresh()),
        charts::a_release_with_a_claim_is_kept(fresh()),
        releases::an_object_moves_from_the_manifests_into_a_release(fresh()),
        releases::claims_and_the_releases_of_others_are_kept(fresh()),
        handover::marked_objects_are_only_created(fresh()),
        handover::k3s_lets_go_of_a_release(fresh()),
        // These two come last: one changes the recorded inventory, and one restarts the node.
        example::the_example_runs_and_shows_no_secret(fresh()),
        conditions::a_restart_waits_for_storage(fresh()),
    ];
}

#[test]
#[ignore = "needs Kubernetes and Helm: run `cargo xtask test`"]
fn edits_of_manifests_and_charts_reach_the_cluster() {
    let lab = lab_with_definitions();
    let fresh = || without_ledger(&lab);
    crate::scenarios![
        applying::fields_are_taken_over_from_kubectl(fresh()),
        applying::a_hotfix_that_conflicts_is_edited_and_not_deleted(fresh()),
        applying::the_advice_for_conflicting_node_ports_works(fresh()),
        applying::an_export_loses_its_missing_owner(fresh()),
        applying::an_entry_sets_the_default_namespace(fresh()),
        applying::warnings_and_missing_namespaces_are_reported(fresh()),
        applying::ordinary_edits_succeed(fresh()),
        applying::a_service_account_leaves_with_its_field(fresh()),
        applying::an_ingress_takes_the_host_of_its_predecessor(fresh()),
        applying::the_plan_names_what_valid_objects_would_do(fresh()),
        applying::an_edit_that_pods_do_not_see_is_announced(fresh()),
        applying::a_second_run_changes_nothing(fresh()),
        pruning::deleted_objects_are_named(fresh()),
        charts::the_result_of_the_job_is_reported(fresh()),
        charts::an_entry_follows_the_controller(fresh()),
        releases::kustomizations_and_urls_are_applied(fresh()),
        releases::a_release_follows_its_entry(fresh()),
        releases::a_release_stays_until_its_successor_is_ready(fresh()),
        handover::an_installation_stays_correctable_until_it_serves(fresh()),
        handover::a_release_is_left_to_flux(fresh()),
    ];
}

#[test]
#[ignore = "needs Kubernetes and Helm: run `cargo xtask test`"]
fn charts_behave_as_with_helm() {
    let lab = Lab::new(1, 0);
    lab.add_vars(&kubernetes::variables(VERSION));
    lab.up(&[]);
    let fresh = || {
        kubectl(
            &lab,
            "-n kube-system delete configmap k3sup-rs-manifests k3sup-rs-charts --ignore-not-found",
        );
        releases::prepare(&lab);
        &lab
    };
    crate::scenarios![
        helm::the_same_steps_leave_the_same_objects(fresh(), "helm3"),
        helm::the_same_steps_leave_the_same_objects(fresh(), "helm"),
        costs::a_new_chart_is_rendered_for_the_plan_and_for_its_installation(fresh()),
        costs::services_are_not_listed_for_each_workload(fresh()),
        costs::pods_are_not_listed_for_each_namespace_but_keep_what_they_use(fresh()),
        helm::a_chart_may_contain_its_namespace(fresh()),
        helm::ignored_files_and_other_braces_change_nothing(fresh()),
        helm::an_upgrade_names_what_its_entry_does_not_show(fresh()),
        helm::the_advice_for_an_object_of_another_release_works(fresh()),
        helm::the_advice_for_a_taken_node_port_works(fresh()),
        helm::errors_have_a_remedy(fresh()),
        helm::a_release_with_foreign_data_is_kept(fresh()),
        helm::a_claim_that_is_a_hook_is_not_recreated(fresh()),
        collection::the_modules_of_kubernetes_core_work(fresh()),
    ];
}

/// Defines a kind that accepts any fields.
fn define(lab: &Lab, group: &str, kind: &str, scope: &str) {
    let plural = format!("{}s", kind.to_lowercase());
    let mut schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    if group == "helm.cattle.io" {
        schema["properties"]["spec"] = schema.clone();
        schema["properties"]["spec"]["properties"] = json!({
            "serverSide": { "type": "string" },
            "failurePolicy": { "type": "string", "default": "reinstall" },
        });
    }
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } });
    let names = json!({ "kind": kind, "plural": plural });
    let spec = json!({ "group": group, "scope": scope, "names": names, "versions": [version] });
    let name = format!("{plural}.{group}");
    create(
        lab,
        &object(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            &name,
            json!({ "spec": spec }),
        ),
    );
}

/// Writes a file next to the inventory, and returns its path.
fn write(lab: &Lab, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let path = lab.dir.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, content).unwrap();
    path
}

/// Runs `up` with the `variables` of a YAML flow mapping, and returns its output.
#[track_caller]
fn up(lab: &Lab, variables: &str, options: &[&str], code: i32) -> String {
    lab.refused("up", &[&["-e", &format!("{{{variables}}}")], options].concat(), code)
}

/// Runs `up` with `objects` as the only manifests, and returns its output.
#[track_caller]
fn up_with(lab: &Lab, objects: &[Json], options: &[&str], code: i32) -> String {
    write(lab, "objects.json", json!({ "kind": "List", "items": objects }).to_string());
    up(lab, "manifests: [objects.json]", options, code)
}

/// Runs the kubectl commands that `output` advises, in their order.
#[track_caller]
fn follow(lab: &Lab, output: &str) {
    for command in advised_kubectl(output, "") {
        kubectl(lab, command);
    }
}

/// Passes `object` to a kubectl command, and returns the stored object.
#[track_caller]
fn send(lab: &Lab, command: &str, object: &Json) -> Json {
    let path = write(lab, "kubectl.json", object.to_string());
    let line = format!("{command} --validate=false -o json -f {}", path.display());
    serde_json::from_str(&kubectl(lab, &line)).unwrap()
}

#[track_caller]
fn create(lab: &Lab, object: &Json) -> Json {
    send(lab, "create", object)
}

/// Returns the objects that `kubectl get` finds. Fails if one is missing.
#[track_caller]
fn get(lab: &Lab, arguments: &str) -> Json {
    serde_json::from_str(&kubectl(lab, &format!("get {arguments} -o json"))).unwrap()
}

#[track_caller]
fn assert_absent(lab: &Lab, arguments: &str) {
    assert_eq!(kubectl(lab, &format!("get {arguments} --ignore-not-found -o name")), "");
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "expected `{expected}` in {output}");
}

fn object(version: &str, kind: &str, name: &str, mut fields: Json) -> Json {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

fn config_map(name: &str) -> Json {
    object("v1", "ConfigMap", name, json!({ "data": { "colour": "blue" } }))
}

fn claim(name: &str) -> Json {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    object("v1", "PersistentVolumeClaim", name, json!({ "spec": spec }))
}

fn workload(kind: &str, name: &str) -> Json {
    let pod = json!({ "containers": [{ "name": "app", "image": "registry.example/app:1" }] });
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": pod });
    let spec = json!({ "selector": { "matchLabels": { "app": name } }, "template": template });
    object("apps/v1", kind, name, json!({ "spec": spec }))
}

fn job(name: &str) -> Json {
    let mut template = workload("Job", name)["spec"]["template"].take();
    template["spec"]["restartPolicy"] = "OnFailure".into();
    object("batch/v1", "Job", name, json!({ "spec": { "template": template } }))
}

/// Reports the `status` of the pod of a stored Job, as a kubelet would.
fn set_pod_status(lab: &Lab, job: &Json, status: &Json) {
    set_status_of_pod(lab, &format!("controller-uid={}", job["metadata"]["uid"]), status);
}

/// Like [`set_pod_status`], for the pod that has a `label`.
fn set_status_of_pod(lab: &Lab, label: &str, status: &Json) {
    let line = format!("get pods -o name -l {label}");
    let pod = crate::support::wait_for("the pod", || {
        Some(kubectl(lab, &line)).filter(|name| !name.is_empty())
    });
    kubectl(lab, &format!("patch {pod} --subresource status -p '{}'", json!({ "status": status })));
}

fn owned_by(owner: &Json, mut dependent: Json) -> Json {
    dependent["metadata"]["ownerReferences"] = json!([{
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"],
    }]);
    dependent
}
