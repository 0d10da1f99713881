//! Commands on a control node whose state is missing or outdated.

use std::fs;
use std::path::Path;

use k3sup_rs_core::pki::Token;
use k3sup_rs_node::node::snapshots::bundle::{self, BundleCryptoKey};

use crate::support::{Lab, k3s, shown};

const KEY: &str = "--passphrase-file passphrase";

/// Runs a command without naming an inventory, asserts its exit code, and returns its output.
#[track_caller]
fn run_alone(lab: &Lab, code: i32, line: &str) -> String {
    let output = lab.run(line.split(' '));
    assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
    shown(&output)
}

#[track_caller]
fn run(lab: &Lab, code: i32, line: &str) -> String {
    run_alone(lab, code, &format!("{line} -i {}", lab.inventory_path()))
}

#[track_caller]
fn prints(lab: &Lab, code: i32, line: &str, expected: &str) {
    let output = run(lab, code, line);
    assert!(output.contains(expected), "{line} does not print `{expected}`: {output}");
}

/// Replaces the control node's state with `files`.
fn set_state(lab: &Lab, files: &[(&str, &str)]) {
    fs::create_dir_all(lab.bundle()).unwrap();
    fs::remove_dir_all(lab.bundle()).unwrap();
    for (name, text) in files {
        fs::create_dir_all(lab.bundle()).unwrap();
        fs::write(lab.bundle().join(name), text).unwrap();
    }
}

fn password_in(file: &Path) -> String {
    Token::parse(&fs::read_to_string(file).unwrap()).unwrap().password.expose().to_owned()
}

fn stored_password(lab: &Lab) -> String {
    password_in(&lab.bundle().join("token"))
}

fn commands_use_the_servers_token(lab: &Lab) {
    let password = stored_password(lab);
    let foreign = format!("K10{}::server:foreign", "0".repeat(64));
    let stale = [("token", &*foreign), ("token.next", "abandoned"), ("ca.crt", "foreign")];
    let token = lab.ok(["token", "show", "-i", lab.inventory_path()]);
    let playbook = "[{hosts: server1, tasks: [debug: {msg: 'is {{ cluster.token[67:] }}'}]}]";
    fs::write(lab.dir.path().join("print.yml"), playbook).unwrap();
    for state in [&[][..], &stale] {
        for (line, expected) in [
            ("up --yes", "nothing to change"),
            ("up --yes --limit agents", "nothing to change"),
            ("token show", token.trim()),
            ("render cloud-init --host agent1 --with-token", &token[..67]),
            ("play print.yml", "is ::server:********"),
        ] {
            set_state(lab, state);
            prints(lab, 0, line, expected);
            assert_eq!(stored_password(lab), password, "{line}");
        }
    }
    set_state(lab, &[]);
    run(lab, 0, "up --check");
    prints(lab, 6, "up --yes -e token=mistaken", "is not the token that the servers have");
    let doctor = shown(&lab.run(["doctor", "-i", lab.inventory_path(), "-e", "token=mistaken"]));
    assert!(doctor.contains("is not the token that the servers have"), "{doctor}");
    assert!(!lab.bundle().exists());
}

fn up_repairs_wrong_token_files(lab: &Lab, path: &str) {
    let files = ["server1", "agent1"].map(|host| lab.host_dir(host).join(path));
    let passwords = || files.each_ref().map(|file| password_in(file));
    let before = passwords();
    set_state(lab, &[("token", "invented")]);
    for (host, file) in ["server1", "agent1"].into_iter().zip(&files) {
        fs::write(file, "invented\n").unwrap();
        lab.lab("kill", host);
    }
    prints(lab, 0, "up --yes", "is kept for older snapshots");
    assert_eq!(passwords(), before);
    prints(lab, 0, "up --yes", "nothing to change");
}

fn a_bundle_has_the_token_of_its_snapshot(lab: &Lab) {
    let old = stored_password(lab);
    fs::write(lab.dir.path().join("passphrase"), "passphrase").unwrap();
    run(lab, 0, "snapshot save");
    set_state(lab, &[]);
    prints(lab, 0, "token rotate --yes", "The old token is kept");
    let fetch = format!("snapshot fetch latest --file old.age {KEY}");
    set_state(lab, &[]);
    prints(lab, 6, &fetch, "no bundle was written");
    prints(lab, 0, "snapshot verify", "no token on the servers or on this machine opens");
    // This control node has missed the rotation.
    set_state(lab, &[("token", &old)]);
    run(lab, 0, &fetch);
    assert_ne!(stored_password(lab), old);
    run(lab, 0, &format!("snapshot verify old.age {KEY}"));
}

