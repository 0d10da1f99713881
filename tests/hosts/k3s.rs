//! Tests of a real K3s (kubelets, containerd, flannel, etcd) on real hosts. Environment variables
//! name the binaries of two releases, and each has its `install.sh` and air-gap images beside it.
//!
//! Each kubelet needs its own cgroup, which [`crate::cgroups`] provides.
//! [`crate::pods`] prepares the rest.

use std::path::{Path, PathBuf};
use std::process::Command;

use k3sup_rs_protocol::k3s::installed::config_from_arguments;
use serde_json::{Value as Json, json};

use crate::fleet::{Fleet, MachineSpec};
use crate::machines::{Login, Network, tree};
use crate::pods;
use crate::support::drill::verdict;
use crate::support::{prerequisites, shown, unchanged_hosts, wait_for};

const HOSTS: [MachineSpec; 5] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Free),
    ("server3", 13, Login::Password),
    ("agent1", 21, Login::Free),
    ("lb1", 31, Login::Free),
];

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// Returns the flags that K3s needs in these machines: overlays cannot be stacked on the machines'
/// own overlay, and the conntrack table size belongs to the machine that runs the tests.
pub fn node_flags() -> String {
    format!(
        "--snapshotter=native --kube-proxy-arg=conntrack-max-per-core=0 --pause-image={}",
        pods::IMAGE
    )
}

/// The additional flags of servers. K3s's packaged components are disabled unless a test needs them.
pub const SERVER_FLAGS: &str = "--disable=coredns --disable=traefik --disable=metrics-server \
    --disable=local-storage --disable=servicelb --disable-network-policy";

/// Returns the binary of the release under test.
pub fn binary() -> String {
    prerequisites::variable("K3SUP_TEST_K3S", "a K3s binary")
}

/// Returns the binary of the release that tests upgrade from.
pub fn older_binary() -> String {
    prerequisites::variable("K3SUP_TEST_K3S_OLDER", "a K3s binary to upgrade from")
}

/// Returns the file beside `binary` whose name begins with `start`.
#[track_caller]
pub fn beside(binary: &str, start: &str) -> PathBuf {
    let files = std::fs::read_dir(Path::new(binary).parent().expect("a directory")).unwrap();
    let file = files.flatten().find(|file| file.file_name().to_string_lossy().starts_with(start));
    file.unwrap_or_else(|| panic!("put the release's {start}* beside {binary}")).path()
}

fn images_of(binary: &str) -> String {
    beside(binary, "k3s-airgap-images").display().to_string()
}

/// Returns the version of a K3s binary.
pub fn version_of(binary: &str) -> String {
    let output = Command::new(binary).arg("--version").output().expect("K3s runs");
    k3sup_rs_core::version::k3s_binary_version(&output.stdout).expect("a version")
}

/// Changes a variable of all hosts, whose value is in JSON.
fn edit_variable(fleet: &mut Fleet, name: &str, edit: impl FnOnce(&mut Json)) {
    let start = format!("    {name}: ");
    let old = fleet.common.lines().find_map(|line| line.strip_prefix(&start)).expect("a variable");
    let mut value = serde_json::from_str(old).expect("JSON");
    edit(&mut value);
    fleet.common = fleet.common.replace(&format!("{start}{old}"), &format!("{start}{value}"));
}

/// Returns the binary in the inventory.
pub fn binary_of(fleet: &Fleet) -> String {
    let binary = fleet.common.lines().find_map(|line| line.strip_prefix("    k3s_binary: "));
    binary.expect("a binary").to_owned()
}

/// Sets a key of `config` for all hosts.
pub fn configure(fleet: &mut Fleet, key: &str, value: Json) {
    edit_variable(fleet, "config", |config| config[key] = value);
}

/// Adds an image archive to the inventory.
pub fn add_images(fleet: &mut Fleet, archive: &str) {
    edit_variable(fleet, "k3s_airgap_images", |it| it.as_array_mut().unwrap().push(archive.into()));
}

