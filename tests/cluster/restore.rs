//! Restores, rolls back and recovers whole clusters, with real processes. Foreseeable errors are
//! refused before anything stops, and a run that is killed at any point can be resumed.

use std::path::{Path, PathBuf};

use crate::support;
use crate::support::cluster::{Writer, assert_one_cluster, cluster_on_disk};
use crate::support::seed::{Random, max_kills};
use crate::support::store::{Pairs, Store, retry_transient};
use crate::support::{Lab, unchanged_hosts, wait_for};

const ALL: [usize; 3] = [1, 2, 3];

/// Saves a snapshot of the cluster to a file in the test's directory.
fn snapshot(lab: &Lab, name: &str) -> PathBuf {
    let path = lab.dir.path().join(name);
    let bytes = wait_for("a snapshot", || Store::of(lab, &ALL).snapshot().ok());
    std::fs::write(&path, bytes).unwrap();
    path
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Asserts that no server is fenced, every server votes, and exactly `nodes` nodes are ready.
fn assert_healthy(lab: &Lab, nodes: usize) {
    for server in ["server1", "server2", "server3"] {
        let fence = lab.host_dir(server).join("var/lib/k3sup/server/fence.json");
        assert!(!fence.exists(), "{server} is fenced");
    }
    lab.wait_until_healthy(ALL.len(), nodes);
}

/// Returns the contents of the store.
fn pairs(lab: &Lab) -> Pairs {
    retry_transient("a read", || Store::of(lab, &ALL).all()).1
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_running_cluster_is_restored_and_rolled_back() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let writer = Writer::start(&lab, &ALL, "w");
    writer.wait_for_more(20);
    let file = snapshot(&lab, "snapshot");
    let revision = snapshot_revision(&file);
    writer.wait_for_more(20);
    let before = cluster_on_disk(&lab, "server1").unwrap();

    // A refused restore does not interrupt the client's writes.
    let mut damaged = std::fs::read(&file).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let bad = lab.dir.path().join("damaged");
    std::fs::write(&bad, &damaged).unwrap();
    let printed = lab.refused("restore", &["--snapshot", text(&bad)], 5);
    assert!(printed.contains("nothing was stopped"), "{printed}");
    std::fs::write(&bad, &damaged[..middle]).unwrap();
    lab.refused("restore", &["--snapshot", text(&bad)], 5);
    lab.refused("restore", &["--snapshot", "no-such-snapshot"], 5);
    let printed = lab.refused("restore", &["--snapshot", text(&file), "-e", "token=another"], 5);
    assert!(printed.contains("the token is not the one"), "{printed}");
    lab.refused("restore", &["--snapshot", text(&file), "--leave-out", "server3"], 6);
    lab.refused("recover", &[], 6);
    lab.refused("restore", &["--rollback"], 5);
    let plan = lab.refused("restore", &["--snapshot", text(&file), "--check"], 7);
    assert!(plan.contains("server1: fence it"), "{plan}");
    writer.wait_for_more(10);
    assert_eq!(cluster_on_disk(&lab, "server1"), Some(before));

    let printed = lab.ok(lab.args("restore", &["--snapshot", text(&file)]));
    eprintln!("{printed}");
    assert_eq!(printed.matches("server1: fence it").count(), 1, "{printed}");
    assert!(printed.contains("3 of 3 members hold the same data: revision "), "{printed}");
    assert!(printed.contains("a safety snapshot of the current state is on server"), "{printed}");
    let written = writer.stop();
    let after = assert_one_cluster(&lab, &ALL);
    assert_ne!(after, before);
    let restored = pairs(&lab);
    // Writes to the new cluster have their own revisions.
    for (key, made) in written.acknowledged.iter().filter(|(_, made)| **made <= revision) {
        let found = restored.get(key);
        assert_eq!(found, Some(&(key.clone(), *made)), "in the snapshot and lost: {key}");
    }
    assert_healthy(&lab, 4);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");

    let printed = lab.ok(lab.args("restore", &["--rollback"]));
    assert!(printed.contains("everything written since that restore is removed"), "{printed}");
    let saved = printed.split_whitespace().find(|it| it.starts_with("before-restore-server"));
    let plan = lab.refused("restore", &[saved.expect(&printed), "--check"], 7);
    assert!(plan.contains(&format!("of cluster {after:x},")), "{plan}");
    assert!(printed.contains("Started the old cluster; 4 of 4 nodes are ready"), "{printed}");
    assert_eq!(assert_one_cluster(&lab, &ALL), before);
    assert_healthy(&lab, 4);
    let back = pairs(&lab);
    let first_lost = written.acknowledged.iter().find(|(key, _)| !back.contains_key(*key));
    // Only writes to the rolled-back cluster are missing.
    let count = back.keys().filter(|key| key.starts_with("w/")).count();
    assert!(count >= 50, "{count} of them, first lost {first_lost:?}");

    // A node that exists only in the snapshot is removed. Each run left a journal of its steps.
    lab.lab("kill", "agent1");
    let inventory = std::fs::read_to_string(&lab.inventory).unwrap();
    let (servers, _) = inventory.split_once("    agents:\n").unwrap();
    std::fs::write(&lab.inventory, servers).unwrap();
    // `latest` must not select the safety snapshot of the state that a restore replaced.
    lab.ok(["snapshot", "save", "-i", lab.inventory_path(), "--name", "mine"]);
    lab.ok(lab.args("restore", &["--snapshot", text(&file)]));
    let printed = lab.ok(lab.args("restore", &["--snapshot", "latest"]));
    assert!(printed.contains("snapshot mine-server"), "{printed}");
    assert_one_cluster(&lab, &ALL);
    assert_healthy(&lab, 3);
    let runs = lab.ok(["runs", "ls", "--limit", "50"]);
    assert!(
        runs.contains("restore --rollback") && runs.contains("restore --snapshot latest"),
        "{runs}"
    );
    let runs: serde_json::Value =
        serde_json::from_str(&lab.ok(["runs", "ls", "--output", "json"])).unwrap();
    let runs = runs.as_array().unwrap();
    let run = runs.iter().find(|run| run["what"] == "restore --snapshot latest").unwrap();
    assert_eq!(runs.iter().filter(|it| it["by"] == run["by"]).count(), 1, "{runs:#?}");
    let details = lab.ok(["runs", "show", run["id"].as_str().unwrap()]);
    for step in ["server1: stop the node", "compare the members' data", "remove stale node agent1"]
    {
        assert!(details.contains(step), "{step}: {details}");
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_rollback_without_the_old_data_is_refused() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    lab.ok(lab.args("restore", &[text(&snapshot(&lab, "snapshot"))]));
    let restored = assert_one_cluster(&lab, &ALL);
    let refusal = lab.refused("restore", &["--rollback", "--leave-out", "server3"], 6);
    assert!(refusal.contains("server3 is reachable and cannot be left out"), "{refusal}");

    lab.ok(lab.args("replace", &["server2"]));
    delete_old_data(&lab, "server3");
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("needs 2 of its 3 servers, but only server1 can"), "{refusal}");
    delete_old_data(&lab, "server1");
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("no server still has the old data"), "{refusal}");
    assert_eq!(assert_one_cluster(&lab, &ALL), restored);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_rollback_to_data_without_a_quorum_is_refused_or_can_be_recovered() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let file = snapshot(&lab, "snapshot");
    let writer = Writer::start(&lab, &ALL, "late");
    writer.wait_for_more(5);
    let written = writer.stop();
    let lose_two_servers = || {
        for server in ["server2", "server3"] {
            lab.lab("kill", server);
            std::fs::remove_dir_all(lab.host_dir(server).join("var/lib/k3sup/server")).unwrap();
        }
    };
    lose_two_servers();
    // The command finds the lab's hosts switched off, and starts them.
    let output = lab.ok(lab.args("recover", &[]));
    assert!(output.contains("3 of 3 nodes are ready"), "{output}");
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("only server1 can") && refusal.contains("snapshot ls"), "{refusal}");

    lose_two_servers();
    lab.ok(lab.args("restore", &[text(&file)]));
    // A restore of an earlier release has not recorded that the old cluster had three members.
    for server in ["server1", "server2", "server3"] {
        let record = lab.host_dir(server).join("var/lib/k3sup/server/old-cluster.json");
        std::fs::remove_file(record).unwrap();
    }
    let failure = lab.refused("restore", &["--rollback"], 2);
    assert!(failure.contains("has no quorum, run `k3sup-rs recover"), "{failure}");
    lab.ok(lab.args("recover", &[]));
    assert_healthy(&lab, 3);
    written.assert_all_in(&pairs(&lab));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_restore_that_was_cut_off_in_its_last_step_is_rolled_back_like_a_finished_one() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let file = lab.dir.path().join("snapshot");
    std::fs::write(&file, wait_for("a snapshot", || Store::of(&lab, &[1]).snapshot().ok()))
        .unwrap();
    let restore_without_the_last_step = || {
        lab.ok(lab.args("restore", &[text(&file)]));
        let data = lab.host_dir("server1").join("var/lib/k3sup/server");
        let record = std::fs::read(data.join("restored.json")).unwrap();
        let mut fence: serde_json::Value = serde_json::from_slice(&record).unwrap();
        fence["joined"] = true.into();
        std::fs::write(data.join("fence.json"), fence.to_string()).unwrap();
        std::fs::remove_file(data.join("restored.json")).unwrap();
    };
    restore_without_the_last_step();
    let printed = lab.ok(lab.args("restore", &["--rollback"]));
    assert!(printed.contains("a safety snapshot of the current state is on server1"), "{printed}");

    Store::of(&lab, &[1]).put("/late", "data").unwrap();
    restore_without_the_last_step();
    delete_old_data(&lab, "server1");
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("no server still has the old data"), "{refusal}");
    for command in refusal.split('`').filter_map(|it| it.strip_prefix("k3sup-rs ")) {
        lab.ok(command.split(' ').chain(["--yes"]));
    }
    assert!(Store::of(&lab, &[1]).get("/late", false).unwrap().is_some());
}