fn a_restore_and_its_rollback_need_no_state(lab: &Lab) {
    let new = stored_password(lab);
    set_state(lab, &[]);
    run(lab, 0, &format!("restore --yes --snapshot old.age {KEY}"));
    assert_eq!(stored_password(lab), new);
    set_state(lab, &[]);
    let verification = run(lab, 0, "snapshot verify --all");
    assert!(
        verification.contains("before-restore") && !verification.contains("opens before-restore"),
        "{verification}"
    );
    set_state(lab, &[]);
    run(lab, 0, "restore --yes --rollback");
    set_state(lab, &[]);
    prints(lab, 0, "up --yes", "nothing to change");
    assert_eq!(stored_password(lab), new);
}

fn files_are_read_without_an_inventory(lab: &Lab) {
    let path = |name: &str| lab.dir.path().join(name);
    let key = BundleCryptoKey::Passphrase("passphrase".into());
    let mut manifest = bundle::open(&path("old.age"), &key, |_| path("copy.db")).unwrap();
    manifest.token.as_mut().unwrap().0 = "invented".into();
    let mut snapshot = fs::File::open(path("copy.db")).unwrap();
    bundle::seal(&path("wrong.age"), &manifest, &mut snapshot, &key).unwrap();
    prints(lab, 1, &format!("snapshot verify wrong.age {KEY}"), "does not open its snapshot");

    fs::create_dir(path("inventories")).unwrap();
    fs::copy(&lab.inventory, path("inventories/one.yaml")).unwrap();
    fs::rename(&lab.inventory, path("inventories/two.yaml")).unwrap();
    assert!(run_alone(lab, 5, "snapshot diff copy.db").contains("found several inventories"));
    run_alone(lab, 0, "snapshot show copy.db");
    run_alone(lab, 0, "snapshot diff copy.db copy.db");
    run_alone(lab, 0, "snapshot verify copy.db");
    fs::rename(path("inventories/two.yaml"), &lab.inventory).unwrap();
}

/// A rotation through one node leaves the old token in the files of the other servers.
fn the_store_decides_between_servers(lab: &Lab) {
    let data = |host: &str| lab.host_dir(host).join("var/lib/k3sup");
    let node = format!("{} --server {}:6443", data("server2").display(), lab.server_address(2));
    run_alone(lab, 0, &format!("token rotate --data-dir {node}"));
    let new = password_in(&data("server2").join("server/token"));
    lab.up(&[]);
    assert_eq!(password_in(&data("server1").join("server/token")), new);
    assert_eq!(stored_password(lab), new);
}

fn damaged_credentials_are_noticed(lab: &Lab) {
    let file = |host: &str, name: &str| lab.host_dir(host).join("var/lib/k3sup/server").join(name);
    fs::write(file("server1", "token"), "").unwrap();
    lab.up(&[]);
    assert_eq!(password_in(&file("server1", "token")), stored_password(lab));

    for server in ["server1", "server2"] {
        fs::remove_file(file(server, "tls/client-ca.key")).unwrap();
    }
    prints(lab, 6, &format!("restore --yes --snapshot old.age {KEY}"), "client-ca.key is missing");
    lab.wait_until_healthy(2, 3);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_built_in_node_needs_no_state_on_the_control_node() {
    let lab = Lab::new(2, 1);
    lab.up(&[]);
    commands_use_the_servers_token(&lab);
    set_state(&lab, &[("etcdctl.env", ""), ("ca.crt", "outdated")]);
    lab.up(&[]);
    assert!(fs::read_to_string(lab.bundle().join("ca.crt")).unwrap().contains("CERTIFICATE"));
    up_repairs_wrong_token_files(&lab, "etc/k3sup/token");
    the_store_decides_between_servers(&lab);
    run(&lab, 0, "snapshot save");
    set_state(&lab, &[]);
    prints(&lab, 0, "snapshot rehearse", "the token opens its bootstrap data");
    a_bundle_has_the_token_of_its_snapshot(&lab);
    files_are_read_without_an_inventory(&lab);
    a_restore_and_its_rollback_need_no_state(&lab);
    damaged_credentials_are_noticed(&lab);

    for server in ["server1", "server2"] {
        lab.lab("kill", server);
        fs::remove_dir_all(lab.host_dir(server)).unwrap();
    }
    set_state(&lab, &[]);
    prints(&lab, 6, "up --yes", "these agents belong to a cluster: agent1");
    run(&lab, 0, &format!("restore --yes --snapshot old.age {KEY}"));
    lab.wait_until_healthy(2, 3);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn k3s_needs_no_state_on_the_control_node() {
    let lab = k3s::lab(1, 1, "");
    k3s::provide_ca(&lab);
    set_state(&lab, &[("token", "of-another-cluster")]);
    lab.up(&[]);
    assert_ne!(stored_password(&lab), "of-another-cluster");
    commands_use_the_servers_token(&lab);
    up_repairs_wrong_token_files(&lab, "etc/rancher/k3s/token");
    a_bundle_has_the_token_of_its_snapshot(&lab);
    run(&lab, 0, "snapshot fetch latest --plain --file renamed.db");
    prints(&lab, 7, "restore --check --snapshot renamed.db", "age unknown");
    a_restore_and_its_rollback_need_no_state(&lab);
}
