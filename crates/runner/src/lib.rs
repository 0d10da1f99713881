//! The playbook runner: observation, execution, locking, the journal and events.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A run first observes its hosts in two round trips each: one for facts, and one for the reads of
//! all tasks. It then runs its [`Phase`]s and executes the playbook task by task: plan on all hosts
//! of the wave (the current `serial` batch), check the combined plan for safety, and apply it.
//! Observations are reused until a change makes them stale, so a run that changes nothing needs no
//! further requests. The hosts are the source of truth, so a run that died is simply run again.
//!
//! A run is refused while one of its servers has a fence, the marker file of an unfinished restore,
//! unless the option `past_fence` is set.
//!
//! [`execute_with_phases`] is the entry point. It reaches hosts only through a [`Connector`].

pub mod address;
mod cluster;
mod cluster_variables;
mod context;
pub mod control;
mod conventions;
mod distribution;
pub mod envelope;
pub mod event;
mod execution;
mod fact_cache;
#[cfg(test)]
mod fake;
mod files;
mod firewall_rules;
pub mod health;
pub mod history;
mod hooks;
mod hosts;
mod inspect;
mod journal;
mod listing;
mod node;
mod node_names;
mod observe;
pub mod operator;
mod overrides;
mod phases;
mod policy;
mod preflight;
mod preview;
pub mod reach;
mod run;
mod survey;
#[cfg(test)]
mod tests;
pub mod token;
mod transaction;
mod variables;
pub mod waiter;
mod workloads;

pub use address::NodeLocation;
pub use context::{Connector, Options, PlayDefaults};
pub use distribution::k3s_versions;
pub use distribution::{BUILT_INS, command_name};
pub use files::library::{Library, LibraryFile, SharedSearchPaths};
pub use hosts::fleet::{Fleet, FleetHost};
pub use hosts::lock::OperationLock;
pub use inspect::{inspect, inspect_run};
pub use journal::{Journal, JournalFooter, JournalHeader, step_journal};
pub use listing::{ListedPlay, ListedTask, list};
pub use phases::Phase;
pub use phases::outages::{Requirement, RestartKind, require_files, require_nodes};
pub use policy::{execute, execute_with_phases};
pub use preflight::{SurveyPurpose, examine};
pub use preview::{Preview, PreviewRequest, preview, preview_with_warnings};
pub use run::{Job, RESULT_VARIABLE, RunSummary};
pub use transaction::drains::drain_options;
pub use workloads::volumes;

/// A run under the cluster's policy.
type Run<'a> = run::Run<'a, policy::Policy<'a>>;
