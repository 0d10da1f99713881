//! `install_once`, and what `up` does without it when Flux or Argo CD has taken over.

use k3sup_rs_kube::manifests::CHARTS_ORIGIN;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiBody, KubernetesApi, Manifest, ManifestSet};
use serde_json::{Value as Json, json};

use super::releases::{chart, prepare, shell};
use super::{
    assert_absent, assert_contains, config_map, create, get, job, object, set_pod_status, up,
    workload, write,
};
use crate::support::Lab;
use crate::support::kubernetes::kubectl;

const PENDING: &str = "-n kube-system configmap k3sup-rs-rollouts";

/// Runs `up` with `objects` as the only manifests.
#[track_caller]
fn up_marked(lab: &Lab, objects: &[Json], install_once: bool, options: &[&str]) -> String {
    write(lab, "once.json", json!({ "kind": "List", "items": objects }).to_string());
    up(lab, &format!("manifests: [{{src: once.json, install_once: {install_once}}}]"), options, 0)
}

fn coloured(name: &str, colour: &str) -> Json {
    let mut map = config_map(name);
    map["data"]["colour"] = colour.into();
    map
}

fn colour(lab: &Lab, name: &str) -> String {
    kubectl(lab, &format!("get configmap {name} -o jsonpath={{.data.colour}}"))
}

fn release_value(lab: &Lab, name: &str) -> String {
    kubectl(lab, &format!("-n charts get configmap {name} -o jsonpath={{.data.value}}"))
}

pub(super) fn marked_objects_are_only_created(lab: &Lab) {
    up_marked(lab, &[coloured("owned", "blue")], false, &[]);
    kubectl(lab, "label configmap owned kustomize.toolkit.fluxcd.io/name=apps");
    let output = up_marked(lab, &[coloured("owned", "blue")], false, &["--check"]);
    assert_contains(&output, "Flux also manages ConfigMap owned");
    assert_contains(&output, "`install_once: true`");

    let maps = |colour: &str| [coloured("owned", colour), coloured("added", colour)];
    up_marked(lab, &maps("red"), true, &[]);
    assert_eq!([colour(lab, "owned"), colour(lab, "added")], ["blue", "red"]);
    let output = up_marked(lab, &maps("green"), true, &["--check"]);
    assert!(!output.contains("Flux") && !output.contains("delete configmap owned"), "{output}");
    assert_contains(&output, "to apply it, run `kubectl -n default delete configmap added`");
    kubectl(lab, "delete configmap owned");
    up_marked(lab, &maps("green"), true, &[]);
    assert_eq!([colour(lab, "owned"), colour(lab, "added")], ["green", "red"]);

    let output = up_marked(lab, &[coloured("added", "white")], false, &[]);
    assert_contains(&output, "owned has left the inventory, but is kept: it was installed once");
    assert_eq!([colour(lab, "owned"), colour(lab, "added")], ["green", "white"]);

    // An empty file postpones no decision about an object that would be kept anyway.
    up_marked(lab, &[coloured("added", "white")], true, &[]);
    write(lab, "once.json", "");
    let output = up(lab, "manifests: [{src: once.json, install_once: true}]", &[], 0);
    assert_contains(&output, "added has left the inventory, but is kept");
}

pub(super) fn an_installation_stays_correctable_until_it_serves(lab: &Lab) {
    let run = |wanted: &str| {
        up_marked(lab, &[coloured("first", wanted), workload("Deployment", "first")], true, &[]);
        colour(lab, "first")
    };
    run("red");
    // A lab awaits no rollout, so this records one as a failed run would have.
    kubectl(lab, &format!("delete {PENDING} --ignore-not-found"));
    kubectl(lab, &format!("create {PENDING} --from-literal 'pending=Deployment default/first'"));
    assert_eq!(run("green"), "green");
    assert_absent(lab, PENDING);
    assert_eq!(run("white"), "green");
    kubectl(lab, "delete deployment first");
}

