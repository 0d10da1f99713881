//! Keeps programs that depend on the former package `k3sup-rs-hosts` compiling.
//!
//! New code should depend on `k3sup-rs`.

pub use k3sup_rs::{control, host, lab, remote, run};
