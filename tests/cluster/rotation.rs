//! Rotates the certificates, the token and the CAs of a running cluster while two clients send
//! requests: one keeps its connection, and the other reconnects for every request.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use http::HeaderValue;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_core::pki::{Token, tls};
use k3sup_rs_node::node::http::{Connector, basic};
use k3sup_rs_store::rpc::client::{Client, TlsFiles, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb::PutRequest;
use serde_json::Value as Json;

use crate::support::store::{MAX_TRANSIENT_ERRORS, Store, is_transient};
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

/// Background clients that send requests until they are stopped.
struct BackgroundClients {
    stop: Arc<AtomicBool>,
    calls: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<Vec<String>>>,
    /// A symbolic link to the certificates of the second client.
    bundle: PathBuf,
    dir: PathBuf,
}

fn client(bundle: &Path, endpoints: &[String]) -> Result<Client, String> {
    // Resolve the link once, so that the three files come from the same bundle.
    let bundle = std::fs::canonicalize(bundle).unwrap();
    connect(endpoints, Some(&TlsFiles::in_bundle(&bundle))).map_err(|error| error.to_string())
}

async fn put(client: &Client, key: &str) -> Result<(), String> {
    let request =
        PutRequest { key: key.to_owned().into(), value: "x".into(), ..PutRequest::default() };
    let mut kv = client.kv.clone();
    let call = tokio::time::timeout(Duration::from_secs(60), kv.put(request)).await;
    let called = call.map_err(|_| "the request timed out".to_owned())?;
    called.map(drop).map_err(|status| format!("{status:?}"))
}

impl BackgroundClients {
    fn start(lab: &Lab) -> Self {
        let dir = lab.dir.path().join("clients");
        std::fs::create_dir(&dir).unwrap();
        let bundle = dir.join("bundle");
        let clients =
            Self { stop: Arc::default(), calls: Arc::default(), threads: Vec::new(), bundle, dir };
        clients.take_bundle(lab, "first");
        let endpoints = lab.endpoints(&[1, 2, 3]);
        let threads = [false, true].map(|reconnect| {
            let (stop, calls) = (Arc::clone(&clients.stop), Arc::clone(&clients.calls));
            let (bundle, endpoints) = (clients.bundle.clone(), endpoints.clone());
            std::thread::spawn(move || call(reconnect, &bundle, &endpoints, &stop, &calls))
        });
        Self { threads: threads.into(), ..clients }
    }

    /// Atomically switches the second client to the control node's current bundle.
    fn take_bundle(&self, lab: &Lab, name: &str) {
        let copy = self.dir.join(name);
        std::fs::create_dir(&copy).unwrap();
        for file in ["ca.crt", "client.crt", "client.key"] {
            std::fs::copy(lab.bundle().join(file), copy.join(file)).unwrap();
        }
        let link = self.dir.join("link.tmp");
        std::os::unix::fs::symlink(&copy, &link).unwrap();
        std::fs::rename(&link, &self.bundle).unwrap();
    }

    /// Waits until more requests have succeeded.
    fn wait_for_more(&self) {
        let before = self.calls.load(Ordering::Relaxed);
        wait_for("calls", || (self.calls.load(Ordering::Relaxed) > before + 20).then_some(()));
    }

    /// Stops the clients, and asserts that all failures were [transient](is_transient).
    fn finish(self) {
        self.wait_for_more();
        self.stop.store(true, Ordering::Relaxed);
        let failed: Vec<Vec<String>> =
            self.threads.into_iter().map(|thread| thread.join().unwrap()).collect();
        assert!(failed.iter().all(Vec::is_empty), "calls failed: {failed:#?}");
    }
}

/// Sends requests until `stop` is set, and returns the errors.
fn call(
    reconnect: bool,
    bundle: &Path,
    endpoints: &[String],
    stop: &AtomicBool,
    calls: &AtomicUsize,
) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (mut failed, mut passing) = (Vec::new(), 0);
        let mut kept = None;
        let mut number = 0_usize;
        while !stop.load(Ordering::Relaxed) {
            if reconnect || kept.is_none() {
                kept = Some(client(bundle, &[endpoints[number % endpoints.len()].clone()]));
            }
            let result = match kept.as_ref().unwrap() {
                Ok(client) => put(client, &format!("call-{reconnect}-{number}")).await,
                Err(error) => Err(error.clone()),
            };
            match result {
                Ok(()) => drop(calls.fetch_add(1, Ordering::Relaxed)),
                Err(error) if is_transient(&error) && passing < MAX_TRANSIENT_ERRORS => {
                    passing += 1;
                }
                Err(error) => failed.push(format!("call {number}, reconnect {reconnect}: {error}")),
            }
            number += 1;
        }
        failed
    })
}

