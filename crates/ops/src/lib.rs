//! Cluster operations as a library.
//!
//! An operation takes a [`Context`] and a typed request, and returns a typed result or a
//! [`Failure`](error::Failure). It never parses arguments, prints, prompts or exits the process:
//! progress and questions go to the context's [`Observer`]. Whatever differs between K3s and the
//! built-in node is behind [`distribution`].

pub mod bundle;
pub mod cluster_state;
mod context;
pub mod distribution;
pub mod inventory_source;
pub mod journal;
mod observer;
pub mod operation;
pub mod playbook_run;
pub mod server;
pub mod snapshot;

pub use context::{Context, Preflight, RunOptions};
pub use observer::{Observer, Silent};

use k3sup_rs_base::{cluster, error, limits, pki, protocol, secret, vault, yaml};
use k3sup_rs_hosts::{control, remote, run};
use k3sup_rs_node::node;
use k3sup_rs_plan::{inventory, template};
