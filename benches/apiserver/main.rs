//! Measures kube-apiserver on three members of our store and on three members of etcd:
//! object writes, a list of 10,000 pods, memory, and the write outage when the leader is killed.
//!
//! Run `cargo bench --bench apiserver [-- ROUNDS]` with etcd in PATH, and the directory of
//! kube-apiserver in `BENCH_KUBERNETES`.
//!
//! Both control planes run at the same time and are loaded alternately. Each figure is the median
//! over the rounds, and each ratio is the median of the ratios of adjacent rounds.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "benchmarks fail by panicking, print their results, and need no exact arithmetic"
)]

#[path = "../store/cluster.rs"]
mod cluster;
#[allow(dead_code, reason = "this benchmark has its own workloads")]
#[path = "../store/load.rs"]
mod load;
mod requests;
mod server;
#[path = "../support/statistics.rs"]
mod statistics;
#[allow(dead_code, reason = "this benchmark has its own workloads")]
#[path = "../store/work.rs"]
mod work;

use std::process::Command;
use std::time::Duration;

use cluster::{Cluster, Transport};
use load::LoadResult;
use server::{ApiClient, ApiServer};
use statistics::median;

/// The number of pods that are created and listed.
const PODS: usize = 10_000;

/// The number of concurrent clients.
const CLIENTS: usize = 64;

/// The length of a round of updates.
const SPAN: Duration = Duration::from_secs(1);

/// The delay before memory is measured, which lets background work finish.
const SETTLE: Duration = Duration::from_secs(8);

/// An API server and its store.
struct ControlPlane {
    api: ApiServer,
    store: Cluster,
}

/// The measurements of one round. CPU times are in ms per request.
struct Round {
    result: LoadResult,
    store_cpu: f64,
    api_cpu: f64,
}

impl ControlPlane {
    async fn start(mut store: Cluster, host: &str) -> Self {
        load::ready(&mut store).await;
        let api = ApiServer::start(&store, host, &[]).await;
        requests::prepare(&api.client).await;
        Self { api, store }
    }

    /// Replaces the API server with one that does not cache pods.
    async fn without_pod_cache(self, host: &str) -> Self {
        let Self { api, store } = self;
        drop(api);
        let api = ApiServer::start(&store, host, &["--watch-cache-sizes=pods#0"]).await;
        Self { api, store }
    }

    async fn measure(&self, run: impl AsyncFnOnce(&ApiClient) -> LoadResult) -> Round {
        let (store_cpu, api_cpu) = (self.store.cpu(), self.api.process.cpu());
        let result = run(&self.api.client).await;
        let per_request = |now: Duration, before| {
            now.saturating_sub(before).as_secs_f64() * 1e3 / result.count as f64
        };
        Round {
            store_cpu: per_request(self.store.cpu(), store_cpu),
            api_cpu: per_request(self.api.process.cpu(), api_cpu),
            result,
        }
    }
}

#[tokio::main]
async fn main() {
    // Cargo adds `--bench`.
    let rounds = std::env::args().skip(1).find(|word| word != "--bench");
    let rounds = rounds.map_or(5, |word| word.parse().expect("a number of rounds"));
    assert!((1..=PODS).contains(&rounds), "the number of rounds is from 1 to {PODS}");
    let version = Command::new(server::program()).arg("--version").output();
    let version = version.expect("kube-apiserver is in BENCH_KUBERNETES").stdout;
    let etcd = cluster::etcd_version().expect("etcd is in PATH");
    println!("{}, etcd {etcd}, {rounds} rounds.\n", String::from_utf8_lossy(&version).trim());
    println!("| Measurement | k3sup-rs | etcd | Ratio |\n|:--|--:|--:|--:|");

    let mut planes = [
        ControlPlane::start(cluster::standalone(3, Transport::MutualTls), "127.76.3.1").await,
        ControlPlane::start(cluster::etcd(3).expect("etcd starts"), "127.76.3.2").await,
    ];
    let creations = in_turn(rounds, &mut planes, async |plane, round| {
        let numbers = PODS * round / rounds..PODS * (round + 1) / rounds;
        plane.measure(async |api| requests::create_pods(api, CLIENTS, numbers).await).await
    });
    print_writes(&format!("Pod creations, {CLIENTS} clients"), &creations.await);
    for (clients, name) in [(1, "1 client".to_owned()), (CLIENTS, format!("{CLIENTS} clients"))] {
        let updates = in_turn(rounds, &mut planes, async |plane, _| {
            plane.measure(async |api| requests::update_leases(api, clients, SPAN).await).await
        });
        print_writes(&format!("Lease updates, {name}"), &updates.await);
    }
    lists("List from the watch cache", rounds, &mut planes, 0).await;
    memory(&planes).await;

    let outages = in_turn(rounds, &mut planes, async |plane, _| {
        requests::failover(&plane.api.client, &mut plane.store).await.as_secs_f64()
    });
    let outages = outages.await;
    print_row("Leader killed: outage, s", 2, &outages, |seconds| *seconds);
    let longest = outages.map(|seconds| vec![seconds.into_iter().fold(0.0, f64::max)]);
    print_row("Leader killed: longest outage, s", 2, &longest, |seconds| *seconds);

    let [ours, etcd] = planes;
    let mut planes =
        [ours.without_pod_cache("127.76.3.3").await, etcd.without_pod_cache("127.76.3.4").await];
    lists("List from the store", rounds, &mut planes, PODS).await;
}