/// Returns the `certificate check` rows of all nodes, keyed by host and file name.
fn certificates(lab: &Lab) -> BTreeMap<(String, String), Json> {
    let args = ["certificate", "check", "-i", lab.inventory_path(), "--output", "json"];
    let found: Json = serde_json::from_str(&lab.ok(args)).unwrap();
    let rows = found["Certificates"].as_array().unwrap().clone();
    let text = |value: &Json| value.as_str().unwrap().to_owned();
    rows.into_iter().map(|row| ((text(&row["Host"]), text(&row["Filename"])), row)).collect()
}

fn content(lab: &Lab, host: &str, file: &str) -> String {
    std::fs::read_to_string(lab.host_dir(host).join("var/lib/k3sup").join(file)).unwrap()
}

/// Asserts that all members hold the same data.
fn assert_members_agree(lab: &Lab) {
    let revision = wait_for("a revision", || Store::of(lab, &[1, 2, 3]).revision().ok());
    let hash = |number| wait_for("a hash", || Store::of(lab, &[number]).hash(revision).ok());
    let hashes: BTreeSet<u32> = (1..=3).map(hash).collect();
    assert_eq!(hashes.len(), 1, "{hashes:?}");
    let status = lab.wait_for_status();
    assert_eq!(status["members"].as_array().unwrap().len(), 3, "{status:#}");
}

/// Returns the HTTP status with which a server's supervisor responds to this cluster token.
fn token_status(lab: &Lab, server: usize, secret: &str) -> u16 {
    request_status(lab, server, &basic("server", &secret.into()), "GET", "/v1-k3sup/status", b"")
}

fn request_status(
    lab: &Lab,
    server: usize,
    authorization: &HeaderValue,
    method: &str,
    path: &str,
    body: &[u8],
) -> u16 {
    let ca = std::fs::read_to_string(lab.bundle().join("ca.crt")).unwrap();
    let connector = Connector::tls(tls::client(&ca, None, &[]).unwrap(), Duration::from_secs(30));
    let authority = format!("{}:6443", lab.server_address(server));
    let request = connector.ask(&authority, method, path, Some(authorization), body);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(request).unwrap().status
}

