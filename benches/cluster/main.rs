//! Measures the main job on three systemd-nspawn servers: creating a Kubernetes cluster, running `up`
//! again, idling and restarting. The peers are kubeadm, and another build of this program.
//!
//! Run as root, with etcd in PATH; the recorded results are in docs/benchmarks.md:
//!
//! ```text
//! K3SUP_TEST_HOSTS=$(cargo xtask tools kubernetes-hosts) cargo bench --bench cluster -- \
//!     [rounds=3] [baseline=PROGRAM] [kubeadm=no] [wear=MINUTES] [k3s=yes] [addons=DIRECTORY]
//! ```
//!
//! `wear` measures only the writes to the stores' disks, in rounds of that length. `BENCH_BINARY`
//! overrides the program to measure. `k3s=yes` compares `up` with k3s-ansible instead, and needs the
//! image and the variables of the tests on a real K3s (docs/internals/testing.md). `addons` measures the node's add-ons,
//! beside the local-path-provisioner in that directory.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::print_stdout,
    unreachable_pub,
    reason = "benchmarks fail by panicking, and print their results"
)]
#![allow(dead_code, reason = "the benchmark uses only part of the test modules")]

mod addons;
#[path = "../../tests/hosts/cgroups.rs"]
mod cgroups;
#[path = "../../tests/hosts/built_in_kubernetes/cluster.rs"]
mod cluster;
#[path = "../../tests/hosts/fleet.rs"]
mod fleet;
#[path = "../../tests/hosts/k3s.rs"]
mod k3s;
#[path = "../../tests/hosts/k3s_ansible.rs"]
mod k3s_ansible;
mod kubeadm;
#[path = "../../tests/hosts/machines.rs"]
mod machines;
#[path = "../../tests/hosts/pods.rs"]
mod pods;
mod real_k3s;
mod round;
#[path = "../support/statistics.rs"]
mod statistics;
#[path = "../../tests/support/mod.rs"]
mod support;
mod virtual_ip;
mod wear;

use std::time::Duration;

use round::{Figures, Tool};
use statistics::median;

fn main() {
    let program = std::env::var_os("BENCH_BINARY").unwrap_or_else(|| support::BINARY.into());
    let mut tools =
        vec![("k3sup-rs", Tool::Program(program.clone().into())), ("kubeadm", Tool::Kubeadm)];
    let (mut rounds, mut wear, mut is_k3s, mut provisioner) = (3, None, false, None);
    for word in std::env::args().skip(1).filter(|word| word != "--bench") {
        match word.split_once('=') {
            Some(("rounds", count)) => rounds = count.parse().expect("a number"),
            Some(("baseline", path)) => {
                tools.push((
                    "baseline",
                    Tool::Program(std::fs::canonicalize(path).expect("a program")),
                ));
            }
            Some(("kubeadm", "no")) => tools.retain(|it| it.0 != "kubeadm"),
            Some(("k3s", "yes")) => is_k3s = true,
            Some(("addons", path)) => provisioner = Some(std::path::PathBuf::from(path)),
            Some(("wear", minutes)) => {
                wear = Some(Duration::from_secs(60) * minutes.parse().expect("a number"));
            }
            _ => panic!("unknown option {word}"),
        }
    }
    if let Some(peer) = provisioner {
        let results: Vec<_> = (0..rounds).map(|_| addons::round(program.as_ref(), &peer)).collect();
        return print_table(&addons::TOOLS, &results);
    }
    if is_k3s {
        let results: Vec<_> = (0..rounds).map(|_| real_k3s::round()).collect();
        return print_table(&real_k3s::TOOLS, &results);
    }
    let (names, tools): (Vec<_>, Vec<_>) = tools.into_iter().unzip();
    let results: Vec<Vec<Figures>> = match wear {
        Some(span) => wear::measure(&tools, rounds, span),
        None => (0..rounds).map(|_| tools.iter().map(Tool::measure).collect()).collect(),
    };
    print_table(&names, &results);
}

/// Prints the medians, and those of each round's ratio of the first tool to each other one.
fn print_table(names: &[&str], rounds: &[Vec<Figures>]) {
    println!(
        "| Measurement | {} | Ratios |\n|:--|{}--:|",
        names.join(" | "),
        "--:|".repeat(names.len())
    );
    for (row, _) in &rounds[0][0] {
        let of = |tool: usize| {
            rounds.iter().filter_map(move |it| Some(it[tool].iter().find(|it| it.0 == *row)?.1))
        };
        let values: Vec<_> = (0..names.len()).map(|tool| cell(median(of(tool)))).collect();
        let ratio = |tool| cell(median(of(0).zip(of(tool)).map(|(ours, theirs)| ours / theirs)));
        let ratios: Vec<_> = (1..names.len()).map(ratio).collect();
        println!("| {row} | {} | {} |", values.join(" | "), ratios.join(", "));
    }
}

fn cell(value: f64) -> String {
    if value.is_nan() { "none".to_owned() } else { format!("{value:.2}") }
}
