//! The hosts of a run: their sessions, cached observations and locks.

pub(crate) mod fleet;
pub(crate) mod host;
pub(crate) mod initial_reads;
pub(crate) mod invalidation;
pub(crate) mod lock;
pub(crate) mod lock_renewal;
pub(crate) mod login;
pub(crate) mod quick_change;
pub(crate) mod reconnect;
pub(crate) mod run_files;
pub(crate) mod ssh_arguments;