/// Runs `rounds` rounds on each control plane, alternating which goes first.
async fn in_turn<T>(
    rounds: usize,
    planes: &mut [ControlPlane; 2],
    run: impl AsyncFn(&mut ControlPlane, usize) -> T,
) -> [Vec<T>; 2] {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for at in [round % 2, 1 - round % 2] {
            results[at].push(run(&mut planes[at], round).await);
        }
    }
    results
}

/// Measures lists of all pods, and checks that each reads `from_store` pods from the store.
async fn lists(name: &str, rounds: usize, planes: &mut [ControlPlane; 2], from_store: usize) {
    let lists = in_turn(rounds, planes, async |plane, _| {
        let before = plane.api.client.pods_listed_from_store().await;
        let round = plane.measure(async |api| requests::list_pods(api, PODS).await).await;
        let read = plane.api.client.pods_listed_from_store().await - before;
        assert_eq!(read as usize, from_store, "{name}: pods read from the store");
        round
    });
    let lists = lists.await;
    print_row(&format!("{name}: ms"), 0, &lists, |round| round.result.p50.as_secs_f64() * 1e3);
    print_cpu(name, 0, &lists);
}

async fn memory(planes: &[ControlPlane; 2]) {
    tokio::time::sleep(SETTLE).await;
    let planes = planes.each_ref().map(|plane| vec![plane]);
    print_row("Store: MiB", 0, &planes, |plane| plane.store.rss_mib());
    print_row("Store: peak MiB", 0, &planes, |plane| plane.store.peak_mib());
    print_row("API server: MiB", 0, &planes, |plane| plane.api.process.rss_mib());
    print_row("API server: peak MiB", 0, &planes, |plane| plane.api.process.peak_mib());
}

fn print_writes(name: &str, rounds: &[Vec<Round>; 2]) {
    print_row(&format!("{name}: per second"), 0, rounds, |round| round.result.per_second);
    print_row(&format!("{name}: p99 ms"), 1, rounds, |round| round.result.p99.as_secs_f64() * 1e3);
    print_cpu(name, 2, rounds);
}

fn print_cpu(name: &str, decimals: usize, rounds: &[Vec<Round>; 2]) {
    print_row(&format!("{name}: store CPU ms"), decimals, rounds, |round| round.store_cpu);
    print_row(&format!("{name}: API server CPU ms"), decimals, rounds, |round| round.api_cpu);
}

/// Prints the medians of a figure for both stores, and the median of its ratios.
fn print_row<T>(name: &str, decimals: usize, rounds: &[Vec<T>; 2], figure: impl Fn(&T) -> f64) {
    let [ours, etcd] =
        rounds.each_ref().map(|rounds| rounds.iter().map(&figure).collect::<Vec<_>>());
    let ratio = median(ours.iter().zip(&etcd).map(|(ours, etcd)| ours / etcd));
    println!("| {name} | {:.decimals$} | {:.decimals$} | {ratio:.2} |", median(ours), median(etcd));
}
