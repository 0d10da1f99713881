//! An agent with Debian's SELinux policy in the mode that `preflight` advises. This shows nothing about Red Hat's policy.

use serde_json::json;

use super::clock::QUICK_BOOT;
use super::qemu::{NAME, VirtualMachine, run};
use crate::built_in_kubernetes::cluster::{Cluster, HOSTS};
use crate::built_in_kubernetes::repositories::create_claim;
use crate::built_in_kubernetes::volumes::configure;
use crate::k3s;
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::shown;

/// Boots the machine in permissive mode.
fn boot(cluster: &mut Cluster) -> VirtualMachine {
    // None of the containers' adjustments apply.
    cluster.fleet.vars.insert("agents", json!({ "config": { "pause-image": IMAGE } }).to_string());
    VirtualMachine::boot(&mut cluster.fleet, "agents", &format!("{QUICK_BOOT} security=selinux"))
}

#[test]
#[ignore = "needs QEMU and root: run `cargo xtask vm`"]
fn manual_the_built_in_node_is_refused_until_the_advice_is_followed() {
    let (machine, mut cluster);
    cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    // With two nodes, that application's budget would forbid the drain.
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[]");
    machine = boot(&mut cluster);
    run(&cluster.fleet, "setenforce 1");
    // The fleet would add `--force` to an `up` that it is given.
    let arguments = ["up", "--yes", "-i", &cluster.fleet.inventory()];
    let output = cluster.fleet.command(&[]).args(arguments).output().unwrap();
    let text = shown(&output);
    assert!(output.status.code() == Some(6) && text.contains("`setenforce 0`"), "{text}");
    run(&cluster.fleet, "test ! -e /var/lib/k3sup; setenforce 0");
    pods_run_and_a_volume_keeps_its_labels(&mut cluster);
    drop(machine);
}

#[test]
#[ignore = "needs QEMU, root and a real K3s: run `cargo xtask vm --k3s`"]
fn manual_k3s_runs_pods_and_keeps_the_labels_of_a_volume() {
    let (machine, mut cluster);
    cluster = Cluster { fleet: k3s::fleet(&HOSTS[..1]) };
    machine = boot(&mut cluster);
    pods_run_and_a_volume_keeps_its_labels(&mut cluster);
    drop(machine);
}

fn pods_run_and_a_volume_keeps_its_labels(cluster: &mut Cluster) {
    let _stores = configure(cluster);
    cluster.ok("up", &["--yes"]);
    assert_a_pod_runs(cluster);

    let file = "/srv/data/notes/file";
    let create = format!("mkdir -p /srv/data/notes; echo notes >{file}; chcon -t etc_t {file}");
    run(&cluster.fleet, &create);
    create_claim(cluster, "notes", NAME);
    cluster.ok("volume", &["backup", "--no-snapshot"]);
    run(&cluster.fleet, &format!("rm {file}"));
    cluster.ok("volume", &["restore", "default/notes", "--yes"]);
    let restored = run(&cluster.fleet, &format!("cat {file}; stat -c %C {file} | cut -d: -f3"));
    assert_eq!(restored, "notes\netc_t");

    cluster.ok("reboot", &["--all", "--yes", "--limit", NAME]);
    assert_a_pod_runs(cluster);
    cluster.ok("reset", &["--yes"]);
    let remains = "{ cat /proc/mounts /proc/[0-9]*/cgroup; ip -br link; } | grep -E 'k3s|kubelet/|kubepods|cni0' || true";
    assert_eq!(run(&cluster.fleet, remains), "");
}

fn assert_a_pod_runs(cluster: &Cluster) {
    assert_eq!(run(&cluster.fleet, "getenforce"), "Permissive");
    let pod = json!({ "spec": { "nodeName": NAME } });
    cluster.kubectl(&format!(
        "run greeter --restart=Never --image={IMAGE} --overrides='{pod}' --command -- sh -c 'echo hello'"
    ));
    cluster.kubectl("wait pod/greeter --for=jsonpath={.status.phase}=Succeeded --timeout=10m");
    assert_eq!(cluster.kubectl("logs greeter"), "hello\n");
    cluster.kubectl("delete pod greeter");
}