fn delete_old_data(lab: &Lab, server: &str) {
    let entries = std::fs::read_dir(lab.host_dir(server).join("var/lib/k3sup/server/db"));
    let mut paths = entries.unwrap().map(|entry| entry.unwrap().path());
    std::fs::remove_dir_all(paths.find(|path| text(path).contains("/etcd-old-")).unwrap()).unwrap();
}

fn snapshot_revision(file: &Path) -> i64 {
    let view = k3sup_rs_node::node::snapshots::inspect::inspect(file).unwrap();
    assert_eq!(view.problem, None);
    view.revision
}

/// Restores the snapshot of a lost single server to three servers, then loses their quorum and
/// recovers it. Servers that were offline do not return with old data.
#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn one_server_becomes_three_and_a_lost_quorum_is_recovered() {
    let lab = Lab::new(3, 0);
    let printed = lab.up(&["--limit", "server1", "--skip-preflight"]);
    assert!(printed.contains("The hosts that match `server1` are up; only the store"), "{printed}");
    let writer = Writer::start(&lab, &[1], "one");
    writer.wait_for_more(10);
    let written = writer.stop();
    let bytes = wait_for("a snapshot", || Store::of(&lab, &[1]).snapshot().ok());
    let file = lab.dir.path().join("single");
    std::fs::write(&file, bytes).unwrap();
    lab.lab("kill", "server1");
    std::fs::remove_dir_all(lab.host_dir("server1")).unwrap();

    lab.ok(lab.args("restore", &["--snapshot", text(&file)]));
    // The CA was lost with the server, so the client bundle is new.
    let first = cluster_on_disk(&lab, "server1").unwrap();
    written.assert_all_in(&pairs(&lab));
    assert_eq!(assert_one_cluster(&lab, &ALL), first);
    let writer = Writer::start(&lab, &ALL, "three");
    writer.wait_for_more(20);
    let more = writer.stop();

    // One server loses its disk, and the log of another is damaged.
    for server in ["server2", "server3"] {
        lab.lab("kill", server);
    }
    std::fs::remove_dir_all(lab.host_dir("server2")).unwrap();
    let log = lab.host_dir("server3").join("var/lib/k3sup/server/db/etcd/wal");
    for segment in std::fs::read_dir(log).unwrap() {
        std::fs::write(segment.unwrap().path(), [b'x'; 4096]).unwrap();
    }
    // Its node cannot be queried either.
    let key = lab.host_dir("server3").join("var/lib/k3sup/server/tls/client-admin.key");
    std::fs::write(key, "damaged").unwrap();
    let printed = lab.ok(lab.args("recover", &[]));
    assert!(printed.contains("server3: cannot read the log"), "{printed}");
    let second = assert_one_cluster(&lab, &ALL);
    assert_ne!(first, second);
    let recovered = pairs(&lab);
    written.assert_all_in(&recovered);
    more.assert_all_in(&recovered);
    assert_healthy(&lab, 3);

    // Lab hosts that are left out stay down.
    for server in ["server2", "server3"] {
        lab.lab("kill", server);
    }
    wait_for("no leader", || lab.status().filter(|status| status["leader_id"].is_null()));
    lab.ok(lab.args("recover", &["--leave-out", "server2,server3"]));
    assert_eq!(lab.wait_for_status()["members"].as_array().unwrap().len(), 1);
    let hosts = lab.ok(["lab", "ls"]);
    assert_eq!(hosts.matches(" up ").count(), 1, "{hosts}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_restore_killed_at_any_point_completes_on_rerun() {
    let mut random = Random::new();
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let writer = Writer::start(&lab, &ALL, "k");
    writer.wait_for_more(20);
    let written = writer.stop();
    let file = snapshot(&lab, "snapshot");
    let revision = snapshot_revision(&file);
    let most = max_kills();
    let (mut kills, mut ends) = (0, 0);
    let mut resumed = false;
    while kills < most {
        let lines = 1 + usize::try_from(random.below(6)).unwrap();
        let how = ["--snapshot", text(&file)];
        let how: &[&str] = if resumed { &["--resume"] } else { &how };
        if lab.killed_at_step(&lab.args("restore", how), lines) {
            kills += 1;
            resumed = is_fenced(&lab);
            continue;
        }
        ends += 1;
        resumed = false;
        check_restored(&lab, &written, revision);
    }
    let how = ["--snapshot", text(&file)];
    let how: &[&str] = if is_fenced(&lab) { &["--resume"] } else { &how };
    lab.ok(lab.args("restore", how));
    check_restored(&lab, &written, revision);
    eprintln!("{kills} kills, {} uninterrupted runs", ends + 1);
}

fn check_restored(lab: &Lab, written: &support::cluster::WriteLog, revision: i64) {
    assert_one_cluster(lab, &ALL);
    written.assert_state_of(revision, &pairs(lab));
    assert_healthy(lab, 4);
}

fn is_fenced(lab: &Lab) -> bool {
    let fence = |n: &usize| {
        lab.host_dir(&format!("server{n}")).join("var/lib/k3sup/server/fence.json").exists()
    };
    ALL.iter().any(fence)
}
