//! The cluster's policy around a run of playbooks: what is observed, refused, verified and undone.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A run first observes its hosts in two round trips each: one for facts, and one for the reads of
//! all tasks. It then runs its [`Phase`]s and the [`envelope`] of its command. The runner calls all
//! of this through `policy`.
//!
//! A run is refused while one of its servers has a fence, the marker file of an unfinished restore,
//! unless the option `past_fence` is set.

pub mod address;
mod cluster;
mod cluster_variables;
mod distribution;
pub mod envelope;
#[cfg(test)]
mod fake;
mod firewall_rules;
pub mod health;
mod node;
mod node_names;
mod observe;
mod overrides;
mod phases;
mod policy;
mod preflight;
mod preview;
mod rules;
mod survey;
#[cfg(test)]
mod tests;
pub mod token;
mod transaction;
mod workloads;

pub use address::NodeLocation;
pub use distribution::{BUILT_INS, command_name, k3s_versions};
pub use phases::Phase;
pub use phases::outages::{Requirement, require_nodes};
pub use policy::{execute, execute_with_phases};
pub use preflight::{SurveyPurpose, examine};
pub use preview::validation::{Validation, validate};
pub use preview::{Preview, PreviewRequest, preview, preview_with_warnings};
pub use rules::{RestartKind, require_files};
pub use transaction::drains::drain_options;
pub use workloads::users::cluster_users;
pub use workloads::volumes;

/// A run under the cluster's policy.
type Run<'a> = k3sup_rs_runner::run::Run<'a, policy::Policy<'a>>;