/// Lets K3s run these packaged components, and gives the hosts the images of its release.
pub fn enable_components(fleet: &mut Fleet, names: &[&str]) {
    edit_variable(fleet, "config", |config| {
        let disabled = config["disable"].as_array_mut().expect("a list");
        disabled.retain(|name| !names.contains(&name.as_str().expect("a name")));
    });
    add_images(fleet, &images_of(&binary_of(fleet)));
}

/// Replaces the release of the binary `old` in the inventory by that of `new`.
pub fn use_release(fleet: &mut Fleet, old: &str, new: &str) {
    let images = fleet.common.replace(&images_of(old), &images_of(new));
    fleet.common = images.replace(&format!(" {old}\n"), &format!(" {new}\n"));
}

/// Boots machines that can run pods, with an inventory for the real K3s. Hosts get their group by their name.
pub fn fleet(hosts: &[MachineSpec]) -> Fleet {
    boot(&binary(), hosts)
}

/// Like [`fleet`], with the older release.
pub fn older_fleet(hosts: &[MachineSpec]) -> Fleet {
    boot(&older_binary(), hosts)
}

fn boot(binary: &str, hosts: &[MachineSpec]) -> Fleet {
    let tree = tree();
    let mut network = Network::new(tree.clone());
    network.runs_pods = true;
    let images = pods::image_archive(&tree, network.dir.path());
    let mut fleet = Fleet::boot_in(network, hosts);
    let config = Json::Object(config_from_arguments(&format!("{} {SERVER_FLAGS}", node_flags())));
    fleet.common = format!(
        "    distribution: k3s\n    k3s_binary: {binary}\n    k3s_airgap_images: {}\n    config: {config}\n",
        json!([images])
    );
    for (name, ..) in hosts {
        let group = match name.trim_end_matches(char::is_numeric) {
            "server" => "servers",
            "agent" => "agents",
            _ => "loadbalancers",
        };
        fleet.groups.entry(group).or_default().push((*name).to_owned());
        if group != "loadbalancers" {
            pods::prepare(&fleet, name);
        }
    }
    fleet
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_a_real_k3s_lives_on_real_hosts() {
    let fleet = fleet(&HOSTS);
    // The image's own containerd has run since the boot, and may have created this directory.
    for (host, ..) in HOSTS {
        fleet.on(host, "rm -rf /etc/cni");
    }
    fleet.ok("up", &["--yes"]);
    fleet.wait_ready(4);
    let second = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&second), 5, "{second}");
    assert!(kubectl(&fleet, "create configmap before --from-literal=a=b").is_some());
    serves_while_each_server_is_stopped(&fleet);
    is_drilled(&fleet);
    goes_back_to_a_snapshot(&fleet);
    a_reinstalled_server_joins(&fleet);
    leaves_nothing_running(&fleet);
}

