//! The life of a Kubernetes cluster on the built-in node, with an application that must keep serving.

mod addons;
pub mod boots;
pub mod cluster;
pub mod drains;
mod essentials;
pub mod goals;
pub mod harm;
mod health;
mod lost_servers;
mod maintenance;
pub mod overrides;
mod removal;
pub mod repositories;
mod rotation;
mod settings;
mod slips;
mod total_loss;
pub mod unattended;
mod virtual_ip;
pub mod volumes;

use serde_json::{Value as Json, json};

use self::cluster::{Cluster, HOSTS, SINGLE, WEB, application};
use crate::chaos;
use crate::pods::{IMAGE, network_plugin};
use crate::support::kubernetes::{self, OLDER_VERSION, VERSION};
use crate::support::wait_for;

const KUBELET_VERSIONS: &str = "get nodes -o jsonpath={..kubeletVersion}";

/// The steps share one cluster, which takes minutes to create.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn applications_keep_serving_through_the_life_of_a_cluster() {
    let mut cluster = Cluster::boot(OLDER_VERSION, &HOSTS);
    removal::link_directories(&cluster);
    virtual_ip::configure(&mut cluster);
    comes_up(&mut cluster);
    cluster.start_clients();
    let cluster = &mut cluster;
    crate::scenarios![
        virtual_ip::only_clients_use_the_address(cluster),
        slips::a_copied_inventory_changes_nothing(cluster),
        virtual_ip::a_running_server_loses_its_start_limit(cluster),
        labels_change_without_a_restart(cluster),
        harm::taints_are_refused_or_undone(cluster),
        unattended::archives_are_imported_pinned_and_released(cluster),
        restart_leaves_the_pods_running(cluster),
        a_blocked_drain_is_predicted_and_undone(cluster),
        the_pod_of_an_operator_is_awaited(cluster),
        remove_the_obstacles_to_drains(cluster),
        no_pod_is_evicted_that_could_not_be_replaced(cluster),
        drains::a_pod_stays_with_the_files_of_its_host_path(cluster),
        reboots(cluster),
        upgrades(cluster),
        virtual_ip::serves_kubectl(cluster),
        cluster.stop_clients(),
        exhaustive(cluster, virtual_ip::a_reboot_stops_where_keepalived_does_not_return),
        unattended::a_node_repairs_itself(cluster),
        unattended::pods_move_to_the_network_of_a_new_node(cluster),
        doctor_predicts_what_a_power_cut_does(cluster),
        services_recover_from_a_power_cut(cluster),
        virtual_ip::serves_kubectl(cluster),
        virtual_ip::a_server_starts_although_its_address_is_late(cluster),
        replaces_the_server(cluster),
        restores(cluster),
        exhaustive(cluster, total_loss::a_bundle_alone_restores_the_cluster),
        virtual_ip::serves_kubectl(cluster),
        removal::remove_keeps_the_volumes(cluster),
        reset_ends_the_pods(cluster),
    ];
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_manifest_provides_the_network_with_cni_none() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    std::fs::write(cluster.file("network.json"), network_plugin().to_string()).unwrap();
    let common = cluster.fleet.common.replace("[web.yaml]", "[web.yaml, network.json]");
    cluster.fleet.common = common + "    cni: none\n" + &settings::variables();
    slips::configure(&mut cluster);
    cluster.ok("up", &["--yes"]);
    wait_for("the Service", || cluster.is_serving("server1", WEB).then_some(()));
    assert_eq!(cluster.fleet.on("server1", "ls /var/lib/cni/networks").trim(), "pods");
    slips::are_refused(&mut cluster);
    settings::kubectl_on_the_server_shows_the_kubelets_setting(&mut cluster);
    settings::the_packages_own_containerd_does_not_run(&cluster);
    settings::an_image_comes_from_a_mirror_with_a_password(&cluster);
    health::doctor_finds_stale_dns_and_dead_extensions(&cluster);
    harm::doctor_names_a_workload_without_a_node(&mut cluster);
    harm::a_kubelet_with_pods_is_not_disabled(&mut cluster);
    harm::a_setting_that_breaks_dns_is_undone(&mut cluster);
    exhaustive(&mut cluster, rotation::pods_and_dns_outlive_a_ca_rotation);
    if std::env::var_os("K3SUP_TEST_EXHAUSTIVE").is_some() {
        chaos::doctor_names_the_quick_faults_of_kubernetes(cluster.fleet);
    }
}

