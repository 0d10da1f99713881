//! Hosts that get new addresses.

use std::collections::BTreeSet;

use crate::support::Lab;
use crate::support::cluster::{Writer, assert_same_everywhere};
use crate::support::store::{Store, retry_transient};

/// Changes the last octet of a host's address in the inventory.
fn edit(lab: &Lab, host: &str, from: u8, to: u8) {
    let line = |octet| format!("{host}: {{ansible_host: {}.{octet}}}", lab.net);
    lab.replace_in_inventory(&line(from), &line(to));
}

/// Cuts the power of hosts, which the next command starts at other addresses.
pub(crate) fn move_hosts(lab: &Lab, moves: &[(&str, u8, u8)]) {
    for (host, from, to) in moves {
        lab.lab("kill", host);
        edit(lab, host, *from, *to);
    }
}

/// Asserts that the servers have these last octets, and returns their member IDs.
#[track_caller]
fn assert_members_at(lab: &Lab, octets: [usize; 3]) -> BTreeSet<u64> {
    lab.wait_until_healthy(3, 4);
    let numbers = octets.map(|octet| octet - 10);
    assert_same_everywhere(lab, &numbers);
    let store = Store::of(lab, &numbers);
    let (_, mut members) = retry_transient("the members", || store.members());
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let environment = std::fs::read_to_string(lab.bundle().join("etcdctl.env")).unwrap();
    for (member, octet) in members.iter().zip(octets) {
        assert_eq!(member.peer_ur_ls, [format!("https://{}.{octet}:2380", lab.net)]);
        assert!(environment.contains(&format!("{}.{octet}:2379", lab.net)), "{environment}");
    }
    members.iter().map(|member| member.id).collect()
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn members_keep_their_ids_and_writes_at_new_addresses() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let ids = assert_members_at(&lab, [11, 12, 13]);

    // The inventory confuses two machines.
    edit(&lab, "server1", 11, 12);
    edit(&lab, "server2", 12, 11);
    for (command, more) in [("up", &[][..]), ("replace", &["server1"])] {
        let refusal = lab.refused(command, more, 6);
        assert!(refusal.contains("calls server1 has the node \"server2\""), "{refusal}");
    }
    edit(&lab, "server1", 12, 11);
    edit(&lab, "server2", 11, 12);

    // One server moves under load, and the others are not told.
    let writer = Writer::start(&lab, &[1, 2], "moving");
    writer.wait_for_more(5);
    move_hosts(&lab, &[("server3", 13, 33)]);
    let refusal = lab.refused("restart", &[], 6);
    assert!(refusal.contains("server3: its node still has the address"), "{refusal}");
    lab.up(&["--limit", "server3"]);
    writer.wait_for_more(5);
    let written = writer.stop();
    assert_eq!(assert_members_at(&lab, [11, 12, 33]), ids);

    // A majority swaps addresses, and the first run is interrupted.
    move_hosts(&lab, &[("server1", 11, 12), ("server2", 12, 11)]);
    assert!(lab.killed_at_step(&lab.args("up", &[]), 4));
    lab.up(&["--break-lock"]);
    assert_eq!(assert_members_at(&lab, [12, 11, 33]), ids);

    // All servers move, and one follows later. The agent keeps running.
    move_hosts(&lab, &[("server1", 12, 41), ("server2", 11, 42), ("server3", 33, 43)]);
    assert_eq!(lab.operate(&["certificate", "rotate-ca"]).status.code(), Some(6));
    let refusal = lab.refused("remove", &["agent1"], 4);
    assert!(refusal.contains("server1: its node still has the address"), "{refusal}");
    lab.up(&["--limit", "!server3"]);
    let plan = crate::support::shown(&lab.operate(&["up", "--check"]));
    let change = format!("the address of server3 changes from {0}.33 to {0}.43", lab.net);
    assert!(plan.contains(&change), "{plan}");
    lab.up(&[]);
    assert_eq!(assert_members_at(&lab, [41, 42, 43]), ids);

    // A recovery applies new addresses too.
    move_hosts(&lab, &[("server1", 41, 11), ("server2", 42, 12), ("server3", 43, 13)]);
    move_hosts(&lab, &[("agent1", 21, 51)]);
    lab.operate_ok(&["recover", "--from", "server1"]);
    assert_members_at(&lab, [11, 12, 13]);
    assert_eq!(lab.wait_for_status()["nodes"][0]["internal_ip"], format!("{}.51", lab.net));
    let store = Store::of(&lab, &[1]);
    written.assert_all_in(&retry_transient("the keys", || store.all()).1);
}
