//! One cluster with pods, whose Debian hosts use the init system, firewall, network manager and package
//! managers of other distributions. This shows nothing about those distributions themselves.

use std::fs;

use serde_json::{Value as Json, json};

use crate::built_in_kubernetes::cluster::Cluster;
use crate::built_in_kubernetes::repositories::create_volume;
use crate::built_in_kubernetes::volumes::{apply, configure, expect};
use crate::fleet::MachineSpec;
use crate::machines::{Login, NET};
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

/// The host with firewalld and dnf.
const FIREWALLD: &str = "server1";

const OPENRC: &str = "server2";

const NEEDRESTART: &str = "server3";

/// The host with `NetworkManager` and zypper.
const NETWORK_MANAGER: &str = "agent1";

const HOSTS: [MachineSpec; 4] = [
    (FIREWALLD, 11, Login::Root),
    (OPENRC, 12, Login::Root),
    (NEEDRESTART, 13, Login::Root),
    (NETWORK_MANAGER, 21, Login::Root),
];

const VIRTUAL_IP: &str = "10.77.0.10";

/// Precedes each script of this folder. `cargo xtask tools system-hosts` has cached the packages.
const PRELUDE: &str = r#"set -e
apt_install() { DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends --no-download install "$@" >/dev/null; }"#;

#[test]
#[ignore = "needs Kubernetes and root: see docs/internals/testing.md"]
fn manual_a_cluster_lives_on_hosts_with_other_system_services() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS);
    convert_hosts(cluster);
    let common = cluster.fleet.common.replace("[web.yaml]", "[]");
    cluster.fleet.common = format!("{common}    firewall: true\n    api_vip: {VIRTUAL_IP}\n");
    let _stores = configure(cluster);
    cluster.ok("up", &["--yes"]);
    deploy(cluster);
    crate::scenarios![
        expect(cluster, "up", 0, "nothing to change"),
        dnf_and_zypper_have_installed_the_packages_for_pods(cluster),
        each_host_reaches_each_pod(cluster),
        firewalld_admits_only_the_cluster(cluster),
        openrc_restarts_the_node_without_its_pods(cluster),
        routes_return_after_network_manager_has_dropped_them(cluster),
        needrestart_leaves_the_node_alone(cluster),
        each_host_backs_up_its_volume(cluster),
        each_host_returns_from_a_reboot(cluster),
        reset_leaves_no_service_rule_or_pod(cluster),
    ];
}

/// Gives each host its configuration, all in parallel.
fn convert_hosts(cluster: &mut Cluster) {
    let fleet = &cluster.fleet;
    let run = |host: &str, script: &str, arguments: &str| {
        fleet.on(host, &format!("{PRELUDE}\nset -- {arguments}\n{script}"));
    };
    let addresses = |host: &str| format!("{} {NET}.1", fleet.machine(host).address);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(FIREWALLD, include_str!("firewalld.sh"), "");
            run(FIREWALLD, include_str!("rpm.sh"), "dnf containernetworking-plugins");
        });
        scope.spawn(|| run(OPENRC, include_str!("openrc.sh"), &addresses(OPENRC)));
        scope.spawn(|| run(NEEDRESTART, include_str!("needrestart.sh"), ""));
        run(NETWORK_MANAGER, include_str!("network-manager.sh"), &addresses(NETWORK_MANAGER));
        run(NETWORK_MANAGER, include_str!("rpm.sh"), "zypper cni-plugins");
    });
    cluster.fleet.switch_off(OPENRC);
    cluster.fleet.switch_on(OPENRC);
    wait_on(cluster, OPENRC, "rc-service prepare-kubelet status");
}

/// Waits until a shell command succeeds on `host`.
#[track_caller]
fn wait_on(cluster: &Cluster, host: &str, command: &str) {
    let fleet = &cluster.fleet;
    wait_for(&format!("`{command}` to succeed on {host}"), || {
        fleet.network.on(fleet.machine(host), command).status.success().then_some(())
    });
}

/// Gives each host a web server in a pod, and a volume.
fn deploy(cluster: &Cluster) {
    let labels = json!({ "app": "web" });
    let container = json!({
        "name": "web", "image": IMAGE, "command": ["httpd", "-f", "-p", "8080", "-h", "/"],
        "readinessProbe": { "tcpSocket": { "port": 8080 }, "periodSeconds": 1 },
    });
    let pod = json!({ "terminationGracePeriodSeconds": 1, "containers": [container] });
    let daemons = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "web" },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
    });
    apply(cluster, &[daemons]);
    for (host, ..) in HOSTS {
        create_volume(cluster, host, host);
    }
}

fn dnf_and_zypper_have_installed_the_packages_for_pods(cluster: &Cluster) {
    for (host, plugins) in
        [(FIREWALLD, "containernetworking-plugins"), (NETWORK_MANAGER, "cni-plugins")]
    {
        cluster.fleet.on(host, &format!("rpm --query containerd runc {plugins}"));
    }
}

/// Returns a command that fails unless the pods of all hosts respond.
fn call_of_each_pod(cluster: &Cluster) -> String {
    cluster.wait_for_output("get daemonset web -o jsonpath={.status.numberReady}", "4");
    let pods = cluster.kubectl("get pods -l app=web -o jsonpath={.items[*].status.podIP}");
    assert_eq!(pods.split(' ').count(), HOSTS.len(), "{pods}");
    format!(
        "for pod in {pods}; do busybox timeout 20 busybox wget -qO- http://$pod:8080/ || exit; done"
    )
}

