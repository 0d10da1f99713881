//! Manifests beside kubectl, and charts beside Helm, on a lab with one real API server and no kubelet.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::cost::Cost;
use crate::support::kubernetes::{VERSION, kubectl, programs, variables};
use crate::support::{Lab, prerequisites};
use crate::table::Table;
use crate::{FACTORS, commands};

/// The time in which the controllers finish reacting to the previous step.
const SETTLING_TIME: Duration = Duration::from_secs(4);

/// The objects of one application.
const KINDS: [&str; 4] = ["serviceaccounts", "configmaps", "secrets", "deployments"];

pub fn objects(table: &mut Table) {
    let lab = start("    manifests: []\n");
    for (layout, is_spread) in [("", false), (", a namespace for every four", true)] {
        for count in FACTORS.map(|factor| factor * if is_spread { 5 } else { 15 }) {
            let size = count * KINDS.len();
            for owner in ["ours", "peer"] {
                write_applications(&lab, owner, count, is_spread);
            }
            let peer = |line: &str| {
                std::thread::sleep(SETTLING_TIME);
                let mut command = tool(&lab, Command::new(programs(VERSION).join("kubectl")));
                Some(("kubectl", Cost::of(command.args(line.split(' '))).seconds))
            };
            lab.replace_in_inventory("manifests: []", "manifests: [ours.yaml]");
            for work in ["`up` creates objects", "`up` with unchanged objects"] {
                let peer = peer("apply --server-side -f peer.yaml");
                table.add(&format!("{work}{layout}"), size, up(&lab), peer);
            }
            assert_eq!(count_objects(&lab), 2 * size);
            lab.replace_in_inventory("manifests: [ours.yaml]", "manifests: []");
            let peer = peer("delete --wait=false -f peer.yaml");
            table.add(&format!("`up` prunes objects{layout}"), size, up(&lab), peer);
            assert_eq!(count_objects(&lab), 0);
        }
    }
}

pub fn charts(table: &mut Table) {
    let helm = prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm");
    let lab = start(&format!("    helm_binary: {}\n    charts: []\n", helm.display()));
    let chart = lab.dir.path().join("chart");
    std::fs::create_dir_all(chart.join("templates")).expect("a directory");
    let template = "{apiVersion: v1, kind: ConfigMap, metadata: {name: '{{ .Release.Name }}'}}";
    std::fs::write(chart.join("templates/map.yaml"), template).expect("a file");
    std::fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: small, version: 1.0.0}")
        .expect("a file");
    let entry = |name: &str| {
        format!("{}, ", json!({"name": name, "chart": "./chart", "namespace": "default"}))
    };
    let add =
        |name: &str| lab.replace_in_inventory("charts: [", &format!("charts: [{}", entry(name)));
    // This copies Helm to the server.
    add("first");
    lab.up(&[]);
    for count in FACTORS.map(|factor| factor * 2) {
        let peer = |verb: &str, more: &[&str]| -> f64 {
            let run = |number| {
                let mut command = tool(&lab, Command::new(&helm));
                Cost::of(command.arg(verb).arg(format!("peer-{count}-{number}")).args(more)).seconds
            };
            (0..count).map(run).sum()
        };
        let names: Vec<_> = (0..count).map(|number| format!("ours-{count}-{number}")).collect();
        for name in &names {
            add(name);
        }
        let dry_runs = peer("install", &["./chart", "--dry-run=server"]);
        let (installations, ours) = (peer("install", &["./chart"]), up(&lab));
        table.add("`up` installs charts", count, ours, Some(("Helm", installations)));
        let with_plan = Some(("Helm, with dry runs", dry_runs + installations));
        table.add("`up` plans and installs charts", count, ours, with_plan);
        table.add("`up` with unchanged charts", count, up(&lab), None);
        for name in &names {
            lab.replace_in_inventory(&entry(name), "");
        }
        let removals = Some(("Helm", peer("uninstall", &[])));
        table.add("`up` uninstalls charts", count, up(&lab), removals);
    }
}

fn start(more_variables: &str) -> Lab {
    let lab = Lab::new(1, 0);
    lab.add_vars(&(variables(VERSION) + more_variables));
    lab.up(&[]);
    lab
}

fn tool(lab: &Lab, mut command: Command) -> Command {
    command.current_dir(lab.dir.path()).env("HOME", lab.dir.path());
    command.env("KUBECONFIG", lab.bundle().join("kubeconfig"));
    command
}

/// The requests are those that the API server has counted for [`KINDS`], including the controllers'.
#[track_caller]
fn up(lab: &Lab) -> Cost {
    let requests = || -> u64 {
        let metrics = kubectl(lab, "get --raw /metrics");
        let is_counted = |line: &&str| {
            line.starts_with("apiserver_request_total{")
                && KINDS.iter().any(|kind| line.contains(&format!(",resource=\"{kind}\"")))
        };
        let count = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
        metrics.lines().filter(is_counted).filter_map(count).sum()
    };
    std::thread::sleep(SETTLING_TIME);
    let before = requests();
    let cost = commands::measure(lab, "up --yes --force");
    Cost { requests: requests() - before, ..cost }
}

fn count_objects(lab: &Lab) -> usize {
    kubectl(lab, &format!("get {} -A -l set=wide -o name", KINDS.join(","))).lines().count()
}

/// Writes `OWNER.yaml`, and creates its namespaces.
fn write_applications(lab: &Lab, owner: &str, count: usize, is_spread: bool) {
    let namespace = |number| format!("{owner}-{}", if is_spread { number } else { 0 });
    let write = |name: &str, objects: Vec<Json>| {
        let documents: Vec<_> = objects.iter().map(Json::to_string).collect();
        std::fs::write(lab.dir.path().join(name), documents.join("\n---\n")).expect("a file");
    };
    let objects = (0..count).flat_map(|number| application(&namespace(number), number));
    write(&format!("{owner}.yaml"), objects.collect());
    let object = |number| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace(number)}});
    write("namespaces.yaml", (0..if is_spread { count } else { 1 }).map(object).collect());
    let path = lab.dir.path().join("namespaces.yaml");
    kubectl(lab, &format!("apply --server-side -f {}", path.display()));
}

fn application(namespace: &str, number: usize) -> [Json; 4] {
    let name = format!("app{number}");
    let metadata = json!({"name": name, "namespace": namespace, "labels": {"set": "wide"}});
    let sources = json!([{"configMapRef": {"name": name}}, {"secretRef": {"name": name}}]);
    let container = json!({"name": "app", "image": "example.com/app:1", "envFrom": sources});
    let template = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"serviceAccountName": name, "containers": [container]},
    });
    let spec =
        json!({"replicas": 0, "selector": {"matchLabels": {"app": name}}, "template": template});
    [
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"key": "value".repeat(50)}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"key": "value"}}),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}),
    ]
}
