//! The variable `charts` on the built-in node, and manifests from kustomize and from URLs.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{
    assert_absent, assert_contains, claim, config_map, follow, get, job, object, up, up_with,
    workload, write,
};
use crate::support::kubernetes::{VERSION, kubectl, programs};
use crate::support::mirror::Mirror;
use crate::support::{Lab, prerequisites, shown};

/// Runs a script next to the inventory, in which `./helm` manages the lab's releases.
#[track_caller]
pub(super) fn shell(lab: &Lab, script: &str) {
    let mut command = lab.command_of("sh".as_ref(), ["-ec", script]);
    command.env("KUBECONFIG", lab.bundle().join("kubeconfig")).env("HOME", lab.dir.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{script}: {}", shown(&output));
}

/// Writes the chart `shop`, and a script that records its process ID and becomes the real Helm.
pub(super) fn prepare(lab: &Lab) {
    let helm = prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm");
    let (helm, dir) = (helm.display(), lab.dir.path().display());
    let script = format!(
        "#!/bin/sh\necho $$ > '{dir}/helm.pid'\nexport SSL_CERT_FILE='{dir}/mirror.crt'\nexec '{helm}' \"$@\"\n"
    );
    std::fs::set_permissions(write(lab, "helm", script), Permissions::from_mode(0o755)).unwrap();
    write(lab, "shop/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}");
    write(lab, "shop/values.yaml", "{colour: blue}");
    let name = "{{ .Release.Name }}";
    let data = |field: &str, value: &str| json!({ field: { "value": value } });
    let mut hook = job(name);
    hook["metadata"]["annotations"] = json!({ "helm.sh/hook": "pre-upgrade" });
    for (switch, object) in [
        ("colour", object("v1", "ConfigMap", name, data("data", "{{ .Values.colour }}"))),
        ("phrase", object("v1", "Secret", name, data("stringData", "{{ .Values.phrase }}"))),
        ("pods", workload("Deployment", name)),
        ("claim", claim(name)),
        ("hook", hook),
    ] {
        let text = format!("{{{{ if .Values.{switch} }}}}\n# An object.\n{object}\n{{{{ end }}}}");
        write(lab, &format!("shop/templates/{switch}.yaml"), text);
    }
}

/// Returns the variables for one release of the local chart.
pub(super) fn chart(name: &str, keys: &str) -> String {
    format!("helm_binary: helm, charts: [{{name: {name}, chart: shop, namespace: charts, {keys}}}]")
}

fn colour(lab: &Lab, name: &str) -> String {
    kubectl(lab, &format!("-n charts get configmap {name} -o jsonpath={{.data.value}}"))
}

fn up_command(lab: &Lab, variables: &str) -> Command {
    let mut command = lab.command(lab.args("up", &["-e", &format!("{{{variables}}}")]));
    let path = format!("{}:{}", programs(VERSION).display(), std::env::var("PATH").unwrap());
    command.env("SSL_CERT_FILE", lab.dir.path().join("mirror.crt")).env("PATH", path);
    command
}

/// Runs an `up` that trusts the mirror and finds kubectl.
#[track_caller]
pub(super) fn up_online(lab: &Lab, variables: &str, code: i32) -> String {
    let output = up_command(lab, variables).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    shown(&output)
}

pub(super) fn a_release_follows_its_entry(lab: &Lab) {
    prepare(lab);
    let url = Mirror::start(lab.dir.path()).url;
    shell(
        lab,
        "./helm package shop -d mirror; ./helm repo index mirror
         for os in linux-amd64 linux-arm64; do
           mkdir $os; cp helm $os; tar -czf mirror/helm-v4.2.0-$os.tar.gz $os
         done",
    );
    let keys = format!("repo: '{url}', version: 1.0.0, values: {{colour: red, phrase: hunter2}}");
    let variables =
        chart("shop", &keys).replace("helm_binary: helm", &format!("helm_artifact_url: '{url}'"));
    up_online(lab, &variables, 0);
    shell(lab, "rm helm.pid");
    assert_contains(&up(lab, &variables, &[], 0), " : unchanged");
    assert!(!lab.dir.path().join("helm.pid").exists());

    let changed = chart("shop", "values: {colour: green, phrase: hunter3}");
    let diff = up(lab, &changed, &["--check", "--diff"], 7);
    assert_contains(&diff, "+  value: green");
    assert!(!diff.contains("hunter") && !diff.contains("aHVudGVy"), "{diff}");
    assert_eq!(colour(lab, "shop"), "red");

    // The lab runs no pods, so the hook never ends.
    let mut run = up_command(lab, &chart("shop", "values: {hook: true}"));
    let mut run = run.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    while !kubectl(lab, "-n charts get jobs").contains("shop") && run.try_wait().unwrap().is_none()
    {
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    shell(lab, "kill -9 $(cat helm.pid)");
    assert!(!run.wait_with_output().unwrap().status.success());
    assert_contains(&up(lab, &chart("shop", ""), &[], 0), "revision 2 was interrupted");
    assert_eq!(colour(lab, "shop"), "blue");

    assert_contains(&up(lab, "", &[], 0), "charts/shop is not pruned");
    assert_contains(&up(lab, "charts: []", &[], 0), "uninstalled with ConfigMap charts/shop");
    assert_absent(lab, "-n charts configmap shop");
}

pub(super) fn a_release_stays_until_its_successor_is_ready(lab: &Lab) {
    prepare(lab);
    up(lab, &chart("old", ""), &[], 0);
    let output = up(lab, &chart("new", "values: {pods: true}"), &[], 0);
    assert_contains(&output, "charts/old is not pruned: Helm release charts/new may replace it");
    assert_eq!(colour(lab, "old"), "blue");
    assert_contains(&up(lab, "charts: [], helm_binary: helm", &[], 0), "charts/old has left");
    assert_absent(lab, "-n charts configmap old");
}

pub(super) fn an_object_moves_from_the_manifests_into_a_release(lab: &Lab) {
    prepare(lab);
    let mut map = config_map("moved");
    map["metadata"]["namespace"] = "charts".into();
    let mut pods = workload("Deployment", "moved");
    pods["metadata"]["namespace"] = "charts".into();
    up_with(lab, &[object("v1", "Namespace", "charts", json!({})), map, pods], &[], 0);
    let uid = get(lab, "-n charts configmap moved")["metadata"]["uid"].take();
    let variables = format!("manifests: [], {}", chart("moved", "values: {pods: true}"));
    follow(lab, &up(lab, &variables, &[], 2));
    up(lab, &variables, &[], 0);
    assert_eq!(get(lab, "-n charts configmap moved")["metadata"]["uid"], uid);
    up(lab, "charts: [], helm_binary: helm", &[], 0);
}

pub(super) fn claims_and_the_releases_of_others_are_kept(lab: &Lab) {
    prepare(lab);
    up(lab, &chart("db", "values: {claim: true, pods: true}"), &[], 0);
    let output = up(lab, &chart("db", "values: {clam: true}"), &[], 2);
    assert_contains(&output, "the upgrade would delete PersistentVolumeClaim charts/db");

    shell(lab, "./helm install theirs shop -n charts --set colour=red");
    assert_contains(&up(lab, &chart("theirs", ""), &[], 2), "somebody else has installed it");
    assert_eq!(colour(lab, "theirs"), "red");
    // `helm uninstall` ignores this annotation unless the chart has it.
    kubectl(lab, "-n charts annotate pvc db helm.sh/resource-policy=keep");
    let output = up(lab, &chart("theirs", "adopt: true, values: {colour: blue}"), &[], 0);
    assert_contains(&output, "is kept: deleting it would delete PersistentVolumeClaim charts/db");
    assert_contains(&up(lab, "charts: []", &[], 0), "it existed before the inventory named it");
    assert_eq!(colour(lab, "theirs"), "blue");
    get(lab, "-n charts pvc/db deployment/db");
}

pub(super) fn kustomizations_and_urls_are_applied(lab: &Lab) {
    let url = Mirror::start(lab.dir.path()).url;
    let data = json!({ "data": { "text": "{{ 1 + 1 }}" } });
    let text = object("v1", "ConfigMap", "fetched", data).to_string();
    let served = write(lab, "mirror/v1.yaml", &text);
    write(lab, "mirror/v2.yaml", config_map("fetched").to_string());
    write(lab, "overlay/map.yaml", config_map("map").to_string());
    write(lab, "overlay/kustomization.yaml", "namePrefix: built-\nresources: [map.yaml]\n");
    let sum = hex::encode(Sha256::digest(&text));
    let variables = format!("manifests: [overlay, {{src: '{url}/v1.yaml', sha256: '{sum}'}}]");
    up_online(lab, &variables, 0);
    assert_eq!(get(lab, "configmap fetched")["data"]["text"], "{{ 1 + 1 }}");
    assert_contains(&up_online(lab, &variables.replace("v1.yaml", "v2.yaml"), 5), "its SHA-256 is");

    std::fs::remove_file(served).unwrap();
    write(lab, "overlay/kustomization.yaml", "namePrefix: built-\nresources: []\n");
    assert_contains(&up_online(lab, &variables, 0), "is not pruned: overlay builds no objects");
    get(lab, "configmap built-map");
}