pub(super) fn a_release_is_left_to_flux(lab: &Lab) {
    prepare(lab);
    up(lab, &chart("synced", "values: {colour: red}"), &[], 0);
    let declaration = json!({ "metadata": { "namespace": "charts" }, "spec": {} });
    create(lab, &object("helm.toolkit.fluxcd.io/v1", "HelmRelease", "synced", declaration));
    shell(lab, "./helm upgrade synced shop -n charts --set colour=green");
    let output = up(lab, &chart("synced", "values: {colour: red}"), &[], 0);
    assert_contains(&output, "charts/synced: Flux has taken it over");
    assert_contains(&output, "`install_once: true`");
    let output = up(lab, &chart("synced", "values: {colour: white}, install_once: true"), &[], 0);
    assert!(!output.contains("Flux"), "{output}");
    assert_eq!(release_value(lab, "synced"), "green");

    // The API server refuses an invalid label.
    write(lab, "once/Chart.yaml", "{apiVersion: v2, name: once, version: 1.0.0}");
    let fields = json!({ "metadata": { "labels": { "a": "{{ .Values.label }}" } }, "data": { "value": "{{ .Values.label }}" } });
    write(
        lab,
        "once/templates/map.yaml",
        format!("# A map.\n{}", object("v1", "ConfigMap", "once", fields)),
    );
    for (label, code) in [("not valid", 2), ("corrected", 0), ("edited", 0)] {
        let keys = format!("values: {{label: {label}}}, install_once: true");
        up(lab, &chart("once", &keys).replace("chart: shop", "chart: once"), &[], code);
    }
    assert_contains(&up(lab, "charts: []", &[], 0), "is kept: it was installed once");
    assert_eq!([release_value(lab, "once"), release_value(lab, "synced")], ["corrected", "green"]);
}

/// Only K3s turns `charts` into objects, so this applies them without `up`, and acts as its controller.
pub(super) fn k3s_lets_go_of_a_release(lab: &Lab) {
    // `entry` is the chart's version and mark.
    let apply = |entry: Option<(&str, bool)>| {
        let mut set = ManifestSet::default();
        if let Some((version, install_once)) = entry {
            let spec = json!({ "chart": "cni", "version": version, "failurePolicy": "abort" });
            let fields = json!({ "metadata": { "namespace": "default" }, "spec": spec });
            let body = ApiBody(object("helm.cattle.io/v1", "HelmChart", "cni", fields).to_string());
            let origin = CHARTS_ORIGIN.to_owned();
            set.manifests.push(Manifest { origin, object: body, is_secret: false });
            set.install_once.extend(install_once.then_some(0_usize));
        }
        let action = ApiAction::ApplyManifestSet { set, timeout_ms: Some(0) };
        let kubeconfig = lab.bundle().join("kubeconfig").display().to_string();
        let client = Client::new(LocalTransport::open(&KubernetesApi { kubeconfig, k3s: None }));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let answer = runtime.block_on(Box::pin(k3sup_rs_kube::perform(&client, action))).unwrap();
        let ApiAnswer::Manifests(report) = answer else { panic!("{answer:?}") };
        assert_eq!(report.failure, None);
        report.warnings.join("\n")
    };
    let state = || {
        let live = get(lab, "helmchart cni");
        let mark = &live["metadata"]["annotations"]["helmcharts.helm.cattle.io/unmanaged"];
        (live["spec"]["version"].as_str().unwrap().to_owned(), mark.is_string())
    };
    assert_contains(&apply(Some(("1", true))), "to hand the release over, run `up` again");
    assert_eq!(state(), ("1".to_owned(), false));
    set_pod_status(lab, &create(lab, &job("helm-install-cni")), &json!({ "phase": "Succeeded" }));
    kubectl(lab, "wait --for condition=Complete job/helm-install-cni");
    let labels = json!({ "owner": "helm", "name": "cni", "version": "1", "status": "deployed" });
    create(lab, &object("v1", "Secret", "cni.v1", json!({ "metadata": { "labels": labels } })));
    apply(Some(("1", true)));
    assert_eq!(state(), ("1".to_owned(), true));
    kubectl(lab, &format!("delete {PENDING}"));
    apply(Some(("2", true)));
    assert_eq!(state(), ("1".to_owned(), true));
    apply(Some(("2", false)));
    assert_eq!(state(), ("2".to_owned(), false));

    // A new HelmChart would make K3s upgrade the release that exists.
    kubectl(lab, "delete helmchart cni");
    apply(Some(("3", true)));
    assert_absent(lab, "helmchart cni");

    // Deleting the HelmChart would make K3s uninstall what Argo CD manages.
    kubectl(lab, "-n kube-system delete configmap k3sup-rs-manifests");
    apply(Some(("3", false)));
    let mut part = config_map("cni");
    part["metadata"]["labels"] =
        json!({ "app.kubernetes.io/managed-by": "Helm", "app.kubernetes.io/instance": "cni" });
    part["metadata"]["annotations"] = json!({ "argocd.argoproj.io/tracking-id": "cni" });
    create(lab, &part);
    assert_contains(&apply(Some(("3", false))), "Argo CD has taken it over");
    assert_contains(&apply(None), "is not pruned: Argo CD has taken over its release");
    apply(Some(("3", true)));
    assert_eq!(state(), ("3".to_owned(), true));
    kubectl(lab, &format!("delete {PENDING}"));
}
