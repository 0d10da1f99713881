//! The storage layer: the log, state and snapshots of one member.
//!
//! This module is independent of Raft, gRPC and the network. [`types`] defines the types that all
//! layers share; the main submodules are `wal`, `mvcc`, `lease`, `checkpoint`, `snapshot` and
//! `bolt`.

pub mod auth;
pub mod bolt;
pub mod checkpoint;
pub mod codec;
pub use k3sup_rs_core::fs;
pub mod lease;
pub mod mvcc;
pub mod snapshot;
pub mod state;
pub mod types;
pub mod wal;
pub mod watch;
