//! A soak test with an everyday workload: gets, puts, expiring leases, watchers and periodic
//! compaction. Every minute it prints the figures that must not grow: memory, file sizes and
//! latency.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};

use super::cluster::Cluster;
use super::fanout;
use super::load::{self, LoadResult, connections};
use super::work::{KEYS, LoadClient, Work};

/// The number of clients.
const CLIENTS: usize = 64;

/// The pause between a client's requests, which keeps the cluster busy but not saturated.
const PAUSE: Duration = Duration::from_millis(20);

/// The number of watchers of the leased keys.
const WATCHERS: usize = 100;

/// The interval between lease grants. Each lease has one key and lives for `LEASE_S` seconds.
const LEASE_EVERY: Duration = Duration::from_millis(100);
const LEASE_S: i64 = 5;

/// The number of revisions that each periodic compaction keeps.
const KEPT_REVISIONS: i64 = 10_000;
const COMPACT_EVERY: Duration = Duration::from_secs(10);

/// The interval between reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Preloads the cluster, runs the workload for `span`, and prints a table.
pub(crate) async fn run(cluster: &Cluster, span: Duration) {
    load::fill(cluster, CLIENTS, 0..KEYS).await;
    let connections = connections(cluster, CLIENTS).await;
    let of = |n: usize| connections[n % connections.len()].clone();
    let mut tasks = tokio::task::JoinSet::new();
    let latencies = Arc::new(parking_lot::Mutex::new(Vec::new()));
    for n in 0..CLIENTS {
        tasks.spawn(client(n, of(n), latencies.clone()));
    }
    tasks.spawn(leases(of(0)));
    tasks.spawn(compactions(of(0)));
    let events = Arc::new(AtomicU64::new(0));
    for n in 0..connections.len() {
        let watchers = (WATCHERS - n.min(WATCHERS)).div_ceil(connections.len());
        let opened = fanout::open(of(n), watchers).await;
        tasks.spawn(count(opened, events.clone()));
    }
    println!("| minute | requests/s | p50 ms | p99 ms | events/s | MiB resident | MiB of files |");
    println!("|-------:|-----------:|-------:|-------:|---------:|-------------:|-------------:|");
    let started_at = Instant::now();
    while started_at.elapsed() < span {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let measured = LoadResult::of(std::mem::take(&mut *latencies.lock()), REPORT_INTERVAL);
        println!(
            "| {:>6} | {:>10.0} | {:>6.2} | {:>6.2} | {:>8.0} | {:>12.0} | {:>12.0} |",
            started_at.elapsed().as_secs() / 60,
            measured.per_second,
            measured.p50.as_secs_f64() * 1e3,
            measured.p99.as_secs_f64() * 1e3,
            events.swap(0, Ordering::Relaxed) as f64 / REPORT_INTERVAL.as_secs_f64(),
            cluster.rss_mib(),
            cluster.files_bytes() as f64 / f64::from(1 << 20),
        );
        if let Some(ended) = tasks.try_join_next() {
            ended.expect("no task panics");
            panic!("a task ended early");
        }
    }
    tasks.abort_all();
}

async fn client(n: usize, connection: Client, latencies: Arc<parking_lot::Mutex<Vec<Duration>>>) {
    let mut asker = LoadClient::begin(Work::Mixed, n, connection).await;
    loop {
        let sent = Instant::now();
        asker.send_request().await;
        latencies.lock().push(sent.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
}

/// Writes keys with leases that are left to expire.
async fn leases(mut connection: Client) {
    for number in 0..=u64::MAX {
        let request = LeaseGrantRequest { ttl: LEASE_S, id: 0 };
        let lease = connection.lease.lease_grant(request).await.expect("a lease").into_inner().id;
        let key = format!("{}{number}", fanout::PREFIX).into();
        let value = number.to_string().into();
        let request = PutRequest { key, value, lease, ..PutRequest::default() };
        connection.kv.put(request).await.expect("a put succeeds");
        tokio::time::sleep(LEASE_EVERY).await;
    }
}

async fn compactions(mut connection: Client) {
    loop {
        tokio::time::sleep(COMPACT_EVERY).await;
        let request = RangeRequest { key: "none".into(), ..RangeRequest::default() };
        let answer = connection.kv.range(request).await.expect("a get succeeds").into_inner();
        let revision = answer.header.expect("a header").revision - KEPT_REVISIONS;
        if revision > 0 {
            let request = CompactionRequest { revision, physical: false };
            connection.kv.compact(request).await.expect("it is compacted");
        }
    }
}

async fn count(opened: fanout::OpenWatchStream, events: Arc<AtomicU64>) {
    let (mut answers, _open) = opened;
    while let Some(answer) = answers.message().await.expect("the stream is open") {
        assert!(!answer.canceled, "a watcher is canceled: {}", answer.cancel_reason);
        events.fetch_add(answer.events.len() as u64, Ordering::Relaxed);
    }
}
