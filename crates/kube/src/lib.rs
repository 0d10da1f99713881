//! The Kubernetes API, as k3sup-rs uses it on K3s and on the built-in node.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A [`Client`] sends requests through a [`Transport`]. On a host that is [`LocalTransport`], and
//! the control node sends its requests through the executor of a server. Each module computes its
//! decisions from [`objects`] in pure functions, next to the requests that carry them out.

mod client;
pub mod conditions;
mod controller_probe;
pub mod credentials;
pub mod discovery;
mod dns_probe;
pub mod former_addresses;
mod health;
mod instructions;
pub mod json;
mod local;
pub mod maintenance;
pub mod manifests;
pub mod network_test;
pub mod node_metadata;
pub mod objects;
pub mod outages;
pub mod pod_probe;
pub mod quantity;
pub mod removed_apis;
pub mod rollouts;
mod watch;
pub mod workloads;

pub use client::{Client, Transport, escape, retry};
pub use instructions::{answer, perform, start_deletion};
pub use local::{DirectConnection, LocalTransport};
