//! Measures throughput, latency, CPU time and bytes written for clusters of 1 and 3 members with 1
//! to 1000 clients, as well as watch latency, memory, file sizes and startup time. The etcd in PATH
//! is measured too, with the same disk, load generator and TLS setup. So are servers that store
//! nothing, which bound what any store can reach with this generator.
//!
//! Run `cargo bench --bench store [-- SECONDS] [rounds=5] [tls=no,yes] [members=1,3]
//! [clients=1,64,512,1000] [work=put,get,local,range,txn,mixed,keep] [watchers=1,100,1000]
//! [puts=200000] [keys=100000,1000000] [etcd=no] [baseline=PROGRAM]`. An empty list skips that part. Memory is
//! measured with TLS only. `soak=30` runs only a soak test of that many minutes on three members.
//! `idle=yes` measures only the CPU at five writes a second. `BENCH_BINARY` overrides the program.
//! `baseline` names another build of it, which takes the place of etcd.
//! The recorded results are in docs/benchmarks.md.
//!
//! The clusters run at the same time and are loaded in turn, so that background activity affects
//! all equally. Each figure is the median over the rounds, and each ratio is the median of the
//! ratios of adjacent rounds.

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

mod cluster;
mod fanout;
mod idle;
mod load;
mod no_op;
mod size;
mod soak;
#[path = "../support/statistics.rs"]
mod statistics;
mod table;
mod work;

use std::time::Duration;

use cluster::{Cluster, Transport};
use load::{Load, LoadResult};
use table::Round;
use work::{KEYS, Work};

#[global_allocator]
static ALLOCATOR: k3sup_rs_allocator::Allocator = k3sup_rs_allocator::Allocator;

/// The number of clients that preload the keys.
const FILL_CLIENTS: usize = 64;

/// The command-line options.
struct Options {
    span: Duration,
    rounds: usize,
    transports: Vec<Transport>,
    members: Vec<usize>,
    clients: Vec<usize>,
    work: Vec<Work>,
    watchers: Vec<usize>,
    puts: usize,
    keys: Vec<usize>,
    soak: Duration,
    idle: bool,
    etcd: bool,
    baseline: Option<String>,
}

impl Options {
    fn parse(words: impl Iterator<Item = String>) -> Self {
        let mut options = Self {
            span: Duration::from_secs(3),
            rounds: 5,
            transports: vec![Transport::Plain, Transport::MutualTls],
            members: vec![1, 3],
            clients: vec![1, 64, 512, 1000],
            work: Work::ALL.to_vec(),
            watchers: vec![1, 100, 1000],
            puts: 200_000,
            keys: vec![100_000, 1_000_000],
            soak: Duration::ZERO,
            idle: false,
            etcd: true,
            baseline: None,
        };
        for word in words {
            match word.split_once('=') {
                Some(("rounds", n)) => options.rounds = n.parse().expect("a number"),
                Some(("tls", list)) => options.transports = words_of(list).map(transport).collect(),
                Some(("members", list)) => options.members = numbers(list),
                Some(("clients", list)) => options.clients = numbers(list),
                Some(("work", list)) => options.work = words_of(list).map(Work::parse).collect(),
                Some(("watchers", list)) => options.watchers = numbers(list),
                Some(("puts", n)) => options.puts = n.parse().expect("a number"),
                Some(("keys", list)) => options.keys = numbers(list),
                Some(("soak", minutes)) => {
                    let minutes: f64 = minutes.parse().expect("a number");
                    options.soak = Duration::from_secs_f64(minutes * 60.0);
                }
                Some(("idle", answer)) => options.idle = answer != "no",
                Some(("etcd", answer)) => options.etcd = answer != "no",
                Some(("baseline", program)) => options.baseline = Some(program.to_owned()),
                Some(_) => panic!("unknown option {word}"),
                None => match word.parse() {
                    Ok(seconds) => options.span = Duration::from_secs_f64(seconds),
                    // `cargo bench` adds `--bench`.
                    Err(_) => assert_eq!(word, "--bench", "unknown option"),
                },
            }
        }
        options
    }
}

fn words_of(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').filter(|word| !word.is_empty())
}

fn numbers(list: &str) -> Vec<usize> {
    words_of(list).map(|word| word.parse().expect("a number")).collect()
}

fn transport(word: &str) -> Transport {
    match word {
        "no" => Transport::Plain,
        "yes" => Transport::MutualTls,
        _ => panic!("tls is `no` or `yes`, not `{word}`"),
    }
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == cluster::NO_OP_COMMAND) {
        return no_op::serve(&arguments[1..]).await;
    }
    let options = Options::parse(arguments.into_iter());
    if !options.soak.is_zero() {
        let mut cluster = cluster::ours(3);
        load::ready(&mut cluster).await;
        return soak::run(&cluster, options.soak).await;
    }
    if options.idle {
        let (ours, etcd) = start(&options, 3, Transport::MutualTls).await;
        return idle::run(&ours, &etcd.expect("etcd in PATH"), options.rounds, options.span).await;
    }
    let (rounds, span) = (options.rounds, options.span.as_secs_f64());
    let etcd = cluster::etcd_version().unwrap_or_else(|| "(not installed)".to_owned());
    let peer = options.baseline.clone().unwrap_or_else(|| format!("etcd {etcd}"));
    println!("Values of 256 B, {rounds} rounds of {span} s each; `×` is the ratio to {peer}.\n");
    table::head();
    for &transport in &options.transports {
        for &members in &options.members {
            if !options.work.is_empty() {
                requests(&options, members, transport).await;
            }
            watches(&options, members, transport).await;
        }
    }
    if options.puts > 0 {
        memory(&options).await;
    }
    if !options.keys.is_empty() {
        sizes(&options).await;
    }
}

