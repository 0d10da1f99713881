//! A real K3s returns to service after a rejected kubelet file, a killed run, and the loss of a server's K3s.

use std::process::Stdio;

use serde_json::json;

use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, WEB, application};
use crate::built_in_kubernetes::harm::a_kubelet_with_pods_is_not_disabled;
use crate::k3s;
use crate::support::wait_for;

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_servers_return_to_service() {
    let cluster = &mut Cluster { fleet: k3s::fleet(&HOSTS[..3]) };
    std::fs::write(cluster.file("web.yaml"), application("web", WEB, 3).to_string()).unwrap();
    cluster.fleet.common.push_str("    manifests: [web.yaml]\n");
    cluster.ok("up", &["--yes"]);
    crate::scenarios![
        a_rejected_kubelet_file_is_rolled_back(cluster),
        the_kubelets_files_leave_with_their_arguments(cluster),
        a_kubelet_with_pods_is_not_disabled(cluster),
        empty_keys_are_requested_again(cluster),
        a_server_that_a_killed_run_has_restarted_is_verified(cluster),
        the_pods_of_a_stopped_server_leave_their_services_with_its_node(cluster),
    ];
}

fn a_rejected_kubelet_file_is_rolled_back(cluster: &mut Cluster) {
    let file = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "evictionHard": { "memory.available": "500Gi" },
    });
    for host in cluster.nodes() {
        cluster.fleet.on(host, &format!("echo '{file}' >/etc/kubelet.yaml"));
    }
    let original = cluster.fleet.common.clone();
    k3s::configure(&mut cluster.fleet, "kubelet-arg", json!(["config=/etc/kubelet.yaml"]));
    let (code, output) = cluster.run("up", &["--yes"]);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    cluster.fleet.common = original;
    let drop_in = json!({
        "dest": "/etc/rancher/k3s/config.yaml.d/mine.yaml",
        "content": "kubelet-arg+: [config=/etc/kubelet.yaml]",
    });
    let (code, output) =
        cluster.run("up", &["--yes", "-e", &json!({ "files": [drop_in] }).to_string()]);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    assert!(!output.contains("20-cli-config-dir"), "{output}");
    cluster.ok("up", &["--yes"]);

    let edit = "cd /etc/rancher/k3s; mkdir -p config.yaml.d; \
                echo 'kubelet-arg+: [config=/etc/kubelet.yaml]' >config.yaml.d/mine.yaml";
    cluster.fleet.on("server2", edit);
    let (code, output) = cluster.run("restart", &["server2", "--yes"]);
    assert!(code == Some(2) && output.contains("It is ready again"), "{output}");
    cluster.ok("up", &["--yes"]);
}

fn the_kubelets_files_leave_with_their_arguments(cluster: &mut Cluster) {
    let file = |pods: u32| json!({ "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "maxPods": pods });
    let script = format!(
        "mkdir /etc/kubelet.d; echo '{}' >/etc/kubelet.yaml; echo '{}' >/etc/kubelet.d/pods.conf",
        file(50),
        file(60)
    );
    cluster.fleet.on("server1", &script);
    let (original, up) = (cluster.fleet.common.clone(), ["--yes", "--limit", "server1"]);
    let arguments = json!(["config=/etc/kubelet.yaml", "config-dir=/etc/kubelet.d"]);
    k3s::configure(&mut cluster.fleet, "kubelet-arg", arguments);
    cluster.ok("up", &up);
    let pods = "get node server1 -o jsonpath={.status.capacity.pods}";
    cluster.wait_for_output(pods, "60");
    cluster.fleet.on("server1", "rm /etc/kubelet.d/pods.conf");
    cluster.ok("restart", &["server1", "--yes"]);
    cluster.wait_for_output(pods, "50");
    cluster.fleet.common = original;
    cluster.ok("up", &up);
    cluster.wait_for_output(pods, "110");
}

fn empty_keys_are_requested_again(cluster: &mut Cluster) {
    let script = "systemctl stop k3s; truncate -s 0 /var/lib/rancher/k3s/agent/*-kubelet.*; \
                  systemctl start --no-block k3s";
    cluster.fleet.on("server3", script);
    cluster.ok("up", &["--yes"]);
}

fn a_server_that_a_killed_run_has_restarted_is_verified(cluster: &mut Cluster) {
    let original = cluster.fleet.common.clone();
    k3s::configure(&mut cluster.fleet, "kube-apiserver-arg", json!(["event-ttl=2h"]));
    let process = |host| cluster.fleet.on(host, "systemctl show --property=MainPID k3s");
    let processes = || cluster.nodes().map(process).collect::<Vec<_>>();
    let (old, inventory) = (processes(), cluster.fleet.inventory());
    let mut up = cluster.fleet.command(&["up", "--yes", "-i", &inventory]);
    let mut child = up.stdout(Stdio::null()).spawn().unwrap();
    wait_for("the restart", || (processes() != old).then_some(()));
    child.kill().unwrap();
    child.wait().unwrap();
    cluster.fleet.common = original;
    let output = cluster.ok("up", &["--yes"]);
    assert!(!output.contains("no API server responds"), "{output}");
}

fn the_pods_of_a_stopped_server_leave_their_services_with_its_node(cluster: &mut Cluster) {
    cluster.wait_for_replicas("web", "3");
    cluster.fleet.on("server3", "systemctl stop k3s");
    let inventory = cluster.fleet.inventory();
    let mut replace =
        cluster.fleet.command(&["replace", "server3", "--yes", "--force", "-i", &inventory]);
    let mut child = replace.spawn().unwrap();
    cluster.wait_for_output("get nodes -o jsonpath={.items[*].metadata.name}", "server1 server2");
    let ready = "get pods -l app=web --field-selector spec.nodeName=server3 \
                 -o 'jsonpath={..conditions[?(@.type==\"Ready\")].status}'";
    assert_eq!(cluster.kubectl(ready), "False");
    assert!(child.wait().unwrap().success());
}
