//! The output format of commands, and their printing functions.

use std::sync::Mutex;

use clap::ValueEnum;
pub(crate) use k3sup_rs_ops::units::{age, bytes};
pub(crate) use k3sup_rs_terminal::output::{
    error, json, line, size, stop_if_unread, supports_colour, with_progress_hidden, write_all,
};
pub(crate) use k3sup_rs_terminal::table::{render, table};

/// The output format of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text and tables.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

/// The line with which the output of a successful command ends.
static LAST_LINE: Mutex<Option<String>> = Mutex::new(None);

/// Keeps `text` until the command has printed its advice.
pub(super) fn set_last_line(text: &str) {
    if let Ok(mut last) = LAST_LINE.lock() {
        *last = Some(text.to_owned());
    }
}

/// Prints the text of [`set_last_line`], if there is one.
pub(super) fn finish() -> Result<(), k3sup_rs_core::error::Failure> {
    let text = LAST_LINE.lock().ok().and_then(|mut last| last.take());
    text.map_or(Ok(()), |text| line(&format!("\n{text}")))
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
