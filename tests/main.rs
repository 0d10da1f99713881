//! What is tried with the program itself, as people use it: each suite on addresses of its own, so that all can
//! run beside each other.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "a test fails by panicking, and tells by printing"
)]

#[path = "../support/mod.rs"]
mod support;

mod bad_input;
mod balancers;
mod becoming;
mod beside;
mod cases;
mod clients;
mod daily;
mod damaged;
mod defrag;
mod downgrade;
mod etcd;
mod etcdctl;
mod failures;
mod formats;
mod interrupted;
mod joining;
mod jwt;
mod k3s;
mod k3s_adopt;
mod k3s_keys;
mod k3s_life;
mod k3s_lifecycle;
mod k3s_restore;
mod k3s_restore_faults;
mod k3s_settings;
mod k3s_snapshots;
mod k3s_token;
mod k3s_uninstall;
mod k3s_up;
mod k3s_upgrade;
mod k3s_verify;
mod k3s_versions;
mod k3sup;
mod linear;
mod members;
mod moving;
mod patroni;
mod play;
mod power_cut;
mod power_loss;
mod preflight;
mod remote_openssh;
mod remote_ssh;
mod render;
mod restore;
mod rotate;
mod runs;
mod snapshot_s3;
mod snapshots;
mod ssh_logins;
mod ssh_ways;
mod trying;
mod untrusted;
mod up;
mod upgrade;
mod verify;
