//! The Kubernetes API, as k3sup-rs uses it on K3s and on the built-in node.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A [`Client`] sends requests through a [`Transport`]. On a host that is [`LocalTransport`], and
//! the control node sends its requests through the executor of a server. Each module computes its
//! decisions from [`objects`] in pure functions, next to the requests that carry them out.
//!
//! A decision observes the cluster through one `ClusterObjects`. What cannot be read is never fine:
//! the instruction fails, or its answer says that this part is unknown. `failed_reads` tests that.

pub mod access;
pub mod audit;
mod client;
mod cluster_objects;
pub mod conditions;
mod controller_probe;
pub mod credentials;
pub mod discovery;
mod dns_probe;
#[cfg(test)]
mod failed_reads;
pub mod former_addresses;
mod health;
mod instructions;
pub mod json;
mod local;
pub mod maintenance;
pub mod manifests;
pub mod mirror;
pub mod network_test;
pub mod node_metadata;
pub mod objects;
pub mod outages;
mod pod_probe;
pub mod quantity;
pub mod removed_apis;
pub mod rollouts;
mod watch;
pub mod workloads;

pub use client::{Client, Transport, escape, retry};
use cluster_objects::ClusterObjects;
pub use instructions::{answer, perform, start_deletion};
pub use local::{DirectConnection, LocalTransport};
