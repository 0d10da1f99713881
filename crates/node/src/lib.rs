//! The long-running services on a host: [`node`], the server and agent, and [`etcd`], the same
//! store run stand-alone with etcd's command line.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

mod compat;
pub mod etcd;
pub mod node;
mod standing;

/// Items for the other crates of k3sup-rs. They may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::node::config::record::NodeArguments;
}
