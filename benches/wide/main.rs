//! Measures commands, modules and the dimensions that users grow, at a usual size and at ten times
//! that size, beside the peer where there is one. The last table has the worst gaps.
//!
//! Run as root, after `cargo xtask tools kubernetes helm`:
//!
//! ```text
//! K3SUP_TEST_HOSTS=$(cargo xtask tools ansible-bench) cargo bench --profile release --bench wide -- \
//!     [playbooks] [modules] [files] [commands] [objects] [charts]
//! ```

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
mod commands;
mod cost;
mod files;
mod kubernetes;
#[path = "../ansible/link.rs"]
mod link;
#[expect(dead_code, reason = "the benchmark uses only part of this test module")]
#[path = "../../tests/hosts/machines.rs"]
mod machines;
mod modules;
mod playbooks;
#[expect(dead_code, reason = "the benchmark uses only part of this module")]
#[path = "../ansible/site.rs"]
mod site;
#[path = "../../tests/support/mod.rs"]
mod support;
mod table;
#[expect(dead_code, reason = "the hosts need only the type")]
#[path = "../ansible/workload.rs"]
mod workload;

use table::Table;

/// The usual size, and ten times that size.
const FACTORS: [usize; 2] = [1, 10];

type Section = fn(&mut Table);

const SECTIONS: [(&str, Section); 6] = [
    ("playbooks", playbooks::run),
    ("modules", modules::run),
    ("files", files::run),
    ("commands", commands::run),
    ("objects", kubernetes::objects),
    ("charts", kubernetes::charts),
];

fn main() {
    let selected: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    for word in &selected {
        assert!(SECTIONS.iter().any(|(name, _)| name == word), "{word} is not a section");
    }
    let mut table = Table::default();
    for (name, run) in SECTIONS {
        if selected.is_empty() || selected.iter().any(|word| word == name) {
            table::print_head(name);
            run(&mut table);
        }
    }
    table.print_worst();
}
