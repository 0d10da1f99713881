//! Cluster operations as a library.
//!
//! An operation takes a [`Context`] and a typed request, and returns a typed result or a
//! [`Failure`](k3sup_rs_core::error::Failure). It never parses arguments, prints, prompts or exits the process:
//! progress and questions go to the context's [`Observer`]. Whatever differs between K3s and the
//! built-in node is behind [`distribution`].
//!
//! # Example
//!
//! Restore the newest snapshot without asking for confirmation:
//!
//! ```no_run
//! use k3sup_rs_ops::restore::{RestoreRequest, restore};
//! use k3sup_rs_ops::{Context, RunOptions, Silent};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let mut options = RunOptions::new("inventory.yaml");
//! options.assume_yes = true;
//! let context = Context::new(options, Silent);
//! let outcome = restore(&context, &RestoreRequest::new("latest")).await?;
//! println!("{outcome:?}");
//! # Ok(())
//! # }
//! ```
//!
//! # Embedding
//!
//! Operations copy the running program to the hosts and start it there as the executor and as the
//! built-in node, so its `main` must start with a call to `k3sup_rs::cli::run_if_invoked`. The
//! repository's `examples/` directory has two complete programs. Operations need a Tokio runtime, and
//! their futures are not `Send`.

pub mod adopt;
pub mod ansible_cfg;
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
mod kube_api;
pub mod kubeconfig;
pub mod kubernetes;
pub mod local_node;
pub mod maintenance;
pub mod membership;
pub mod node_token;
mod observer;
mod operation;
pub mod playbook_run;
pub mod preflight;
pub mod ready;
pub mod render;
pub mod reset;
pub mod restore;
pub mod secrets_encrypt;
pub mod server;
pub mod snapshot;
pub mod snapshot_api;
pub mod status;
#[cfg(test)]
mod testing;
pub mod token;
pub mod units;
pub mod up;
pub mod upgrade;
pub mod verify;

pub use context::{Context, Preflight, RunOptions};
pub use observer::{Observer, Silent};
