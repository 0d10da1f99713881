//! Provisions and runs highly available clusters over SSH.
//!
//! The library offers the operations behind the `k3sup-rs` commands:
//!
//! - [`ops`] has a module for each operation, with its request and its result.
//! - [`types`] has the types that operations share, such as events and errors.
//! - [`run_if_invoked`] must be the first call in `main`.
//!
//! The other `k3sup-rs-*` crates are internal.
//!
//! # Examples
//!
//! Bring a cluster up, and list its members:
//!
//! ```no_run
//! use std::process::ExitCode;
//!
//! use k3sup_rs::ops::{self, Context, RunOptions, Silent};
//! use k3sup_rs::types::Failure;
//!
//! fn main() -> Result<ExitCode, Failure> {
//!     // The hosts run a copy of this program as their executor and node.
//!     if let Some(code) = k3sup_rs::run_if_invoked() {
//!         return Ok(code.into());
//!     }
//!     bring_up().map(|()| ExitCode::SUCCESS)
//! }
//!
//! #[tokio::main]
//! async fn bring_up() -> Result<(), Failure> {
//!     let context = Context::new(RunOptions::new("inventories/lab.yaml"), Silent);
//!     ops::up::up(&context).await?;
//!     for member in ops::status::status(&context).await?.members {
//!         println!("{}: healthy: {}", member.name, member.healthy);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! Operations never print. To see their progress, give the context an [`ops::Observer`]:
//!
//! ```no_run
//! use k3sup_rs::ops::playbook_run::PlaybookStart;
//! use k3sup_rs::ops::{Context, Observer, RunOptions};
//! use k3sup_rs::types::{Event, EventSink};
//!
//! struct Printer;
//!
//! impl Observer for Printer {
//!     fn playbook_started(&self, _start: &PlaybookStart<'_>) -> Box<dyn EventSink> {
//!         Box::new(Printer)
//!     }
//! }
//!
//! impl EventSink for Printer {
//!     fn event(&mut self, event: &Event) {
//!         if let Event::Result(result) = event {
//!             println!("{}: {}: {:?}", result.host, result.task, result.status);
//!         }
//!     }
//! }
//!
//! let context = Context::new(RunOptions::new("inventory.yaml"), Printer);
//! ```

mod cli;
pub mod ops;
mod report;
pub mod types;

pub use cli::{run_command_line, run_if_invoked};
