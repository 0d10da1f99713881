//! Compares this program with Ansible, Ansible with Mitogen, and pyinfra on the same hosts. Each
//! applies two workloads, to clean hosts and with nothing to change, and must leave the same state.
//! The upload of a 64 MiB file is compared with `scp`.
//!
//! Run as root; the recorded results are in docs/benchmarks.md:
//!
//! ```text
//! K3SUP_TEST_HOSTS=$(cargo xtask tools ansible-bench) cargo bench --bench ansible -- \
//!     [rounds=3] [hosts=3] [rtt=0,50] [work=notes,nginx,file] [peers=Ansible,Mitogen,pyinfra]
//! ```
//!
//! `rtt` is the added round-trip time in milliseconds. `BENCH_BINARY` overrides the program to
//! measure, and `BENCH_BASELINE` names another build of it, which is the peer `baseline`. The hosts
//! are systemd-nspawn machines with Debian's OpenSSH and systemd.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::print_stdout,
    unreachable_pub,
    reason = "benchmarks fail by panicking, and print their results"
)]

#[allow(dead_code, reason = "the benchmark uses only part of this test module")]
#[path = "../../tests/hosts/cgroups.rs"]
mod cgroups;
mod link;
#[expect(dead_code, reason = "the benchmark uses only part of this test module")]
#[path = "../../tests/hosts/machines.rs"]
mod machines;
mod site;
#[path = "../support/statistics.rs"]
mod statistics;
#[path = "../../tests/support/mod.rs"]
mod support;
mod table;
mod workload;

use std::str::FromStr;
use std::time::Duration;

use site::{Site, Tool};
use table::Row;
use workload::{NGINX, NOTES, Workload};

fn main() {
    let rounds = option("rounds", "3")[0];
    let work: Vec<String> = option("work", "notes,nginx,file");
    let peers: Vec<Tool> = option("peers", "Ansible,Mitogen,pyinfra");
    for hosts in option("hosts", "3") {
        for round_trip in option("rtt", "0,50") {
            let site = Site::boot(hosts, Duration::from_millis(round_trip));
            println!("\n{hosts} hosts, {round_trip} ms; {}\n", site.tool_versions());
            table::head(&peers);
            for workload in [NOTES, NGINX] {
                if work.iter().any(|name| name == workload.name) {
                    compare_workload(&site, &workload, &peers, rounds);
                }
            }
            if work.iter().any(|name| name == "file") {
                println!();
                table::head(&[Tool::Scp]);
                compare_upload(&site, rounds);
            }
        }
    }
}

/// Returns the comma-separated values of the argument `name=…`.
fn option<T: FromStr>(name: &str, default: &str) -> Vec<T> {
    let prefix = format!("{name}=");
    let given = std::env::args().find_map(|word| word.strip_prefix(&prefix).map(str::to_owned));
    let parse = |value: &str| value.parse().unwrap_or_else(|_| panic!("bad {name}: {value}"));
    given.as_deref().unwrap_or(default).split(',').map(parse).collect()
}

/// Measures first runs, on hosts that have no executor, and runs with nothing to change.
fn compare_workload(site: &Site, workload: &Workload, peers: &[Tool], rounds: usize) {
    let (mut first, mut unchanged) = (Row::default(), Row::default());
    let mut expected = None;
    for _ in 0..rounds {
        for &tool in peers.iter().chain(&[Tool::Ours]) {
            site.reset(workload);
            first.add(tool, site.apply(tool, workload));
            let state = site.on_all(&workload.state_script());
            assert_eq!(
                &state,
                expected.get_or_insert(state.clone()),
                "{tool:?} left another state"
            );
            let before = site.on_all(&workload.activity_script());
            unchanged.add(tool, site.apply(tool, workload));
            assert_eq!(before, site.on_all(&workload.activity_script()), "{tool:?} made changes");
        }
    }
    first.print(&format!("`{}`, first run", workload.name), peers);
    unchanged.print(&format!("`{}`, no changes", workload.name), peers);
}

/// Measures a file upload to hosts that already have the executor.
fn compare_upload(site: &Site, rounds: usize) {
    site.upload(Tool::Ours);
    let mut row = Row::default();
    for _ in 0..rounds {
        for tool in [Tool::Scp, Tool::Ours] {
            row.add(tool, site.upload(tool));
        }
    }
    row.print("64 MiB", &[Tool::Scp]);
}
