//! Valid edits of the inventory that would harm the applications, and others that would not.

use serde_json::json;

use super::cluster::{Cluster, HOSTS, WEB, application};
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;

/// Each edit is a variable, or entries of `config` in braces.
const HARMFUL: [&str; 19] = [
    "node_taints: ['CriticalAddonsOnly=true:NoExecute']",
    "dedicated_control_plane: true",
    "{kubelet-arg: [max-pods=1]}",
    "{kubelet-arg: [cluster-dns=10.43.0.99]}",
    "{kubelet-arg: [cluster-domain=other.local]}",
    "kubernetes_images: [../foreign/busybox.tar, ../coredns.tar]",
    "{kubelet-arg: [pods-per-core=1, max-pods=1]}",
    "{kubelet-arg: [address=127.0.0.1]}",
    "{kubelet-arg: [resolv-conf=/dev/null/none]}",
    "{kubelet-arg: [pod-max-pids=1]}",
    "{kubelet-arg: [system-reserved=cpu=1000]}",
    "kubelet_config: {cgroupDriver: systemd}",
    "{kube-proxy-arg: [conntrack-max-per-core=0, nodeport-addresses=10.78.0.0/24]}",
    "{kube-controller-manager-arg: [controllers=bootstrapsigner]}",
    "{kube-controller-manager-arg: ['controllers=*,-endpointslice-controller']}",
    "{kube-controller-manager-arg: ['controllers=*,-statefulset-controller']}",
    "{kube-apiserver-arg: [api-audiences=vault]}",
    "{kube-apiserver-arg: ['service-account-issuer=https://issuer.test']}",
    "{kube-apiserver-arg: [api-audiences=vault], https-listen-port: 7443}",
];

const HARMLESS: [&str; 13] = [
    "node_labels: {zone: shed}",
    "node_labels: {zone: attic, disk: ssd}",
    "node_taints: ['slow:PreferNoSchedule']",
    "node_taints: ['reserved:NoSchedule']",
    "{kubelet-arg: [max-pods=50]}",
    "{kubelet-arg: [container-log-max-files=3]}",
    "{kubelet-arg: [system-reserved=memory=100Mi]}",
    "{kube-apiserver-arg: [event-ttl=2h]}",
    "{kube-controller-manager-arg: [terminated-pod-gc-threshold=100]}",
    "{tls-san: [api.example.test]}",
    "{https-listen-port: 7443}",
    "snapshot: {retention: 9}",
    "service_environment: {GOGC: '90'}",
];

const HIDDEN_POD_LIMIT: &str = "files: [{dest: /var/lib/k3sup/agent/etc/kubelet.conf.d/60-pods.conf, \
    content: \"apiVersion: kubelet.config.k8s.io/v1beta1\\nkind: KubeletConfiguration\\nmaxPods: 1\"}]";

/// Runs `up` with `edit` for all hosts. The inventory does not keep it.
pub fn up_with(cluster: &mut Cluster, edit: &str, options: &[&str]) -> (Option<i32>, String) {
    let original = cluster.fleet.common.clone();
    cluster.fleet.common = edited(&original, edit);
    let result = cluster.run("up", options);
    cluster.fleet.common = original;
    result
}

/// Returns the variables `original` with `edit`.
pub fn edited(original: &str, edit: &str) -> String {
    if let Some(entries) = edit.strip_prefix('{') {
        let line = original.lines().find_map(|it| it.trim().strip_prefix("config: ")).unwrap();
        let mut config: serde_json::Map<_, _> = serde_json::from_str(line).unwrap();
        config.remove(entries.split(':').next().unwrap());
        original.replace(
            line,
            &format!("{}, {entries}", json!(config).to_string().trim_end_matches('}')),
        )
    } else {
        let name = edit.split(':').next().unwrap();
        let others = original.split_inclusive('\n').filter(|line| !line.trim().starts_with(name));
        format!("{}    {edit}\n", others.collect::<String>())
    }
}

/// The application needs three nodes, so its pods can leave one of the four, but not two.
pub fn taints_are_refused_or_undone(cluster: &mut Cluster) {
    let (code, output) = up_with(cluster, HARMFUL[0], &[]);
    assert!(code == Some(6) && output.contains("no node: Deployment default/web"), "{output}");
    assert!(!output.contains("Write the"), "{output}");
    let (code, output) = up_with(cluster, HARMFUL[0], &["--limit", "server1,server2"]);
    assert!(code == Some(2) && output.contains("web has 2 of 3 pods ready"), "{output}");
    assert_eq!(cluster.kubectl("get nodes -o jsonpath={..spec.unschedulable}"), "");
    cluster.wait_for_output("get nodes -o jsonpath={..spec.taints}", "");
    cluster.ok("up", &[]);
    cluster.assert_no_call_failed("taints");
}

pub fn a_kubelet_with_pods_is_not_disabled(cluster: &mut Cluster) {
    let (code, output) = up_with(cluster, "{disable-agent: true}", &["--yes"]);
    assert!(code == Some(6) && output.contains("without moving the pods "), "{output}");
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));
}