/// Starts both clusters and waits until they are ready.
async fn start(
    options: &Options,
    members: usize,
    transport: Transport,
) -> (Cluster, Option<Cluster>) {
    let mut ours = cluster::standalone(members, transport);
    load::ready(&mut ours).await;
    let mut etcd = match &options.baseline {
        Some(program) => Some(cluster::baseline(program, members, transport)),
        None if options.etcd => cluster::etcd_with(members, transport),
        None => None,
    };
    if let Some(etcd) = &mut etcd {
        load::ready(etcd).await;
    }
    (ours, etcd)
}

/// Measures each workload with each number of clients, on preloaded clusters.
async fn requests(options: &Options, members: usize, transport: Transport) {
    let no_op = cluster::no_op(members, transport);
    for &clients in &options.clients {
        let (ours, etcd) = start(options, members, transport).await;
        for cluster in [Some(&ours), etcd.as_ref()].into_iter().flatten() {
            load::fill(cluster, FILL_CLIENTS, 0..KEYS).await;
        }
        for &work in &options.work {
            let load = Load { work, clients, span: options.span };
            let clusters = [Some(&ours), etcd.as_ref(), work.suits_no_op().then_some(&no_op)];
            let run = async |cluster: &Cluster| load.run(cluster).await;
            let rounds = in_turn(options.rounds, clusters, run).await;
            table::row(work.name(), transport, members, clients, &rounds);
        }
    }
}

/// Measures event delivery for each number of watchers.
async fn watches(options: &Options, members: usize, transport: Transport) {
    for &watchers in &options.watchers {
        let (ours, etcd) = start(options, members, transport).await;
        let run = async |cluster: &Cluster| fanout::run(cluster, watchers, options.span).await;
        let rounds = in_turn(options.rounds, [Some(&ours), etcd.as_ref(), None], run).await;
        table::row("watch", transport, members, watchers, &rounds);
    }
}

/// Runs `rounds` rounds on each cluster, and reverses their order after each round.
async fn in_turn(
    rounds: usize,
    clusters: [Option<&Cluster>; 3],
    run: impl AsyncFn(&Cluster) -> LoadResult,
) -> [Vec<Round>; 3] {
    let mut measured: [Vec<Round>; 3] = Default::default();
    let mut order = [0, 1, 2];
    for _ in 0..rounds {
        for at in order {
            if let Some(cluster) = clusters[at] {
                measured[at].push(watched(cluster, &run).await);
            }
        }
        order.reverse();
    }
    measured
}

/// Runs one round and records its CPU time and disk writes.
async fn watched(cluster: &Cluster, run: &impl AsyncFn(&Cluster) -> LoadResult) -> Round {
    let own_cpu = || cluster::cpu(std::process::id());
    let (cpu, generator_cpu, written) = (cluster.cpu(), own_cpu(), cluster.written());
    let measured = run(cluster).await;
    Round {
        measured,
        cpu: cluster.cpu().saturating_sub(cpu),
        generator_cpu: own_cpu().saturating_sub(generator_cpu),
        written: cluster.written().saturating_sub(written),
    }
}

/// Measures memory after the same number of puts.
async fn memory(options: &Options) {
    let puts = options.puts;
    println!(
        "\nMemory of all members together, MiB resident: fresh, {} s after {puts} puts, and at its most:\n",
        size::SETTLE.as_secs()
    );
    println!(
        "| members | ours fresh | ours after | ours peak | etcd fresh | etcd after | etcd peak | after × | peak × |"
    );
    println!(
        "|--------:|-----------:|-----------:|----------:|-----------:|-----------:|----------:|--------:|-------:|"
    );
    for &members in &options.members {
        let (ours, etcd) = start(options, members, Transport::MutualTls).await;
        let (fresh, after, peak) = size::after_puts(&ours, puts).await;
        let (etcd_fresh, etcd_after, etcd_peak) = match &etcd {
            Some(etcd) => size::after_puts(etcd, puts).await,
            None => (f64::NAN, f64::NAN, f64::NAN),
        };
        println!(
            "| {members:>7} | {fresh:>10.0} | {after:>10.0} | {peak:>9.0} | {etcd_fresh:>10.0} | {etcd_after:>10.0} | {etcd_peak:>9.0} | {:>7.2} | {:>6.2} |",
            after / etcd_after,
            peak / etcd_peak
        );
    }
}

/// Measures resource usage for each number of keys.
async fn sizes(options: &Options) {
    println!("\nAt so many keys of 256 B, all members together:\n");
    let mut rows = Vec::new();
    for &keys in &options.keys {
        for &members in &options.members {
            let (mut ours, etcd) = start(options, members, Transport::MutualTls).await;
            let own = size::at_keys(&mut ours, keys).await;
            drop(ours);
            let etcd = match etcd {
                Some(mut etcd) => Some(size::at_keys(&mut etcd, keys).await),
                None => None,
            };
            rows.push((keys, members, own, etcd));
        }
    }
    size::table(&rows);
}
