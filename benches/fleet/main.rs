//! Measures how time and memory on the control node scale with the number of hosts: large
//! inventories, `up` with many agents, and 20 plays in which 1% of the hosts never respond.
//!
//! Run `cargo bench --bench fleet [-- AGENTS…]`; it needs GNU time. The inventory scenarios use 200
//! times as many hosts.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    reason = "benchmarks fail by panicking, and print their results"
)]

#[path = "../../tests/support/mod.rs"]
mod support;

use std::fs;
use std::net::TcpListener;

use support::{BINARY, Lab, shown};

const PLAY: &str = "\
- hosts: agents:dead
  tasks:
    - copy: {dest: '{{ lab_root }}/greeting', content: 'from {{ inventory_hostname }}'}
";

/// Runs the program with `hosts.ini`, asserts that it exits with `code`, and prints a row.
fn row(lab: &Lab, what: &str, hosts: usize, args: &[&str], code: i32) {
    let timed =
        [&["--quiet", "--format=%e %M", "--output=took", BINARY], args, &["-i", "hosts.ini"]];
    let output = lab.command_of("time".as_ref(), timed.concat()).output().expect("GNU time");
    assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
    let took = fs::read_to_string(lab.dir.path().join("took")).expect("a time");
    let (seconds, kib) = took.trim().split_once(' ').expect("two numbers");
    let mib = kib.parse::<u64>().expect("a number") >> 10;
    let lines = String::from_utf8_lossy(&output.stdout).lines().count();
    println!("| {what} | {hosts} | {seconds} | {mib} | {lines} |");
}

/// Returns an INI group of `count` hosts in `127.<net>.0.0/16`.
fn group(name: &str, net: u8, count: usize) -> String {
    let host = |n| format!("{name}{n} ansible_host=127.{net}.{}.{}\n", n / 250, n % 250 + 1);
    format!("[{name}s]\n{}", (0..count).map(host).collect::<String>())
}

/// Creates a lab with three servers and `agents` agents, and appends `more` to its inventory.
fn lab(agents: usize, more: &str) -> Lab {
    let lab = Lab::new(0, 0);
    let (servers, agents) = (group("server", 74, 3), group("agent", 73, agents));
    let text = format!("{servers}{agents}{more}[all:vars]\nansible_connection=lab\n");
    fs::write(lab.dir.path().join("hosts.ini"), text).expect("a file");
    fs::write(lab.dir.path().join("plays.yml"), PLAY.repeat(20)).expect("a file");
    lab
}

fn main() {
    let counts: Vec<usize> = std::env::args().filter_map(|word| word.parse().ok()).collect();
    let counts = if counts.is_empty() { vec![25, 250] } else { counts };
    println!("| run | hosts | s | MiB | lines |\n|:--|--:|--:|--:|--:|");
    for hosts in counts.iter().map(|agents| agents * 200) {
        let lab = lab(hosts, "");
        row(&lab, "`inventory graph`", hosts, &["inventory", "graph"], 0);
        row(&lab, "20 plays on one of them", hosts, &["play", "plays.yml", "--limit", "agent7"], 0);
    }
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("a port").port();
    for agents in counts {
        let dead = format!(
            "[dead]\ndead[1:{}] ansible_connection=ssh ansible_host=127.0.0.1 ansible_port={port}\n",
            agents.div_ceil(100)
        );
        let lab = lab(agents, &dead);
        for what in ["`up`", "`up`, no change"] {
            row(&lab, what, agents + 3, &["up", "--yes", "--limit", "!dead"], 0);
        }
        row(&lab, "20 plays", agents, &["play", "plays.yml", "--limit", "!dead"], 0);
        row(&lab, "20 plays, 1 % dead", agents, &["play", "plays.yml"], 4);
    }
}
