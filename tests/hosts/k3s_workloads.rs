//! Applications on a real K3s: rolling operations that spare them, and the objects and files that the inventory owns.
//!
//! These tests also need the kubectl that `cargo xtask tools` installs.

use std::process::Command;

use serde_json::{Value as Json, json};

use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, SINGLE, WEB, application};
use crate::built_in_kubernetes::volumes::TWO_HOSTS;
use crate::built_in_kubernetes::{drains, harm, overrides};
use crate::k3s::{self, SERVER_FLAGS, binary, fleet, node_flags, older_binary, older_fleet};
use crate::k3s_upgrade::assert_nodes_run;
use crate::machines::{Login, NET};
use crate::pods::{IMAGE, network_plugin};
use crate::support::k3s_lifecycle::edit;
use crate::support::{prerequisites, shown, wait_for};

const UP_TO_DATE: &str = "nothing to change";

const HOOKS: &str = "    hooks: {before: 'echo before $K3SUP_NODE >>/var/log/hooks', \
                     after: 'echo after $K3SUP_NODE >>/var/log/hooks'}\n";

/// The steps share one cluster, which takes minutes to create.
#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_keeps_applications_serving() {
    let mut cluster = Cluster { fleet: older_fleet(&HOSTS) };
    write_manifest(&cluster, "web.json", &application("web", WEB, 3));
    let common = &mut cluster.fleet.common;
    *common = format!("{common}    manifests: [manifests]\n    doctor_image: {IMAGE}\n");
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_replicas("web", "3");
    assert!(cluster.ok("up", &["--yes"]).contains(UP_TO_DATE));
    cluster.start_clients();
    upgrades(&mut cluster);
    labels_change_without_a_restart(&mut cluster);
    manifests_follow_the_inventory(&mut cluster);
    a_changed_file_restarts_its_node(&mut cluster);
    a_blocked_drain_is_predicted_and_undone(&mut cluster);
    reboots_between_the_hooks(&mut cluster);
    cluster.stop_clients();
    doctor_names_what_depends_on_one_node(&mut cluster);
    remove_moves_the_pods_first(&mut cluster);
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_undoes_harmful_edits_and_upgrades_through_up() {
    let mut cluster = Cluster { fleet: older_fleet(&HOSTS) };
    write_manifest(&cluster, "web.json", &application("web", WEB, 3));
    cluster.fleet.common += "    manifests: [manifests]\n";
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_replicas("web", "3");
    cluster.start_clients();
    harm::taints_are_refused_or_undone(&mut cluster);

    let (code, output) =
        harm::up_with(&mut cluster, &format!("k3s_binary: {}", binary()), &["--yes"]);
    assert!(code == Some(0) && output.contains("drained for a new release"), "{output}");
    cluster.assert_no_call_failed("an upgrade");
    cluster.stop_clients();
    k3s::use_release(&mut cluster.fleet, &older_binary(), &binary());
    assert!(cluster.ok("snapshot", &["list"]).contains("k3sup-safety"));

    let (code, output) = harm::up_with(&mut cluster, "{kubelet-arg: [pod-max-pids=1]}", &[]);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    let (code, output) = harm::up_with(&mut cluster, "{kubelet-arg: [max-pods=50]}", &[]);
    assert_eq!(code, Some(0), "{output}");
    cluster.wait_for_output("get nodes -o jsonpath={..capacity.pods}", "50 50 50 50");
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_judges_edits_by_the_application() {
    let mut cluster = Cluster { fleet: fleet(&HOSTS[..3]) };
    write_manifest(&cluster, "web.json", &application("web", WEB, 3));
    cluster.fleet.common += "    manifests: [manifests]\n";
    // The first two are for the built-in node, and K3s chooses the cgroup driver itself. It reaches its
    // kubelets through a tunnel, and this cluster has no DNS that could be harmed.
    // A new port alone is harmless only on the built-in node.
    let skipped = [
        "kubernetes_images",
        "service_environment",
        "cgroupDriver",
        "[address=",
        "cluster-d",
        "{https-listen-port",
    ];
    harm::judge_edits(&mut cluster, &skipped);
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_drains_no_application_away() {
    drains::spare_applications(&mut Cluster { fleet: fleet(&TWO_HOSTS) });
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_keeps_services_following_their_pods() {
    drains::require_endpoints(&mut Cluster { fleet: fleet(&TWO_HOSTS) });
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_undoes_a_setting_before_its_agents_are_lost() {
    let cluster = &mut Cluster { fleet: fleet(&TWO_HOSTS) };
    write_manifest(cluster, "web.json", &application("web", WEB, 2));
    cluster.fleet.common += "    manifests: [manifests]\n";
    cluster.ok("up", &[]);
    let ready_since = "get node agent1 -o jsonpath={.status.conditions[-1].lastTransitionTime}";
    let before = cluster.kubectl(ready_since);
    cluster.start_clients();
    let (code, output) =
        harm::up_with(cluster, "{bind-address: 127.0.0.1}", &["--limit", "server1"]);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    assert!(output.contains("at the address that it advertises"), "{output}");
    assert_eq!(cluster.kubectl(ready_since), before);
    cluster.assert_no_call_failed("a rollback");
    cluster.stop_clients();
    // The drain needs a node for each replica.
    write_manifest(cluster, "web.json", &application("web", WEB, 1));
    cluster.ok("up", &[]);
    overrides::the_kubelet_gets_another_directory(cluster);
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_keeps_serving_while_an_agents_start_hangs() {
    let cluster = &mut Cluster { fleet: fleet(&TWO_HOSTS) };
    let mut web = application("web", WEB, 1);
    web["items"][0]["spec"]["template"]["spec"]["nodeName"] = "agent1".into();
    write_manifest(cluster, "web.json", &web);
    cluster.fleet.common += "    manifests: [manifests]\n";
    cluster.ok("up", &[]);
    cluster.start_clients();
    // The machines' own file system is an overlay.
    let options = ["--limit", "agent1", "-e", "k3s_start_timeout=80"];
    let (code, output) = harm::up_with(cluster, "{snapshotter: overlayfs}", &options);
    assert!(code == Some(2) && output.contains("It was rolled back"), "{output}");
    assert!(output.contains("timed out"), "{output}");
    cluster.assert_no_call_failed("a start that hangs");
    cluster.stop_clients();
}

pub fn write_manifest(cluster: &Cluster, name: &str, object: &Json) {
    std::fs::create_dir_all(cluster.file("manifests")).unwrap();
    std::fs::write(cluster.file("manifests").join(name), format!("{object:#}")).unwrap();
}

/// Returns the process IDs of K3s on `hosts`.
fn processes<const N: usize>(cluster: &Cluster, hosts: [&str; N]) -> [String; N] {
    hosts.map(|host| cluster.fleet.on(host, "systemctl show --property=MainPID k3s k3s-agent"))
}

fn labels_change_without_a_restart(cluster: &mut Cluster) {
    let before = processes(cluster, ["server1", "agent1"]);
    let labels = |cluster: &Cluster, node: &str| {
        cluster
            .kubectl(&format!("get node {node} -o jsonpath={{.metadata.labels}}{{.spec.taints}}"))
    };
    let own = ["/worker", "rack", "slow"];
    cluster.kubectl("label nodes --all foreign=kept");
    let variables = "{node_labels: {node-role.kubernetes.io/worker: 'true', rack: r1}, \
                     node_taints: ['slow:PreferNoSchedule']}";
    cluster.fleet.vars.extend(["servers", "agents"].map(|group| (group, variables.to_owned())));
    let (_, check) = cluster.run("up", &["--check", "--diff"]);
    assert!(check.contains("+taint slow:PreferNoSchedule"), "{check}");
    assert!(!labels(cluster, "agent1").contains("slow"));
    cluster.ok("up", &["--yes"]);
    for labels in ["server1", "agent1"].map(|node| labels(cluster, node)) {
        assert!(own.iter().all(|text| labels.contains(text)), "{labels}");
    }
    cluster.fleet.vars.clear();
    cluster.ok("up", &["--yes"]);
    for labels in ["server1", "agent1"].map(|node| labels(cluster, node)) {
        let is_clean = !own.iter().any(|text| labels.contains(text));
        assert!(is_clean && labels.contains("foreign"), "{labels}");
    }
    assert_eq!(processes(cluster, ["server1", "agent1"]), before);
}

fn manifests_follow_the_inventory(cluster: &mut Cluster) {
    let write = |cluster: &Cluster, data: Json| {
        let metadata = json!({ "name": "settings" });
        let map =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        write_manifest(cluster, "settings.json", &map);
    };
    let value = "get configmap settings --ignore-not-found -o jsonpath={.data.key}";
    write(cluster, json!({ "key": "{{ cluster_name }}" }));
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.kubectl(value), "hosts");

    write(cluster, json!({ "key": "changed", "not a key": "" }));
    let (code, output) = cluster.run("up", &["--yes"]);
    assert!(code != Some(0) && output.contains("settings.json"), "{output}");

    write(cluster, json!({ "key": "changed" }));
    let (_, check) = cluster.run("up", &["--check", "--diff"]);
    assert!(check.contains("-  key: hosts") && check.contains("+  key: changed"), "{check}");
    assert_eq!(cluster.kubectl(value), "hosts");
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.kubectl(value), "changed");

    std::fs::remove_file(cluster.file("manifests/settings.json")).unwrap();
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.kubectl(value), "");
}

fn a_changed_file_restarts_its_node(cluster: &mut Cluster) {
    let [server, agent] = processes(cluster, ["server1", "agent1"]);
    let variables = "{files: [{dest: /etc/example/policy, content: strict}]}";
    cluster.fleet.vars.insert("agents", variables.to_owned());
    let (_, check) = cluster.run("up", &["--check", "--diff"]);
    assert!(check.contains("+strict"), "{check}");
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.fleet.on("agent1", "cat /etc/example/policy"), "strict");
    let [server_now, agent_now] = processes(cluster, ["server1", "agent1"]);
    assert!(server_now == server && agent_now != agent);
    cluster.assert_no_call_failed("up");
}

fn a_blocked_drain_is_predicted_and_undone(cluster: &mut Cluster) {
    const SERVERS: [&str; 3] = ["server1", "server2", "server3"];
    let before = processes(cluster, SERVERS);
    let on_server3 = r#"'{"spec":{"nodeName":"server3","terminationGracePeriodSeconds":1}}'"#;
    cluster.kubectl(&format!("run lone --image={IMAGE} --overrides={on_server3}"));
    cluster.kubectl("create poddisruptionbudget strict --selector=run=lone --min-available=1");
    cluster.wait_for_output("get pdb strict -o jsonpath={.status.currentHealthy}", "1");
    let blocked = ["--drain-force", "--drain-timeout", "3s", "--drain-selector", "run=lone"];
    for (verb, target, expected) in [
        ("reboot", "--all", "default/strict can never"),
        ("remove", "server3", "cannot drain server3"),
    ] {
        let (code, output) = cluster.run(verb, &[&[target, "--yes"], &blocked[..]].concat());
        assert!(code != Some(0) && output.contains(expected), "{output}");
        assert_eq!(cluster.kubectl("get nodes -o jsonpath={..spec.unschedulable}"), "");
        assert_eq!(processes(cluster, SERVERS), before);
    }
    cluster.kubectl("delete pod/lone pdb/strict");
}

fn reboots_between_the_hooks(cluster: &mut Cluster) {
    cluster.fleet.common += HOOKS;
    cluster.ok("reboot", &["--all", "--yes"]);
    cluster.assert_no_call_failed("reboot");
    for (host, ..) in HOSTS {
        let log = cluster.fleet.on(host, "cat /var/log/hooks");
        assert_eq!(log.trim_end(), format!("before {host}\nafter {host}"));
    }
}

fn upgrades(cluster: &mut Cluster) {
    cluster.ok("upgrade", &["--to", &binary(), "--yes"]);
    cluster.assert_no_call_failed("upgrade");
    assert_nodes_run(cluster, &binary());
    assert!(cluster.ok("snapshot", &["list"]).contains("pre-upgrade"));
    k3s::use_release(&mut cluster.fleet, &older_binary(), &binary());
}

fn doctor_names_what_depends_on_one_node(cluster: &mut Cluster) {
    write_manifest(cluster, "single.json", &application("single", SINGLE, 1));
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_replicas("single", "1");
    let node = cluster.kubectl("get pods -l app=single -o jsonpath={..nodeName}");
    let inventory = cluster.fleet.inventory();
    let report = cluster.fleet.run(&["doctor", "-i", &inventory, "--output", "json"]).stdout;
    let report: Json = serde_json::from_slice(&report).unwrap();
    let problems = |check: &str| -> Vec<Json> {
        let all = report["findings"].as_array().unwrap();
        let findings = all.iter().filter(|finding| finding["check"] == check);
        assert!(findings.clone().count() >= HOSTS.len(), "{check} in {report:#}");
        let problems = findings.filter(|finding| finding["severity"] != "good");
        problems.map(|finding| json!([finding["host"], finding["message"]])).collect()
    };
    assert!(problems("pod-network").is_empty(), "{report:#}");
    let prediction = "if this node dies, these Services lose their last ready pod: default/single";
    assert_eq!(problems("workloads"), [json!([node, prediction])]);
}

fn remove_moves_the_pods_first(cluster: &mut Cluster) {
    // The replicas avoid each other, so the one that is evicted has exactly one node to go to.
    let nodes = cluster.kubectl("get pods -l app=web -o jsonpath={..nodeName}");
    let leaving = nodes.split(' ').find(|node| *node != "server1").unwrap();
    cluster.ok("remove", &[leaving, "--yes"]);
    assert_eq!(cluster.kubectl("get deployment web -o jsonpath={.status.readyReplicas}"), "3");
    assert!(!cluster.kubectl("get nodes -o name").contains(leaving));
    assert!(cluster.is_serving("server1", WEB));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_gets_its_network_from_a_manifest() {
    let mut cluster = Cluster { fleet: fleet(&HOSTS[..1]) };
    cluster.fleet.on("server1", "mkdir -p /opt/cni && ln -s /usr/lib/cni /opt/cni/bin");
    write_manifest(&cluster, "network.json", &network_plugin());
    write_manifest(&cluster, "web.json", &application("web", WEB, 1));
    k3s::configure(&mut cluster.fleet, "flannel-backend", "none".into());
    cluster.fleet.common += "    manifests: [manifests]\n";
    cluster.ok("up", &["--yes"]);
    wait_for("the Service", || cluster.is_serving("server1", WEB).then_some(()));
    assert!(!cluster.fleet.on("server1", "ip -brief link").contains("flannel"));
    assert!(cluster.ok("up", &["--yes"]).contains(UP_TO_DATE));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_that_was_adopted_is_relabelled_without_a_restart() {
    let binary = binary();
    let installer = k3s::beside(&binary, "install.sh");
    let cluster = Cluster { fleet: fleet(&[("server1", 11, Login::Root)]) };
    let (fleet, inventory) = (&cluster.fleet, cluster.file("adopted.yaml"));
    let root = &fleet.machine("server1").root;
    std::fs::copy(&binary, root.join("usr/local/bin/k3s")).unwrap();
    std::fs::copy(installer, root.join("root/install.sh")).unwrap();
    let flags = format!(
        "{} {SERVER_FLAGS} --node-label rack=r1 --node-taint slow:PreferNoSchedule",
        node_flags()
    );
    fleet.on(
        "server1",
        &format!("INSTALL_K3S_SKIP_DOWNLOAD=true sh install.sh server --cluster-init {flags}"),
    );
    let kubectl = |line: &str| {
        let output = fleet.network.on(fleet.machine("server1"), &format!("k3s kubectl {line}"));
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    wait_for("the node", || kubectl("wait --for=condition=Ready node/server1"));
    let run = |arguments: &[&str]| {
        let output = fleet.run(arguments);
        assert!(output.status.success(), "{}", shown(&output));
        shown(&output)
    };
    let (path, key) = (inventory.to_str().unwrap(), fleet.network.key());
    run(&["adopt", &format!("root@{NET}.11"), "--ssh-key", key.to_str().unwrap(), "--file", path]);
    // There is no release to download here.
    let text = std::fs::read_to_string(path).unwrap();
    let version = text.lines().find(|line| line.contains("k3s_version:")).unwrap();
    edit(&inventory, version, &format!("    k3s_binary: {binary}"));
    let (up, before) = (["up", "--yes", "-i", path], processes(&cluster, ["server1"]));
    let output = run(&up);
    assert!(output.contains(UP_TO_DATE), "{output}");

    edit(&inventory, "rack=r1", "row=r2");
    run(&up);
    let labels = kubectl("get node server1 -o jsonpath={.metadata.labels}").unwrap();
    assert!(labels.contains("row") && !labels.contains("rack"), "{labels}");
    assert_eq!(processes(&cluster, ["server1"]), before);
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_installs_upgrades_and_uninstalls_a_chart() {
    let cluster = &mut Cluster { fleet: fleet(&HOSTS[..1]) };
    k3s::enable_components(&mut cluster.fleet, &[]);
    let repository = format!("http://{NET}.11:8080");
    let directory = cluster.fleet.machine("server1").root.join("srv");
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backup/chart");
    for arguments in [&["package", chart][..], &["repo", "index", "."]] {
        let mut helm = Command::new(prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm"));
        assert!(helm.args(arguments).current_dir(&directory).status().unwrap().success());
    }
    cluster.fleet.on("server1", "systemd-run busybox httpd -f -p 8080 -h /srv");
    let without_charts = cluster.fleet.common.clone();
    let theme = "-n blog get configmaps --field-selector=metadata.name=blog -o jsonpath={..theme}";
    for value in ["light", "dark"] {
        let chart = json!({ "name": "blog", "chart": "blog", "repo": repository, "version": "1.0.0", "namespace": "blog", "values": { "theme": value } });
        cluster.fleet.common = format!("{without_charts}    charts: [{chart}]\n");
        cluster.ok("up", &["--yes"]);
        assert_eq!(cluster.kubectl(theme), value);
        assert!(cluster.ok("up", &["--yes"]).contains(UP_TO_DATE));
    }
    cluster.fleet.common = format!("{without_charts}    charts: []\n");
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_output(theme, "");
}