/// Runs `kubectl` on the agent with the kubeconfig that `up` fetched, which points to HAProxy.
fn kubectl(fleet: &Fleet, line: &str) -> Option<String> {
    let kubeconfig = std::fs::read_to_string(fleet.bundle().join("kubeconfig")).expect("fetched");
    assert!(kubeconfig.contains(&format!("https://{}:6443", fleet.machine("lb1").address)));
    let script = format!(
        "umask 077; cat >/run/lb.yaml <<'END'\n{kubeconfig}\nEND\n\
         k3s kubectl --cache-dir=/dev/null --kubeconfig /run/lb.yaml --request-timeout=10s {line}"
    );
    let output = fleet.network.on(fleet.machine("agent1"), &script);
    let good = output.status.success();
    if !good {
        eprintln!("kubectl {line}: {}", shown(&output));
    }
    good.then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn members(fleet: &Fleet) -> Option<(usize, Vec<String>)> {
    let output = fleet.run(&["status", "-i", &fleet.inventory(), "--output", "json"]);
    let status: Json = serde_json::from_slice(&output.stdout).ok()?;
    let members = status["members"].as_array()?;
    let healthy = members.iter().filter(|member| member["healthy"] == true).count();
    let names = members.iter().filter_map(|member| member["name"].as_str());
    Some((healthy, names.map(str::to_owned).collect()))
}

fn all_vote(fleet: &Fleet) {
    wait_for("all members to vote", || members(fleet).filter(|(healthy, _)| *healthy == 3));
}

fn serves_while_each_server_is_stopped(fleet: &Fleet) {
    for server in SERVERS {
        fleet.on(server, "systemctl stop k3s");
        wait_for(&format!("kubectl to answer without {server}"), || {
            kubectl(fleet, "get nodes --no-headers").filter(|nodes| nodes.lines().count() == 4)
        });
        fleet.on(server, "systemctl start k3s");
        all_vote(fleet);
    }
}

/// Checks that the failure drill loses no writes and leaves a healthy, consistent cluster.
fn is_drilled(fleet: &Fleet) {
    let report = verdict(&fleet.ok("verify", &["--yes", "--seconds", "2", "--output", "json"]));
    assert_eq!(report["lost"], json!([]), "{report:#}");
    assert!(
        report["acknowledged"].as_u64() > Some(0) && report["uncompared"].is_null(),
        "{report:#}"
    );
    fleet.wait_ready(4);
    all_vote(fleet);
}

/// Checks that a restore removes later objects, and keeps earlier objects and all nodes.
fn goes_back_to_a_snapshot(fleet: &Fleet) {
    let said = fleet.run(&["snapshot", "save", "-i", &fleet.inventory(), "--name", "mine"]);
    assert!(said.status.success(), "{}", shown(&said));
    assert!(kubectl(fleet, "create configmap after --from-literal=a=b").is_some());
    fleet.ok("restore", &["--snapshot", "latest", "--yes"]);
    fleet.wait_ready(4);
    all_vote(fleet);
    let found = kubectl(fleet, "get configmaps -o name").expect("an answer");
    assert!(found.contains("/before\n") && !found.contains("/after\n"), "{found}");
    let again = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&again), 5, "{again}");
}

/// Checks that the first server rejoins the existing cluster after losing all its data.
fn a_reinstalled_server_joins(fleet: &Fleet) {
    let (_, before) = members(fleet).expect("members");
    fleet.on("server1", "k3s-killall.sh >/run/killed 2>&1; rm -rf /var/lib/rancher /etc/rancher");
    fleet.ok("up", &["--yes"]);
    fleet.wait_ready(4);
    all_vote(fleet);
    let (_, after) = members(fleet).expect("members");
    assert_eq!(after.iter().filter(|name| before.contains(name)).count(), 2, "{after:?}");
    let kept = kubectl(fleet, "get configmap before -o jsonpath={.data.a}");
    assert_eq!(kept.as_deref(), Some("b"), "another cluster");
}

/// Checks that `reset` leaves no K3s process, mount, interface or file.
fn leaves_nothing_running(fleet: &Fleet) {
    fleet.ok("reset", &["--yes", "--delete-snapshots"]);
    let look = "ls -d /var/lib/rancher /etc/rancher /root/.kube /usr/local/bin/k3s* /usr/local/bin/kubectl /run/k3s \
                /var/lib/kubelet /etc/systemd/system/k3s* /etc/cni /var/lib/cni 2>/dev/null; \
                ps -e -o comm= | grep -e k3s -e containerd; ip -br link | grep -e cni -e flannel; \
                grep -e /rancher -e /kubelet -e /run/k3s /proc/mounts; iptables-save | grep -e KUBE -e CNI; true";
    for host in SERVERS.iter().chain(&["agent1"]) {
        assert_eq!(fleet.on(host, look), "", "{host}");
    }
}
