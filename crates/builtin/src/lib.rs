//! The built-in node as a distribution: its listeners, playbooks and templates.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! [`BuiltInProvisioner`] serves the playbook runner on the control node. [`host`] runs inside the
//! executor on a host. The node itself is in `k3sup-rs-node`.

mod config_check;
pub mod host;
mod kubernetes;
mod node;
mod provisioner;

pub use k3sup_rs_node::node::config::schema::server_keys;
pub use kubernetes::current_release_path;
pub use node::BuiltInReads;
pub use provisioner::BuiltInProvisioner;