fn token(lab: &Lab) -> Token {
    Token::parse(&lab.ok(["token", "show", "-i", lab.inventory_path()])).unwrap()
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn certificates_and_the_token_are_replaced_and_no_call_fails() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let clients = BackgroundClients::start(&lab);
    let leaves = [
        ("server1", "server/tls/etcd/server-client.crt"),
        ("server2", "server/tls/etcd/peer-server-client.crt"),
        ("server3", "server/tls/client-admin.crt"),
        ("agent1", "agent/client.crt"),
    ];
    let before = certificates(&lab);
    assert!(before.values().all(|row| row["Status"] == "OK"), "{before:#?}");
    let old: Vec<String> = leaves.iter().map(|(host, file)| content(&lab, host, file)).collect();
    let ca = content(&lab, "server1", "server/tls/server-ca.crt");
    let check = lab.run(["certificate", "rotate", "-i", lab.inventory_path(), "--check"]);
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    lab.ok(["certificate", "rotate", "-i", lab.inventory_path()]);
    for ((host, file), old) in leaves.iter().zip(&old) {
        assert!(before.contains_key(&((*host).to_owned(), (*file).to_owned())), "{file}");
        assert_ne!(*old, content(&lab, host, file), "{host} {file}");
    }
    assert_eq!(ca, content(&lab, "server1", "server/tls/server-ca.crt"));
    clients.take_bundle(&lab, "rotated");
    clients.wait_for_more();

    let first = token(&lab);
    let args = ["token", "rotate", "-i", lab.inventory_path(), "--yes"];
    // Kill the rotation at several points, then run it again.
    for delay in [30, 300, 900, 1500] {
        let mut child = lab.command(args).stdout(std::process::Stdio::null()).spawn().unwrap();
        std::thread::sleep(Duration::from_millis(delay));
        // The process may have exited already.
        let _ = child.kill();
        child.wait().unwrap();
        if lab.bundle().join("token.next").exists() {
            let up = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
            assert_eq!(up.status.code(), Some(6), "{}", shown(&up));
        }
    }
    let printed = lab.ok(args);
    assert!(printed.contains("Token rotated"), "{printed}");
    let second = token(&lab);
    assert_ne!(first.password.expose(), second.password.expose());
    assert_eq!(first.ca_hash, second.ca_hash);
    assert!(!printed.contains(second.password.expose()));
    for server in 1..=3 {
        assert_eq!(token_status(&lab, server, second.password.expose()), 200);
        assert_eq!(token_status(&lab, server, first.password.expose()), 401);
        let kept = content(&lab, &format!("server{server}"), "server/token");
        assert_eq!(kept.trim(), second.text().expose());
    }
    let kept = std::fs::read_to_string(lab.host_dir("agent1").join("etc/k3sup/token")).unwrap();
    assert_eq!(kept, content(&lab, "server1", "server/agent-token"));
    clients.finish();
    // The agent was not restarted, but uses the new token when it has to register again.
    let forget = br#"{"name":"agent1"}"#;
    let own = basic("server", &second.password);
    let created = || {
        let status = lab.status()?;
        let nodes = status["nodes"].as_array()?.clone();
        let agent =
            nodes.into_iter().find(|node| node["name"] == "agent1" && node["ready"] == true);
        agent?["created_unix_s"].as_u64()
    };
    let before = wait_for("the agent", created);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(request_status(&lab, 1, &own, "POST", "/v1-k3sup/node-delete", forget), 200);
    wait_for("the agent to be a new node", || created().filter(|now| *now > before));
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");
    assert_members_agree(&lab);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_new_agent_token_invalidates_the_old_one() {
    let lab = Lab::new(2, 1);
    lab.add_vars("    agent_token: only-for-agents\n");
    lab.up(&[]);
    let kept = || std::fs::read_to_string(lab.host_dir("agent1").join("etc/k3sup/token")).unwrap();
    assert!(kept().trim().ends_with("::node:only-for-agents"), "{}", kept());
    // The agent token can join agents but cannot read anything.
    let answers = |secret: &str| {
        let own = basic("node", &secret.into());
        [1, 2].map(|server| request_status(&lab, server, &own, "GET", "/v1-k3sup/status", b""))
    };
    assert_eq!((answers("only-for-agents"), answers("another-for-agents")), ([403; 2], [401; 2]));
    lab.replace_in_inventory("only-for-agents", "another-for-agents");
    lab.up(&[]);
    assert!(kept().trim().ends_with("::node:another-for-agents"), "{}", kept());
    assert_eq!((answers("only-for-agents"), answers("another-for-agents")), ([401; 2], [403; 2]));
    // The server token is unchanged.
    assert_eq!(token_status(&lab, 2, token(&lab).password.expose()), 200);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 3, "{again}");
}

