//! Terminal output shared by the command line and the `etcdctl` client.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! Text may come from a remote host, so [`output`] and [`table`] pass it through [`escape`] first.

pub mod escape;
pub mod output;
pub mod style;
pub mod table;
