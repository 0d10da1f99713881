//! Resource usage: memory after a number of keys or puts, disk space, and startup time.

use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::pb::etcdserverpb::RangeRequest;

use super::cluster::Cluster;
use super::load;

/// The delay between the last put and the memory measurement, which lets background work finish.
pub(crate) const SETTLE: Duration = Duration::from_secs(8);
/// The number of clients that preload the keys.
const CLIENTS: usize = 64;

/// The resource usage of one cluster.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    /// The resident memory of all members in MiB: initial, peak, and after the load.
    pub(crate) fresh_mib: f64,
    pub(crate) peak_mib: f64,
    pub(crate) after_mib: f64,
    /// Bytes that all members had written to the disk, per key.
    pub(crate) written_per_key: f64,
    /// Bytes of all members' files, per key.
    pub(crate) files_per_key: f64,
    /// The time from starting all members until a linearizable get succeeds.
    pub(crate) start: Duration,
    /// Resident memory of all members some seconds after that start, MiB.
    pub(crate) started_mib: f64,
}

/// Returns the resident memory in MiB: initial, after `puts` puts of random keys, and peak.
pub(crate) async fn after_puts(cluster: &Cluster, puts: usize) -> (f64, f64, f64) {
    let fresh = cluster.rss_mib();
    load::puts(cluster, CLIENTS, puts).await;
    tokio::time::sleep(SETTLE).await;
    (fresh, cluster.rss_mib(), cluster.peak_mib())
}

/// Loads `keys` distinct keys into a new cluster, stops it with SIGTERM and restarts it.
pub(crate) async fn at_keys(cluster: &mut Cluster, keys: usize) -> Size {
    let mut size = Size { fresh_mib: cluster.rss_mib(), ..Size::default() };
    let before = cluster.written();
    load::fill(cluster, CLIENTS, 0..keys).await;
    tokio::time::sleep(SETTLE).await;
    size.after_mib = cluster.rss_mib();
    size.peak_mib = cluster.peak_mib();
    size.written_per_key = (cluster.written() - before) as f64 / keys as f64;
    size.files_per_key = cluster.files_bytes() as f64 / keys as f64;
    cluster.stop();
    let started = Instant::now();
    cluster.start();
    load::ready(cluster).await;
    let mut client = load::one(cluster, &cluster.endpoints[0]);
    let last = format!("bench/{:08}", keys - 1);
    let request = RangeRequest { key: last.into(), ..RangeRequest::default() };
    let found = client.kv.range(request).await.expect("a get").into_inner();
    size.start = started.elapsed();
    assert_eq!(found.kvs.len(), 1, "the last key exists");
    tokio::time::sleep(SETTLE).await;
    size.started_mib = cluster.rss_mib();
    size
}

/// Prints the table of resource usage by number of keys.
pub(crate) fn table(rows: &[(usize, usize, Size, Option<Size>)]) {
    println!(
        "| keys | members | who | fresh MiB | peak MiB | filled MiB | started MiB | written B/key | files B/key | start s | filled × | started × |"
    );
    println!(
        "|-----:|--------:|:----|----------:|---------:|-----------:|------------:|--------------:|------------:|--------:|---------:|----------:|"
    );
    for (keys, members, ours, etcd) in rows {
        let etcd = etcd.unwrap_or_default();
        for (who, size) in [("ours", ours), ("etcd", &etcd)] {
            let ratio = |of: fn(&Size) -> f64| match who {
                "ours" => format!("{:.2}", of(ours) / of(&etcd)),
                _ => String::new(),
            };
            println!(
                "| {keys:>7} | {members} | {who} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | {} | {} |",
                size.fresh_mib,
                size.peak_mib,
                size.after_mib,
                size.started_mib,
                size.written_per_key,
                size.files_per_key,
                size.start.as_secs_f64(),
                ratio(|size| size.after_mib),
                ratio(|size| size.started_mib),
            );
        }
    }
}
