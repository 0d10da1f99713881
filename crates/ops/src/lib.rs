//! The operations behind the commands of k3sup-rs.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops`, which re-exports a part of it.

pub mod adopt;
pub mod ansible_cfg;
mod api_access;
pub mod audit;
pub mod bundle;
pub mod certificate;
mod client;
pub mod cluster_state;
mod context;
pub mod defrag;
pub mod distribution;
mod failures;
pub mod inventory_discovery;
pub mod inventory_source;
pub mod journal;
pub mod kubeconfig;
pub mod kubernetes;
pub mod local_node;
pub mod logs;
pub mod maintenance;
pub mod membership;
pub mod node_token;
mod observer;
mod operation;
pub mod playbook_run;
pub mod power;
pub mod preflight;
pub mod ready;
pub mod render;
pub mod reset;
pub mod restore;
mod saved_plan;
mod scratch;
pub mod secrets_encrypt;
pub mod server;
pub mod snapshot;
pub mod snapshot_api;
pub mod status;
mod step_journal;
#[cfg(test)]
mod testing;
pub mod token;
pub mod units;
pub mod up;
pub mod upgrade;
pub mod validate;
pub mod verify;
pub mod volume;

pub use context::{Context, Preflight, RunOptions};
pub use observer::{Observer, Silent};
