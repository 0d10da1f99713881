//! `snapshot show`, `diff` and `rehearse` on a store without an API server.

use std::path::Path;

use serde_json::json;

use super::shop::{Cluster as _, PASSWORD, assert_has};
use crate::support::s3::S3;
use crate::support::store::Store;
use crate::support::{Lab, shown};

fn put_secret(store: &Store, namespace: &str, password: &str) {
    let metadata = json!({ "name": "db", "namespace": namespace });
    let data = json!({ "password": password });
    let secret =
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data });
    store.put(&format!("/registry/secrets/{namespace}/db"), &secret.to_string()).unwrap();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn snapshots_are_shown_compared_and_rehearsed_without_kubernetes() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let store = Store::of(&lab, &[1]);
    put_secret(&store, "shop", PASSWORD);
    put_secret(&store, "blog", PASSWORD);
    store.put("/app/old", "1").unwrap();
    let first = lab.save("first");
    put_secret(&store, "shop", "bmV3");
    store.put("/app/\u{1b}[31mnew", "1").unwrap();
    // As etcd would write it.
    std::fs::write(lab.dir.path().join("second.db"), store.snapshot().unwrap()).unwrap();
    std::fs::write(lab.dir.path().join("passphrase"), "correct horse").unwrap();
    lab.exits(0, &format!("snapshot fetch {first} --file first.age --passphrase-file passphrase"));

    let diff = lab.exits(0, "snapshot diff latest --fields");
    assert_has(
        &diff,
        &["changed  Secret shop/db\n    data.password: ", "1 added, 0 removed, 1 changed"],
    );
    assert!(
        !diff.contains(PASSWORD) && !diff.contains("bmV3") && !diff.contains('\u{1b}'),
        "{diff}"
    );
    let loss = lab.exits(7, "restore --snapshot latest --check");
    assert_has(&loss, &["would be lost: 1 (1 plain key)", "would be reverted: 1 (1 Secret)"]);
    assert_has(&lab.exits(5, "restore --snapshot latest -n shop"), &["does not run Kubernetes"]);
    assert_has(&lab.exits(5, "snapshot rehearse -e token=wrong"), &["the token is not the one"]);
    assert_has(&lab.exits(5, "restore --snapshot latest --into other"), &["--namespace"]);

    let elsewhere = tempfile::tempdir().unwrap();
    for file in ["first.age", "second.db", "passphrase"] {
        std::fs::rename(lab.dir.path().join(file), elsewhere.path().join(file)).unwrap();
    }
    let without_inventory = |code: i32, line: &str| {
        let mut command = lab.command(line.split(' '));
        let output = command.current_dir(&elsewhere).env("PATH", "").output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
        shown(&output)
    };
    assert_has(&without_inventory(0, "snapshot show second.db"), &["\nSecret   2 ", "\n/app/ "]);
    assert!(!without_inventory(0, "snapshot show second.db -n blog secret/db").contains(PASSWORD));
    assert_has(
        &without_inventory(0, "snapshot show second.db -n blog secret/db --show-secrets"),
        &[PASSWORD],
    );
    assert_has(&without_inventory(5, "snapshot show second.db secret/db"), &["2 objects match"]);
    assert_has(
        &without_inventory(1, "snapshot show second.db -n shpo"),
        &["has no namespace shpo"],
    );
    assert_has(&without_inventory(5, "snapshot show third.db"), &["there is no file third.db"]);
    let diff =
        "snapshot diff first.age second.db --passphrase-file passphrase --fields --show-secrets";
    assert_has(&without_inventory(0, diff), &[&format!("\"{PASSWORD}\" -> \"bmV3\"")]);
    assert_has(
        &without_inventory(5, "snapshot rehearse second.db"),
        &["the cluster's token is needed"],
    );
    std::fs::copy(lab.host_dir("server1").join("etc/k3sup/token"), elsewhere.path().join("token"))
        .unwrap();
    assert_has(
        &without_inventory(0, "snapshot rehearse second.db --token-file token"),
        &["the token opens its bootstrap data"],
    );
    std::fs::write(elsewhere.path().join("token"), "wrong\n").unwrap();
    assert_has(
        &without_inventory(5, "snapshot rehearse second.db --token-file token"),
        &["the token is not the one"],
    );
    let rehearsal =
        without_inventory(0, "snapshot rehearse first.age --passphrase-file passphrase");
    assert_has(&rehearsal, &["the token opens its bootstrap data", "no API server was started"]);

    let mut damaged = std::fs::read(elsewhere.path().join("second.db")).unwrap();
    damaged[9000] ^= 1;
    std::fs::write(elsewhere.path().join("damaged.db"), damaged).unwrap();
    for command in ["show damaged.db", "rehearse damaged.db", "diff second.db passphrase"] {
        assert_has(&without_inventory(5, &format!("snapshot {command}")), &["cannot be used"]);
    }

    store.put("/registry/secrets/shop/lost", "k8s:enc:aescbc:v1:gone:0123456789abcdef").unwrap();
    let unreadable = lab.save("unreadable");
    let output = lab.exits(1, &format!("snapshot rehearse {unreadable}"));
    assert_has(&output, &["Secret shop/lost: it is encrypted with the aescbc key `gone`"]);
}

#[test]
#[ignore = "needs moto: run `cargo xtask test`"]
fn a_compressed_snapshot_is_read_from_s3_while_the_cluster_is_down() {
    let s3 = S3::start();
    let lab = Lab::new(1, 0);
    lab.add_vars(&format!(
        "    snapshot:\n      compress: true\n      s3: {{endpoint: '{}', bucket: {}, folder: lab, \
         insecure: true, access_key: key, secret_key: s3cr3tkey}}\n",
        s3.endpoint(),
        s3.bucket
    ));
    lab.up(&[]);
    let store = Store::of(&lab, &[1]);
    put_secret(&store, "shop", PASSWORD);
    let first = lab.save("first");
    put_secret(&store, "blog", PASSWORD);
    let second = lab.save("second");
    assert_eq!(Path::new(&first).extension().unwrap(), "zip");
    lab.lab("stop", "server1");

    let url = format!("s3://{}/lab/{first}", s3.bucket);
    assert_has(&lab.exits(0, &format!("snapshot show {url} secrets")), &["shop"]);
    // The server may have a newer snapshot than S3.
    assert_has(&lab.exits(6, &format!("snapshot diff {url} latest")), &[&format!("name {second}")]);
    assert_has(
        &lab.exits(0, &format!("snapshot diff {url} {second}")),
        &["added    Secret blog/db"],
    );
    assert_has(
        &lab.exits(0, "snapshot rehearse --from s3"),
        &[&second, "the token opens its bootstrap data"],
    );
    assert_has(&lab.exits(5, &format!("snapshot show {url}.missing")), &[".missing"]);
}
