//! Sends the same random history to this program and a real etcd. Every response, error and event,
//! and the final hash, must be equal.
//!
//! Requests with known differences (docs/reference/etcd-api.md) are not generated.

mod random;

use std::assert_matches;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use k3sup_rs_store::rpc::client::{Client, TlsFiles, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use random::{Answer, Op, Random, ask, events};

use crate::support::etcd::{Etcd, SLOW_ELECTIONS};
use crate::support::{BINARY, subnet};

/// Requests in each half of a history.
const REQUESTS: usize = 2500;

/// Returns the number of histories to run on the same two stores: `K3SUP_TEST_HISTORIES`, or 1.
/// Twenty histories make 100,000 requests.
fn histories() -> u64 {
    let number = std::env::var("K3SUP_TEST_HISTORIES").unwrap_or_else(|_| "1".to_owned());
    number.parse().expect("K3SUP_TEST_HISTORIES is a number")
}

/// Returns a temporary directory, in memory if possible. It is faster, and durability is not under
/// test.
fn memory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// A single-server cluster, killed when dropped.
struct Server {
    child: Child,
    dir: tempfile::TempDir,
    address: String,
}

impl Server {
    fn start(address: &str) -> Self {
        let dir = memory();
        let config = dir.path().join("config.yaml");
        let text = format!("cluster-init: true\netcd-arg: {SLOW_ELECTIONS:?}\n");
        std::fs::write(&config, text).unwrap();
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let child = Command::new(BINARY)
            .arg("server")
            .arg("--config")
            .arg(config)
            .args(["--node-name", "one", "--node-ip", address, "--bind-address", address])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self { child, dir, address: address.to_owned() }
    }

    /// Returns a client, once the certificates exist.
    fn client(&self) -> Option<Client> {
        let tls = self.dir.path().join("data/server/tls");
        let files = TlsFiles {
            ca: tls.join("server-ca.crt"),
            cert: tls.join("client-admin.crt"),
            key: tls.join("client-admin.key"),
        };
        connect(&[format!("https://{}:2379", self.address)], Some(&files)).ok()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            eprintln!("--- server\n{log}");
        }
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until a store responds.
async fn answering(make: impl Fn() -> Option<Client>) -> Client {
    for _ in 0..600 {
        if let Some(client) = make() {
            let range = pb::RangeRequest { key: "x".into(), ..Default::default() };
            let mut kv = client.kv.clone();
            let asked = kv.range(range);
            if matches!(tokio::time::timeout(Duration::from_secs(1), asked).await, Ok(Ok(_))) {
                return client;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the store never answered");
}

/// Two stores that must be equal.
struct Pair {
    ours: Client,
    real: Client,
}

impl Pair {
    /// Sends a request to both stores, asserts that the responses are equal, and returns the
    /// response.
    async fn ask(&self, number: usize, op: &Op) -> Answer {
        let (ours, real) = tokio::join!(ask(&self.ours, op), ask(&self.real, op));
        assert_eq!(ours, real, "request {number}: ours, then etcd's, of {op:?}");
        ours
    }

    /// Compares the hashes of both stores.
    async fn hash(&self, number: usize, revision: i64) {
        let answer = self.ask(number, &Op::Hash(pb::HashKvRequest { revision })).await;
        assert_matches!(answer, Answer::Hash(_));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
async fn a_history_is_answered_as_by_a_real_etcd() {
    // Raise the timeouts: on a stalled machine, a timeout in only one store would look like a
    // difference.
    let etcd = Etcd::start_with(memory(), &subnet::address(), &SLOW_ELECTIONS);
    let server = Server::start(&subnet::address());
    let pair = Pair {
        ours: answering(|| server.client()).await,
        real: answering(|| Some(etcd.client())).await,
    };
    let mut head = 1;
    for seed in 1..=histories() {
        let start = head;
        let mut random = Random::new(seed);
        let (mut refused, mut number) = (0, 0);
        // Start without compactions, so that the hash covers all revisions.
        for compacts in [false, true] {
            for _ in 0..REQUESTS {
                number += 1;
                let op = random.op(head, compacts);
                let answer = pair.ask(number, &op).await;
                head = answer.revision().unwrap_or(head);
                refused += usize::from(answer.is_refusal());
            }
            if !compacts && start == 1 {
                pair.hash(number, 0).await;
                pair.hash(number, head / 2).await;
            }
        }
        eprintln!("seed {seed}: {number} requests, {refused} refused, revision {head}");
        assert!(refused > number / 50 && refused < number / 2, "{refused} of {number} refused");

        // Compare the watch events from several start revisions.
        let end = pair.ask(number, &Op::put("end", "END")).await.revision().unwrap();
        for (index, request) in random.watches(start, end).into_iter().enumerate() {
            // Use new connections, so that the watchers end when these are dropped.
            let (our, their) = (server.client().unwrap(), etcd.client());
            let ours = events(&our, request.clone(), end).await;
            let real = events(&their, request.clone(), end).await;
            assert_eq!(ours, real, "watch {index}: ours, then etcd's, of {request:?}");
        }
        pair.ask(number, &Op::compact(end)).await;
        pair.hash(number, 0).await;
        head = end;
    }
}
