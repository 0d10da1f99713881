//! The playbook runner: Ansible's semantics, the hosts' sessions and locks, the journal and events.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A [`run::Run`] executes a playbook task by task: plan on all hosts of the wave (the current `serial`
//! batch), let its [`hooks::Hooks`] judge the combined plan, and apply it. Observations are reused
//! until a change makes them stale, so a run that changes nothing needs no further requests. The hosts
//! are the source of truth, so a run that died is simply run again.
//!
//! A run reaches hosts only through a [`Connector`].

pub mod context;
pub mod control;
pub mod conventions;
pub mod event;
pub mod execution;
mod fact_cache;
pub mod files;
pub mod history;
pub mod hooks;
pub mod hosts;
pub mod inspect;
mod journal;
mod listing;
pub mod operator;
pub mod reach;
pub mod run;
pub mod silence;
pub mod variables;
pub mod waiter;

pub use context::{Connector, Options, PlayDefaults};
pub use files::library::{Library, LibraryFile, SharedSearchPaths};
pub use hosts::fleet::{Fleet, FleetHost};
pub use hosts::lock::OperationLock;
pub use inspect::{inspect, inspect_run};
pub use journal::{Journal, JournalFooter, JournalHeader, step_journal};
pub use listing::{ListedPlay, ListedTask, list};
pub use run::{Job, RESULT_VARIABLE, RunSummary};
