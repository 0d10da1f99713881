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

/// Prints text for the user. With JSON it goes to standard error, so that the output stays valid.
pub(super) fn advice(format: Format, text: &str) -> Result<(), k3sup_rs_core::error::Failure> {
    match format {
        Format::Text => line(text)?,
        Format::Json => error(text),
    }
    Ok(())
}

/// Warns that the `options` that are given have no effect with `cause`, a command or an option.
/// This is for options that scripts written for other tools pass to every command.
pub(super) fn warn_unused<'a>(cause: &str, options: impl IntoIterator<Item = (&'a str, bool)>) {
    let given = options.into_iter().filter_map(|(name, is_given)| is_given.then_some(name));
    let names = given.collect::<Vec<_>>().join(", ");
    if !names.is_empty() {
        error(&format!("warning: {names}: no effect with {cause}"));
    }
}
