//! What the last release created and stored, in the hands of this build. CI runs these tests as a
//! step of their own, because they need that release's program.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::support::cluster::{Writer, assert_one_cluster};
use crate::support::kubernetes::{self, VERSION, kubectl, try_kubectl};
use crate::support::store::Store;
use crate::support::{BINARY, Lab, age_keys, leader, prerequisites, rest, shown, wait_for};

const SERVERS: [usize; 3] = [1, 2, 3];

#[test]
#[ignore = "needs the release and Kubernetes: run `cargo xtask test-upgrade`"]
fn its_cluster_is_upgraded_while_clients_write_and_its_bundle_restores() {
    let lab = Lab::new(3, 1);
    lab.add_vars(&kubernetes::variables(VERSION));
    run_release(&lab, "up --yes");
    kubectl(&lab, "create secret generic login --from-literal password=hunter2");
    run_release(&lab, "snapshot save");
    let recipient = age_keys::RECIPIENT;
    run_release(&lab, &format!("snapshot fetch latest --file old.age --recipient {recipient}"));

    let writer = Writer::start(&lab, &SERVERS, "mixed");
    let config_maps = while_creating_config_maps(&lab, || {
        writer.wait_for_more(20);
        lab.operate_ok(&["upgrade", "--limit", "server2"]);
        assert_eq!(builds(&lab), 2);
        // server2 asks for votes, is asked as the leader, and is asked as a follower.
        for server in [1, 2, 3, 1] {
            transfer_leadership(&lab, server);
            writer.wait_for_more(20);
        }
        lab.operate_ok(&["upgrade"]);
        writer.wait_for_more(20);
    });

    let written = writer.stop();
    assert!(written.failed().is_empty(), "{:#?}", written.failed());
    assert_one_cluster(&lab, &SERVERS);
    written.assert_all_in(&wait_for("a read", || Store::of(&lab, &SERVERS).all().ok()).1);
    assert!(config_maps.is_subset(&list_config_maps(&lab)), "an acknowledged ConfigMap is lost");
    for host in ["server1", "server2", "server3", "agent1"] {
        let installed = std::fs::read(lab.host_dir(host).join("usr/local/bin/k3sup-rs")).unwrap();
        assert!(installed == std::fs::read(BINARY).unwrap(), "{host} has another build");
    }

    kubectl(&lab, "delete secret login");
    std::fs::write(lab.dir.path().join("key.txt"), age_keys::IDENTITY).unwrap();
    lab.operate_ok(&["restore", "--snapshot", "old.age", "--identity", "key.txt"]);
    assert_eq!(kubectl(&lab, "get secret login -o jsonpath={.data.password}"), "aHVudGVyMg==");
    assert!(config_maps.is_disjoint(&list_config_maps(&lab)));
}

#[track_caller]
fn run_release(lab: &Lab, line: &str) {
    let arguments = line.split(' ').chain(["-i", lab.inventory_path()]);
    let output = lab.command_of(prerequisites::release().as_ref(), arguments).output().unwrap();
    assert!(output.status.success(), "{line}: {}", shown(&output));
}

/// Returns the number of different builds that the servers run.
fn builds(lab: &Lab) -> usize {
    lab.wait_until_healthy(3, 4)["builds"].as_object().unwrap().len()
}

/// Asserts that the transfer takes one term. If a member could not read the request for its vote,
/// the leader would change only after a timeout and a further election, or not at all.
#[track_caller]
fn transfer_leadership(lab: &Lab, to: usize) {
    let from: usize = leader(&lab.wait_until_healthy(3, 4))["server".len()..].parse().unwrap();
    if from == to {
        return;
    }
    let status = |server| wait_for("a status", || Store::of(lab, &[server]).status().ok());
    let before = status(to);
    let id = before.header.unwrap().member_id;
    Store::of(lab, &[from]).move_leader(id).unwrap();
    for server in SERVERS {
        let after =
            wait_for("the new leader", || Some(status(server)).filter(|it| it.leader == id));
        assert_eq!(after.raft_term, before.raft_term + 1, "server{from} to server{to}");
    }
}

/// Runs `operations` while a client of Kubernetes writes, and returns the acknowledged names. Like a
/// load balancer, the client tries each server, and one of them must accept.
fn while_creating_config_maps(lab: &Lab, operations: impl FnOnce()) -> BTreeSet<String> {
    let is_over = AtomicBool::new(false);
    let client = || {
        let mut created = BTreeSet::new();
        while !is_over.load(Ordering::Relaxed) {
            let (started_at, mut errors) = (Instant::now(), Vec::new());
            let name = SERVERS.into_iter().find_map(|server| {
                let name = format!("write-{}-{server}", created.len());
                let url = format!("https://{}:6443", lab.server_address(server));
                let output = try_kubectl(lab, &format!("--server {url} create configmap {name}"));
                errors.push(shown(&output));
                output.status.success().then_some(name)
            });
            created.insert(name.unwrap_or_else(|| panic!("no server accepts: {errors:#?}")));
            rest(started_at, 50);
        }
        created
    };
    std::thread::scope(|scope| {
        let client = scope.spawn(client);
        let stop = std::mem::DropGuard::new(&is_over, |it| it.store(true, Ordering::Relaxed));
        operations();
        drop(stop);
        let created = client.join().unwrap();
        assert!(!created.is_empty());
        created
    })
}

fn list_config_maps(lab: &Lab) -> BTreeSet<String> {
    let names = kubectl(lab, "get configmaps -o jsonpath={.items[*].metadata.name}");
    names.split(' ').map(str::to_owned).collect()
}
