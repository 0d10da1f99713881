//! The Kubernetes API, as k3sup-rs uses it on K3s and on the built-in node.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A [`Client`] sends requests through a [`Transport`]. On a host that is [`LocalTransport`], and
//! the control node sends its requests through the executor of a server. Each module computes its
//! decisions from [`objects`] in pure functions, next to the requests that carry them out.

mod client;
mod conditions;
mod controller_probe;
pub mod credentials;
pub mod discovery;
mod dns_probe;
mod health;
mod instructions;
mod json;
mod local;
mod maintenance;
pub mod manifests;
pub mod network_test;
mod node_metadata;
pub mod objects;
pub mod outages;
pub mod pod_probe;
pub mod quantity;
pub mod removed_apis;
mod rollouts;
mod watch;
mod workloads;

pub use client::{Client, Transport, escape, retry};
pub use instructions::{answer, perform};
pub use local::{DirectConnection, LocalTransport};

/// Items for the other crates of k3sup-rs. They may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::conditions::check_conditions;
    pub use crate::instructions::start_deletion;
    pub use crate::json::items;
    pub use crate::maintenance::references::required_objects;
    pub use crate::maintenance::{
        Cordons, abandon_maintenance, end_interrupted_drains, lasting_budgets, pinned_workloads,
        resume_applications, stop_applications, vacate_lost_nodes,
    };
    pub use crate::manifests::applying::rollout_entries;
    pub use crate::manifests::pruning::PROTECTED_KINDS;
    pub use crate::manifests::references::pod_spec;
    pub use crate::node_metadata::successors::{Successor, forget_successor, save_node_metadata};
    pub use crate::outages::with_data::survey_with_data;
    pub use crate::rollouts::{
        PACKAGED_DNS, failure_entry, parse_port_entry, port_entry, qualify, replacement_note,
        stranded_entry, subjects,
    };
    pub use crate::workloads::readmission::part_of;
}
