//! High-availability logic: quorum arithmetic, the bootstrap-or-join decision, names and paths, and
//! health checks for hosts and clusters.
//!
//! Pure: no I/O, no clock, no randomness.

pub mod apart;
pub mod bootstrap;
pub mod checks;
pub mod drill;
pub mod fence;
pub mod k3s;
pub mod layout;
pub mod members;
pub mod quorum;
pub mod restore;
pub mod rolling;
pub mod safety;
pub mod snapshots;
pub mod view;

/// A member ID. It is never 0 and is never reused after its member is removed.
pub type MemberId = u64;