/// The shortest test of whether a machine can run the tests with pods.
#[test]
#[ignore = "needs Kubernetes and root: see docs/internals/testing.md"]
fn manual_one_server_runs_a_pod() {
    let mut cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    cluster.ok("up", &["--yes"]);
    wait_for("the Service", || cluster.is_serving("server1", WEB).then_some(()));
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_faults_of_kubernetes_are_named_and_repaired() {
    chaos::doctor_names_all_faults_of_kubernetes();
}

/// Runs a `scenario` that takes minutes only in the soak tier.
fn exhaustive(cluster: &mut Cluster, scenario: fn(&mut Cluster)) {
    if std::env::var_os("K3SUP_TEST_EXHAUSTIVE").is_some() {
        scenario(cluster);
    }
}

fn comes_up(cluster: &mut Cluster) {
    cluster.ok("up", &["--yes"]);
    let nodes = cluster.kubectl("get nodes --no-headers");
    assert_eq!(
        (nodes.matches(" Ready ").count(), nodes.matches("control-plane,etcd").count()),
        (4, 3),
        "{nodes}"
    );
    cluster.wait_for_replicas("web", "3");
    cluster.wait_for_replicas("coredns -n kube-system", "2");
    assert_eq!(cluster.kubectl("exec deployment/web -- /busybox cat /index.html"), "served\n");
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));
}

fn node_process(cluster: &Cluster) -> String {
    cluster.fleet.on("agent1", "systemctl show --property=MainPID k3sup-agent")
}

fn labels_change_without_a_restart(cluster: &mut Cluster) {
    let process = node_process(cluster);
    let labels = |cluster: &Cluster| {
        cluster.kubectl("get node agent1 -o jsonpath={.metadata.labels}{.spec.taints}")
    };
    cluster.kubectl("label node agent1 foreign=kept");
    let variables = "{node_labels: {node-role.kubernetes.io/worker: 'true'}, node_taints: ['slow:PreferNoSchedule']}";
    cluster.fleet.vars.insert("agents", variables.to_owned());
    assert!(cluster.run("up", &["--check", "--diff"]).1.contains("+taint slow:PreferNoSchedule"));
    assert!(!labels(cluster).contains("slow"));
    cluster.ok("up", &["--yes"]);
    assert!(labels(cluster).contains("/worker") && labels(cluster).contains("slow"));
    cluster.fleet.vars.remove("agents");
    cluster.ok("up", &["--yes"]);
    let labels = labels(cluster);
    assert!(
        labels.contains("foreign") && !labels.contains("/worker") && !labels.contains("slow"),
        "{labels}"
    );
    assert_eq!(node_process(cluster), process);
}

fn restart_leaves_the_pods_running(cluster: &mut Cluster) {
    let containers = "get pods -l app=web -o jsonpath={..containerID}";
    let (before, process) = (cluster.kubectl(containers), node_process(cluster));
    let imports = "journalctl -u k3sup | grep -c 'images: imported'";
    let earlier_imports = cluster.fleet.on("server1", imports);
    cluster.ok("restart", &["--yes"]);
    assert_eq!(cluster.fleet.on("server1", imports), earlier_imports);
    assert_eq!(cluster.kubectl(containers), before);
    assert_ne!(node_process(cluster), process);
    cluster.assert_no_call_failed("restart");
}

fn a_blocked_drain_is_predicted_and_undone(cluster: &mut Cluster) {
    let boot =
        |cluster: &Cluster| cluster.fleet.on("server3", "cat /proc/sys/kernel/random/boot_id");
    let before = boot(cluster);
    let on_server3 = r#"'{"spec":{"nodeName":"server3","terminationGracePeriodSeconds":1}}'"#;
    cluster.kubectl(&format!("run lone --image={IMAGE} --overrides={on_server3}"));
    cluster.kubectl("create poddisruptionbudget strict --selector=run=lone --min-available=1");
    cluster.wait_for_output("get pdb strict -o jsonpath={.status.currentHealthy}", "1");
    let reboot = ["--all", "--yes", "--limit", "server3"];
    for mode in ["--check", "--yes"] {
        let (code, output) = cluster.run("reboot", &["--all", mode]);
        assert!(
            output.contains("default/strict can never") && output.contains("default/lone"),
            "{output}"
        );
        assert_eq!(code, Some(6));
        assert!(mode == "--check" || !output.contains("Reboot the host"), "{output}");
    }

    // The drain waits for a budget that its owner may lift.
    let uid = cluster.kubectl("get pod lone -o jsonpath={.metadata.uid}");
    let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": "lone", "uid": uid });
    cluster.kubectl(&format!(
        "patch pdb strict -p '{}'",
        json!({ "metadata": { "ownerReferences": [owner] } })
    ));
    let blocked = ["--drain-force", "--drain-timeout", "3s", "--drain-selector", "run=lone"];
    let (code, output) = cluster.run("reboot", &[&reboot[..], &blocked].concat());
    assert!(code != Some(0) && output.contains("the host was not rebooted"), "{output}");
    assert_eq!(cluster.kubectl("get node server3 -o jsonpath={.spec.unschedulable}"), "");
    assert_eq!(boot(cluster), before);
}

