//! The lifecycle of a cluster on real hosts, from `up` to `reset`.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use crate::fleet::{Fleet, MachineSpec};
use crate::host_settings::agents_get_their_kernel_settings;
use crate::machines::Login;
use crate::secrets::Canaries;
use crate::serving::AvailabilityProbe;
use crate::support::{shown, unchanged_hosts, wait_for};
use crate::traffic::Traffic;
use crate::trees::Tree;
use crate::units::Unit;

const HOSTS: [MachineSpec; 5] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Free),
    ("server3", 13, Login::Password),
    ("agent1", 21, Login::Password),
    ("lb1", 31, Login::Free),
];

const MORE: [MachineSpec; 3] =
    [("server4", 14, Login::Password), ("server5", 15, Login::Root), ("agent2", 22, Login::Free)];

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// Returns the files of each machine.
fn trees(fleet: &Fleet) -> BTreeMap<String, Tree> {
    fleet.machines().map(|machine| (machine.name.clone(), Tree::of(machine))).collect()
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn a_cluster_lives_on_real_hosts() {
    let mut fleet = Fleet::boot(&HOSTS);
    fleet.groups.insert("servers", SERVERS.map(str::to_owned).to_vec());
    fleet.groups.insert("agents", vec!["agent1".to_owned()]);
    fleet.groups.insert("loadbalancers", vec!["lb1".to_owned()]);
    fleet.raise_check_timeout();
    let canaries = Canaries::of(&mut fleet);
    let watch = canaries.watch();
    // An administrator may already run HAProxy; `reset` must restore that state.
    fleet.on("lb1", "systemctl enable --now -q haproxy");
    let mut before = trees(&fleet);
    comes_up(&fleet);
    serves_while_each_server_is_stopped(&fleet);
    changes_one_server_at_a_time(&mut fleet);
    agents_get_their_kernel_settings(&mut fleet);
    survives_restarts(&mut fleet);
    fleet.boot_more(&MORE);
    for (name, ..) in MORE {
        before.insert(name.to_owned(), Tree::of(fleet.machine(name)));
    }
    grows(&mut fleet);
    keeps_secrets(&fleet, &canaries);
    leaves_no_trace(&fleet, &before);
    watch.end();
    canaries.assert_not_in("the output", &fleet.said.lock().unwrap());
    canaries.scan_control_node(&fleet.network.home());
}

fn comes_up(fleet: &Fleet) {
    let output = fleet.run(&["up", "-i", &fleet.inventory(), "--yes", "-vvv", "--diff"]);
    assert!(output.status.success(), "{}", shown(&output));
    let first = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(first.contains("RECAP"), "{first}");
    fleet.wait_ready(4);
    // The hosts' clock is this machine's, and the test's own logins start after the run.
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let started_at = now();
    let second = fleet.ok("up", &["--yes", "-vvv"]);
    let period = format!("--since @{started_at:.3} --until @{:.3}", now());
    for host in SERVERS {
        let log = fleet.on(host, &format!("journalctl --sync; journalctl -q -t sshd {period}"));
        assert_eq!(log.matches("Accepted publickey").count(), 1, "{log}");
    }
    assert_eq!(unchanged_hosts(&second), 5, "{second}");
    fleet.etcdctl("put greeting hello");
    for (host, unit) in [("server1", "k3sup"), ("agent1", "k3sup-agent")] {
        let tenths = fleet.exposure(host, unit);
        assert!(tenths <= 20, "{unit} is exposed by {tenths}/10");
        let mode = fleet.on(host, &format!("stat -c %a /etc/systemd/system/{unit}.service.env"));
        assert_eq!(mode, "600");
    }
}

/// Checks that `etcdctl` and `curl` work through HAProxy while each server in turn is stopped. One
/// retry must always be enough.
fn serves_while_each_server_is_stopped(fleet: &Fleet) {
    let traffic = Traffic::start(fleet);
    traffic.wait_for_progress("while all is well");
    for server in SERVERS {
        fleet.on(server, "systemctl stop k3sup");
        traffic.wait_for_progress(&format!("while {server} is stopped"));
        fleet.on(server, "systemctl start k3sup");
        wait_for(&format!("{server} to have caught up"), || {
            let status = fleet.run(&["status", "-i", &fleet.inventory(), "--output", "json"]);
            let status: serde_json::Value = serde_json::from_slice(&status.stdout).ok()?;
            let members = status["members"].as_array()?.iter();
            let healthy = members.filter(|member| member["healthy"] == true).count();
            (healthy == SERVERS.len()).then_some(())
        });
        traffic.wait_for_progress(&format!("after {server} came back"));
    }
    traffic.end(2 * SERVERS.len());
}

/// Checks that changing a server setting restarts only the servers, one at a time.
fn changes_one_server_at_a_time(fleet: &mut Fleet) {
    let services = |fleet: &Fleet| -> Vec<Unit> {
        SERVERS.iter().map(|server| Unit::of(fleet, server, "k3sup")).collect()
    };
    let others = |fleet: &Fleet| {
        [Unit::of(fleet, "agent1", "k3sup-agent"), Unit::of(fleet, "lb1", "haproxy")]
    };
    let (before, untouched) = (services(fleet), others(fleet));
    fleet.vars.insert("servers", "{config: {node-label: [tier=control]}}".to_owned());
    let (traffic, serving) = (Traffic::start(fleet), AvailabilityProbe::start(fleet, &SERVERS));
    let said = fleet.ok("up", &["--yes", "--diff"]);
    let there = serving.end();
    traffic.end(2 * SERVERS.len());
    assert!(said.contains("tier=control"), "no diff: {said}");
    assert_eq!(unchanged_hosts(&said), 2, "{said}");
    assert_eq!(others(fleet), untouched, "agent or balancer was touched");
    let after = services(fleet);
    for (old, new) in before.iter().zip(&after) {
        assert!(new.pid != old.pid && new.stopped > old.ready, "{old:?} -> {new:?}");
    }
    for pair in after.windows(2) {
        assert!(pair[0].ready < pair[1].stopped, "two servers were down at once: {after:?}");
    }
    // A machine that stalls often may yield no quick samples. The timestamps above cover that case.
    let mut moments = there.iter().filter(|look| look.is_quick());
    assert!(moments.all(|look| look.count >= 2), "below quorum: {there:?}");
    let seen = |count: usize| there.iter().any(|look| look.count == count);
    assert!(seen(2) && seen(3), "nothing was seen: {there:?}");
}

/// Checks that nodes recover on their own from a service restart, a reboot and a power cut.
fn survives_restarts(fleet: &mut Fleet) {
    fleet.on("server2", "systemctl restart k3sup");
    fleet.wait_ready(4);
    fleet.reboot("server3", true);
    fleet.reboot("agent1", false);
    fleet.wait_ready(4);
    let after = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&after), 5, "{after}");
}

