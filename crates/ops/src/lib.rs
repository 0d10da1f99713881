//! The operations behind the commands of k3sup-rs, as a library.
//!
//! Programs use this crate as `k3sup_rs::ops`, and find the types of its signatures in
//! `k3sup_rs::types`.
//!
//! An operation takes a [`Context`] and a typed request, and returns a typed result or a
//! [`Failure`](k3sup_rs_core::error::Failure), which has a message, hints and an exit code. It never
//! prints, prompts or exits the process: progress and questions go to the context's [`Observer`].
//!
//! | Task | Modules |
//! |---|---|
//! | Create a cluster | [`preflight`], [`up`], [`adopt`], [`kubeconfig`], [`ready`] |
//! | Inspect and test it | [`status`], [`journal`], [`verify`] |
//! | Back it up and restore it | [`snapshot`], [`restore`] |
//! | Change it | [`upgrade`], [`maintenance`], [`membership`], [`defrag`], [`reset`] |
//! | Rotate its credentials | [`certificate`], [`token`], [`secrets_encrypt`] |
//! | Run playbooks and render files | [`playbook_run`], [`render`] |
//!
//! # Requirements
//!
//! Operations copy the running program to the hosts and start it there as the executor and as the
//! built-in node, so its `main` must start with a call to `k3sup_rs::run_if_invoked`. They need a
//! Tokio runtime, and their futures are not `Send`. The repository's `examples/` directory has
//! complete programs.
//!
//! # Bring a cluster up
//!
//! [`RunOptions`] holds what the global flags would, and [`Silent`] discards all progress.
//!
//! ```no_run
//! # mod k3sup_rs { pub use k3sup_rs_ops as ops; }
//! use k3sup_rs::ops::up::{ClientCredentials, up};
//! use k3sup_rs::ops::{Context, RunOptions, Silent};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let context = &Context::new(RunOptions::new("inventory.yaml"), Silent);
//! if let Some(ClientCredentials::Kubeconfig(path)) = up(context).await?.credentials {
//!     println!("export KUBECONFIG={}", path.display());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Read its status
//!
//! ```no_run
//! # mod k3sup_rs { pub use k3sup_rs_ops as ops; }
//! use k3sup_rs::ops::status::{ensure_writable, status};
//!
//! # async fn example(context: &k3sup_rs_ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = status(context).await?;
//! for node in cluster.nodes.iter().filter(|node| !node.ready) {
//!     println!("{} is not ready", node.name);
//! }
//! // Fails if the store has no leader, or has an alarm.
//! ensure_writable(context, &cluster)?;
//! # Ok(())
//! # }
//! ```
//!
//! # Save and list snapshots
//!
//! ```no_run
//! # mod k3sup_rs { pub use k3sup_rs_ops as ops; }
//! use k3sup_rs::ops::snapshot::{self, SaveRequest, SaveTarget};
//!
//! # async fn example(context: &k3sup_rs_ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let request = SaveRequest { name: "nightly".to_owned(), target: SaveTarget::Any };
//! snapshot::save(context, &request).await?;
//! for stored in snapshot::list(context).await?.snapshots {
//!     println!("{} on {}", stored.view.name, stored.place);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Restore the newest snapshot
//!
//! A destructive operation asks [`Observer::confirm`] first, unless `assume_yes` is set.
//!
//! ```no_run
//! # mod k3sup_rs { pub use k3sup_rs_ops as ops; }
//! use k3sup_rs::ops::restore::{RestoreRequest, restore};
//!
//! # async fn example(context: &k3sup_rs_ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let confirmed = context.with_options(|options| options.assume_yes = true);
//! let outcome = restore(&confirmed, &RestoreRequest::new("latest")).await?;
//! println!("{outcome:?}");
//! # Ok(())
//! # }
//! ```

pub mod adopt;
#[doc(hidden)]
pub mod ansible_cfg;
mod api_access;
#[doc(hidden)]
pub mod bundle;
pub mod certificate;
mod client;
#[doc(hidden)]
pub mod cluster_state;
mod context;
pub mod defrag;
#[doc(hidden)]
pub mod distribution;
mod failures;
#[doc(hidden)]
pub mod inventory_discovery;
#[doc(hidden)]
pub mod inventory_source;
pub mod journal;
pub mod kubeconfig;
#[doc(hidden)]
pub mod kubernetes;
#[doc(hidden)]
pub mod local_node;
pub mod logs;
pub mod maintenance;
pub mod membership;
#[doc(hidden)]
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
pub mod secrets_encrypt;
#[doc(hidden)]
pub mod server;
pub mod snapshot;
#[doc(hidden)]
pub mod snapshot_api;
pub mod status;
mod step_journal;
#[cfg(test)]
mod testing;
pub mod token;
#[doc(hidden)]
pub mod units;
pub mod up;
pub mod upgrade;
pub mod verify;
pub mod volume;

pub use context::{Context, Preflight, RunOptions};
pub use observer::{Observer, Silent};
