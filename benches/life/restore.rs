//! Restores 100,000 keys to three members, with `k3sup-rs restore`, and with the procedure in etcd's
//! manual on both stores.

use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::TlsFiles;
use k3sup_rs_store::rpc::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};

use super::cluster::{Cluster, Transport};
use super::support::Lab;
use super::support::store::Store;
use super::{CALL_TIMEOUT, clients, cluster, print};

/// Keys in the snapshot, each with a value of [`VALUE_BYTES`].
const KEYS: usize = 100_000;

/// Bytes of each value.
const VALUE_BYTES: usize = 256;

/// The number of keys that one transaction writes. etcd allows 128.
const BATCH: usize = 125;

pub(crate) fn run(rounds: usize) {
    print("restore 100k keys to 3", "ours", (0..rounds).map(|_| ours()).collect());
    let standalone = |_| by_hand(cluster::standalone(3, Transport::MutualTls), true);
    print("the same as in etcd's manual", "ours", (0..rounds).map(standalone).collect());
    let etcd: Option<Vec<_>> =
        (0..rounds).map(|_| Some(by_hand(cluster::etcd(3)?, false))).collect();
    if let Some(spans) = etcd {
        print("restore 100k keys to 3", "etcd", spans);
    }
}

/// Measures from the start of the command until it has finished (it compares all members itself)
/// and a write succeeds.
fn ours() -> Duration {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let (tls, endpoints) = (lab.tls(), lab.endpoints(&[1, 2, 3]));
    fill(&endpoints, &tls);
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    let started_at = Instant::now();
    let inventory = lab.inventory_path();
    lab.ok(["restore", "-i", inventory, "--snapshot", "latest", "--yes"]);
    written(&endpoints, &tls);
    started_at.elapsed()
}

/// Measures from stopping the first member until every member has all keys and a write succeeds.
fn by_hand(mut cluster: Cluster, is_ours: bool) -> Duration {
    let (endpoints, tls) = (cluster.endpoints.clone(), cluster.tls.clone());
    fill(&endpoints, &tls);
    let snapshot = cluster.dir().join("snapshot.db");
    let bytes = Store::with(&endpoints[..1], &tls).snapshot().expect("a snapshot");
    std::fs::write(&snapshot, bytes).expect("written");
    let started_at = Instant::now();
    cluster.restore_as_etcd(&snapshot, is_ours);
    written(&endpoints, &tls);
    started_at.elapsed()
}

fn fill(endpoints: &[String], tls: &TlsFiles) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let mut kv = clients(endpoints, tls).remove(0).kv;
        let put = |key| {
            let request = PutRequest {
                key: format!("bench/{key:08}").into(),
                value: vec![b'x'; VALUE_BYTES].into(),
                ..PutRequest::default()
            };
            RequestOp { request: Some(request_op::Request::RequestPut(request)) }
        };
        for first in (0..KEYS).step_by(BATCH) {
            let success = (first..first + BATCH).map(put).collect();
            let request = TxnRequest { success, ..TxnRequest::default() };
            // A member that is still starting may not be ready.
            while kv.txn(request.clone()).await.is_err() {
                tokio::time::sleep(CALL_TIMEOUT).await;
            }
        }
    });
}

/// Waits until each member has all keys locally, and one acknowledges a write.
fn written(endpoints: &[String], tls: &TlsFiles) {
    for endpoint in endpoints {
        let store = Store::with(std::slice::from_ref(endpoint), tls);
        let last = format!("bench/{:08}", KEYS - 1);
        while !matches!(store.get(&last, true), Ok(Some(_))) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let clients = clients(endpoints, tls);
        for client in clients.iter().cycle() {
            let request =
                PutRequest { key: "after".into(), value: "x".into(), ..PutRequest::default() };
            let mut kv = client.kv.clone();
            if matches!(tokio::time::timeout(CALL_TIMEOUT, kv.put(request)).await, Ok(Ok(_))) {
                return;
            }
        }
    });
}