pub fn a_setting_that_breaks_dns_is_undone(cluster: &mut Cluster) {
    for (edit, reason) in [
        (HARMFUL[2], "would allow 1"),
        ("{kubelet-arg: [eviction-hard=nodefs.available<99.9%]}", "it would evict pods"),
        ("{kubelet-arg: [address=127.0.0.1]}", "would listen only on 127.0.0.1"),
    ] {
        let (code, output) = up_with(cluster, edit, &["--check"]);
        assert!(code == Some(6) && output.contains(reason), "{output}");
    }
    let (code, output) = up_with(cluster, "{cluster-domain: prod.local}", &[]);
    assert!(code == Some(6) && output.contains("they have the domain cluster.local"), "{output}");
    let (code, output) = up_with(cluster, HARMFUL[3], &[]);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    assert!(output.contains("its new pods resolve no Service"), "{output}");
    assert!(!cluster.kubectl("get --raw /api/v1/nodes/server1/proxy/configz").contains("0.99"));
    // Only the pod check of the restart is left to do.
    assert!(!cluster.ok("up", &[]).contains("Restart"));
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_a_workload_stays_until_its_successor_starts() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    cluster.ok("up", &[]);
    cluster.wait_for_replicas("web", "1");
    let mut objects = application("web", WEB, 1);
    let deployment = &mut objects["items"][0];
    deployment["metadata"]["name"] = json!("web-v2");
    let container = &mut deployment["spec"]["template"]["spec"]["containers"][0];
    container["image"] = json!("k3sup.test/missing:1");
    container["imagePullPolicy"] = json!("Never");
    std::fs::write(cluster.file("web.yaml"), objects.to_string()).unwrap();
    let (code, output) = cluster.run("up", &["-e", "manifests_timeout=40"]);
    assert_eq!(code, Some(2), "{output}");
    assert!(output.contains("is not pruned: the new Deployment default/web-v2"), "{output}");
    assert!(cluster.is_serving("server1", WEB));
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_a_pinned_application_is_judged_and_repaired() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    cluster.ok("up", &[]);
    cluster.wait_for_replicas("web", "1");
    cluster.kubectl(r#"patch service web -p '{"spec":{"internalTrafficPolicy":"Local"}}'"#);
    let edit = "{kube-proxy-arg: [conntrack-max-per-core=0, hostname-override=other]}";
    let (code, output) = up_with(&mut cluster, edit, &[]);
    assert!(code == Some(2) && output.contains("web accepts no connection"), "{output}");
    let (code, output) = up_with(&mut cluster, HARMLESS[3], &[]);
    assert!(code == Some(0) && output.contains("no node for a replacement"), "{output}");
    // No plan reads this file, so it ends the pod. The replacement needs the same run's removal of the taint.
    let (code, output) = up_with(&mut cluster, HIDDEN_POD_LIMIT, &[]);
    assert!(code == Some(2) && !output.contains("has not repaired"), "{output}");
    assert!(output.contains("has ended a pod of"), "{output}");
    cluster.wait_for_replicas("web", "1");
}

pub fn doctor_names_a_workload_without_a_node(cluster: &mut Cluster) {
    cluster.kubectl(&format!("create deployment stuck --replicas=0 --image={IMAGE}"));
    let template = json!({ "spec": { "nodeSelector": { "no": "node" } } });
    let patch = json!({ "spec": { "replicas": 1, "template": template } });
    cluster.kubectl(&format!("patch deployment stuck -p '{patch}'"));
    cluster.wait_for_output("get pods -l app=stuck -o jsonpath={..reason}", "Unschedulable");
    let (code, output) = cluster.run("doctor", &[]);
    cluster.kubectl("delete deployment stuck");
    assert!(
        code != Some(0) && output.contains("stuck has no ready pod (Unschedulable"),
        "{output}"
    );
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_edits_are_judged_by_the_application() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..3]);
    let relabel = "mkdir foreign && cd foreign && tar -xf ../busybox.tar \
                   && sed -Ei 's/amd64|arm64/s390x/' config.json && tar -cf busybox.tar *";
    let status = std::process::Command::new("sh")
        .args(["-c", relabel])
        .current_dir(cluster.file(""))
        .status();
    assert!(status.unwrap().success());
    judge_edits(&mut cluster, &[]);
}

/// Creates three servers with the application, and applies each edit that contains none of the words in
/// `skipped`. `K3SUP_TEST_EDITS` selects the edits that contain one of its comma-separated words.
pub fn judge_edits(cluster: &mut Cluster, skipped: &[&str]) {
    cluster.ok("up", &[]);
    cluster.wait_for_replicas("web", "3");
    cluster.kubectl(&format!("create deployment crashing --image={IMAGE} -- /busybox sleep 5"));
    cluster.kubectl("expose deployment web --name=public --type=NodePort --port=8080");
    let containers =
        "get pods -l app=web --field-selector spec.nodeName!=server1 -o jsonpath={..containerID}";
    let before = cluster.kubectl(containers);
    let edits = HARMFUL.map(|it| (it, false)).into_iter().chain(HARMLESS.map(|it| (it, true)));
    let mut misjudged = Vec::new();
    let filter = std::env::var("K3SUP_TEST_EDITS").unwrap_or_default();
    let is_selected = |edit: &str| {
        filter.split(',').any(|word| edit.contains(word))
            && !skipped.iter().any(|word| edit.contains(word))
    };
    for (edit, is_harmless) in edits.filter(|it| is_selected(it.0)) {
        eprintln!("edit: {edit}");
        let (code, output) = up_with(cluster, edit, &[]);
        assert!(!output.contains(".tar does not exist"), "{output}");
        misjudged.extend(((code == Some(0)) != is_harmless).then_some(edit));
        assert_eq!(cluster.kubectl(containers), before, "{edit}");
        cluster.wait_for_replicas("web", "3");
    }
    assert!(misjudged.is_empty(), "{misjudged:#?}");
}
