//! Real hosts: systemd, OpenSSH, sudo and HAProxy of Debian, in systemd-nspawn machines.
//!
//! They need root, and the root file system that `cargo xtask tools` builds. `cargo xtask test` runs them.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    unreachable_pub,
    reason = "tests fail by panicking, and print diagnostics"
)]

mod built_in_kubernetes;
mod cgroups;
mod chaos;
mod faults;
mod fleet;
mod host_settings;
mod interrupted;
mod invariants;
mod k3s;
mod k3s_ansible;
mod k3s_backup;
mod k3s_defaults;
mod k3s_faults;
mod k3s_lifecycle;
mod k3s_membership;
mod k3s_repairs;
mod k3s_shapes;
mod k3s_upgrade;
mod k3s_volumes;
mod k3s_workloads;
mod late_disks;
mod lifecycle;
mod machines;
mod operations;
mod playbooks;
mod pods;
mod requirements;
mod second_network;
mod secrets;
mod serving;
#[path = "../support/mod.rs"]
mod support;
mod systems;
mod traffic;
mod trees;
mod units;
mod vm;