fn each_host_reaches_each_pod(cluster: &Cluster) {
    let call = call_of_each_pod(cluster);
    for (host, ..) in HOSTS {
        cluster.fleet.on(host, &call);
    }
}

/// The control node is not among the nodes.
fn firewalld_admits_only_the_cluster(cluster: &Cluster) {
    let is_open = |host: &str, port: u16| {
        let connect = format!(": </dev/tcp/{}/{port}", cluster.fleet.machine(host).address);
        let mut command = cluster.fleet.network.command("timeout");
        command.args(["10", "bash", "-c", &connect]).output().unwrap().status.success()
    };
    assert!(is_open(FIREWALLD, 6443) && is_open(NEEDRESTART, 2380) && !is_open(FIREWALLD, 2380));
}

fn openrc_restarts_the_node_without_its_pods(cluster: &mut Cluster) {
    assert_eq!(cluster.fleet.on(OPENRC, "cat /proc/1/comm"), "init");
    wait_on(cluster, OPENRC, "pgrep -x httpd");
    let pod = cluster.fleet.on(OPENRC, "pgrep -ox httpd");
    expect(cluster, &format!("restart --limit {OPENRC} --yes"), 0, "Restarted 1 host");
    assert_eq!(cluster.fleet.on(OPENRC, "pgrep -ox httpd"), pod);
    cluster.fleet.on(OPENRC, "rc-service k3sup-vip status");
    let report = cluster.run("doctor", &[]).1;
    assert!(report.contains("checks done") && !report.contains("is taken by"), "{report}");
}

fn routes_return_after_network_manager_has_dropped_them(cluster: &Cluster) {
    let call = call_of_each_pod(cluster);
    cluster.fleet.on(NETWORK_MANAGER, "nmcli connection up lan");
    wait_on(cluster, NETWORK_MANAGER, &call);
}

/// The service `control` shows that needrestart acts.
fn needrestart_leaves_the_node_alone(cluster: &mut Cluster) {
    let processes = |cluster: &Cluster| {
        ["control", "k3sup k3sup-vip"].map(|units| {
            cluster.fleet.on(NEEDRESTART, &format!("systemctl show --value -p MainPID {units}"))
        })
    };
    cluster.fleet.on(
        NEEDRESTART,
        "set -e; systemd-run -q --service-type=exec --unit control /usr/bin/sleep infinity
        for path in /usr/bin/sleep /usr/bin/containerd /usr/sbin/keepalived; do cp $path $path.new; mv $path.new $path; done",
    );
    let before = processes(cluster);
    fs::create_dir_all(cluster.file("host_vars")).unwrap();
    let variables = json!({ "node_packages": ["libyaml-0-2"] }).to_string();
    fs::write(cluster.file(&format!("host_vars/{NEEDRESTART}.json")), variables).unwrap();
    cluster.ok("up", &["--yes"]);
    cluster.fleet.on(NEEDRESTART, "dpkg-query --show libyaml-0-2");
    assert_eq!(processes(cluster), before, "our installation has restarted a service");

    cluster.fleet.on(NEEDRESTART, &format!("{PRELUDE}\napt_install --reinstall libyaml-0-2"));
    let after = processes(cluster);
    assert!(after[0] != before[0] && after[1] == before[1], "{before:?}, then {after:?}");
}

fn each_host_backs_up_its_volume(cluster: &mut Cluster) {
    cluster.ok("volume", &["backup", "--no-snapshot"]);
    for (host, ..) in HOSTS {
        let state = cluster.fleet.on(host, "cat /var/lib/k3sup-volumes/state.json");
        let state: Json = serde_json::from_str(&state).unwrap();
        let backup = &state["volumes"][0]["last"];
        assert!(backup["is_complete"] == true && backup["files"] == 1, "{host}: {state}");
    }
}

fn each_host_returns_from_a_reboot(cluster: &mut Cluster) {
    expect(cluster, "reboot --all --yes", 0, "Rebooted 4 hosts");
    // A node may still be adding the route to the last one.
    let call = call_of_each_pod(cluster);
    for (host, ..) in HOSTS {
        wait_on(cluster, host, &call);
        wait_on(cluster, host, "pgrep -x k3sup-volumes");
    }
    firewalld_admits_only_the_cluster(cluster);
    cluster.fleet.on(OPENRC, "rc-service k3sup-vip status");
    let line = format!("--server=https://{VIRTUAL_IP}:6443 get namespace default -o name");
    cluster.wait_for_output(&line, "namespace/default\n");
}

fn reset_leaves_no_service_rule_or_pod(cluster: &mut Cluster) {
    cluster.ok("reset", &["--yes"]);
    let remains = format!(
        "ps -eo stat,comm | grep -E '^[^Z]* (httpd|coredns|kube|containerd-shim|k3sup|keepalived)'
        find /etc/init.d /etc/runlevels /etc/systemd/system /etc/needrestart -name 'k3sup*'
        ip -o addr show to {VIRTUAL_IP}; ip route | grep 10.42; true"
    );
    for (host, ..) in HOSTS {
        assert_eq!(cluster.fleet.on(host, &remains), "", "{host}");
    }
    let rules = "{ firewall-cmd --list-all-zones; firewall-cmd --permanent --list-all-zones; } \
                 | grep -E '6443|10\\.(42|43|77)\\.' || true";
    assert_eq!(cluster.fleet.on(FIREWALLD, rules), "");
}