/// A `ConfigMap` stands in for the custom resource, so nothing replaces the evicted pod.
fn the_pod_of_an_operator_is_awaited(cluster: &mut Cluster) {
    let uid = cluster.kubectl("create configmap db -o jsonpath={.metadata.uid}");
    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "db", "uid": uid, "controller": true });
    let pod = json!({
        "metadata": { "ownerReferences": [owner] },
        "spec": { "nodeName": "agent1", "terminationGracePeriodSeconds": 1 },
    });
    cluster.kubectl(&format!("run db --image={IMAGE} '--overrides={pod}'"));
    cluster.kubectl("wait --for=condition=Ready pod/db --timeout=120s");
    let only_db = ["--drain-selector", "run=db", "-e", "drain_ready_timeout=2"];
    let (code, output) = cluster.run("remove", &[&["agent1", "--yes"], &only_db[..]].concat());
    assert!(code != Some(0) && output.contains("default/db has 0 of 1 pods ready"), "{output}");
}

fn no_pod_is_evicted_that_could_not_be_replaced(cluster: &mut Cluster) {
    let pods = "get pods -l app=web -o jsonpath={.items[*].metadata.name}";
    let before = cluster.kubectl(pods);
    let node = cluster.kubectl("get pods -l app=web -o jsonpath={.items[0].spec.nodeName}");
    cluster.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
    let (code, output) =
        cluster.run("reboot", &["--all", "--yes", "--drain-selector", "app=web", "--limit", &node]);
    cluster.kubectl("label namespace default pod-security.kubernetes.io/enforce-");
    assert!(code == Some(6) && output.contains("no pod was evicted"), "{output}");
    assert!(output.contains("violates PodSecurity"), "{output}");
    assert_eq!(cluster.kubectl(pods), before);
}

/// This is a step of its own, so that it also follows a failure.
fn remove_the_obstacles_to_drains(cluster: &Cluster) {
    // The next drain must not wait for an owner that is gone.
    cluster.kubectl("delete pod/lone pdb/strict configmap/db --ignore-not-found");
}

/// Each node takes long, and [`upgrades`] drains all of them.
fn reboots(cluster: &mut Cluster) {
    let is_exhaustive = std::env::var_os("K3SUP_TEST_EXHAUSTIVE").is_some();
    let limit: &[&str] = if is_exhaustive { &[] } else { &["--limit", "server1,agent1"] };
    cluster.ok("reboot", &[&["--all", "--yes"], limit].concat());
    cluster.assert_no_call_failed("reboot");
}

fn upgrades(cluster: &mut Cluster) {
    let programs = kubernetes::programs(VERSION);
    let upgrade = ["--to", programs.to_str().unwrap(), "--yes"];
    let edit = format!("kubernetes_version={VERSION} kubernetes_bin_dir={}", programs.display());
    let (_, before) = cluster.run("up", &["-e", &edit, "--check"]);
    a_dropped_flag_is_removed_before_the_upgrade(cluster, &upgrade);
    cluster.ok("upgrade", &[&upgrade[..], &["--limit", "server1"]].concat());
    let (_, between) = cluster.run("up", &["-e", &edit, "--check"]);
    let (_, outdated) = cluster.run("up", &["--check"]);
    cluster.ok("upgrade", &["-e", &edit, "--yes"]);
    let (code, output) = cluster.run("up", &["--yes"]);
    // Later scenarios need the new version in the inventory, even if an assertion fails.
    let common = &mut cluster.fleet.common;
    *common =
        common.replace(&kubernetes::variables(OLDER_VERSION), &kubernetes::variables(VERSION));
    cluster.assert_no_call_failed("upgrade");
    assert_eq!(cluster.kubectl(KUBELET_VERSIONS), [VERSION; 4].join(" "));
    assert!(cluster.ok("snapshot", &["list"]).contains("pre-upgrade"));
    assert!(code != Some(0) && output.contains("downgrades are not supported"), "{output}");
    assert!(outdated.contains("upgrades the remaining nodes"), "{outdated}");
    assert!(!output.contains("upgrades the remaining nodes"), "{output}");
    assert!(before.contains("keep the version"), "{before}");
    assert!(between.contains("`k3sup-rs upgrade") && !between.contains("keep the"), "{between}");
}

/// The inventory has lost the flag already, but the node would start with it.
fn a_dropped_flag_is_removed_before_the_upgrade(cluster: &mut Cluster, upgrade: &[&str]) {
    let (flag, up) = ("{kubelet-arg: [register-schedulable=true]}", ["--yes", "--limit", "agent1"]);
    let (code, output) = harm::up_with(cluster, flag, &up);
    assert_eq!(code, Some(0), "{output}");
    let (code, output) = cluster.run("upgrade", upgrade);
    let advice = format!("` while that host has `kubernetes_version: {OLDER_VERSION}`");
    assert!(code == Some(2) && output.contains(&advice), "{output}");
    assert!(output.contains("run `k3sup-rs up --limit agent1"), "{output}");
    cluster.ok("up", &up);
}

