//! `restore --namespace` and `snapshot rehearse` with a real control plane.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::applications;
use super::shop::{self, Cluster as _, PASSWORD, assert_has};
use crate::support::mirror::Mirror;
use crate::support::{Lab, kubernetes, shown, wait_for};

/// The steps share one control plane, which takes long to start.
#[test]
#[ignore = "needs Kubernetes and Helm: run `cargo xtask test`"]
fn a_deleted_namespace_comes_back() {
    let lab = lab_with_downloaded_kubernetes();
    shop::populate(&lab);
    let snapshot = lab.save("before");
    let file = lab.dir.path().join("before.snap");
    lab.exits(0, &format!("snapshot fetch {snapshot} --plain --file {}", file.display()));
    shop::assert_decoded_as_served(&lab, &file);
    shop::delete_and_restore(&lab, &snapshot);

    let restore = format!("restore --snapshot {snapshot} --namespace shop --yes");
    crate::scenarios![
        existing_objects_are_overwritten_only_on_request(&lab, &restore),
        taken_addresses_are_replaced(&lab, &restore),
        an_interrupted_copy_is_completed(&lab, &restore),
        obstacles_are_reported_before_any_change(&lab, &restore),
        a_rehearsal_serves_the_snapshot(&lab, &snapshot),
        applications::restore_all(&lab),
    ];
}

/// The rehearsal then takes its API server from the download cache.
fn lab_with_downloaded_kubernetes() -> Lab {
    let lab = Lab::new(1, 0);
    let Mirror { url, certificate } = Mirror::start(lab.dir.path());
    lab.add_vars(&format!(
        "    kubernetes_version: {}\n    kubernetes_artifact_url: {url}\n",
        kubernetes::VERSION
    ));
    let up = |more: &[&str]| {
        shown(
            &lab.command(lab.args("up", more)).env("SSL_CERT_FILE", &certificate).output().unwrap(),
        )
    };
    assert_has(
        &up(&["-e", "kubernetes_version=v1.34.99"]),
        &["404 Not Found", "Nothing was changed"],
    );
    assert_has(&up(&[]), &["The cluster is up"]);
    lab
}

fn existing_objects_are_overwritten_only_on_request(lab: &Lab, restore: &str) {
    let colour = || lab.get("-n shop configmap settings")["data"]["colour"].clone();
    assert_has(&lab.exits(0, restore), &["ConfigMap shop/settings: differs from the snapshot"]);
    assert_eq!(colour(), "red");
    lab.exits(0, &format!("{restore} --only cm/settings --overwrite"));
    assert_eq!(colour(), "blue");
    assert_has(&lab.exits(5, &format!("{restore} --only cm/typo")), &["has no cm/typo in shop"]);
}

fn taken_addresses_are_replaced(lab: &Lab, restore: &str) {
    let original = lab.get("-n shop service web")["spec"].clone();
    lab.kubectl("delete -n shop service web");
    let ports = json!([{ "port": 80, "nodePort": 30080 }]);
    let spec = json!({ "type": "NodePort", "clusterIP": original["clusterIP"], "ports": ports });
    lab.apply(&json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "other" }, "spec": spec }).to_string());
    let plan = lab.json(&format!("{restore} --only service/web --check"));
    assert_eq!(plan["steps"][1]["notes"][1], "gets a new node port: 30080 is taken", "{plan}");
    lab.exits(0, &format!("{restore} --only service/web"));
    let restored = lab.get("-n shop service web")["spec"].clone();
    assert_ne!(restored["clusterIP"], original["clusterIP"]);
    assert_ne!(restored["ports"][0]["nodePort"], 30080);
    assert_eq!(restored["ports"][1], original["ports"][1]);
}

