//! A K3s restore refuses foreseeable errors, works across rotations, and can be rolled back after
//! any failure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::k3s::adopt::ThirdPartyCluster;
use crate::k3s::lifecycle::install_as_k3s_ansible;
use crate::support::k3s::{self, Release, kubectl, state};
use crate::support::k3s_lifecycle::{SERVERS, edit};
use crate::support::{Lab, shown, unchanged_hosts};

fn server_dir(lab: &Lab, host: &str) -> PathBuf {
    lab.host_dir(host).join("var/lib/rancher/k3s/server")
}

fn configmaps(lab: &Lab) -> String {
    kubectl(lab, "server1", &["get", "configmaps"]).unwrap().trim().replace('\n', " ")
}

fn create(lab: &Lab, name: &str) {
    kubectl(lab, "server1", &["create", "configmap", name]).unwrap();
}

/// Returns the configuration, binaries and credentials of all servers.
fn files(lab: &Lab) -> BTreeMap<PathBuf, Vec<u8>> {
    fn collect(path: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
        // The history records the restore and its rollback.
        if path.is_file() && !path.ends_with("k3sup-history.json") {
            found.insert(path.to_owned(), std::fs::read(path).unwrap());
        }
        std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|entry| collect(&entry.path(), found));
    }
    let mut found = BTreeMap::new();
    for host in SERVERS {
        let (root, server) = (lab.host_dir(host), server_dir(lab, host));
        for path in [
            root.join("etc"),
            root.join("usr"),
            server.join("tls"),
            server.join("cred"),
            server.join("token"),
        ] {
            collect(&path, &mut found);
        }
    }
    found
}

/// Returns an adopted cluster with a snapshot, and an object that is newer than the snapshot.
fn adopted_cluster() -> ThirdPartyCluster {
    let others = ThirdPartyCluster::new(3, 1);
    k3s::provide_ca(&others.lab);
    install_as_k3s_ansible(&others);
    others.adopt_with_fake();
    create(&others.lab, "saved");
    others.ok(&["snapshot", "save", "-i", &others.adopted]);
    create(&others.lab, "later");
    others
}

