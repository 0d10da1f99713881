//! The interface between the playbook runner and a distribution (K3s or the built-in node).
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A distribution implements [`Provisioner`] and [`NodeReads`]. The runner implements [`RunState`],
//! through which a distribution inspects the hosts of a run.

mod files;
pub mod network;
mod node;
mod provisioner;
pub mod release;
mod run_state;
pub mod settings;

pub use files::{BUILT_IN_FILES, Files, K3S_FILES, SHARED_FILES};
pub use node::{KubernetesNode, NodeInputs, NodeReads};
pub use provisioner::{FirewallNeeds, HostPreparation, Preparation, Provisioner, SettingLookup};
pub use run_state::{RunHost, RunState};
