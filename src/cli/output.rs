//! The output format of commands, and the functions that they print with.

use clap::ValueEnum;
pub use k3sup_rs_terminal::output::{at_rest, error, json, line, moving, paints, size, write_all};
pub use k3sup_rs_terminal::table::{boxed, render, table, table_of};

pub use crate::ops::units::{age, bytes};

/// How a command shows its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Tables and lines for people.
    #[default]
    Text,
    /// JSON for programs.
    Json,
}
