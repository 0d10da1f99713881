//! `secrets-encrypt` and `certificate rotate-ca` on adopted clusters, old versions and after interruptions.

use std::process::Command;

use serde_json::{Value, json};

use crate::k3s::adopt::{NodeInstallation, ThirdPartyCluster};
use crate::support::k3s::{self, beside, state};
use crate::support::{Lab, shown, unchanged_hosts};

const ENCRYPTED: &str = "    config: {secrets-encryption: true}\n";
const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// Returns a running lab of three servers with this K3s version and encrypted Secrets.
fn encrypted_cluster(version: &str) -> Lab {
    let lab = k3s::lab_of_version(version, 3, 0, ENCRYPTED);
    k3s::provide_ca(&lab);
    lab.up(&[]);
    lab
}

/// Runs `k3s secrets-encrypt` on a host, as an interrupted run would have, and returns its output.
fn run_on_host(lab: &Lab, host: &str, subcommand: &str) -> String {
    let root = lab.host_dir(host);
    let mut command = Command::new(root.join("usr/local/bin/k3s"));
    command.args(["secrets-encrypt", subcommand]).env("K3SUP_LAB_ROOT", &root);
    shown(&command.output().unwrap())
}

/// Makes each rotation stay active until its server has reported that `reports` times.
fn slow_down_reencryption(lab: &Lab, reports: u32) {
    std::fs::write(beside(lab, "fake-k3s-slow-reencryption"), reports.to_string()).unwrap();
}

fn key_file(lab: &Lab, host: &str) -> String {
    let path = "var/lib/rancher/k3s/server/cred/encryption-config.json";
    std::fs::read_to_string(lab.host_dir(host).join(path)).unwrap()
}

#[track_caller]
fn assert_one_key_everywhere(lab: &Lab) {
    let keys = key_file(lab, "server1");
    assert_eq!(keys.matches("aescbckey-").count(), 1, "{keys}");
    for server in SERVERS {
        assert_eq!(key_file(lab, server), keys, "{server}");
    }
    let state = state(lab);
    assert_eq!((state.get("keys_apart"), state.get("abandoned_reencryptions")), (None, None));
}

