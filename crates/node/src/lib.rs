//! The long-running services on a host: [`node`], the server and agent, and [`etcd`], the same
//! store run stand-alone with etcd's command line.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

pub mod etcd;
pub mod node;
mod standing;