/// Runs a CA rotation whose last stage fails on `host`. A kill could come too late.
fn stop_last_stage_at(lab: &Lab, host: &str) {
    let reload = "      node_disruption: {kind: reload, apply: rotate-on-node.yml}\n";
    let stop =
        format!("    - fail: {{msg: stopped}}\n      when: inventory_hostname == '{host}'\n");
    let playbook = include_str!("../../playbooks/certificate-rotate-ca-drop.yml");
    let overrides = Path::new(lab.inventory_path()).with_file_name("playbooks");
    std::fs::create_dir(&overrides).unwrap();
    let path = overrides.join("certificate-rotate-ca-drop.yml");
    std::fs::write(path, playbook.replace(reload, &[reload, &stop].concat())).unwrap();
    let output = lab.operate(&["certificate", "rotate-ca"]);
    assert!(!output.status.success(), "{}", shown(&output));
    std::fs::remove_dir_all(overrides).unwrap();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn ca_rotation_keeps_clients_working_and_retires_the_old_cas() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    let clients = BackgroundClients::start(&lab);
    let inventory = lab.inventory_path();
    let old = token(&lab);
    let until = |stage: &str| {
        lab.ok(["certificate", "rotate-ca", "-i", inventory, "--yes", "--until", stage])
    };
    until("trust");
    clients.take_bundle(&lab, "trusting");
    clients.wait_for_more();
    // A stage is idempotent.
    until("trust");
    assert_eq!(token(&lab), old, "the old CA still signs");
    until("sign");
    clients.take_bundle(&lab, "signed");
    clients.wait_for_more();
    let new = token(&lab);
    assert_ne!(new.ca_hash, old.ca_hash);
    assert_eq!(new.password.expose(), old.password.expose());

    let previous =
        |n: usize| lab.host_dir(&format!("server{n}")).join("var/lib/k3sup/server/tls/previous");
    stop_last_stage_at(&lab, "server2");
    assert!(!previous(1).exists() && previous(3).exists());
    stop_last_stage_at(&lab, "agent1");
    assert!(!previous(3).exists());
    let doctor = shown(&lab.run(["doctor", "-i", inventory]));
    assert!(doctor.contains("`certificate rotate-ca` is unfinished"), "{doctor}");
    let check = lab.operate(&["certificate", "rotate-ca", "--check"]);
    assert_eq!(check.status.code(), Some(7));
    assert!(shown(&check).contains("stopped in its last stage"), "{}", shown(&check));
    let refused = shown(&lab.operate(&["certificate", "rotate-ca", "--until", "trust"]));
    assert!(refused.contains("without --until"), "{refused}");
    lab.operate_ok(&["certificate", "rotate-ca"]);
    assert_eq!(token(&lab), new, "the CAs were replaced only once");
    assert!(!previous(1).with_file_name("last-stage").exists());
    clients.take_bundle(&lab, "dropped");
    clients.finish();

    let ca = std::fs::read_to_string(lab.bundle().join("ca.crt")).unwrap();
    assert_eq!(ca.matches("BEGIN CERTIFICATE").count(), 1);
    let hash = ca_hash(&ca);
    assert_eq!(token(&lab).ca_hash.as_deref(), Some(hash.as_str()));
    for n in 1..=3 {
        assert!(!previous(n).exists());
        let host = format!("server{n}");
        assert_eq!(content(&lab, &host, "server/tls/server-ca.crt"), ca);
        let kept = content(&lab, &host, "server/token");
        assert!(kept.starts_with(&format!("K10{hash}::server:")), "{kept}");
    }
    assert_eq!(content(&lab, "agent1", "agent/server-ca.crt"), ca);
    // A client with the old certificates is rejected, and a client with the old CA trusts no
    // server.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dir = lab.dir.path().join("clients");
    let endpoints = lab.endpoints(&[1]);
    for (ca, pair) in [("first", "first"), ("dropped", "first"), ("first", "dropped")] {
        let tls = TlsFiles {
            ca: dir.join(ca).join("ca.crt"),
            cert: dir.join(pair).join("client.crt"),
            key: dir.join(pair).join("client.key"),
        };
        let client = runtime.block_on(async { connect(&endpoints, Some(&tls)) }).unwrap();
        let called = runtime.block_on(put(&client, "intruder"));
        assert!(called.is_err(), "CA of {ca}, certificate of {pair}");
    }
    // Nodes come back under the new CAs, and a lost server joins again.
    lab.lab("kill", "server2");
    std::fs::remove_dir_all(lab.host_dir("server2")).unwrap();
    lab.up(&[]);
    assert_members_agree(&lab);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");
}
