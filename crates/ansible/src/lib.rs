//! The planning layer of k3sup-rs: [`playbook`] → [`modules`] → [`plan`].
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! This crate never connects to a host, reads a clock or generates random numbers.

pub mod modules;
pub mod plan;
pub mod playbook;
