//! A Raft-replicated store that speaks the etcd v3 API: [`rpc`] → [`raft`] → [`store`].
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

pub mod raft;
pub mod rpc;
pub mod store;
mod timer;
