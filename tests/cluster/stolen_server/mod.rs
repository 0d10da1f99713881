//! Follows "A server was stolen" in docs/operations.md, on a control plane in the lab.

mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;

use k3sup_rs_core::pki::tls;
use serde_json::Value as Json;

use self::disk::Credential;
use crate::support::kubernetes::{self, VERSION, kubectl};
use crate::support::store::Store;
use crate::support::{Lab, shown, wait_for};

const OBJECTS: &str = "\
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Secret, metadata: {name: login, namespace: shop}, stringData: {password: hunter2}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: ci}}
---
apiVersion: v1
kind: Secret
metadata: {name: ci, annotations: {kubernetes.io/service-account.name: ci}}
type: kubernetes.io/service-account-token
";

const GET_PASSWORD: &str = "get secret login -n shop -o jsonpath={.data.password}";
const PASSWORD: &str = "aHVudGVyMg==";

/// The steps share one control plane, which takes long to start.
#[test]
#[ignore = "needs Kubernetes: run `cargo xtask tools kubernetes`"]
fn the_runbook_revokes_every_credential_on_the_disk() {
    let lab = Lab::new(3, 1);
    lab.add_vars(&kubernetes::variables(VERSION));
    lab.up(&[]);
    let objects = lab.dir.path().join("objects.yaml");
    std::fs::write(&objects, format!("---\n{OBJECTS}")).unwrap();
    kubectl(&lab, &format!("create -f {}", objects.display()));
    let stolen = copy_credentials(&lab);
    let first_ca = disk::read(&lab, "server1", "server/tls/server-ca.crt");
    let before = save_snapshot(&lab, "before");
    assert_eq!(stolen_keys_open(&lab, &before), [true, true]);

    lab.lab("kill", "server3");
    let refused = run(&lab, "secrets-encrypt rotate-keys --yes");
    assert!(!refused.status.success(), "a server is down: {}", shown(&refused));
    ok(&lab, "remove server3 --yes");
    lab.replace_in_inventory(
        &format!("        server3: {{ansible_host: {}}}\n", lab.server_address(3)),
        "",
    );
    ok(&lab, "token rotate --yes");
    rotate_cas(&lab, &stolen);
    ok(&lab, "restart --yes");
    let during = rotate_encryption_key(&lab);
    let after = save_snapshot(&lab, "after");

    for (name, credential) in &stolen {
        assert_eq!(credential.accepted_by(&lab), [""; 0], "{name}");
    }
    assert_eq!(stolen_keys_open(&lab, &after), [false, false]);
    assert_eq!(secret_token(&lab).status(&lab, 6444, "/api"), Some(200));
    assert_pods_reach_the_api(&lab, &first_ca);
    snapshots_still_open(&lab, [&before, &during, &after]);
    assert_pods_reach_the_api(&lab, &first_ca);
}

#[test]
fn kubernetes_keys_are_not_rotated_without_kubernetes() {
    let lab = Lab::new(1, 0);
    for line in ["certificate rotate-ca --service-account-key", "secrets-encrypt rotate-keys"] {
        let output = run(&lab, line);
        let text = shown(&output);
        assert!(output.status.code() == Some(5) && text.contains("runs no Kubernetes"), "{text}");
    }
}

fn run(lab: &Lab, line: &str) -> Output {
    eprintln!("k3sup-rs {line}");
    lab.run(line.split(' ').chain(["-i", lab.inventory_path()]))
}

#[track_caller]
fn ok(lab: &Lab, line: &str) -> String {
    let output = run(lab, line);
    assert!(output.status.success(), "{}", shown(&output));
    shown(&output)
}

/// Copies the credentials of `server3`, and asserts that each one is accepted.
fn copy_credentials(lab: &Lab) -> BTreeMap<String, Credential> {
    let mut stolen = disk::credentials(lab, "server3");
    let signed = kubectl(lab, "create token ci --duration 24h").trim().to_owned();
    stolen.insert("service account key".to_owned(), Credential::ServiceAccountToken(signed));
    stolen.insert("token in the store".to_owned(), secret_token(lab));
    let mut accepting = BTreeSet::new();
    for (name, credential) in &stolen {
        let accepted = credential.accepted_by(lab);
        eprintln!("{name}: {accepted:?}");
        assert!(!accepted.is_empty(), "{name}");
        accepting.extend(accepted);
    }
    assert_eq!(accepting.len(), 8, "every check can succeed: {accepting:?}");
    for (copy, file) in [("token", "server/token"), ("keys", "kubernetes/encryption-config.json")] {
        std::fs::write(lab.dir.path().join(copy), disk::read(lab, "server3", file)).unwrap();
    }
    stolen
}

fn secret_token(lab: &Lab) -> Credential {
    let get = "get secret ci -o 'go-template={{with .data}}{{base64decode .token}}{{end}}'";
    let token = wait_for("a token", || Some(kubectl(lab, get)).filter(|token| !token.is_empty()));
    Credential::ServiceAccountToken(token)
}

