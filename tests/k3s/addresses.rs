//! K3s hosts that get new addresses.

use crate::cluster::addresses::move_hosts;
use crate::support::{Lab, k3s};

#[track_caller]
fn assert_members_at(lab: &Lab, octets: [u8; 3]) {
    let members = lab.wait_for_status()["members"].take();
    assert_eq!(members.as_array().map(Vec::len), Some(3), "{members}");
    let members = members.to_string();
    for octet in octets {
        assert!(members.contains(&format!("{}.{octet}:2380", lab.net)), "{members}");
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn up_moves_a_minority_and_recover_moves_all() {
    let lab = k3s::lab(3, 1, "");
    lab.up(&[]);
    move_hosts(&lab, &[("server1", 11, 31), ("agent1", 21, 51)]);
    lab.up(&[]);
    assert_members_at(&lab, [31, 12, 13]);

    move_hosts(&lab, &[("server1", 31, 41), ("server2", 12, 42), ("server3", 13, 43)]);
    let refusal = lab.refused("up", &[], 6);
    assert!(refusal.contains("`k3sup-rs recover -i "), "{refusal}");
    std::fs::write(lab.host_dir("server3").join("fake-k3s-reset-fails"), "renamed").unwrap();
    let failure = lab.refused("recover", &[], 2);
    assert!(failure.contains("if the data of server3 is damaged"), "{failure}");
    lab.operate_ok(&["recover", "--from", "server2"]);
    assert_members_at(&lab, [41, 42, 43]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_working_server_keeps_its_port() {
    let lab = k3s::lab(1, 0, "");
    lab.up(&[]);
    let refusal = lab.refused("up", &["-e", "{config: {https-listen-port: 7443}}"], 6);
    assert!(refusal.contains("cannot change from 6443 to 7443"), "{refusal}");
}
