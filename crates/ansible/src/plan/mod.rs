//! The plan as a value: ordered steps with reasons and diffs, and the safety checks on them. Does
//! no I/O.
//!
//! A run executes and `--check` prints the same [`PlannedTask`]. It contains the changes to send to
//! the host, while the user sees only descriptions and diffs without secrets.

mod affects;
mod argument_names;
mod describe;
mod escalation;
pub mod keywords;
mod restricted;
mod safety;
mod task;

pub use affects::{affects, is_cheap, is_volatile, reads_files};
pub use argument_names::check_argument_names;
pub(crate) use argument_names::{RAW_PARAMS, missing_arguments};
pub use describe::describe;
pub use escalation::{become_words, check_become_method};
pub use restricted::is_restricted_variable;
pub use safety::{QuorumHazard, check};
pub(crate) use task::MODULE_DEFAULTS;
pub use task::{PlannedTask, conditions, prepare, prepare_task, variable_name};

#[cfg(test)]
mod tests;