#[track_caller]
fn fails(others: &ThirdPartyCluster, args: &[&str], code: i32) -> String {
    let output = others.run(&[args, &["-i", &others.adopted, "--yes"]].concat());
    assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    shown(&output)
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn settings_that_cannot_work_are_refused_before_anything_stops() {
    let others = adopted_cluster();
    let (lab, processes) = (&others.lab, others.processes());
    let config = |host: &str| lab.host_dir(host).join("etc/rancher/k3s/config.yaml");
    let restore = ["restore", "--snapshot", "latest"];
    let refuse = |host: &str, line: &str, expected: &str| {
        let with_line = format!("token: s3cret\n{line}\n");
        edit(&config(host), "token: s3cret\n", &with_line);
        let output = fails(&others, &restore, 6);
        assert!(output.contains(expected) && output.contains("nothing was stopped"), "{output}");
        edit(&config(host), &with_line, "token: s3cret\n");
    };
    refuse(
        "server2",
        "node-ip: 192.0.2.7",
        "server2: the node address 192.0.2.7 is not an address of this host",
    );
    refuse(
        "server3",
        "agent-token-file: /no/such/file",
        "server3: `agent-token-file` is /no/such/file",
    );
    refuse("server1", "node-ip: 10.0.0.331", "server1: the node address 10.0.0.331 is not");
    refuse("server3", "data-dir: data", "server3: `data-dir` is the relative path");
    refuse("server2", "disable: [traefik", "config.yaml is not valid YAML");
    refuse("server2", "datastore-endpoint: postgres://db.example.com/k3s", "external datastore");

    // Settings that need facts are otherwise first used after the servers have stopped.
    let output = fails(
        &others,
        &[
            &restore[..],
            &["-e", r#"{"config": "{{ {'cluster-init': ansible_hostname | length > 0} }}"}"#],
        ]
        .concat(),
        5,
    );
    assert!(
        output.contains("`cluster-init` cannot be set") && output.contains("nothing was changed"),
        "{output}"
    );
    let output = fails(&others, &[&restore[..], &["--passphrase-file", "passphrase"]].concat(), 5);
    assert!(output.contains("there is no file latest"), "{output}");
    assert_eq!(others.processes(), processes);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_rollback_undoes_a_reset_that_failed_at_any_stage() {
    let others = adopted_cluster();
    let lab = &others.lab;
    let (before, agent) = (files(lab), state(lab)["alive"]["agent1"].clone());
    // The restore also replaces the first server's binary.
    let other = format!(
        "k3s_binary={}",
        Release::of("v1.36.4+k3s1").write(&lab.dir.path().join("other/k3s"))
    );
    let fault = lab.host_dir("server2").join("fake-k3s-reset-fails");
    let snapshots = std::fs::read_dir(server_dir(lab, "server1").join("db/snapshots")).unwrap();
    let snapshot = snapshots.flatten().next().unwrap().path();
    let restore = ["restore", "--snapshot", snapshot.to_str().unwrap(), "--to", "server2"];
    for stage in ["start", "moved", "unpacked", "renamed"] {
        std::fs::write(&fault, stage).unwrap();
        let output = fails(&others, &[&restore[..], &["-e", &other]].concat(), 2);
        assert!(output.contains("no space left on device"), "{output}");
        others.operate(&["restore", "--rollback"]);
        assert_eq!(configmaps(lab), "saved later", "{stage}");
        let after = files(lab);
        // The first operation on an adopted cluster adds these records.
        let is_record = |it: &Path| {
            let names = ["k3sup-identity.json", "k3sup-digest-key.json", "k3sup-needs-data.conf"];
            names.iter().any(|name| it.ends_with(name))
        };
        let paths = before.keys().chain(after.keys().filter(|it| !is_record(it)));
        let changed: Vec<_> = paths.filter(|it| before.get(*it) != after.get(*it)).collect();
        assert!(changed.is_empty(), "{stage}: {changed:#?}");
    }
    assert_eq!(state(lab)["alive"]["agent1"], agent, "the agent was restarted");

    fails(&others, &restore, 2);
    std::fs::remove_file(fault).unwrap();
    others.operate(&["restore", "--resume"]);
    assert_eq!(configmaps(lab), "saved");
    assert_ne!(state(lab)["alive"]["agent1"], agent, "the agent has kept its caches");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_rollback_leaves_empty_hosts_empty() {
    let lab = k3s::lab(1, 0, "");
    lab.up(&[]);
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    lab.ok([
        "snapshot",
        "fetch",
        "latest",
        "--plain",
        "--file",
        "snapshot.db",
        "-i",
        lab.inventory_path(),
    ]);
    lab.operate_ok(&["reset"]);
    std::fs::write(lab.host_dir("server1").join("fake-k3s-reset-fails"), "renamed").unwrap();
    lab.refused("restore", &["--snapshot", "snapshot.db"], 2);
    lab.operate_ok(&["restore", "--rollback"]);
    for entry in ["db/etcd", "tls", "cred", "fence.json"] {
        assert!(!server_dir(&lab, "server1").join(entry).exists(), "{entry}");
    }
}

/// Restores the snapshot after `rotate`, and rolls that back. Each time all nodes must be able to start again.
fn restore_across(rotate: &[&str]) {
    let others = adopted_cluster();
    let lab = &others.lab;
    let tokens = || {
        SERVERS.map(|host| std::fs::read_to_string(server_dir(lab, host).join("token")).unwrap())
    };
    let old = tokens();
    others.operate(rotate);
    let new = tokens();
    assert_ne!(old, new);
    // The restore brings back the CA, whose hash is part of the token, but not the password.
    let password = |token: &str| token.rsplit(':').next().unwrap().to_owned();
    let old = old.map(|token| token.replace(&password(&token), &password(&new[0])));
    let mut restore = vec!["restore", "--snapshot", "latest"];
    if rotate.contains(&"rotate-ca") {
        let refusal = others.run(&[&restore[..], &["--yes", "-i", &others.adopted]].concat());
        assert!(shown(&refusal).contains("add --allow-old-cas"), "{}", shown(&refusal));
        restore.push("--allow-old-cas");
    }
    for (command, token, objects) in
        [(&restore[..], old, "saved"), (&["restore", "--rollback"], new, "saved later")]
    {
        others.operate(command);
        assert_eq!((tokens(), configmaps(lab).as_str()), (token.clone(), objects));
        let kept = others.ok(&["token", "show", "-i", &others.adopted]);
        assert!(token[0].ends_with(kept.rsplit(':').next().unwrap()), "{command:?}");
        others.operate(&["restart"]);
        let output = others.up(&[]);
        assert_eq!(unchanged_hosts(&output), 4, "{output}");
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_restore_goes_across_a_token_rotation() {
    restore_across(&["token", "rotate"]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_restore_goes_across_a_ca_rotation() {
    restore_across(&["certificate", "rotate-ca"]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_restore_goes_across_enabling_and_rotating_encryption() {
    let lab = k3s::lab(3, 0, "    config: {secrets-encryption: false}\n");
    k3s::provide_ca(&lab);
    let keys = || {
        let read = |host| {
            std::fs::read_to_string(server_dir(&lab, host).join("cred/encryption-config.json"))
                .unwrap()
        };
        let [first, second, third] = SERVERS.map(read);
        assert!(first == second && first == third, "{first}\n{second}\n{third}");
        first
    };
    let save = |name: &str| {
        lab.ok(["snapshot", "save", "--name", name, "-i", lab.inventory_path()]);
        lab.ok([
            "snapshot",
            "fetch",
            "latest",
            "--plain",
            "--file",
            name,
            "-i",
            lab.inventory_path(),
        ]);
    };
    lab.up(&[]);
    save("plaintext");
    lab.replace_in_inventory("secrets-encryption: false", "secrets-encryption: true");
    lab.operate_ok(&["secrets-encrypt", "enable"]);
    let old = keys();
    save("encrypted");
    lab.operate_ok(&["secrets-encrypt", "rotate-keys"]);
    assert_ne!(keys(), old);

    lab.operate_ok(&["restore", "--snapshot", "encrypted"]);
    assert_eq!(keys(), old);
    lab.operate_ok(&["restore", "--snapshot", "plaintext"]);
    let clusters = state(&lab)["clusters"].clone();
    let cluster = clusters.as_object().unwrap().values().next().unwrap();
    assert_eq!(cluster["encryption"]["encryption-config.json"][0], old, "the datastore's keys");
    assert_eq!((keys(), state(&lab).get("keys_apart")), (old, None));

    lab.replace_in_inventory("secrets-encryption: true", "secrets-encryption: false");
    let printed = lab.refused("up", &[], 2);
    assert!(printed.contains("could not read them"), "{printed}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_unreachable_agent_does_not_keep_the_servers_fenced() {
    let others = adopted_cluster();
    others.lab.lab("kill", "agent1");
    let output = others.ok(&["restore", "--snapshot", "latest", "-i", &others.adopted, "--yes"]);
    assert!(output.contains("k3sup-rs up --limit agent1"), "{output}");
    assert_eq!(configmaps(&others.lab), "saved");
    assert!(!server_dir(&others.lab, "server1").join("fence.json").exists());
}
