//! Restarts, removes and replaces nodes, and grows a single server to three, with real processes
//! and a continuously writing client. No acknowledged write is lost, and the servers remain one
//! cluster.

use std::os::unix::fs::MetadataExt as _;
use std::time::Instant;

use serde_json::Value as Json;

use crate::support::cluster::{Writer, assert_one_cluster};
use crate::support::seed::{Random, max_kills};
use crate::support::store::Store;
use crate::support::{Lab, leader, shown, unchanged_hosts, wait_for};

fn member_id(status: &Json, node: &str) -> String {
    let members = status["members"].as_array().unwrap();
    let own = members.iter().find(|member| {
        member["name"].as_str().is_some_and(|name| name.starts_with(&format!("{node}-")))
    });
    own.unwrap()["id"].as_str().unwrap().to_owned()
}

/// Removes the line of `host` from the inventory.
fn remove_from_inventory(lab: &Lab, host: &str) {
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let rest: Vec<&str> =
        text.lines().filter(|line| !line.contains(&format!(" {host}:"))).collect();
    std::fs::write(&lab.inventory, rest.join("\n") + "\n").unwrap();
}

/// Returns the PID of a host's node.
fn pid(lab: &Lab, host: &str, service: &str) -> String {
    let file = lab.host_dir(host).join(format!("run/{service}.pid"));
    let text = std::fs::read_to_string(file).unwrap();
    text.split_whitespace().next().unwrap().to_owned()
}

/// Asserts that all acknowledged writes are present and that the servers form one cluster.
#[track_caller]
fn assert_no_writes_lost(lab: &Lab, writer: Writer, servers: &[usize]) {
    writer.wait_for_more(5);
    let written = writer.stop();
    assert_one_cluster(lab, servers);
    let (_, pairs) = wait_for("a read", || Store::of(lab, servers).all().ok());
    written.assert_all_in(&pairs);
}

#[track_caller]
fn assert_up_changes_nothing(lab: &Lab, hosts: usize) {
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), hosts, "{again}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_restart_is_one_server_at_a_time_and_the_leader_last() {
    let lab = Lab::new(3, 2);
    lab.up(&[]);
    lab.wait_until_healthy(3, 5);
    let before: Vec<String> = (1..=3).map(|n| pid(&lab, &format!("server{n}"), "k3sup")).collect();
    let agent_before = pid(&lab, "agent1", "k3sup-agent");

    wait_for("a check that puts the leader last", || {
        let leads = leader(&lab.wait_until_healthy(3, 5));
        let check = lab.operate(&["restart", "--check", "-v"]);
        // An election happened in the meantime: there is now no leader, or a different one.
        if shown(&check).contains("has no leader that a quorum follows") {
            return None;
        }
        assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
        if leader(&lab.wait_until_healthy(3, 5)) != leads {
            return None;
        }
        let text = String::from_utf8_lossy(&check.stdout).into_owned();
        let plays: Vec<&str> = text.lines().filter(|line| line.contains("leader last")).collect();
        assert_eq!(plays.len(), 3, "{text}");
        assert!(plays[2].contains(&format!("last: {leads}")), "{leads} leads: {text}");
        Some(())
    });
    assert_eq!(pid(&lab, "server1", "k3sup"), before[0], "a check restarts nothing");

    let writer = Writer::start(&lab, &[1, 2, 3], "during-restart");
    writer.wait_for_more(5);
    let hands_over = || {
        let leads = leader(&lab.wait_until_healthy(3, 5));
        lab.operate_ok(&["restart"]);
        // An unrelated election may have returned leadership to the same server.
        leader(&lab.wait_until_healthy(3, 5)) != leads
    };
    assert!((0..3).any(|_| hands_over()), "the former leader must return as a follower");
    for (at, old) in before.iter().enumerate() {
        assert_ne!(pid(&lab, &format!("server{}", at + 1), "k3sup"), *old);
    }
    assert_ne!(pid(&lab, "agent1", "k3sup-agent"), agent_before);
    assert_no_writes_lost(&lab, writer, &[1, 2, 3]);
    assert_up_changes_nothing(&lab, 5);
    a_linked_drop_in_is_undone_without_a_loss(&lab);
}

