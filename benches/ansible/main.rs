//! Compares Ansible and this program on the same hosts: a playbook of 20 tasks, on clean hosts and
//! with nothing to change, and the upload of a 64 MiB file against `scp`. "First run" uses hosts
//! without an executor; "first run of a build" also compresses the executor.
//!
//! Run `K3SUP_TEST_HOSTS=$(cargo xtask host-image hosts-python python3) cargo bench --bench ansible
//! [-- ROUNDS
//! hosts=1,5,10]` as root; the recorded results are in docs/benchmarks.md. `BENCH_BINARY` overrides
//! the program to measure. The hosts are systemd-nspawn machines with Debian's OpenSSH and systemd.
//! In each round, both tools must leave the hosts in the same state.
//!
//! CPU time is measured only if this process is in its own cgroup: run `mkdir
//! /sys/fs/cgroup/cpuacct/bench; echo $$ >/sys/fs/cgroup/cpuacct/bench/cgroup.procs` in the shell.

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
#[expect(dead_code, reason = "the benchmark uses only part of this test module")]
#[path = "../../tests/hosts/machines.rs"]
mod machines;
mod site;
#[path = "../../tests/support/mod.rs"]
mod support;
mod table;
mod timing;

use site::{Site, Tool};
use table::Row;

fn main() {
    let rounds = std::env::args().skip(1).find_map(|word| word.parse().ok()).unwrap_or(3);
    let hosts = std::env::args().find_map(|word| word.strip_prefix("hosts=").map(str::to_owned));
    let hosts = hosts.unwrap_or_else(|| "1,5,10".to_owned());
    let counts: Vec<usize> =
        hosts.split(',').map(|word| word.parse().expect("hosts=1,5")).collect();
    let most = counts.iter().max().copied().unwrap_or(1);
    let site = Site::boot(u8::try_from(most).expect("at most 255 hosts"));
    println!("{}\n", site.tool_versions());
    for count in counts {
        table::head("Ansible");
        playbook(&site, count, rounds);
        table::head("scp");
        file(&site, count, rounds);
    }
}

/// Measures first runs and runs with nothing to change.
fn playbook(site: &Site, count: usize, rounds: usize) {
    let [mut fresh, mut first, mut known, mut quiet] =
        ["first run of a build", "first run", "first run, pushed before", "no change"]
            .map(|what| Row::new(what, count));
    for _ in 0..rounds {
        site.clean(count, true);
        let theirs = site.play(Tool::Ansible, count, true);
        let made = site.state(count);
        let theirs_quiet = site.play(Tool::Ansible, count, false);
        site.clean(count, true);
        site.clear_cache();
        fresh.add(theirs, site.play(Tool::Ours, count, true));
        site.clean(count, true);
        first.add(theirs, site.play(Tool::Ours, count, true));
        assert_eq!(
            made,
            site.state(count),
            "the hosts differ from the state that Ansible produced"
        );
        quiet.add(theirs_quiet, site.play(Tool::Ours, count, false));
        site.clean(count, false);
        known.add(theirs, site.play(Tool::Ours, count, true));
    }
    for row in [fresh, first, known, quiet] {
        row.print();
    }
}

/// Measures a file upload to hosts that already have the executor.
fn file(site: &Site, count: usize, rounds: usize) {
    let mut row = Row::new("64 MiB", count);
    for _ in 0..rounds {
        site.clean(count, false);
        let theirs = site.push(Tool::Scp, count);
        site.clean(count, false);
        row.add(theirs, site.push(Tool::Ours, count));
    }
    row.print();
}