/// Adds two servers and an agent. Checks that they join, that HAProxy picks up the servers without
/// a restart, and that existing nodes are not restarted.
fn grows(fleet: &mut Fleet) {
    let old = |fleet: &Fleet| {
        let servers = SERVERS.map(|server| Unit::of(fleet, server, "k3sup").pid);
        let agent = Unit::of(fleet, "agent1", "k3sup-agent").pid;
        (servers, agent, Unit::of(fleet, "lb1", "haproxy"))
    };
    let before = old(fleet);
    fleet.groups.get_mut("servers").unwrap().extend(["server4", "server5"].map(str::to_owned));
    fleet.groups.get_mut("agents").unwrap().push("agent2".to_owned());
    let traffic = Traffic::start(fleet);
    let said = fleet.ok("up", &["--yes"]);
    fleet.wait_ready(7);
    assert_eq!(old(fleet), before, "something was restarted: {said}");
    let config = fleet.on("lb1", "cat /etc/haproxy/haproxy.cfg");
    for server in ["server4", "server5"] {
        let line = format!("server {server} {}:2379 track", fleet.machine(server).address);
        assert!(config.contains(&line), "{config}");
    }
    let members = fleet.etcdctl("member list");
    assert_eq!(members.matches(" started,").count(), 5, "{members}");
    // The new servers keep the cluster available behind the same load balancer.
    for server in ["server1", "server2"] {
        fleet.on(server, "systemctl stop k3sup");
        traffic.wait_for_progress(&format!("without {server}"));
    }
    for server in ["server1", "server2"] {
        fleet.on(server, "systemctl start k3sup");
    }
    traffic.end(4);
    fleet.wait_ready(7);
    let again = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&again), 8, "{again}");
}

/// Checks that no secret, including the cluster's private keys, is readable by other users.
fn keeps_secrets(fleet: &Fleet, canaries: &Canaries) {
    let trees = trees(fleet);
    let nodes = fleet.machines().filter(|machine| machine.name != "lb1");
    nodes.for_each(|machine| canaries.add_keys_of(machine, &trees[&machine.name]));
    for machine in fleet.machines() {
        canaries.scan_host(fleet, machine, &trees[&machine.name]);
    }
}

/// Checks that `reset` returns every host to its state before `up`.
fn leaves_no_trace(fleet: &Fleet, before: &BTreeMap<String, Tree>) {
    // The schedule may have fired during the test.
    fleet.ok("reset", &["--yes", "--delete-snapshots"]);
    let mut left = Vec::new();
    for machine in fleet.machines() {
        let differences = before[&machine.name].differences(&Tree::of(machine), machine);
        left.extend(differences.iter().map(|line| format!("{}: {line}", machine.name)));
        let units = fleet.on(&machine.name, "systemctl list-units --all --plain 'k3sup*'");
        assert!(!units.contains("k3sup"), "{units}");
    }
    assert!(left.is_empty(), "reset left: {left:#?}");
    let haproxy = fleet.on("lb1", "systemctl is-active haproxy; systemctl is-enabled haproxy");
    assert_eq!(haproxy, "active\nenabled", "it ran before `up`");
}
