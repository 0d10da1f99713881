//! The rows of the boot table for a wrong clock, which need a host with its own kernel.
//!
//! The virtual machine has the only store, and runs no pods. The application runs on a machine whose clock is right.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::{Value as Json, json};

use super::qemu::{VirtualMachine, run, succeeds};
use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, WEB, application};
use crate::k3s;
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

/// Runs `/etc/wrong-clock` before all services, as a clock without a battery would set the time.
const UNIT: &str = "[Unit]\nDefaultDependencies=no\nBefore=sysinit.target\n\
    [Service]\nType=oneshot\nExecStart=/bin/sh /etc/wrong-clock\n[Install]\nWantedBy=sysinit.target";

/// The kernel's arguments that leave out the slowest services, none of which a server without pods needs.
pub(super) const QUICK_BOOT: &str = "apparmor=0 systemd.mask=docker.service systemd.mask=docker.socket systemd.mask=containerd.service";

/// How long the clock stays wrong after the boot. The snapshot schedule is due once in that time.
const WRONG_TIME: Duration = Duration::from_secs(75);

#[test]
#[ignore = "needs QEMU and root: run `cargo xtask vm`"]
fn manual_the_built_in_node_returns_after_a_wrong_clock() {
    let variables = json!({ "config": { "disable-agent": true } });
    boot_with_wrong_clocks(Cluster::boot(VERSION, &HOSTS[3..]), variables);
}

#[test]
#[ignore = "needs QEMU, root and a real K3s: run `cargo xtask vm --k3s`"]
fn manual_k3s_returns_after_a_wrong_clock() {
    let mut cluster = Cluster { fleet: k3s::fleet(&HOSTS[..1]) };
    cluster.fleet.common += "    manifests: [web.yaml]\n";
    std::fs::create_dir(cluster.file("host_vars")).unwrap();
    std::fs::write(cluster.file("host_vars/server1.yml"), "server_role: control-plane").unwrap();
    // Under emulation, the controllers would lose their leases, at which K3s exits.
    let packaged = ["coredns", "traefik", "metrics-server", "local-storage", "servicelb"];
    let config =
        json!({ "disable-agent": true, "disable": packaged, "disable-network-policy": true });
    boot_with_wrong_clocks(cluster, json!({ "server_role": "etcd", "config": config }));
}

/// Adds the virtual machine with its `variables`, and boots it at each date.
fn boot_with_wrong_clocks(mut cluster: Cluster, mut variables: Json) {
    let machine = VirtualMachine::boot(&mut cluster.fleet, "servers", QUICK_BOOT);
    // The server with the store comes first.
    cluster.fleet.groups.get_mut("servers").unwrap().reverse();
    variables["snapshot"] = json!({ "schedule": "* * * * *", "retention": 100 });
    std::fs::create_dir_all(cluster.file("host_vars")).unwrap();
    std::fs::write(cluster.file("host_vars/vm.json"), variables.to_string()).unwrap();
    std::fs::write(cluster.file("web.yaml"), application("web", WEB, 1).to_string()).unwrap();
    cluster.ok("up", &["--yes"]);
    run(
        &cluster.fleet,
        &format!(
            "echo '{UNIT}' >/etc/systemd/system/wrong-clock.service; systemctl enable wrong-clock"
        ),
    );
    let cluster = &mut cluster;
    crate::scenarios![boot_at(cluster, "@100"), boot_at(cluster, "yesterday")];
    drop(machine);
}

/// Returns the snapshots of the server that `find` selects with `test`.
fn snapshots(cluster: &Cluster, test: &str) -> BTreeSet<String> {
    let find = format!(
        "find /var/lib/*/server/db /var/lib/*/*/server/db -path '*/snapshots/*' -type f ! -name '*.part' ! -name '.*' {test} || true"
    );
    run(&cluster.fleet, &find).lines().map(str::to_owned).collect()
}

/// Cuts the power of both hosts, and boots the server at `date`. Once the clock is right, the controllers must be able
/// to replace the pod of the application.
fn boot_at(cluster: &mut Cluster, date: &str) {
    let other = cluster.fleet.machines().next().unwrap().name.clone();
    let before = wait_for("a snapshot", || {
        Some(snapshots(cluster, "-mmin +0.2")).filter(|it| !it.is_empty())
    });
    let boot = run(&cluster.fleet, "cat /proc/sys/kernel/random/boot_id");
    let cut = "(sleep 2; echo b >/proc/sysrq-trigger) >/dev/null 2>&1 </dev/null &";
    run(
        &cluster.fleet,
        &format!("echo 'date -s {date}' >/etc/wrong-clock; sync /etc/wrong-clock; {cut}"),
    );
    cluster.fleet.switch_off(&other);
    // A login that the power cut interrupts would never end.
    std::thread::sleep(Duration::from_secs(15));
    let has_booted = format!("! grep -q {boot} /proc/sys/kernel/random/boot_id");
    wait_for("the server to boot", || succeeds(&cluster.fleet, &has_booted).then_some(()));
    cluster.fleet.switch_on(&other);
    std::thread::sleep(WRONG_TIME);

    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let shown: u64 =
        run(&cluster.fleet, &format!("date +%s; date -s @{now} >/dev/null")).parse().unwrap();
    assert!(shown + 80_000 < now, "the clock was not wrong");
    let corrected_at = Instant::now();
    for (replicas, ready) in [("0", ""), ("1", "1")] {
        let scale = format!("scale deployment web --replicas {replicas}");
        wait_for("the API", || cluster.try_kubectl(&scale).status.success().then_some(()));
        let observed =
            cluster.kubectl("get deployment web -o jsonpath={.metadata.generation}") + ":" + ready;
        let status =
            "get deployment web -o jsonpath={.status.observedGeneration}:{.status.readyReplicas}";
        cluster.wait_for_output(status, &observed);
    }
    wait_for("the application", || cluster.is_serving(&other, WEB).then_some(()));
    eprintln!("boot at {date}: serving {:.0?} later", corrected_at.elapsed());
    wait_for("a new snapshot", || snapshots(cluster, &format!("-newermt @{now}")).pop_first());
    let after = snapshots(cluster, "");
    assert!(after.is_superset(&before), "{before:?} have become {after:?}");
}
