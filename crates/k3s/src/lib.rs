//! K3s as a distribution: its settings, releases, playbooks and templates.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! [`K3sProvisioner`] serves the playbook runner on the control node. [`host`] runs inside the
//! executor on a host.

pub mod adopted;
mod config_check;
pub mod host;
pub mod kubeconfig;
mod network;
mod node;
mod prepare;
mod provisioner;
pub mod reset;

pub use node::{K3sReads, server_components};
pub use prepare::{PinnedK3s, k3s_supervisor, pinned_k3s, planned_versions, resolve_k3s_channel};
pub use provisioner::K3sProvisioner;
