//! High-availability logic: quorum arithmetic, the bootstrap-or-join decision, and
//! health checks for hosts and clusters.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! Pure: no I/O, no clock, no randomness.

pub mod addresses;
pub mod bootstrap;
pub mod change_plan;
pub mod checks;
pub mod decisions;
pub mod drill;
pub mod fence;
pub mod health;
pub mod k3s;
pub mod labels;
pub mod logs;
pub mod members;
mod profile;
pub mod restore;
pub mod rolling;
pub mod safety;
pub mod snapshots;
pub mod split_brain;
pub mod virtual_ip;

pub use k3sup_rs_core::member::MemberId;
pub use k3sup_rs_core::quorum;
