//! The plan as a value: ordered steps with reasons and diffs, and the safety checks over it. Pure.
//!
//! A [`PlannedTask`] is what a run walks and what `--check` prints: the very same value. What it
//! would send to the host is in it; what a person sees of that are words and diffs without secrets.

mod affects;
mod describe;
pub mod keywords;
mod restricted;
mod safety;
mod task;

pub use affects::{affects, is_cheap, is_of_files, moves_by_itself};
pub use describe::describe;
pub use restricted::is_restricted_variable;
pub use safety::{Danger, check};
pub use task::{PlannedTask, conditions, prepare, prepare_task};

#[cfg(test)]
mod tests;
