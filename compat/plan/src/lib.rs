//! Keeps programs that depend on the former package `k3sup-rs-plan` compiling.
//!
//! New code should depend on `k3sup-rs`.

pub use k3sup_rs::{inventory, modules, pattern, plan, playbook, template};