fn server_starts(lab: &Lab) -> Vec<Value> {
    state(lab)["server_starts"].as_array().unwrap().clone()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn enable_keeps_the_configuration_of_an_adopted_cluster() {
    let others = ThirdPartyCluster::new(3, 0);
    let joins = format!("server: https://{}:6443\n", others.lab.server_address(1));
    let configs = ["cluster-init: true\n", &joins, &joins]
        .map(|entry| format!("{entry}token: s3cret\ndisable: traefik\n"));
    for (host, config) in SERVERS.iter().zip(&configs) {
        others.install(
            host,
            &NodeInstallation {
                service: "k3s",
                command: "server",
                config,
                ..NodeInstallation::default()
            },
        );
    }
    others.adopt_with_fake();
    others.edit("        config:\n", "        config:\n          secrets-encryption: true\n");

    others.operate(&["secrets-encrypt", "enable"]);
    for (host, config) in SERVERS.iter().zip(&configs) {
        let path = others.lab.host_dir(host).join("etc/rancher/k3s/config.yaml");
        assert_eq!(&std::fs::read_to_string(path).unwrap(), config, "{host}");
    }
    assert_one_key_everywhere(&others.lab);
    let up = others.up(&[]);
    assert_eq!(unchanged_hosts(&up), 3, "{up}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn commands_find_an_adopted_server_with_its_own_data_directory_port_and_bind_address() {
    let others = ThirdPartyCluster::new(1, 0);
    k3s::provide_ca(&others.lab);
    let data_dir = others.lab.host_dir("server1").join("srv/k3s");
    let flags = [
        "--cluster-init",
        "--secrets-encryption",
        &format!("--data-dir={}", data_dir.display()),
        "--https-listen-port=7443",
        &format!("--bind-address={}.99", others.lab.net),
    ];
    let environment = "K3S_TOKEN=s3cret\n";
    let node = NodeInstallation {
        service: "k3s",
        command: "server",
        flags: &flags,
        environment,
        ..NodeInstallation::default()
    };
    others.install("server1", &node);
    others.adopt_with_fake();

    others.operate(&["secrets-encrypt", "rotate-keys"]);
    let status = others.ok(&["secrets-encrypt", "status", "-i", &others.adopted]);
    assert!(status.contains("aescbckey-") && status.contains("the same keys"), "{status}");
    others.operate(&["certificate", "rotate"]);
    others.operate(&["certificate", "rotate-ca"]);
    assert_eq!(state(&others.lab)["first_ca"].as_object().unwrap().len(), 1);

    // The directory is the user's choice, so it may hold more than K3s's files.
    std::fs::write(data_dir.join("notes.txt"), "mine").unwrap();
    others.operate(&["reset", "--delete-snapshots"]);
    let left: Vec<_> =
        data_dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["notes.txt"]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_interrupted_enable_is_completed_when_the_first_server_runs_only_etcd() {
    let lab = k3s::lab(3, 0, "");
    lab.replace_in_inventory("server1: {", "server1: {server_role: etcd, ");
    lab.replace_in_inventory("server2: {", "server2: {server_role: control-plane, ");
    lab.replace_in_inventory("server3: {", "server3: {server_role: control-plane, ");
    lab.up(&[]);
    lab.add_vars(ENCRYPTED);
    let enabled = run_on_host(&lab, "server2", "enable");
    assert!(enabled.contains("secrets-encryption enabled"), "{enabled}");
    let status = ["secrets-encrypt", "status", "-i", lab.inventory_path()];
    let pending = shown(&lab.run(status));
    assert!(pending.contains("was interrupted, run it again"), "{pending}");
    let check = lab.operate(&["secrets-encrypt", "enable", "--check"]);
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));

    lab.operate_ok(&["secrets-encrypt", "enable"]);
    assert_one_key_everywhere(&lab);
    assert!(lab.ok(status).contains("All servers have the same keys."));
    let starts = server_starts(&lab);
    lab.operate_ok(&["secrets-encrypt", "enable"]);
    assert_eq!(server_starts(&lab), starts, "a second run restarts nothing");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn no_server_is_restarted_while_secrets_are_being_reencrypted() {
    // Until the end of a rotation, this version has the new key on one disk only.
    let lab = encrypted_cluster("v1.34.1+k3s1");
    slow_down_reencryption(&lab, 4);
    let interrupted = run_on_host(&lab, "server2", "rotate-keys");
    assert!(interrupted.contains("deadline exceeded"), "{interrupted}");

    let starts = server_starts(&lab);
    let impatient = lab.operate(&["token", "rotate", "-e", "reencrypt_timeout=2"]);
    assert!(shown(&impatient).contains("still re-encrypting"), "{}", shown(&impatient));
    assert_eq!(server_starts(&lab), starts);

    lab.operate_ok(&["secrets-encrypt", "rotate-keys"]);
    assert_one_key_everywhere(&lab);
    assert_eq!(state(&lab)["key_rotations"], 1, "the earlier rotation is completed");
    assert_eq!(server_starts(&lab).last(), Some(&json!("server2")));

    // A rotation that outlasts K3s's own command is waited for, too.
    slow_down_reencryption(&lab, 1);
    lab.operate_ok(&["secrets-encrypt", "rotate-keys"]);
    assert_one_key_everywhere(&lab);
    assert_eq!(state(&lab)["key_rotations"], 2);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_rotation_that_k3s_abandoned_is_not_followed_by_another() {
    let lab = encrypted_cluster(k3s::VERSION);
    slow_down_reencryption(&lab, 1000);
    run_on_host(&lab, "server2", "rotate-keys");
    lab.lab("kill", "server2");
    lab.up(&[]);
    assert_eq!(state(&lab)["abandoned_reencryptions"], 1);

    // On server1 K3s would accept it, and overwrite the key that some Secrets are encrypted with.
    let refused = lab.operate(&["secrets-encrypt", "rotate-keys"]);
    assert_eq!(refused.status.code(), Some(2), "{}", shown(&refused));
    let expected = "K3s on server2 did not complete its last key rotation";
    assert!(shown(&refused).contains(expected), "{}", shown(&refused));
    assert_eq!(state(&lab)["key_rotations"], 1);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn rotations_are_refused_where_servers_copy_a_peers_disk() {
    let lab = encrypted_cluster("v1.31.6+k3s1");
    let starts = server_starts(&lab);
    for command in [["secrets-encrypt", "rotate-keys"], ["certificate", "rotate-ca"]] {
        let refused = lab.operate(&command);
        assert_eq!(refused.status.code(), Some(2), "{}", shown(&refused));
        assert!(shown(&refused).contains("1.31.7, 1.32.3 or later"), "{}", shown(&refused));
    }
    assert_eq!(server_starts(&lab), starts);
    assert_eq!(state(&lab).get("key_rotations"), None);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_single_old_server_rotates_its_key_but_not_with_a_broken_rotate_ca() {
    let lab = k3s::lab_of_version("v1.31.1+k3s1", 1, 0, ENCRYPTED);
    lab.up(&[]);
    lab.operate_ok(&["secrets-encrypt", "rotate-keys"]);
    assert_eq!(state(&lab)["key_rotations"], 1);
    let refused = shown(&lab.operate(&["certificate", "rotate-ca"]));
    assert!(refused.contains("keeps servers from starting"), "{refused}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn no_command_restarts_a_server_while_it_re_encrypts() {
    let lab = k3s::lab(1, 0, ENCRYPTED);
    lab.up(&[]);
    let newer = k3s::Release::of("v1.36.4+k3s1").write(&lab.dir.path().join("newer/k3s"));
    let changed_setting = r#"{"config": {"secrets-encryption": true, "debug": true}}"#;
    let commands: [&[&str]; 4] = [
        &["restart"],
        &["reboot", "--all"],
        &["up", "-e", changed_setting],
        &["upgrade", "--to", &newer],
    ];
    for command in commands {
        slow_down_reencryption(&lab, 1);
        run_on_host(&lab, "server1", "rotate-keys");
        assert!(state(&lab).to_string().contains(r#""reencryption""#), "no rotation is active");
        let starts = server_starts(&lab).len();
        lab.operate_ok(command);
        assert_eq!(server_starts(&lab).len(), starts + 1, "{command:?}");
        assert_eq!(state(&lab).get("abandoned_reencryptions"), None, "{command:?}");
    }
}
