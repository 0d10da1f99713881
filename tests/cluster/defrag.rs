//! A full store is diagnosed and repaired: the built-in node's, and a real etcd in a K3s that keeps
//! crashing.

use std::fs;
use std::path::Path;

use k3sup_rs_core::pki::{Authority, CertificatePurpose, LeafSpec};
use k3sup_rs_store::rpc::client::TlsFiles;
use serde_json::{Value, json};

use crate::support::store::{Store, retry_transient};
use crate::support::{Lab, etcd, k3s, leader, shown, wait_for};

const QUOTA_BYTES: u64 = 4 * 1024 * 1024;
const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// Writes large values under the keys that `key` names until the store refuses.
fn fill(store: &Store, key: impl Fn(usize) -> String) {
    let value = "x".repeat(32 * 1024);
    for number in 0..2000 {
        let written = store.put(&key(number), &value);
        if written.is_err_and(|status| status.message().contains("database space exceeded")) {
            return;
        }
    }
    panic!("the store did not fill up");
}

/// Runs `status` or `doctor`; returns its exit code and its output.
fn diagnose(lab: &Lab, command: &str) -> (Option<i32>, String) {
    let output = lab.run([command, "-i", lab.inventory_path()]);
    (output.status.code(), shown(&output))
}

/// Repairs the store, and checks that every member has shrunk.
#[track_caller]
fn repair(lab: &Lab) -> Vec<Value> {
    let report: Value =
        serde_json::from_str(&lab.operate_ok(&["defrag", "--output", "json"])).unwrap();
    assert_eq!(report["alarm_cleared"], true, "{report:#}");
    let members = report["members"].as_array().unwrap();
    assert_eq!(members.len(), SERVERS.len(), "{report:#}");
    for member in members {
        let bytes = |field: &str| member[field].as_u64().unwrap();
        assert!(bytes("bytes") < bytes("bytes_before") / 2, "{report:#}");
        assert_eq!(bytes("quota_bytes"), QUOTA_BYTES);
    }
    members.clone()
}

