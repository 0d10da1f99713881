//! Faults on a real K3s: a wrong interface, a missing image of DNS, a broken runtime, a refused drain and a full store.

use k3sup_rs_store::rpc::client::TlsFiles;
use serde_json::json;

use crate::built_in_kubernetes::cluster::Cluster;
use crate::built_in_kubernetes::unattended::{give_the_agent_another_network, has_pod_moved};
use crate::fleet::Fleet;
use crate::k3s::{self, binary, older_fleet};
use crate::machines::Login;
use crate::pods;
use crate::support::store::Store;
use crate::support::{shown, wait_for};

/// Runs a command that must fail, and returns its output.
#[track_caller]
fn fails(fleet: &Fleet, command: &str, more: &[&str]) -> String {
    let output = fleet.run(&[&[command, "-i", &fleet.inventory()], more].concat());
    assert!(!output.status.success(), "{}", shown(&output));
    shown(&output)
}

fn kubectl(fleet: &Fleet, line: &str) -> String {
    fleet.on("server1", &format!("k3s kubectl --cache-dir=/dev/null {line}"))
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_hints_lead_to_a_first_cluster_with_dns() {
    let mut fleet = k3s::fleet(&[("server1", 11, Login::Root)]);
    let others = json!(["traefik", "metrics-server", "local-storage", "servicelb"]);
    k3s::configure(&mut fleet, "disable", others);
    k3s::configure(&mut fleet, "flannel-iface", json!("eth9"));
    let refusal = fails(&fleet, "up", &["--yes"]);
    let (_, names) = refusal.split_once("one of its interfaces (").expect(&refusal);
    k3s::configure(&mut fleet, "flannel-iface", json!(names.split([',', ')']).next()));

    // The hosts reach no registry, and lack the image of CoreDNS.
    for _ in 0..2 {
        let failure = fails(&fleet, "up", &["--yes", "-e", "manifests_timeout=45"]);
        assert!(failure.contains("kube-system/coredns has no ready pod"), "{failure}");
        assert!(failure.contains("in `k3s_airgap_images`"), "{failure}");
    }
    k3s::enable_components(&mut fleet, &[]);
    let output = fleet.ok("up", &["--yes"]);
    assert!(output.contains("1 of 1 application serves."), "{output}");
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_survives_faults() {
    let fleet = older_fleet(&[("server1", 11, Login::Root), ("agent1", 21, Login::Root)]);
    up_fails_while_no_pod_can_start(&fleet);
    a_full_store_is_diagnosed_and_repaired(&fleet);
    a_refused_drain_changes_nothing(&fleet, &binary());
    fleet.ok("restart", &["--yes"]);
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_keeps_its_dns_and_its_pods_reachable() {
    let mut fleet = k3s::fleet(&[("server1", 11, Login::Root), ("agent1", 21, Login::Root)]);
    k3s::enable_components(&mut fleet, &["coredns"]);
    let cluster = &mut Cluster { fleet };
    cluster.ok("up", &["--yes"]);
    crate::scenarios![
        a_wrong_corefile_stops_the_drain(cluster),
        up_does_not_apply_a_wrong_corefile(cluster),
        up_replaces_the_pods_of_a_former_network(cluster),
        the_advice_for_disabled_forwarding_turns_it_on(cluster),
        the_advice_for_a_disabled_manifest_keeps_its_objects(cluster),
    ];
}

/// The test pods of `doctor` turn forwarding on, and must not hide the fault.
fn the_advice_for_disabled_forwarding_turns_it_on(cluster: &mut Cluster) {
    cluster.fleet.on("agent1", "sysctl net.ipv4.ip_forward=0");
    let (_, report) = cluster.run("doctor", &["-e", &format!("doctor_image={}", pods::IMAGE)]);
    assert!(report.contains("agent1: net.ipv4.ip_forward is 0"), "{report}");
    assert!(report.contains("run `k3sup-rs restart"), "{report}");
    cluster.fleet.on("agent1", "sysctl net.ipv4.ip_forward=0");
    cluster.ok("restart", &["agent1", "--yes"]);
    assert_eq!(cluster.fleet.on("agent1", "sysctl -n net.ipv4.ip_forward").trim(), "1");
}

fn a_wrong_corefile_stops_the_drain(cluster: &mut Cluster) {
    let dns = "-n kube-system get pods -l k8s-app=kube-dns -o jsonpath";
    let node = cluster.kubectl(&format!("{dns}={{..nodeName}}"));
    let pod = cluster.kubectl(&format!("{dns}={{.items[*].metadata.name}}"));
    let create = "-n kube-system create configmap coredns-custom --from-literal";
    cluster.kubectl(&format!("{create} nas.override=hosts"));
    let refusal = fails(&cluster.fleet, "reboot", &[&node, "--yes"]);
    assert!(
        refusal.contains("only be used once") && refusal.contains("coredns-custom"),
        "{refusal}"
    );
    assert_eq!(cluster.kubectl(&format!("{dns}={{.items[*].metadata.name}}")), pod);

    cluster.kubectl("-n kube-system delete configmap coredns-custom");
    cluster.kubectl(&format!("{create} nas.override=log"));
    cluster.ok("reboot", &[&node, "--yes"]);
}

fn up_does_not_apply_a_wrong_corefile(cluster: &mut Cluster) {
    let manifests = |cluster: &Cluster, directive: &str| {
        let metadata = json!({ "name": "coredns-custom", "namespace": "kube-system" });
        let data = json!({ "nas.override": directive });
        let map =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        std::fs::write(cluster.file("dns.json"), map.to_string()).unwrap();
        json!({ "manifests": [cluster.file("dns.json")] }).to_string()
    };
    let live = "-n kube-system get configmap coredns-custom -o jsonpath={.data.*}";
    let refusal = fails(&cluster.fleet, "up", &["--yes", "-e", &manifests(cluster, "hosts")]);
    assert!(refusal.contains("only be used once"), "{refusal}");
    assert_eq!(cluster.kubectl(live), "log");
    let corrected = manifests(cluster, "minimal");
    cluster.ok("up", &["--yes", "-e", &corrected]);
    assert_eq!(cluster.kubectl(live), "minimal");
    cluster.ok("up", &["--yes", "-e", r#"{"manifests":[]}"#]);
}

fn up_replaces_the_pods_of_a_former_network(cluster: &mut Cluster) {
    let network = give_the_agent_another_network(cluster, "k3s-agent");
    let report = fails(&cluster.fleet, "doctor", &[]);
    assert!(report.contains("which replaces those pods"), "{report}");
    assert!(!has_pod_moved(cluster, &network));
    cluster.kubectl("create poddisruptionbudget stale --selector=app=stale --min-available=1");
    cluster.ok("up", &["--yes", "--limit", "server1"]);
    let refusal = fails(&cluster.fleet, "up", &["--yes"]);
    assert!(refusal.contains("stays, because the PodDisruptionBudget default/stale"), "{refusal}");
    assert!(!has_pod_moved(cluster, &network));
    cluster.kubectl("delete poddisruptionbudget stale");
    for option in ["drain=false", "drain_selector=app=other"] {
        let refusal = fails(&cluster.fleet, "up", &["--yes", "-e", option]);
        assert!(refusal.contains("forbids its eviction; to replace it anyway, run"), "{refusal}");
    }
    let output = cluster.ok("up", &["--yes"]);
    assert!(output.contains("on agent1: replace the pods") && output.contains("changed 1 of 2"));
    assert!(has_pod_moved(cluster, &network));
}

fn the_advice_for_a_disabled_manifest_keeps_its_objects(cluster: &mut Cluster) {
    const FILE: &str = "/var/lib/rancher/k3s/server/manifests/notes.yaml";
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "notes" } });
    cluster.fleet.on("server1", &format!("echo '{namespace}' >{FILE}"));
    let phase = "get namespace notes --ignore-not-found -o jsonpath={.status.phase}";
    cluster.wait_for_output(phase, "Active");
    let inventory = cluster.fleet.common.clone();
    cluster.fleet.common = inventory.replace(r#""traefik""#, r#""traefik","notes""#);
    let refusal = fails(&cluster.fleet, "up", &["--yes"]);
    assert!(
        refusal.contains(&format!("{FILE} has a Namespace")) && refusal.contains("`.skip`"),
        "{refusal}"
    );
    cluster.fleet.on("server1", "systemctl stop k3s");
    let refusal = fails(&cluster.fleet, "up", &["--yes"]);
    assert!(refusal.contains("remove the new entries"), "{refusal}");
    cluster.fleet.common = inventory;
    cluster.ok("up", &[]);
    cluster.fleet.on("server1", &format!("touch {FILE}.skip"));
    cluster.ok("restart", &["server1", "--yes"]);
    assert_eq!(cluster.kubectl(phase), "Active");
}

fn up_fails_while_no_pod_can_start(fleet: &Fleet) {
    fleet.on("agent1", "sed -i '1a exit 1' /usr/local/sbin/runc");
    let output = fails(fleet, "up", &["--yes", "-e", "pod_check_timeout=45"]);
    assert!(output.contains("no pod can start on node agent1"), "{output}");
    assert!(!output.contains("no pod can start on node server1"), "{output}");
    fleet.on("agent1", "sed -i 2d /usr/local/sbin/runc");
    fleet.ok("up", &["--yes"]);
    wait_for("the probes to be deleted", || {
        kubectl(fleet, "get pods -A --output=name").is_empty().then_some(())
    });
}

fn a_full_store_is_diagnosed_and_repaired(fleet: &Fleet) {
    let server = fleet.machine("server1");
    let file = |name: &str| server.root.join("var/lib/rancher/k3s/server/tls/etcd").join(name);
    let tls =
        TlsFiles { ca: file("server-ca.crt"), cert: file("client.crt"), key: file("client.key") };
    // Overwriting one key fills the default quota of 2 GiB with history.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            fleet.network.enter();
            let store = Store::with(&[format!("https://{}:2379", server.address)], &tls);
            let value = "x".repeat(1_400_000);
            let is_full = |_| {
                store
                    .put("/filler", &value)
                    .is_err_and(|error| error.message().contains("space exceeded"))
            };
            assert!((0..4000).any(is_full), "the store never became full");
        });
    });
    wait_for("K3s to crash", || {
        (fleet.on("server1", "systemctl show --property=NRestarts --value k3s") != "0")
            .then_some(())
    });
    for command in ["status", "doctor"] {
        let output = fails(fleet, command, &[]);
        assert!(output.contains("quota") && output.contains("k3sup-rs defrag"), "{output}");
    }
    fleet.ok("defrag", &["--yes"]);
    fleet.wait_ready(2);
    kubectl(fleet, "create configmap written");
}

fn a_refused_drain_changes_nothing(fleet: &Fleet, newer: &str) {
    fleet.ok("upgrade", &["--to", newer, "--limit", "server1", "--yes"]);
    let overrides = r#"{"apiVersion":"v1","spec":{"nodeName":"agent1"}}"#;
    kubectl(fleet, &format!("run web --image={} --overrides='{overrides}'", pods::IMAGE));
    kubectl(fleet, "wait --for=condition=Ready --timeout=120s pod/web");
    let agent = || {
        fleet.on(
            "agent1",
            "sha256sum /usr/local/bin/k3s; systemctl show --property=MainPID k3s-agent",
        )
    };
    let before = agent();
    let output = fails(fleet, "upgrade", &["--to", newer, "--yes"]);
    assert!(
        output.contains("agent1: no controller would recreate the pod default/web"),
        "{output}"
    );
    assert_eq!(agent(), before);
    assert_eq!(kubectl(fleet, "get node agent1 --output=jsonpath={.spec.unschedulable}"), "");
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_passes_the_boot_table() {
    use crate::built_in_kubernetes::{boots, cluster};

    let fleet = crate::k3s::fleet(&cluster::HOSTS[..3]);
    boots::Site::new(cluster::Cluster { fleet }).run_table();
}