/// Saves a snapshot, and returns the path of a local copy.
fn save_snapshot(lab: &Lab, name: &str) -> String {
    ok(lab, &format!("snapshot save --name {name}"));
    let directories = ["server1", "server2", "server3"]
        .map(|host| lab.host_dir(host).join("var/lib/k3sup/server/db/snapshots"));
    let mut files = directories.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let file = files.find(|file| file.file_name().to_string_lossy().starts_with(name)).unwrap();
    let copy = format!("./{name}.db");
    std::fs::copy(file.path(), lab.dir.path().join(&copy)).unwrap();
    copy
}

/// Returns whether the stolen token and the stolen encryption key reveal the Secret in `snapshot`.
fn stolen_keys_open(lab: &Lab, snapshot: &str) -> [bool; 2] {
    std::fs::write(lab.dir.path().join("wrong"), "wrong").unwrap();
    ["--token-file token", "--token-file wrong --encryption-config keys"].map(|keys| {
        let show = format!("snapshot show {snapshot} -n shop secret/login --show-secrets {keys}");
        shown(&run(lab, &show)).contains(PASSWORD)
    })
}

fn rotate_cas(lab: &Lab, stolen: &BTreeMap<String, Credential>) {
    let rotate = "certificate rotate-ca --service-account-key --yes";
    assert!(
        ok(lab, &format!("{rotate} --until sign")).contains("Secret default/ci gets a new token")
    );
    assert_eq!(
        stolen["service account key"].status(lab, 6444, "/api"),
        Some(200),
        "pods still use it"
    );
    let server = &stolen["var/lib/k3sup/server/tls/client-supervisor.key"];
    assert_eq!(server.status(lab, 6443, "/v1-k3sup/ca-next"), Some(403));
    let resumed = ok(lab, rotate);
    assert!(
        resumed.contains("k3sup-rs kubeconfig") && !resumed.contains("gets a new token"),
        "{resumed}"
    );
}

/// Asserts that a client that has read the CA only once accepts both ports of the API.
fn assert_pods_reach_the_api(lab: &Lab, ca: &str) {
    for port in [6443, 6444] {
        assert_eq!(
            disk::get(lab, tls::client(ca, None, &[]).unwrap(), port, "/api", "").unwrap(),
            401
        );
    }
}

/// Takes the first stages by hand, as an interrupted run would, and lets the command do the rest.
/// Returns a snapshot whose Secrets need both keys.
fn rotate_encryption_key(lab: &Lab) -> String {
    let status = || -> Json {
        serde_json::from_slice(&run(lab, "secrets-encrypt status -o json").stdout)
            .unwrap_or_default()
    };
    let stage = |stage: &str, server: usize| {
        let data = lab.host_dir(&format!("server{server}")).join("var/lib/k3sup");
        let node =
            format!("--data-dir {} --server {}:6443", data.display(), lab.server_address(server));
        shown(&lab.run(format!("secrets-encrypt rotate-keys --stage {stage} {node}").split(' ')))
    };
    let wait_for_servers = || {
        wait_for("the same keys", || {
            std::thread::sleep(std::time::Duration::from_secs(1));
            (status()["hashmatch"] == true).then_some(())
        });
    };

    assert!(ok(lab, "secrets-encrypt enable --yes").contains("nothing to change"));
    let plain = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "plain", "namespace": "default", "uid": "1"}}"#;
    Store::of(lab, &[1]).put("/registry/secrets/default/plain", plain).unwrap();
    assert_eq!(status()["stage"], "partly_encrypted");
    ok(lab, "secrets-encrypt enable --yes");
    assert_eq!(run(lab, "secrets-encrypt rotate-keys --check").status.code(), Some(7));
    assert_eq!(status()["stage"], "start");

    stage("add", 1);
    assert!(stage("switch", 1).contains("has not loaded the keys"));
    stage("add", 2);
    wait_for_servers();
    stage("switch", 1);
    stage("switch", 2);
    wait_for_servers();
    assert!(stage("drop", 1).contains("key1 is kept"));
    kubectl(lab, "create secret generic late -n shop --from-literal=a=b");
    assert_eq!(status()["stage"], "rotating");
    let during = save_snapshot(lab, "during");

    ok(lab, "secrets-encrypt rotate-keys --yes");
    let text = ok(lab, "secrets-encrypt status");
    assert!(text.contains("key2, stage reencrypt_finished\nAll servers have the same"), "{text}");
    assert_eq!(kubectl(lab, GET_PASSWORD), PASSWORD);
    during
}

fn snapshots_still_open(lab: &Lab, snapshots: [&str; 3]) {
    for snapshot in snapshots {
        kubectl(lab, "delete secret login -n shop");
        ok(lab, &format!("restore --snapshot {snapshot} --namespace shop --yes"));
        assert_eq!(kubectl(lab, GET_PASSWORD), PASSWORD);
    }
    let [before, during, _] = snapshots;
    ok(lab, &format!("snapshot rehearse {during}"));

    let agent_certificate = || disk::read(lab, "agent1", "agent/client.crt");
    let outdated = agent_certificate();
    ok(lab, &format!("restore --snapshot {before} --yes"));
    assert_eq!(kubectl(lab, GET_PASSWORD), PASSWORD);
    wait_for("the agent to follow the restored keys", || {
        (agent_certificate() != outdated).then_some(())
    });
}
