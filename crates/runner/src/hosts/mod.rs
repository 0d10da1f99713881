//! The hosts of a run: their sessions, cached observations and locks.

pub mod fleet;
pub mod host;
pub mod initial_reads;
pub(crate) mod invalidation;
pub mod lock;
pub mod lock_renewal;
pub(crate) mod login;
pub(crate) mod quick_change;
pub mod reconnect;
pub mod run_files;
pub(crate) mod ssh_arguments;
mod stale_reads;
