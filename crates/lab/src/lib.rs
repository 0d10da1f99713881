//! Loopback hosts for trying things out, each with an SSH server, a directory and a small
//! supervisor.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A lab host is a separate process: a real SSH server (with real keys and channels) on a loopback
//! address. It runs commands as the current user and keeps all files under its own directory. A
//! [`supervisor`] takes the place of systemd. Neither root nor containers are required.
//!
//! This module is unaware of clusters: a lab host is just a machine, and its software is installed
//! over SSH.

mod daemon;
mod error;
pub mod hosts;
mod keys;
mod paths;
mod process;
mod ssh;
pub mod supervisor;
mod unit;

pub use daemon::run as run_daemon;
pub use error::LabError;
pub use hosts::{LabAccess, LabHost, access, ensure_running};
pub use k3sup_rs_executor::lab::ROOT_VARIABLE;
pub use paths::labs_dir;

/// The port of a lab host's SSH server. A port below 1024 would require root.
pub const SSH_PORT: u16 = 2222;
