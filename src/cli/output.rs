//! The output format of commands, and their printing functions.

use clap::ValueEnum;
pub use k3sup_rs_terminal::output::{
    error, json, line, progress_display, size, supports_colour, with_progress_hidden, write_all,
};
pub use k3sup_rs_terminal::table::{boxed, render, table, table_of};

#[doc(hidden)]
pub use crate::compat::cli_output::*;
pub use crate::ops::units::{age, bytes};

/// The output format of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text and tables.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}
