//! The cluster lifecycle operations on real hosts, with a client that writes continuously.

use std::time::Duration;

use k3sup_rs_core::pki::{Token, tls};
use k3sup_rs_node::node::http::{Connector, basic};
use serde_json::Value as Json;

use crate::fleet::{Fleet, MachineSpec};
use crate::invariants::{
    assert_agreed, assert_good, assert_up_changes_nothing, in_a_thread, servers,
    wait_until_healthy, writer,
};
use crate::machines::Login;
use crate::support::{build, leader, shown, wait_for};
use crate::units::Unit;

const HOSTS: [MachineSpec; 6] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Free),
    ("server3", 13, Login::Password),
    ("server4", 14, Login::Free),
    ("agent1", 21, Login::Password),
    ("lb1", 31, Login::Free),
];

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// A different product version with the same string length.
const NEXT: &str = "0.3.0";

/// Runs a command on the inventory, asserts that it succeeds, and returns standard output.
#[track_caller]
fn ok(fleet: &Fleet, args: &[&str]) -> String {
    let output = fleet.run(&[args, &["-i", &fleet.inventory()]].concat());
    assert!(output.status.success(), "{args:?}: {}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn set_servers(fleet: &mut Fleet, servers: &[&str]) {
    fleet.groups.insert("servers", servers.iter().map(|name| (*name).to_owned()).collect());
}

/// Powers off a host and deletes its node's data.
fn lose_disk(fleet: &mut Fleet, name: &str) {
    fleet.switch_off(name);
    std::fs::remove_dir_all(fleet.data(name)).unwrap();
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn every_operation_on_real_hosts() {
    in_a_thread(|| {
        let mut fleet = Fleet::boot(&HOSTS);
        fleet.network.enter();
        set_servers(&mut fleet, &SERVERS);
        fleet.groups.insert("agents", vec!["agent1".to_owned()]);
        fleet.groups.insert("loadbalancers", vec!["lb1".to_owned()]);
        fleet.raise_check_timeout();
        fleet.ok("up", &["--yes"]);
        wait_until_healthy(&fleet);
        crate::scenarios![
            takes_snapshots(&fleet),
            restarts(&fleet),
            upgrades(&mut fleet),
            replaces_a_server_that_lost_its_disk(&mut fleet),
            replaces_by_another_host(&mut fleet),
            removes_and_adds_a_server(&mut fleet),
            rotates(&fleet),
            recovers(&mut fleet),
            restores(&mut fleet),
        ];
    });
}

/// Saves a snapshot on a server, and returns its name and revision.
fn save(fleet: &Fleet, name: &str, on: &str) -> (String, i64) {
    let args = ["snapshot", "save", "--name", name, "--on", on, "--output", "json"];
    let saved: Json = serde_json::from_str(&ok(fleet, &args)).unwrap();
    let saved = &saved["snapshots"][0];
    let name = saved["name"].as_str().unwrap_or_else(|| panic!("{saved}"));
    (name.to_owned(), saved["revision"].as_i64().unwrap_or_else(|| panic!("{saved}")))
}

fn takes_snapshots(fleet: &Fleet) {
    let writer = writer(fleet, "snapshots");
    let said = ok(fleet, &["snapshot", "save", "--all", "--name", "all"]);
    assert_eq!(said.matches("saved and verified").count(), 3, "{said}");
    let table = ok(fleet, &["snapshot", "ls"]);
    for server in SERVERS {
        assert!(table.contains(&format!("all-{server}-")), "{table}");
    }
    ok(fleet, &["snapshot", "verify", "--all"]);
    let (name, _) = save(fleet, "one", "server2");
    ok(fleet, &["snapshot", "rm", &name, "--yes"]);
    assert!(!ok(fleet, &["snapshot", "ls"]).contains(&name));
    assert_good(fleet, writer);
}

/// Returns the services of all nodes.
fn services(fleet: &Fleet) -> Vec<Unit> {
    let mut units: Vec<_> =
        servers(fleet).iter().map(|server| Unit::of(fleet, server, "k3sup")).collect();
    units.push(Unit::of(fleet, "agent1", "k3sup-agent"));
    units
}

/// Asserts that every node was restarted, and that no two were down at once.
#[track_caller]
fn one_after_another(before: &[Unit], mut after: Vec<Unit>) {
    for (old, new) in before.iter().zip(&after) {
        assert!(new.pid != old.pid && new.stopped > old.ready, "{old:?} -> {new:?}");
    }
    after.sort_by_key(|unit| unit.stopped);
    for pair in after.windows(2) {
        assert!(pair[0].ready < pair[1].stopped, "two nodes were down at once: {after:?}");
    }
}

fn restarts(fleet: &Fleet) {
    let (writer, before) = (writer(fleet, "restart"), services(fleet));
    // The machines have no such file, so the hook must run on the control node.
    let log = tempfile::NamedTempFile::new().unwrap();
    let hook = format!("echo $K3SUP_HOST >>{}", log.path().display());
    let hooks = serde_json::json!({ "hooks": { "run_on": "control", "after": hook } });
    ok(fleet, &["restart", "--yes", "-e", &hooks.to_string()]);
    assert!(std::fs::read_to_string(log.path()).unwrap().contains("server1"));
    one_after_another(&before, services(fleet));
    assert_good(fleet, writer);
}

fn upgrades(fleet: &mut Fleet) {
    let next = fleet.network.dir.path().join("k3sup-rs-next");
    build::of_version(fleet.binary(), NEXT, &next);
    let (writer, before) = (writer(fleet, "upgrade"), services(fleet));
    ok(fleet, &["upgrade", "--yes", "--to", next.to_str().unwrap()]);
    one_after_another(&before, services(fleet));
    wait_for("all nodes to report the new version", || {
        let status = wait_until_healthy(fleet);
        let nodes = status["nodes"].as_array()?;
        nodes.iter().all(|node| node["version"] == format!("v{NEXT}")).then_some(())
    });
    // Neither the older nor the newer program may replace the upgraded binaries.
    assert_up_changes_nothing(fleet);
    fleet.use_build(&next);
    assert_good(fleet, writer);
}

fn replaces_a_server_that_lost_its_disk(fleet: &mut Fleet) {
    let writer = writer(fleet, "replace");
    lose_disk(fleet, "server2");
    writer.wait_for_more(20);
    fleet.reboot("server2", false);
    wait_for("its unit to make the directory again", || {
        fleet.data("server2").exists().then_some(())
    });
    ok(fleet, &["replace", "server2", "--yes"]);
    assert_good(fleet, writer);
}

fn replaces_by_another_host(fleet: &mut Fleet) {
    let writer = writer(fleet, "replace-with");
    set_servers(fleet, &["server1", "server2", "server3", "server4"]);
    ok(fleet, &["replace", "server3", "--with", "server4", "--yes"]);
    assert!(!fleet.data("server3").exists(), "the old one is cleared");
    set_servers(fleet, &["server1", "server2", "server4"]);
    assert_good(fleet, writer);
}

fn removes_and_adds_a_server(fleet: &mut Fleet) {
    let writer = writer(fleet, "remove");
    ok(fleet, &["remove", "server4", "--yes"]);
    set_servers(fleet, &["server1", "server2"]);
    writer.wait_for_more(20);
    assert_agreed(fleet);
    assert_up_changes_nothing(fleet);
    set_servers(fleet, &SERVERS);
    ok(fleet, &["up", "--yes"]);
    assert_good(fleet, writer);
}

/// Returns the HTTP status of a request that uses this token.
fn answer(fleet: &Fleet, token: &str) -> u16 {
    let token = Token::parse(token).unwrap();
    let ca = std::fs::read_to_string(fleet.bundle().join("ca.crt")).unwrap();
    let connector = Connector::tls(tls::client(&ca, None, &[]).unwrap(), Duration::from_secs(30));
    let authority = format!("{}:6443", fleet.machine("server2").address);
    let authorization = basic("server", &token.password);
    let asked = connector.ask(&authority, "GET", "/v1-k3sup/status", Some(&authorization), b"");
    tokio::runtime::Runtime::new().unwrap().block_on(asked).unwrap().status
}

/// Checks that rotating the certificates and the token restarts no process and fails no write.
fn rotates(fleet: &Fleet) {
    let leaf = |host: &str| {
        std::fs::read(fleet.data(host).join("server/tls/etcd/server-client.crt")).unwrap()
    };
    let (writer, units) = (writer(fleet, "rotate"), services(fleet));
    let leaves: Vec<_> = SERVERS.iter().map(|host| leaf(host)).collect();
    ok(fleet, &["certificate", "rotate", "--yes"]);
    for (host, old) in SERVERS.iter().zip(leaves) {
        assert_ne!(leaf(host), old, "{host}");
    }
    writer.wait_for_more(20);
    let old = ok(fleet, &["token", "show"]);
    assert_eq!(answer(fleet, &old), 200);
    ok(fleet, &["token", "rotate", "--yes"]);
    let new = ok(fleet, &["token", "show"]);
    assert_ne!(old, new);
    assert_eq!((answer(fleet, &old), answer(fleet, &new)), (401, 200));
    writer.wait_for_more(20);
    assert_eq!(services(fleet), units, "a service was restarted");
    let written = writer.written();
    assert!(written.failed().is_empty(), "{:?}", written.failed());
    assert_good(fleet, writer);
}

/// Deletes the data of all servers except the leader, and checks that `recover` keeps all
/// acknowledged writes.
fn recovers(fleet: &mut Fleet) {
    let before = assert_agreed(fleet);
    let writer = writer(fleet, "recover");
    let leads = leader(&wait_until_healthy(fleet));
    for server in SERVERS.iter().filter(|server| **server != leads) {
        lose_disk(fleet, server);
    }
    for server in SERVERS.iter().filter(|server| **server != leads) {
        fleet.switch_on(server);
    }
    for server in SERVERS {
        fleet.network.wait_for_logins(fleet.machine(server));
    }
    ok(fleet, &["recover", "--yes"]);
    assert_ne!(assert_agreed(fleet), before);
    assert_good(fleet, writer);
}

/// Restores a snapshot twice while a server is offline: once powered off and once disconnected. On
/// its return, the server must neither form a cluster nor disturb the restored one.
fn restores(fleet: &mut Fleet) {
    let first = writer(fleet, "before");
    let (name, revision) = save(fleet, "good", "server1");
    first.wait_for_more(20);
    let first = first.stop();
    let mut clusters = vec![assert_agreed(fleet)];
    for (offline, is_off) in [("server3", true), ("server2", false)] {
        let through = writer(fleet, &format!("through-{offline}"));
        if is_off {
            fleet.switch_off(offline);
        } else {
            fleet.network.cable(fleet.machine(offline), false);
        }
        let refused =
            fleet.run(&["restore", "--yes", "--snapshot", &name, "-i", &fleet.inventory()]);
        assert_eq!(refused.status.code(), Some(4), "{}", shown(&refused));
        through.wait_for_more(20);
        ok(fleet, &["restore", "--yes", "--snapshot", &name, "--leave-out", offline]);
        let until = through.written();
        through.wait_for_more(20);
        if is_off {
            fleet.switch_on(offline);
            fleet.network.wait(fleet.machine(offline));
        } else {
            fleet.network.cable(fleet.machine(offline), true);
        }
        let fence = fleet.data(offline).join("server/fence.json");
        wait_for(&format!("{offline} to detect the restore and fence itself"), || {
            fence.exists().then_some(())
        });
        through.wait_for_more(20);
        ok(fleet, &["restore", "--resume", "--yes"]);
        let cluster = assert_agreed(fleet);
        assert!(!clusters.contains(&cluster), "{cluster:x} again: {clusters:x?}");
        clusters.push(cluster);
        let mut through = through.stop();
        let (_, pairs) = wait_for("a read", || fleet.store(&SERVERS).all().ok());
        first.assert_state_of(revision, &pairs);
        // Writes from before the restore are not in the snapshot, but later ones must be present.
        through.acknowledged.retain(|key, _| !until.acknowledged.contains_key(key));
        for key in through.acknowledged.keys() {
            assert!(pairs.contains_key(key), "acknowledged and lost: {key}");
        }
        assert_up_changes_nothing(fleet);
    }
}