fn built_in(servers: usize) -> Lab {
    let lab = Lab::new(servers, 0);
    lab.add_vars(&format!("    config: {{etcd-arg: [quota-backend-bytes={QUOTA_BYTES}]}}\n"));
    lab.up(&[]);
    lab
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_store_full_of_history_is_diagnosed_and_repaired_with_the_leader_last() {
    let lab = built_in(3);
    let store = Store::of(&lab, &[1, 2, 3]);
    retry_transient("a write", || store.put("kept", "value"));
    fill(&store, |_| "churn".to_owned());

    for command in ["status", "doctor"] {
        let (code, text) = diagnose(&lab, command);
        assert!(code == Some(1) && text.contains("k3sup-rs defrag -i"), "{text}");
    }
    let printed = lab.up(&[]);
    assert!(printed.contains("; the store refuses writes (NOSPACE"), "{printed}");
    let plan = lab.refused("defrag", &["--check"], 7);
    assert!(plan.contains("clear the NOSPACE alarm"), "{plan}");
    let unconfirmed = lab.run(["defrag", "-i", lab.inventory_path()]);
    assert_eq!(unconfirmed.status.code(), Some(9), "{}", shown(&unconfirmed));
    assert!(store.put("new", "value").is_err());

    let before = lab.wait_for_status();
    let members = repair(&lab);
    let after = lab.wait_for_status();
    assert!(
        before["term"] != after["term"] || members[2]["server"] == leader(&after),
        "{members:?}"
    );
    retry_transient("a write", || store.put("new", "value"));
    assert_eq!(store.get("kept", false).unwrap().as_deref(), Some("value"));
    assert_eq!(diagnose(&lab, "status").0, Some(0));

    // Without an alarm the cluster is serving, so defragmenting could cost availability.
    lab.lab("kill", "server3");
    let refused = lab.refused("defrag", &[], 6);
    assert!(refused.contains("server3") && refused.contains("--force"), "{refused}");
    lab.operate_ok(&["defrag", "--force"]);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_store_full_of_live_data_needs_a_larger_quota() {
    let lab = built_in(1);
    let store = Store::of(&lab, &[1]);
    fill(&store, |number| format!("live{number}"));
    let text = lab.refused("defrag", &[], 1);
    assert!(text.contains("live data") && text.contains("quota-backend-bytes"), "{text}");
    assert_eq!(diagnose(&lab, "status").0, Some(1));

    lab.replace_in_inventory(&QUOTA_BYTES.to_string(), &(4 * QUOTA_BYTES).to_string());
    lab.up(&[]);
    lab.operate_ok(&["defrag"]);
    retry_transient("a write", || store.put("new", "value"));
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn play(lab: &Lab, task: &str) {
    let path = lab.dir.path().join("play.yml");
    write(&path, &format!("- hosts: all\n  tasks:\n    - {task}\n"));
    lab.operate_ok(&["play", path.to_str().unwrap()]);
}

/// Installs and starts `tests/k3s/crashing_k3s.py` on three servers; returns a client's files.
fn install_k3s_around(etcd: &Path, lab: &Lab) -> TlsFiles {
    play(lab, "ping:");
    let addresses: Vec<String> = (1..=3).map(|number| lab.server_address(number)).collect();
    let authority = Authority::create("etcd").unwrap();
    let (common_name, sans) = ("etcd".to_owned(), addresses.clone());
    let leaf =
        LeafSpec { common_name, organization: None, sans, purpose: CertificatePurpose::Peer };
    let pair = authority.issue(&leaf).unwrap();
    let servers = || SERVERS.into_iter().zip(&addresses);
    let peers: Vec<String> =
        servers().map(|(name, address)| format!("{name}=http://{address}:2380")).collect();
    let tls = |name: &str| lab.host_dir(name).join("var/lib/rancher/k3s/server/tls/etcd");
    for (name, address) in servers() {
        let root = lab.host_dir(name);
        write(&tls(name).join("server-ca.crt"), authority.certificate());
        write(&tls(name).join("client.crt"), &pair.certificate);
        write(&tls(name).join("client.key"), pair.key.expose());
        let data = root.join("var/lib/rancher/k3s/server/db/etcd");
        write(&data.join("name"), &format!("{name}-0123abcd"));
        write(&root.join("etc/rancher/k3s/k3s.yaml"), "");
        let (data, tls, peers) = (data.display(), tls(name), peers.join(","));
        let flags = format!(
            "--name={name} --data-dir={data} --initial-cluster={peers} --client-cert-auth \
             --listen-peer-urls=http://{address}:2380 --initial-advertise-peer-urls=http://{address}:2380 \
             --listen-client-urls=https://{address}:2379 --advertise-client-urls=https://{address}:2379 \
             --listen-metrics-urls=http://{address}:2381 --quota-backend-bytes={QUOTA_BYTES} \
             --trusted-ca-file={0}/server-ca.crt --cert-file={0}/client.crt --key-file={0}/client.key",
            tls.display()
        );
        let command: Vec<&str> = etcd.to_str().into_iter().chain(flags.split(' ')).collect();
        let all: Value = servers().map(|(name, address)| (name, address.as_str())).collect();
        let settings = json!({ "address": address, "command": command, "servers": all });
        write(&root.join("etcd.json"), &settings.to_string());
        let binary = root.join("usr/local/bin/k3s");
        fs::create_dir_all(binary.parent().unwrap()).unwrap();
        fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/k3s/crashing_k3s.py"), &binary)
            .unwrap();
        let unit = format!(
            "[Service]\nRestart=always\nRestartSec=1s\nExecStart={} server --node-name {name}\n",
            binary.display()
        );
        write(&root.join("etc/systemd/system/k3s.service"), &unit);
    }
    play(lab, "service: {name: k3s, state: started}");
    let file = |name: &str| tls("server1").join(name);
    TlsFiles { ca: file("server-ca.crt"), cert: file("client.crt"), key: file("client.key") }
}

#[test]
#[ignore = "needs etcd 3.5 and Python 3: run `cargo xtask test`"]
fn a_real_etcd_is_diagnosed_and_repaired_while_k3s_keeps_crashing() {
    let etcd = etcd::etcd_program("etcd");
    let lab = k3s::lab(3, 0, "");
    let store = Store::with(&lab.endpoints(&[1, 2, 3]), &install_k3s_around(&etcd, &lab));
    wait_for("etcd", || store.put("kept", "value").ok());
    fill(&store, |_| "churn".to_owned());
    let has_crashed = |name: &&str| {
        let log = fs::read_to_string(lab.host_dir(name).join("var/log/k3s.log")).unwrap();
        log.contains("panic: ")
    };
    wait_for("every server to crash", || SERVERS.iter().all(has_crashed).then_some(()));

    for (command, expected) in [("status", 4), ("doctor", 1)] {
        let (code, text) = diagnose(&lab, command);
        assert_eq!(code, Some(expected), "{text}");
        assert!(text.contains("quota") && text.contains("k3sup-rs defrag -i"), "{text}");
        assert!(!text.contains("k3sup-rs up") && !text.contains("io.go"), "{text}");
    }

    repair(&lab);
    wait_for("a write", || store.put("new", "value").ok());
    assert_eq!(retry_transient("a read", || store.get("kept", false)).as_deref(), Some("value"));
    wait_for("a healthy cluster", || (diagnose(&lab, "status").0 == Some(0)).then_some(()));
}
