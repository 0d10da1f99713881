//! Provisions and runs highly available clusters over SSH.
//!
//! This crate is the `k3sup-rs` command line ([`cli`], [`report`]) and a facade over the workspace's
//! library crates. Start with [`ops`] to run an operation from a program. `docs/architecture.md`
//! describes how they fit together.

pub mod cli;
mod compat;
pub mod report;

pub use compat::facade::*;
pub use k3sup_rs_backup as backup;
pub use k3sup_rs_executor as executor;
pub use k3sup_rs_k3s as k3s;
pub use k3sup_rs_node::{etcd, node};
pub use k3sup_rs_ops as ops;
pub use k3sup_rs_runner as runner;
pub use k3sup_rs_ssh as ssh;
pub use k3sup_rs_store::{raft, rpc, store};