fn an_interrupted_copy_is_completed(lab: &Lab, restore: &str) {
    let refusal = lab.exits(5, &format!("{restore} --into inert --only widgets"));
    assert_has(&refusal, &["an operator could start it"]);
    let inert = format!("{restore} --into inert --only deployments");
    lab.exits(0, &inert);
    let replicas = "-n inert get deploy -o jsonpath={.items[0].spec.replicas}";
    assert_eq!(lab.kubectl(replicas), "0");
    lab.exits(0, &format!("{inert} --live --overwrite"));
    assert_ne!(lab.kubectl(replicas), "0");

    let copy = format!("{restore} --into copy --live");
    let args: Vec<_> = copy.split(' ').chain(["-i", lab.inventory_path()]).collect();
    lab.killed_at_step(&args, 8);
    lab.exits(0, &copy);
    let unfinished =
        "get ns,secrets,cm,sa,deploy,widgets -A -l k3sup-rs/restore-unfinished -o name";
    assert_eq!(lab.kubectl(unfinished), "");
    let owner = &lab.get("-n copy secret generated")["metadata"]["ownerReferences"][0];
    assert_eq!(owner["uid"], lab.get("-n copy widget big")["metadata"]["uid"]);
    let subjects = &lab.get("-n copy rolebinding reader")["subjects"];
    assert_eq!([&subjects[0]["namespace"], &subjects[1]["namespace"]], ["copy", "kube-system"]);
    assert_eq!(subjects[2]["name"], "system:serviceaccounts:copy");
    assert_eq!(lab.get("-n copy service db")["spec"]["clusterIP"], "None");
    assert!(lab.get("-n copy pvc data")["spec"]["volumeName"].is_null());
    assert_eq!(lab.get("pv kept")["spec"]["claimRef"]["namespace"], "shop");
    assert_has(&lab.ok(["runs", "ls"]), &["--namespace shop"]);
}

fn obstacles_are_reported_before_any_change(lab: &Lab, restore: &str) {
    let metadata = json!({ "name": "stuck", "finalizers": ["example.com/hold"] });
    lab.apply(
        &json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata }).to_string(),
    );
    lab.kubectl("delete namespace stuck --wait=false");
    assert_has(
        &lab.exits(6, &format!("{restore} --into stuck")),
        &["stuck is still being deleted"],
    );

    lab.kubectl("delete crd widgets.example.com");
    wait_for("widgets to be gone", || {
        (!lab.kubectl("get --raw /apis").contains("example.com")).then_some(())
    });
    let third = format!("{restore} --into third --live --only secrets,widgets");
    assert_has(
        &lab.exits(6, &third),
        &["CustomResourceDefinition widgets.example.com", "nothing was changed"],
    );
    assert!(!lab.kubectl("get namespaces").contains("third"));
    let output = lab
        .exits(0, &format!("{restore} --into third --only secrets --exclude secret/robot-login"));
    assert_has(&output, &["is no longer owned by Widget third/big"]);
}

fn a_rehearsal_serves_the_snapshot(lab: &Lab, snapshot: &str) {
    let mut command = lab.command(["snapshot", "rehearse", snapshot, "--keep"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut text = String::new();
    let kubeconfig = BufReader::new(child.stdout.take().unwrap()).lines().find_map(|line| {
        let line = line.unwrap();
        text += &(line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n");
        Some(line.split_once("KUBECONFIG=")?.1.to_owned())
    });
    let kubeconfig = kubeconfig.unwrap_or_else(|| panic!("{text}"));
    let kubectl = |line: &str| {
        let mut kubectl = Command::new(kubernetes::programs(kubernetes::VERSION).join("kubectl"));
        kubectl.args(["--kubeconfig", &kubeconfig, "--cache-dir", "cache"]).args(line.split(' '));
        shown(&kubectl.current_dir(&lab.dir).output().unwrap())
    };
    let secret = kubectl("get -n shop secret db -o yaml");
    let conversion = call_a_conversion_webhook(lab, kubectl);
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success(), "{text}");
    assert_has(&text, &["Widget.example.com 1 1\n", "StatefulSet 1 1\n", "the snapshot restores"]);
    assert_has(&secret, &[PASSWORD]);
    assert_has(&conversion, &["no-egress"]);
    assert!(!Path::new(&kubeconfig).parent().unwrap().exists());
}

/// Makes the copy convert a widget through a webhook on the lab's address, and returns the error.
fn call_a_conversion_webhook(lab: &Lab, kubectl: impl Fn(&str) -> String) -> String {
    let webhook = TcpListener::bind((lab.server_address(1), 0)).unwrap();
    let url = format!("https://{}", webhook.local_addr().unwrap());
    let definition = format!(
        "{}    - {{name: v2, served: true, storage: false, schema: {{openAPIV3Schema: {{type: object}}}}}}\n  \
         conversion: {{strategy: Webhook, webhook: {{conversionReviewVersions: [v1], clientConfig: {{url: '{url}'}}}}}}\n",
        include_str!("widgets.yaml")
    );
    std::fs::write(lab.dir.path().join("converted.yaml"), definition).unwrap();
    let applied = kubectl("apply --server-side -f converted.yaml");
    assert!(applied.contains("serverside-applied"), "{applied}");
    wait_for("the new version to be served", || {
        Some(kubectl("get --raw /apis/example.com/v2/widgets"))
            .filter(|it| it.contains("conversion"))
    })
}