fn doctor_predicts_what_a_power_cut_does(cluster: &Cluster) {
    std::fs::write(cluster.file("single.json"), application("single", SINGLE, 1).to_string())
        .unwrap();
    cluster.kubectl("apply -f single.json");
    wait_for("the single replica", || cluster.is_serving("agent1", SINGLE).then_some(()));
    let inventory = cluster.fleet.inventory();
    let report = cluster.fleet.run(&["doctor", "-i", &inventory, "--output", "json"]).stdout;
    let report: Json = serde_json::from_slice(&report).unwrap();
    let problems = |check: &str| -> Vec<(&str, &str)> {
        let findings = report["findings"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|finding| finding["check"] == check);
        assert_ne!(findings.clone().count(), 0, "no {check} in {report:#}");
        let problems = findings.filter(|finding| finding["severity"] != "good");
        problems
            .map(|finding| {
                (finding["host"].as_str().unwrap_or(""), finding["message"].as_str().unwrap())
            })
            .collect()
    };
    assert_eq!(["pod-network", "dns", "ports", "kubernetes"].map(problems).concat(), []);
    let prediction = "if this node dies, these Services lose their last ready pod: default/single";
    assert_eq!(problems("workloads"), [("server3", prediction)]);
}

fn services_recover_from_a_power_cut(cluster: &mut Cluster) {
    virtual_ip::move_to(cluster, "server3");
    cluster.fleet.switch_off("server3");
    assert!(!cluster.is_serving("agent1", SINGLE));
    cluster.wait_for_output(
        "get node server3 -o jsonpath={.status.conditions[?(@.type==\\'Ready\\')].status}",
        "Unknown",
    );
    for address in [WEB, SINGLE] {
        wait_for("the Service to recover", || cluster.is_serving("agent1", address).then_some(()));
    }
    cluster.wait_for_replicas("web", "3");
    cluster.kubectl("delete -f single.json --wait=false");
}

fn replaces_the_server(cluster: &mut Cluster) {
    let node_uid = "get node server3 -o jsonpath={.metadata.uid}";
    let (before, process) = (cluster.kubectl(node_uid), node_process(cluster));
    cluster.kubectl("label node server3 example.com/disk=ssd");
    cluster.kubectl("taint node server3 spare:PreferNoSchedule");
    cluster.ok("replace", &["server3", "--yes", "--force"]);
    let labelled = "get nodes -l example.com/disk=ssd -o jsonpath={..taints[*].key}";
    assert!(cluster.kubectl(labelled).contains("spare"));
    cluster.kubectl("taint node server3 spare-");
    assert_ne!(cluster.kubectl(node_uid), before);
    assert_eq!(cluster.kubectl("get nodes --no-headers").matches(" Ready ").count(), 4);
    assert_eq!(node_process(cluster), process);
    wait_for("pods to be reachable", || cluster.is_serving("server3", WEB).then_some(()));
}

fn restores(cluster: &mut Cluster) {
    cluster.kubectl("create secret generic kept --from-literal=key=value");
    cluster.ok("snapshot", &["save", "--name", "known"]);
    cluster.kubectl("delete secret kept");
    let create = "create configmap late -o jsonpath={.metadata.resourceVersion}";
    let lost: u64 = cluster.kubectl(create).parse().unwrap();
    let output = cluster.ok("restore", &["--snapshot", "latest", "--yes"]);
    assert!(!output.contains("new CAs"), "{output}");
    assert_eq!(cluster.kubectl("get secret kept -o jsonpath={.data.key}"), "dmFsdWU=");
    assert!(
        cluster.kubectl(create).parse::<u64>().unwrap() > lost + 1_000_000,
        "the revision is bumped"
    );
    for (host, ..) in HOSTS {
        wait_for("the Service to serve", || cluster.is_serving(host, WEB).then_some(()));
    }
}

fn reset_ends_the_pods(cluster: &mut Cluster) {
    cluster.ok("reset", &["--yes"]);
    virtual_ip::assert_removed(cluster);
    for (host, ..) in HOSTS {
        let remains = "ps -eo stat,comm | grep -E '^[^Z]* (httpd|coredns|kube|containerd-shim)'; ip route | grep 10.42; iptables-save | grep KUBE; nft list tables | grep k3sup; \
                       ls /usr/local/lib | grep k3sup; ls /usr/local/bin | grep kubectl; true";
        assert_eq!(cluster.fleet.on(host, remains), "", "{host}");
    }
}