fn a_linked_drop_in_is_undone_without_a_loss(lab: &Lab) {
    let directory = lab.host_dir("agent1").join("etc/k3sup/config.yaml.d");
    std::fs::create_dir_all(&directory).unwrap();
    let [link, earlier, rejected] =
        ["", ".rejected", ".rejected.2"].map(|suffix| directory.join(format!("mine.yaml{suffix}")));
    let (target, edit) = (lab.dir.path().join("mine.yaml"), "debug: false\nlog: /dev/null/log\n");
    std::fs::write(&target, "debug: true\n").unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();
    std::fs::write(&earlier, "earlier").unwrap();
    // The node skips what macOS copies beside a file, so that is no obstacle.
    std::fs::write(directory.join("._mine.yaml"), "\0\u{5}Mac OS X").unwrap();
    lab.operate_ok(&["restart", "--limit", "agent1"]);

    std::fs::write(&target, edit).unwrap();
    // An edit in the first second of a node does not count as one.
    let later = std::time::SystemTime::now() + std::time::Duration::from_secs(5);
    std::fs::File::open(&target).unwrap().set_modified(later).unwrap();
    let text = lab.refused("restart", &["--limit", "agent1"], 2);
    assert!(text.contains("It is ready again") && text.contains("mine.yaml.rejected.2"), "{text}");
    assert_eq!(std::fs::read_link(rejected).unwrap(), target);
    let [restored, kept, earlier] =
        [&link, &target, &earlier].map(|it| std::fs::read_to_string(it).unwrap());
    assert_eq!(serde_json::from_str::<Json>(&restored).unwrap().to_string(), r#"{"debug":"true"}"#);
    assert_eq!((kept.as_str(), earlier.as_str()), (edit, "earlier"));
    assert_eq!(link.symlink_metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn remove_deletes_a_node_everywhere_and_refuses_the_last_server() {
    let lab = Lab::new(3, 2);
    lab.up(&[]);
    lab.wait_until_healthy(3, 5);
    let writer = Writer::start(&lab, &[1, 2], "during-remove");
    let printed = lab.operate_ok(&["remove", "agent2"]);
    assert!(
        printed.contains("inventory.yaml:") && printed.contains("agent2: {ansible_host"),
        "{printed}"
    );
    lab.wait_until_healthy(3, 4);
    assert!(!lab.host_dir("agent2").join("var/lib/k3sup").exists());
    remove_from_inventory(&lab, "agent2");

    // Remove a dead server, whose host cannot be cleaned up.
    lab.lab("kill", "server3");
    let status = lab.wait_for_status();
    let refused = lab.operate(&["remove", "server1"]);
    assert_eq!(refused.status.code(), Some(6), "{}", shown(&refused));
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(why.contains("1 of 2 voters are left and 2 are needed: server3 is down"), "{why}");
    lab.operate_ok(&["remove", "server3"]);
    remove_from_inventory(&lab, "server3");
    let status_after = lab.wait_until_healthy(2, 3);
    assert_eq!(status["cluster_id"], status_after["cluster_id"]);
    // The `server:` setting of the other servers points to a remaining server.
    for host in ["server1", "server2"] {
        let file = lab.host_dir(host).join("etc/k3sup/config.yaml.d/bootstrap.yaml");
        let text = std::fs::read_to_string(file).unwrap();
        assert!(!text.contains(&lab.server_address(3)), "{text}");
    }
    assert_no_writes_lost(&lab, writer, &[1, 2]);

    lab.operate_ok(&["remove", "server2"]);
    remove_from_inventory(&lab, "server2");
    lab.wait_until_healthy(1, 2);
    let last = lab.operate(&["remove", "server1"]);
    assert_eq!(last.status.code(), Some(6), "{}", shown(&last));
    let why = String::from_utf8_lossy(&last.stderr).into_owned();
    assert!(why.contains("server1 is the only server") && why.contains("reset"), "{why}");
    let unknown = lab.operate(&["remove", "server9"]);
    assert_eq!(unknown.status.code(), Some(5), "{}", shown(&unknown));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn several_nodes_are_checked_together_and_leave_in_one_run() {
    let lab = Lab::new(3, 2);
    lab.up(&[]);
    lab.wait_until_healthy(3, 5);
    for host in ["server3", "agent2"] {
        lab.lab("kill", host);
    }
    lab.refused("remove", &["agent1", "agent9"], 5);
    lab.refused("remove", &["server1", "server2", "server3"], 6);
    let refusal = lab.refused("remove", &["agent1", "server2"], 6);
    assert!(refusal.contains("server3 is down"), "{refusal}");
    assert!(lab.host_dir("agent1").join("var/lib/k3sup").exists());

    let printed = lab.operate_ok(&["remove", "server2", "agent1", "agent2", "server3"]);
    let last = "Removed server2, agent1, agent2, server3; 1 of 1 node is ready.";
    assert!(printed.contains(last) && printed.contains("agent2: {ansible_host"), "{printed}");
    assert!(!lab.host_dir("agent1").join("var/lib/k3sup").exists());
    lab.wait_until_healthy(1, 1);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_server_is_replaced_by_itself_at_a_new_address_and_by_another() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let first = lab.wait_until_healthy(3, 4);
    let writer = Writer::start(&lab, &[1], "during-replace");

    // Replace a server on the same host: first with a healthy node, then with an empty disk.
    lab.operate_ok(&["replace", "server2"]);
    let second = lab.wait_until_healthy(3, 4);
    assert_ne!(member_id(&first, "server2"), member_id(&second, "server2"));
    lab.lab("kill", "server2");
    std::fs::remove_dir_all(lab.host_dir("server2").join("var/lib/k3sup")).unwrap();
    lab.lab("start", "server2");
    lab.operate_ok(&["replace", "server2"]);
    let third = lab.wait_until_healthy(3, 4);
    assert_ne!(member_id(&second, "server2"), member_id(&third, "server2"));
    assert_up_changes_nothing(&lab, 4);

    // The inventory is right, so no advice edits it.
    let taken = format!("{}.11", lab.net);
    let refusal = lab.refused("replace", &["server3", "--with", &taken], 6);
    assert!(refusal.contains("an empty host's own address"), "{refusal}");
    assert!(refusal.contains("to reuse a host of another cluster"), "{refusal}");
    assert!(!refusal.contains("ansible_host"), "{refusal}");

    // The same name on a new host.
    lab.lab("kill", "server3");
    std::fs::remove_dir_all(lab.host_dir("server3")).unwrap();
    let gone = lab.operate(&["replace", "server3"]);
    assert_eq!(gone.status.code(), Some(4), "{}", shown(&gone));
    let address = format!("{}.33", lab.net);
    let printed = lab.operate_ok(&["replace", "server3", "--with", &address]);
    assert!(printed.contains(&format!("server3 is now at {address}")), "{printed}");
    // With the old inventory, any command would restart the lab's host at its old address.
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let edited = text.replace(
        &format!("server3: {{ansible_host: {}.13}}", lab.net),
        &format!("server3: {{ansible_host: {address}}}"),
    );
    assert_ne!(text, edited);
    std::fs::write(&lab.inventory, &edited).unwrap();
    let fourth = lab.wait_until_healthy(3, 4);
    assert_ne!(member_id(&third, "server3"), member_id(&fourth, "server3"));
    assert_up_changes_nothing(&lab, 4);

    // A new name on a new host, while the old server is running.
    let missing = lab.operate(&["replace", "server3", "--with", "server4"]);
    assert_eq!(missing.status.code(), Some(5), "{}", shown(&missing));
    let with_four = edited.replace(
        "        server3:",
        &format!("        server4: {{ansible_host: {}.14}}\n        server3:", lab.net),
    );
    std::fs::write(&lab.inventory, &with_four).unwrap();
    let printed = lab.operate_ok(&["replace", "server3", "--with", "server4"]);
    assert!(printed.contains("server4 has replaced server3"), "{printed}");
    let fifth = lab.wait_until_healthy(3, 4);
    assert!(!member_id(&fifth, "server4").is_empty());
    remove_from_inventory(&lab, "server3");
    assert_up_changes_nothing(&lab, 4);
    assert_eq!(first["cluster_id"], fifth["cluster_id"]);
    assert_no_writes_lost(&lab, writer, &[1, 2, 4]);

    // An agent can be replaced too.
    lab.operate_ok(&["replace", "agent1"]);
    lab.wait_until_healthy(3, 4);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_replacement_killed_at_any_point_completes_on_rerun() {
    let mut random = Random::new();
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let cluster = lab.wait_until_healthy(3, 3)["cluster_id"].clone();
    let started = Instant::now();
    lab.operate_ok(&["replace", "server3"]);
    let whole_run = started.elapsed();
    lab.wait_until_healthy(3, 3);
    let writer = Writer::start(&lab, &[1, 2, 3], "during-kills");
    let most = max_kills();
    let mut kills = 0;
    while kills < most {
        let status = lab.wait_until_healthy(3, 3);
        // Replace any server, whether or not it is the leader.
        let victim = format!("server{}", 1 + random.below(3));
        eprintln!("replace {victim}, {} leads", leader(&status));
        let mut over = false;
        while kills < most && !over {
            over = lab.killed_after(&["replace", &victim], random.upto(whole_run));
            kills += usize::from(!over);
        }
        if !over {
            lab.operate_ok(&["replace", &victim]);
        }
        let status = lab.wait_until_healthy(3, 3);
        assert_eq!(status["cluster_id"], cluster, "{status:#}");
    }
    assert_up_changes_nothing(&lab, 3);
    assert_no_writes_lost(&lab, writer, &[1, 2, 3]);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_single_server_becomes_the_first_of_three_with_its_data() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    // Configure the server as if it had been started manually, without `cluster-init`.
    let bootstrap = lab.host_dir("server1").join("etc/k3sup/config.yaml.d/bootstrap.yaml");
    std::fs::write(&bootstrap, "# nothing\n").unwrap();
    lab.operate_ok(&["restart"]);
    let cluster = lab.wait_until_healthy(1, 1)["cluster_id"].clone();
    let writer = Writer::start(&lab, &[1], "from-one-to-three");
    writer.wait_for_more(20);
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let more = format!(
        "        server2: {{ansible_host: {net}.12}}\n        server3: {{ansible_host: {net}.13}}\n",
        net = lab.net
    );
    std::fs::write(&lab.inventory, text + &more).unwrap();
    let printed = lab.up(&[]);
    assert!(!printed.contains(" : failed"), "{printed}");
    let status = lab.wait_until_healthy(3, 3);
    assert_eq!(status["cluster_id"], cluster);
    assert_no_writes_lost(&lab, writer, &[1, 2, 3]);
    assert_up_changes_nothing(&lab, 3);
}

#[test]
#[ignore = "slow: replaces a server"]
fn a_server_with_unreadable_data_is_not_taken_for_a_new_one() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    lab.lab("stop", "server3");
    let identity = lab.host_dir("server3").join("var/lib/k3sup/server/db/etcd/identity.json");
    std::fs::remove_file(&identity).unwrap();
    let printed = lab.refused("up", &[], 6);
    assert!(printed.contains("identity.json is missing") && !identity.exists(), "{printed}");
    lab.wait_for_status();
    lab.operate_ok(&["replace", "server3"]);
    lab.wait_until_healthy(3, 3);

    // A restore sets such data aside, so the server joins anew in its rollback.
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    lab.lab("stop", "server3");
    std::fs::remove_file(&identity).unwrap();
    lab.operate_ok(&["restore", "--snapshot", "latest"]);
    lab.operate_ok(&["restore", "--rollback"]);
    lab.wait_until_healthy(3, 3);
}
